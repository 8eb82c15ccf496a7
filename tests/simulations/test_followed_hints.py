"""Provoke a refusal through the CLI, do what its hint says, and check that the command then succeeds.

The user works on a laptop with a context. So a suggested command must have that context, or name its host.
"""

from __future__ import annotations

import io
import json
import os
import re
import shlex
from collections.abc import Callable, Sequence
from hashlib import sha256
from itertools import chain
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from gary.core.access.trust.keys import SEED_SIZE_BYTES, KeyPair
from gary.spec import Origin, Pin, Variant
from simulations.cluster import Cluster
from tests.simulations.backups.test_backups import ADDRESS, SECRET
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import is_whole
from tests.simulations.volumes.test_missing_data import delete

pytestmark = pytest.mark.long

GARY = "gary --context prod"
SEED = b"k" * SEED_SIZE_BYTES
KEY = KeyPair(SEED)


class User:
    """``key``: the user's key for the key socket. Without one, the user has the agent's own socket."""

    def __init__(self) -> None:
        self.cluster = Cluster(3, 1, has_private_networks=True)
        self.cluster.form()
        digest = f"sha256:{sha256(b'img').hexdigest()}"
        self.cluster.registry.push("img", Pin(Origin.PUBLIC, (Variant("linux/amd64", digest, 1000),), digest))
        self.hosts = {host.name: host for host in self.cluster.hosts}
        self.key: KeyPair | None = None
        self.host, self.command, self.hint = "n0", "", ""

    def attempt(self, line: str, host: str = "", *, as_admin: bool = False) -> tuple[int, str]:
        """Return the exit code and all output of a command line."""
        words, errors = shlex.split(line)[1:], io.StringIO()
        with patch("sys.stdin", io.TextIOWrapper(io.BytesIO(b"value"))):
            words = words[: words.index("<")] if "<" in words else words
            code, output = run_gary(
                self.cluster, self.hosts[host or self.host], *words, errors=errors, key=None if as_admin else self.key
            )
        self.cluster.run(1.0)
        return code, output + errors.getvalue()

    def run(self, line: str, host: str = "", *, as_admin: bool = False) -> str:
        code, output = self.attempt(line, host, as_admin=as_admin)
        assert code == 0, f"{line}\n{output}"
        return output

    def refuse(self, command: str) -> None:
        self.command = f"{GARY} {command}"
        code, output = self.attempt(self.command)
        assert code != 0, output
        self.hint = output.splitlines()[-1].strip()

    def quote(self, pattern: str) -> re.Match[str]:
        found = re.search(pattern, self.hint)
        assert found, self.hint
        return found


Step = Callable[[User], object]


def file(name: str = "shop", top: dict[str, Any] | None = None, **services: dict[str, Any]) -> Step:
    """Write ``compose.yaml``. Its named volumes are declared, unless ``top`` does that."""
    mounts = (mount for service in services.values() for mount in service.get("volumes", ()))
    volumes = {mount.partition(":")[0]: None for mount in mounts}
    content = {"name": name, "services": {key: {"image": "img", **each} for key, each in services.items()}}
    return lambda user: Path("compose.yaml").write_text(json.dumps({**content, "volumes": volumes, **(top or {})}))


def gary(command: str) -> Step:
    return lambda user: user.run(f"{GARY} {command}", as_admin=True)


def refused(command: str) -> Step:
    return lambda user: user.refuse(command)


def down(replica: str) -> Step:
    """Switch off the host of ``replica``, and continue on another one."""

    def step(user: User) -> None:
        (name,) = user.cluster.running()[replica]
        user.cluster.kill(user.hosts[name])
        user.cluster.run(20.0)
        user.host = user.cluster.live()[0].name

    return step


def granted(scope: str, options: str = "") -> Step:
    """Continue as a user who has only ``KEY``, with a grant for ``scope``."""

    def step(user: User) -> None:
        credential = user.cluster.operator(user.hosts["n0"], KEY).credential("" if "*" in scope else scope)
        user.run(f"{GARY} grant '{scope}' {credential} {options}")
        user.key = KEY

    return step


def run(*names: str, adding: str = "", shows: str = "", as_admin: bool = False) -> Step:
    """Run the hint's commands with these names, on the host that it names for them."""

    def step(user: User) -> None:
        for name in names:
            line, host = user.quote(rf"(gary (?:--context prod )?{name}\b[^';]*)(?:' on (n\d))?").groups()
            assert line.startswith(GARY) != bool(host), user.hint
            assert shows in user.run(f"{line} {adding}", host, as_admin=as_admin)

    return step


def add(option: str) -> Step:
    """Repeat the command with the hint's option that matches the pattern ``option``."""
    return lambda user: user.run(f"{user.command} {user.quote(option)[0]}")


def says(words: str) -> Step:
    """The next steps do what these words of the hint say."""
    return lambda user: user.quote(re.escape(words))


def again(user: User) -> None:
    user.run(user.command)


def on(host: str, service: dict[str, Any]) -> dict[str, Any]:
    return {**service, "deploy": {"placement": {"constraints": [f"node.hostname == {host}"]}}}


def site(domain: str) -> dict[str, Any]:
    return {"x-gary": {"domain": domain, "port": 80}}


def edit_preview(wrong: dict[str, Any]) -> Sequence[Step]:
    return (
        file("pr-1", web=wrong),
        REFUSED_DEPLOY,
        says("change that in the preview's file"),
        file("pr-1", web={}),
        again,
    )


def ask_admin(user: User) -> None:
    """Print the credential with the hint's first command, and let an admin run its second one."""
    printing, granting = user.quote("'(gary .*)' to an admin, for '(gary .*)'").groups()
    with patch.dict(os.environ, GARY_OPERATOR_KEY="operator.key"):
        Path("operator.key").write_text(SEED.hex())
        Path("operator.key").chmod(0o600)
        credential = user.run(printing).split()[0]
    user.run(granting.replace("KEY", credential), as_admin=True)


DEPLOY, REFUSED_DEPLOY = gary("deploy"), refused("deploy")
DB, FILES, BOTH = {"volumes": ["data:/data"]}, {"volumes": ["files:/files"]}, ["data:/data", "files:/files"]
REPLICATED = {**DB, "x-gary": {"replicate": True}}
FAILOVER = {"replicate": True, "partition": "failover"}
EXCLUDING = file(db={"volumes": BOTH, "x-gary": {**FAILOVER, "exclude_data": ["files"]}})
BACKUPS = {"x-gary": {"backup": {"repository": ADDRESS, "secret": "b"}}, "secrets": {"b": {"content": SECRET}}}
REPOSITORY = f"--repository {ADDRESS} --secret-file secret.env"
NAMED = {"volumes": {"data": {"name": "customers"}}}
SECRET_USER = file(top={"secrets": {"token": {"external": True}}}, web={"secrets": ["token"]})
NETWORK_USER = file(top={"networks": {"proxy": {"external": True}}}, web={"networks": ["proxy"]})
ON_N1 = (file(db=on("n1", DB)), DEPLOY, file(db=DB), DEPLOY)
APART = (file(db=on("n1", DB), web=on("n2", FILES)), DEPLOY, file(db=DB, web=FILES), DEPLOY)

STORIES: dict[str, Sequence[Sequence[Step]]] = {
    "deploys": [
        (gary("network create shop_default"), file(web={}), REFUSED_DEPLOY, run("network rm"), again),
        (SECRET_USER, REFUSED_DEPLOY, run("secret set"), again),
        (NETWORK_USER, REFUSED_DEPLOY, run("network create"), again),
        (refused("deploy web"), run("deploy")),
        (refused("restart shop/web/1"), run("restart")),
        (file(api={}, job={}), REFUSED_DEPLOY, add("--replace")),
        (file(api={}, job={"profiles": ["rare"]}), REFUSED_DEPLOY, run("stop"), again),
        (file(api=on("n9", {})), refused("deploy --detach"), add("--allow-pending")),
    ],
    "domains": [
        (gary("network create proxy"), file(web=site("example.com")), DEPLOY),
        (file("test", web=site("example.com")), REFUSED_DEPLOY, says("use another domain")),
        (file("test", web=site("test.example.com")), again),
    ],
    "volumes on two hosts": [APART, (file(db={"volumes": BOTH}), REFUSED_DEPLOY, run("move"), again)],
    "a group on two hosts": [
        APART,
        (file(db=REPLICATED, web={**FILES, "x-gary": {"replicate": True, "group": "db"}}), refused("deploy --detach")),
        (run("move"), again),
    ],
    "releases": [
        ON_N1,
        (refused("release shop/db/1"), run("move")),
        (down("db/1"), refused("release shop/db/1"), run("release")),
    ],
    "a host that is down": [
        ON_N1,
        (down("db/1"), file(db=DB, web=FILES), refused("deploy --detach"), add("--new-data")),
    ],
    "leaving": [(file(db=on("n0", DB)), DEPLOY, file(db=DB), DEPLOY), (refused("leave"), add("--move-data"))],
    "replicated data": [
        (file(db=REPLICATED), DEPLOY),
        (refused("restore shop/db"), run("snapshots", shows="TAKEN")),
        (refused("restore shop/db --snapshot 0"), run("snapshots", shows="TAKEN")),
        (refused("release shop/db/1"), run("move")),
        (refused("promote shop/db"), run("move")),
        (refused("export-data shop"), run("remove"), again),
    ],
    "exclusions": [
        (file(db={"volumes": BOTH, "x-gary": FAILOVER}), DEPLOY),
        (EXCLUDING, REFUSED_DEPLOY, says("'replicate: false' and no failover")),
        (file(db={"volumes": BOTH, "x-gary": {"replicate": False}}), DEPLOY, EXCLUDING, again),
    ],
    "deleting data": [
        (file(top=NAMED, db=on("n1", REPLICATED)), DEPLOY),
        (refused("remove shop --volumes --yes"), run("remove", "export-data")),
        (refused("remove shop --volumes"), add("--yes")),
        (refused("remove shop --volumes --yes"), says("run 'gary volumes --remove customers' on n1")),
    ],
    "restores": [
        (file(top=BACKUPS, db=DB), DEPLOY, gary("backup shop")),
        (refused("restore shop --backup 0"), run("backups", shows="this one")),
        (file("copy", db=DB), DEPLOY, refused("restore shop --name copy"), run("remove", adding="--yes"), again),
        (
            gary("remove shop"),
            refused(f"restore shpo {REPOSITORY}"),
            run("backups", adding=REPOSITORY, shows="this one"),
        ),
        (refused("restore shop"), says("add --repository and --secret-file"), gary(f"restore shop {REPOSITORY}")),
    ],
    "roles": [
        (file(web={}), DEPLOY, granted("shop", "--role view")),
        (refused("restart shop"), ask_admin, again),
        (refused(f"grant shop {'0' * 64} --revoke --with-shared"), run("grant", shows=KEY.public.hex())),
    ],
    "previews": [
        (gary("network create proxy"), file(web={}), DEPLOY, file("pr-2", db=DB), DEPLOY, gary("remove pr-2")),
        (granted("pr-*", "--domain '*.pr.example.com'"),),
        (REFUSED_DEPLOY, says("if nobody needs that data"), run("remove", adding="--yes", as_admin=True), again),
        (file("shop", web={}), REFUSED_DEPLOY, says("use a name of your own that matches pr-*")),
        (file("pr1", web={}), REFUSED_DEPLOY, says("use a name of your own that matches pr-*")),
        edit_preview({"ports": ["80:80"]}),
        edit_preview({"privileged": True}),
        edit_preview(site("example.com")),
    ],
}
"""The rows of a story run in order, on one cluster."""


@pytest.fixture
def user(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> User:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", "")  # The deploy must not find a Docker on this machine.
    Path("secret.env").write_text(SECRET)
    return User()


@pytest.mark.parametrize("story", STORIES)
def test_each_hint_works_as_printed(user: User, story: str) -> None:
    for step in chain(*STORIES[story]):
        step(user)


def fix_in(user: User, command: str) -> None:
    """Take the output of ``gary status`` or ``gary doctor`` as the hint, without its line breaks."""
    user.hint = " ".join(user.attempt(f"{GARY} {command}")[1].split())


def follow(user: User, pattern: str, adding: str = "--yes") -> None:
    """Run the hint's command that matches ``pattern``, and wait until the application is whole."""
    user.run(f"{user.quote(f'gary (?:--context prod )?{pattern}')[0].replace('HOST', 'n1')} {adding}")
    assert user.cluster.run_until(lambda: is_whole(user.cluster, user.hosts[user.host]), 60.0, 0.5)


@pytest.mark.parametrize("command", ["status shop", "doctor"])
def test_a_held_replica_without_volumes_is_released_without_a_target(user: User, command: str) -> None:
    held = {"x-gary": {"partition": "hold"}}
    for step in (file(web=on("n1", held)), DEPLOY, file(web=held), DEPLOY, down("web/1")):
        step(user)
    fix_in(user, command)
    follow(user, "release shop/web/1[^']*")


def test_the_status_of_a_held_replica_names_its_backup(user: User) -> None:
    for step in (*ON_N1, file(top=BACKUPS, db=DB), DEPLOY, gary("backup shop"), down("db/1")):
        step(user)
    fix_in(user, "status shop")
    user.quote("take the whole application back to its backup")
    follow(user, "restore shop")


def test_the_latest_old_copy_is_suggested(user: User) -> None:
    moves = (gary(f"move shop/db --to {host} --yes") for host in ("n0", "n1", "n2"))
    for step in (*ON_N1, *moves, down("db/1")):
        step(user)
    fix_in(user, "doctor")
    follow(user, r"release shop/db/1 --to n\d")
    assert user.cluster.running() == {"db/1": ["n1"]}


def test_a_replica_returns_to_its_data_on_a_host_that_is_added_again(user: User) -> None:
    cluster, host = user.cluster, user.hosts["n1"]
    for step in (*ON_N1, gary("expel n1 --yes")):
        step(user)
    cluster.run(20.0)
    fix_in(user, "status shop")
    user.quote("add the host again")
    cluster.answer(host, "leave", {})
    cluster.run(2.0)
    cluster.start(host)
    cluster.run(1.0)
    assert cluster.join(host, user.hosts["n0"]).error is None
    cluster.run(60.0)
    assert not cluster.running(), "the host is a new node, so the replica still waits"
    user.hint = user.quote("add the host again[^;]*")[0].replace("APP/SERVICE/INDEX", "shop/db/1")
    follow(user, r"release \S+ --to HOST")
    assert cluster.running() == {"db/1": ["n1"]}


def test_missing_data_comes_back_with_the_backup_of_the_whole_application(user: User) -> None:
    for step in (file(top=BACKUPS, db=on("n1", DB)), DEPLOY, gary("backup shop"), gary("stop shop")):
        step(user)
    (key,) = user.hosts["n1"].data.contents
    delete(user.hosts["n1"], key)
    user.run(f"{GARY} start shop --detach")
    user.cluster.run(20.0)
    fix_in(user, "status shop")
    user.quote("to take the whole application back to its last backup")
    follow(user, "restore shop")


def test_a_renamed_service_is_not_said_to_have_lost_its_replication(user: User) -> None:
    for step in (file(db=REPLICATED, web={}), DEPLOY, file(postgres=REPLICATED, web={})):
        step(user)
    output = user.run("gary deploy") + user.run("gary status shop")
    assert "db/1: left from before a change" in output
    assert "turned off" not in output
    assert "to restore" not in output  # A snapshot of the old name cannot be restored.
    user.run("gary snapshots shop/db/1")
