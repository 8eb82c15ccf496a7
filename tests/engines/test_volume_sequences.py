"""Runs ``tests.volume_sequences`` with real agents, engines and btrfs. Each mark is an empty file."""

from __future__ import annotations

import contextlib
import json
import os
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest

from tests.engines.engines import IMAGE, EngineError, RunningContainer, request
from tests.engines.hosts import Cluster, Host
from tests.engines.requirement import require_btrfs, require_programs
from tests.volume_files import APP, File
from tests.volume_sequences import HOSTS, Container, Refused, Sequence, Unanswered, run_random

pytestmark = pytest.mark.engine


class OnEngines:
    """A ``MarkedCluster``. Each host has its own directory at ``parent``."""

    def __init__(self, cluster: Cluster, parent: Path) -> None:
        self._cluster = cluster
        self._parent = parent
        self._count = 0
        self._hosts = dict(zip(HOSTS, cluster.hosts, strict=False))
        self._mounts: dict[str, Path] = {}

    def __repr__(self) -> str:
        return "on_engines.fresh()"

    def fresh(self) -> OnEngines:
        """Start new agents, without any data."""
        if self._count:
            self._cluster.reset()
        self._count += 1
        self._path = self._parent / f"files-{self._count}"
        for host in self._cluster.start_agents(len(HOSTS)):
            host.machine.outside(self._path).mkdir()
        self._began_s = time.monotonic()
        return self

    def deploy(self, host: str, file: File) -> Mapping[str, Any]:
        path = self._cluster.write(file.compose(IMAGE, str(self._path)))
        return self._run(host, "deploy", str(path))

    def command(self, host: str, name: str, service: str = "", to: str = "") -> Mapping[str, Any]:
        """Use the API for the frequent ``status``, and for ``promote``, which has no ``--detach``."""
        socket, target = self._hosts[host].agent.socket, f"/v1/deployments/{APP}"
        if name == "status":
            return _answer(request(socket, "GET", target)[1])
        if name == "promote":
            body = json.dumps({"slot": service, "force": True}).encode()
            return _answer(request(socket, "POST", f"{target}/promote", body)[1])
        return self._run(host, name, f"{APP}/{service}" if service else APP, *(("--to", to) if to else ()))

    def _run(self, host: str, *command: str) -> Mapping[str, Any]:
        result = self._hosts[host].agent.run(*command, "--detach", "--json")
        assert result.output, result.talk
        return _answer(result.output.splitlines()[-1])

    def power_off(self, host: str) -> None:
        self._hosts[host].power_off_losing_writes()

    def boot(self, host: str) -> None:
        self._hosts[host].power_on()
        self._hosts[host].agent.start()

    def now_s(self) -> float:
        return time.monotonic() - self._began_s

    def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def containers(self) -> list[Container]:
        found = (self._read(host, container) for host in self._hosts.values() for container in host.running())
        return [container for container in found if container is not None]

    def _read(self, host: Host, container: RunningContainer) -> Container | None:
        try:
            details = host.engine.ask("GET", f"/containers/{container.id}/json")
        except EngineError:  # It has just been removed.
            return None
        root = host.engine.proc / str(details["State"]["Pid"]) / "root"
        self._mounts[container.id], marks = root / "mnt", {}
        with _unless_ended(root):
            for mount in (mount for mount in details["Mounts"] if mount["Destination"].startswith("/mnt/")):
                path = root / mount["Destination"][1:]
                marks[path.name + ("" if mount["RW"] else ":ro")] = [int(file.name) for file in path.iterdir()]
        return Container(host.name, container.slot.partition("/")[0], container.id, marks) if _runs(root) else None

    def started(self) -> list[Container]:
        """Real containers are seen only by polling."""
        return []

    def write(self, container: Container, volume: str, mark: int) -> bool:
        mounts = self._mounts[container.id]
        with _unless_ended(mounts.parent), (mounts / volume / str(mark)).open("x") as file:
            os.fsync(file.fileno())
        return _runs(mounts.parent)


def _runs(root: Path) -> bool:
    """Whether the process with this link to its root directory still runs."""
    return os.access(root, os.F_OK)


@contextlib.contextmanager
def _unless_ended(root: Path) -> Iterator[None]:
    try:
        yield
    except OSError:
        if _runs(root):
            raise


def _answer(text: str | bytes) -> Mapping[str, Any]:
    answer: Mapping[str, Any] = json.loads(text)
    if error := answer.get("error"):
        assert error["code"] != "internal", error
        raise (Unanswered if error["code"] == "timeout" else Refused)(error["message"])
    return answer


@pytest.fixture
def on_engines(hosts: Cluster) -> Iterator[OnEngines]:
    require_btrfs()
    require_programs("nft")
    with hosts.own_directories() as parent:
        yield OnEngines(hosts, parent)


def test_data_survives_a_change_of_service_and_a_redeploy_on_the_former_home(on_engines: OnEngines) -> None:
    it, split = Sequence(on_engines.fresh()), {"web": "path state", "media": "uploads"}
    assert it.deploy("h1", File("failover", {"web": "path state uploads"}))
    it.settle()
    assert it.deploy("h2", File("failover", split))
    it.settle()
    it.power_off(former := it.host_of("web"))
    it.wait_for_services()
    it.remove(it.host_of("web"))
    it.wait_for_services()
    it.settle()
    assert it.deploy(former, File("off", split))
    it.finish()


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(20))
def test_a_random_sequence_keeps_all_data(on_engines: OnEngines, seed: int) -> None:
    run_random(lambda _: Sequence(on_engines.fresh()), seed)
