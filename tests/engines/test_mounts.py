"""Tests that secrets, configs and bind mounts stay available through updates, agent restarts and reboots."""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
from pathlib import Path

import pytest

from gary.runtime.docker import DockerRuntime
from tests.engines.applications import application, slots
from tests.engines.hosts import Cluster, Host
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


def test_mounts_are_available_after_an_update_without_the_agent_and_after_a_reboot(hosts: Cluster) -> None:
    with hosts.own_directories() as path:
        policy = ("--bind-dir", str(path / "data"), "--bind-dir", str(path / "new"), "--bind-dir", str(path / "srv"))
        first, second, third = hosts.start_agents(3, arguments=policy)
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
        second.agent.start(arguments=policy)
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
