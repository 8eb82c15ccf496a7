"""``gary run`` on real engines, from a host that has none of the application's data."""

from __future__ import annotations

import contextlib
import json
import random
from pathlib import Path

import pytest

from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host
from tests.engines.networked import answering, anywhere, service
from tests.engines.requirement import require_btrfs
from tests.engines.streams import TIMEOUT_S, Terminal, User, read_until

pytestmark = pytest.mark.engine

BINARY = random.Random(1).randbytes(2**20)
WAITING = ("sh", "-c", "echo on; sleep 1000")


def project(directory: Path, home: Host, other: Host, **db: object) -> Path:
    """Write a Compose file in which only the profile ``tools`` has a build, a secret and a read-only bind mount."""
    files = {
        "Dockerfile": f"FROM {IMAGE}\nRUN echo built > /built\nVOLUME /scratch\n",
        "token": "sesame\n",
        "sql": "q\n",
    }
    for name, text in files.items():
        (directory / name).write_text(text)
    tool = {"build": ".", "profiles": ["tools"], "secrets": ["token"], "volumes": ["data:/data", "./sql:/sql:ro"]}
    services = {
        "db": anywhere(*answering("echo db")) | {"volumes": ["data:/data", "/cache"], "secrets": ["key"], **db},
        "web": service(other, *answering("echo web")),
        "tool": tool,
    }
    services["db"]["deploy"]["placement"]["constraints"] = [] if db else [f"node.hostname == {home.name}"]
    secrets = {"token": {"file": "./token"}, "key": {"file": "./sql"}}
    file = {"name": "shop", "services": services, "volumes": {"data": {}}, "secrets": secrets}
    (directory / "compose.yaml").write_text(json.dumps({**file, "x-gary": {"resilience": 2}}))
    return directory / "compose.yaml"


def leftovers(host: Host) -> tuple[str, str]:
    return host.docker("ps", "--all", "--quiet"), host.docker("volume", "ls", "--quiet")


def test_a_command_runs_once_with_the_services_data_and_leaves_nothing_behind(
    hosts: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    member, home, outsider = hosts.start_agents(3)
    monkeypatch.setenv("DOCKER_HOST", outsider.agent.docker_environment["DOCKER_HOST"])
    file, user = project(tmp_path, home, member), User(outsider, tmp_path / "key")
    User(member, user.key_file).output("deploy", file)
    before = leftovers(home)

    def wait_until_clean() -> None:
        hosts.eventually(lambda: leftovers(home) == before, TIMEOUT_S, "the one-off container is removed")

    script = "cat; echo once >> /data/runs; echo $WORD $(cat /run/secrets/key) $(nc web 80) $(nc db 80) >&2; exit 42"
    done = user.run("run", "shop/db", "-e", "WORD=hello", "--", "sh", "-c", script, stdin=BINARY)
    assert (done.returncode, done.stdout == BINARY) == (42, True), done.stderr
    assert done.stderr.endswith(b"hello q web db\n")

    read = ("cat", "/built", "/run/secrets/token", "/sql", "/data/runs")
    assert user.output("run", "--rm", "-f", file, "shop/tool", *read) == b"built\nsesame\nq\nonce\n"
    missing = user.run("run", "shop/db", "missing")
    assert (missing.returncode, b"missing" in missing.stderr) == (5, True)
    wait_until_clean()

    with (
        contextlib.closing(Terminal(31, 101)) as terminal,
        user.start("run", "shop/db", "sh", **terminal.options) as gary,
    ):
        terminal.expect(b"# ")
        terminal.type(b"sleep 0.5; stty size; exit 3\r")
        terminal.expect(b"31 101")
        assert gary.wait(TIMEOUT_S) == 3

    with user.start("run", "shop/db", *WAITING) as gary:
        read_until(gary.stdout.fileno(), b"on")
        assert b"db-run" in user.output("status", "shop")
        assert b"db-run" in user.run("move", "shop/db/1", "--to", member.name).stderr
    wait_until_clean()

    endless, short = (
        user.output("run", "-d", "shop/db", "--", "sh", "-c", script).decode().strip()
        for script in ("trap exit TERM; echo on; sleep 1000 & wait", "sleep 1; echo done; exit 7")
    )
    hosts.eventually(
        lambda: b"code 7" in user.run("logs", short, "--previous").stderr, TIMEOUT_S, "the exit is reported"
    )
    assert user.output("logs", short, "--previous").endswith(b" done\n")
    assert user.output("logs", endless).endswith(b" on\n")
    assert user.output("stop", endless) == f"stopped {endless}\n".encode()
    wait_until_clean()

    events = user.output("events", "shop").decode()
    assert (events.count("started a one-off container"), "/data/runs" in events) == (7, False)

    content = json.loads(file.read_text())
    content["volumes"]["notes"] = {}
    content["services"]["tool"] = service(member, "true") | {"profiles": ["tools"], "volumes": ["notes:/notes"]}
    file.write_text(json.dumps(content))
    user.output("run", "--new-data", "-f", file, "shop/tool", "sh", "-c", "echo kept > /notes/file")
    content["services"]["tool"]["deploy"]["placement"]["constraints"] = [f"node.hostname == {home.name}"]
    file.write_text(json.dumps(content))
    assert user.output("run", "-f", file, "shop/tool", "cat", "/notes/file") == b"kept\n"
    volumes = json.loads(User(member, user.key_file).output("volumes", "--json"))["volumes"]
    assert [row["is_newest"] for row in volumes if row["name"] == "shop_notes"] == [True]


@pytest.mark.soak
def test_replicated_data_is_used_at_its_home_and_the_fence_ends_the_command(
    hosts: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    require_btrfs()
    first, second, third = hosts.start_agents(3)
    monkeypatch.setenv("DOCKER_HOST", first.agent.docker_environment["DOCKER_HOST"])
    settings = {"x-gary": {"replicate": {"every": "10s"}, "partition": "failover"}}
    file, user = project(tmp_path, first, second, **settings), User(first, tmp_path / "key")
    user.output("deploy", file)
    user.output("run", "shop/db", "sh", "-c", "echo once >> /data/runs; echo own > /cache/file")
    assert user.output("run", "-f", file, "shop/tool", "sh", "-c", "touch /scratch/a; cat /data/runs") == b"once\n"
    assert user.output("exec", "shop/db", "sh", "-c", "cat /data/runs; ls /cache") == b"once\n"
    (home,) = (host for host in (first, second, third) if "db/1" in hosts.running()[host.name])

    with User(home, user.key_file).start(
        "run", "shop/db", "sh", "-c", "trap exit TERM; echo on; sleep 1000 & wait"
    ) as gary:
        read_until(gary.stdout.fileno(), b"on")
        hosts.always(lambda: gary.poll() is None, 25.0, "the command runs while the lease is renewed")
        home.cut()
        assert gary.wait(TIMEOUT_S) != 0
        assert b"fenced" in gary.stderr.read()
