"""A journey with a host policy: what it declines, uploaded directories, and mounts through updates and reboots."""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import platform
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from gary.runtime.docker.runtime import DockerRuntime
from tests.engines.applications import SLEEP, application, slots
from tests.engines.hosts import Cluster, Host
from tests.engines.networked import anywhere
from tests.engines.watch import most_down_at_once, watching

pytestmark = pytest.mark.engine

WITHIN_S = 120.0
READ_MOUNTS = (
    "cat /run/secrets/key /motd /site/link; readlink /site/link; sha256sum </large | cut -c1-64; "
    "stat -c %u:%g:%a /run/secrets/key /site/run; stat -f -c %T /run/secrets/key"
)


def write_project(directory: Path, absolute: Path) -> None:
    """``web`` runs on the second and the third host, ``db`` on the third. Neither runs as root."""
    file = application(2, constraints=("node.hostname != h1",), per_node_max=1, parallelism=1)
    file |= {"secrets": {"key": {"file": "key"}}, "configs": {"motd": {"content": "hello\n"}}}
    file["services"]["web"] |= {
        "user": "999",
        "secrets": [{"source": "key", "uid": "999", "gid": "998", "mode": 0o400}],
        "configs": ["motd"],
        "volumes": ["./site:/site:ro", "./large:/large:ro"],
    }
    file["services"]["db"] = application(1, constraints=("node.hostname == h3",))["services"]["web"] | {
        "user": "999",
        "x-gary": {"colocate": False},
        "configs": ["motd"],
        "volumes": ["./data:/data", "./new:/new", f"{absolute}:/notes"],
    }
    for name, text in {
        "compose.yaml": json.dumps(file),
        "key": "one\n",
        "site/run": "page\n",
        "data/rows": "seed\n",
    }.items():
        (directory / name).parent.mkdir(exist_ok=True)
        (directory / name).write_text(text)
    for name in ("site", "site/run", "data", "data/rows"):
        os.chown(directory / name, 999, 999)
        (directory / name).chmod(0o750)
    (directory / "site/link").symlink_to("run")
    (directory / "large").write_bytes(os.urandom(8_000_000))
    (directory / "large").chmod(0o644)


def inside(host: Host, service: str, line: str) -> list[str]:
    (container,) = [each for each in host.running() if each.slot.startswith(service)]
    return host.docker("exec", container.id, "sh", "-ec", line).split()


def mount_directories(host: Host) -> list[Path]:
    """Return the agent's directories for secrets and for other mounted files."""
    (memory,) = host.machine.outside(Path("/run")).glob("gary-secrets-*")
    return [memory, host.agent.socket.with_name("files")]


def restrict_permissions(host: Host) -> None:
    """Remove group and other permissions from the mounted files, as ``gary doctor`` 0.2 advised."""
    host.machine.run(["chmod", "-R", "go-rwx", str(host.agent.directory / "files")])


async def engine_sees(host: Host, path: Path) -> bool:
    runtime = DockerRuntime(host.engine.url)
    try:
        return await runtime.sees(str(path))
    finally:
        await runtime.close()


@pytest.fixture(scope="module")
def directory(shared_hosts: Cluster) -> Iterator[Path]:
    """A directory of each of three hosts, whose agents allow bind mounts only in parts of it."""
    with shared_hosts.own_directories() as own:
        shared_hosts.nodes = shared_hosts.start_agents(3, arguments=policy(own))
        yield own


@pytest.fixture
def path(shared_hosts: Cluster, directory: Path) -> Path:
    """That directory, once the hosts are ready and have no application."""
    shared_hosts.clear()
    return directory


def policy(path: Path) -> list[str]:
    return ["--decline=engine-socket", *(f"--bind-dir={path / name}" for name in ("allowed", "data", "new", "srv"))]


def test_a_node_runs_only_allowed_and_supported_services_and_reports_why(shared_hosts: Cluster, path: Path) -> None:
    host, allowed = shared_hosts.hosts[0], path / "allowed"
    host.machine.outside(allowed).mkdir()
    host.machine.outside(allowed / "out").symlink_to(path)
    constraints = (f"node.platform.arch == {platform.machine()}", "node.platform.os == linux", "node.hostname == h1")
    plain = anywhere(*SLEEP, constraints=constraints)
    services = {
        "fine": plain | {"volumes": [f"{allowed}:/data:ro"], "runtime": "runc"},
        "linked": plain | {"volumes": [f"{allowed}/out:/data:ro"]},
        "socket": plain | {"volumes": [f"{host.engine.socket.parent}:/data:ro"]},
        "foreign": plain | {"platform": "linux/mips64le", "image": "elsewhere:1", "pull_policy": "never"},
        "sandboxed": plain | {"runtime": "absent"},
    }
    reasons = ("declines engine-socket", "not linux/mips64le", "has no runtime named absent")
    file = {"name": "mixed", "services": services}
    warnings = str(shared_hosts.deploy(host, file, "--detach", "--allow-pending")["warnings"])
    assert all(reason in warnings for reason in reasons), warnings

    def shows_all_reasons() -> bool:
        status = str(host.agent.ask("/v1/deployments/mixed"))
        return all(reason in status for reason in (*reasons, "out resolves to a forbidden")) and bool(host.running())

    shared_hosts.eventually(shows_all_reasons, WITHIN_S, "each reason is in the status")
    assert [container.slot for container in host.running()] == ["fine/1"]
    assert len(host.engine.ask("GET", "/containers/json?all=1")) == 1


def test_the_chosen_hosts_data_wins_and_edits_arrive_until_the_service_writes(
    shared_hosts: Cluster, path: Path
) -> None:
    line = "cat /word /seed/first >> /data/rows; trap exit TERM; sleep 1000000 & wait"
    file = application(1, name="seeded", command=("sh", "-c", line))
    file["services"]["web"]["volumes"] = ["./data:/data", "./seed:/seed", "./word:/word"]
    project, (deployer, home) = path / "allowed" / "seeded", shared_hosts.hosts[:2]
    mine, theirs = deployer.machine.outside(project), home.machine.outside(project)
    for each, text in (
        (mine / "compose.yaml", json.dumps(file)),
        (mine / "data" / "rows", "sample "),
        (mine / "seed" / "first", "seed "),
        (theirs / "data" / "rows", "real "),
    ):
        each.parent.mkdir(parents=True, exist_ok=True)
        each.write_text(text)

    def deploy(word: str, rows: str) -> Any:
        (mine / "word").write_text(word)
        answer = deployer.agent.gary("deploy", str(project / "compose.yaml"))
        shared_hosts.eventually(lambda: (theirs / "data" / "rows").read_text() == rows, WITHIN_S, rows)
        return answer

    refused = deployer.agent.run("deploy", str(project / "compose.yaml"))
    assert f"{deployer.name}, {home.name} have files at ./data, which may differ" in refused.talk
    file["services"]["web"]["deploy"]["placement"] = {"constraints": [f"node.hostname == {home.name}"]}
    (mine / "compose.yaml").write_text(json.dumps(file))
    assert f"./data already exists on {home.name}" in str(deploy("one ", "real one seed "))
    (theirs / "seed" / "__pycache__").mkdir()
    (theirs / "seed" / "__pycache__" / "first.pyc").write_text("bytecode")
    (mine / "seed" / "first").write_text("later ")
    deploy("two ", "real one seed two later ")
    (theirs / "word").write_text("written ")
    (theirs / "seed" / "own").touch()
    (mine / "seed" / "first").write_text("last ")
    (mine / "word").write_text("three ")
    refused = deployer.agent.run("deploy", str(project / "compose.yaml"))
    assert (refused.exit_code, "changed first" in refused.talk, "code: [./seed]" in refused.talk) == (5, True, True)
    file["services"]["web"]["x-gary"] = {"code": ["./seed"], "include_data": ["./word"]}
    (mine / "compose.yaml").write_text(json.dumps(file))
    left = deploy("three ", "real one seed two later written last ")["left_edits"]
    assert [(row["path"], *edit.values()) for row in left for edit in row["edits"]] == [("word", ".", "changed", True)]
    assert (theirs / "seed" / "own").exists()
    assert (theirs / "word").read_text() == "written "
    assert (mine / "data" / "rows").read_text() == "sample "


def test_mounts_are_available_after_an_update_without_the_agent_and_after_a_reboot(
    shared_hosts: Cluster, path: Path
) -> None:
    hosts = shared_hosts
    first, second, third = hosts.hosts[:3]
    project = first.machine.outside(path)
    write_project(project, path / "srv/notes")
    assert [asyncio.run(engine_sees(host, path / "key")) for host in (first, second)] == [True, False]
    large = hashlib.sha256((project / "large").read_bytes()).hexdigest()
    rest = ["hello", "page", "run", large, "999:998:400", "999:999:750", "tmpfs"]

    notes = first.agent.gary("deploy", str(path / "compose.yaml"))["notes"]
    assert f"{path}/srv/notes does not exist on any host: Gary will create" in str(notes)
    assert [host.machine.outside(path / "srv").exists() for host in (first, second, third)] == [False, False, True]
    assert inside(second, "web", READ_MOUNTS) == ["one", *rest]
    inside(third, "db", "echo row >>/data/rows; echo new >/new/rows; echo note >/notes/rows")
    assert [place.stat().st_mode & 0o777 for place in mount_directories(second)] == [0o700, 0o700]

    (project / "key").write_text("two\n")
    before = [(each.slot, each.id) for host in (second, third) for each in host.running()]
    with watching([second, third]) as watch:
        first.agent.gary("deploy", str(path / "compose.yaml"))
        assert most_down_at_once(watch.history(), before, slots(2)) <= 1

    third.agent.stop()
    assert inside(third, "web", READ_MOUNTS) == ["two", *rest]

    def is_readable() -> bool:
        return inside(second, "web", "cat /motd /large >/dev/null 2>&1 && echo yes || echo no") == ["yes"]

    second.agent.stop()
    restrict_permissions(second)
    assert not is_readable()
    second.agent.start(arguments=policy(path))
    hosts.eventually(is_readable, WITHIN_S, "the agent restores the modes when it starts")
    restrict_permissions(second)
    hosts.eventually(is_readable, WITHIN_S, "the agent restores the modes while it runs")

    restrict_permissions(third)
    third.power_off()
    third.power_on()
    third.agent.start()
    hosts.eventually(lambda: len(third.running()) == 2, WITHIN_S, "both run again")
    assert inside(third, "web", READ_MOUNTS) == ["two", *rest]

    first.agent.gary("remove", "shop")
    directories = [*mount_directories(second), *mount_directories(third)]
    hosts.eventually(lambda: not any(map(os.listdir, directories)), WITHIN_S, "the mounted files are removed")
    written = [third.machine.outside(path / name / "rows").read_text() for name in ("data", "new", "srv/notes")]
    assert written == ["seed\nrow\n", "new\n", "note\n"]
