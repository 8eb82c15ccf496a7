"""The cluster of real agents, engines and btrfs for ``tests.volume_sequences``. Each mark is an empty file."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import time
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Any

from tests.engines.engines import IMAGE, EngineError, RunningContainer, request
from tests.engines.hosts import Cluster, Host
from tests.engines.namespaces import CommandError
from tests.engines.test_from_compose import compose, write
from tests.volume_files import ANONYMOUS, APP, PATH, VOLUMES, File
from tests.volume_oracle import Container
from tests.volume_sequences import HOSTS, Refused, Unanswered

_COMPOSE_SERVICE = "com.docker.compose.service"


class OnEngines:
    """A ``UsedCluster``. Each host has its own directory at ``parent``."""

    def __init__(self, cluster: Cluster, parent: Path) -> None:
        self._cluster = cluster
        self._parent = parent
        self._count = 0
        self._hosts = dict(zip(HOSTS, cluster.hosts, strict=False))
        self._mounts: dict[str, Path] = {}
        self._disks = {name: contextlib.ExitStack() for name in HOSTS}

    def __repr__(self) -> str:
        return "on_engines.fresh()"

    def fresh(self) -> OnEngines:
        """Start new agents, without any data."""
        if self._count:
            self.close()
            self._cluster.reset()
        self._count += 1
        self._app, self._disk = APP, self._parent / f"disk-{self._count}"
        self._path = self._parent / f"mount-{self._count}" / "files"
        for host in self._cluster.start_agents(len(HOSTS)):
            for path in (self._path, self._disk / self._path.name):
                host.machine.outside(path).mkdir(parents=True)
            self.set_mounted(host.name, is_mounted=True)
        self._began_s = time.monotonic()
        return self

    def close(self) -> None:
        for disk in self._disks.values():
            disk.close()

    def deploy(
        self, host: str, file: File, take_over: bool = False, use_data: Collection[str] = ()
    ) -> Mapping[str, Any]:
        path = self._cluster.write(file.compose(IMAGE, str(self._path)))
        flags = ["--take-over"] * take_over + [f"--use-data={each}" for each in use_data]
        answer = self._run(host, "deploy", str(path), "--detach", *flags)
        self._app = file.renamed or APP
        return answer

    def events(self, host: str) -> list[str]:
        return [f"{each['at']} {each['message']}" for each in self._hosts[host].agent.events()]

    def command(self, host: str, name: str, service: str = "", to: str = "") -> Mapping[str, Any]:
        """Use the API for the frequent ``status``, and for ``promote``, which has no ``--detach``."""
        socket, target = self._hosts[host].agent.socket, f"/v1/deployments/{self._app}"
        if name == "status":
            return _answer(request(socket, "GET", target)[1])
        if name == "promote":
            body = json.dumps({"slot": service, "force": True}).encode()
            return _answer(request(socket, "POST", f"{target}/promote", body)[1])
        flags = {"accept": ["--empty"], "release": [], "export-data": []}.get(name, ["--detach"])
        return self._run(host, name, f"{self._app}/{service}".rstrip("/"), *flags, *(("--to", to) if to else ()))

    def _run(self, host: str, *command: str) -> Mapping[str, Any]:
        result = self._hosts[host].agent.run(*command, "--json")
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
        service = container.labels.get(_COMPOSE_SERVICE) or container.slot.partition("/")[0]
        return Container(host.name, service, container.id, marks) if _runs(root) else None

    def started(self) -> list[Container]:
        """Real containers are seen only by polling."""
        return []

    def write(self, container: Container, volume: str, mark: int) -> bool:
        mounts = self._mounts[container.id]
        with _unless_ended(mounts.parent), (mounts / volume / str(mark)).open("x") as file:
            os.fsync(file.fileno())
        return _runs(mounts.parent)

    # Outside Gary

    def on_disk(self, host: str) -> dict[str, Collection[int]]:
        paths = [(PATH, self._path)]
        for each in self._hosts[host].engine.ask("GET", "/volumes")["Volumes"] or ():
            name = ANONYMOUS if len(each["Name"]) == 64 else each["Name"].removeprefix(f"{APP}_")
            if name in (*VOLUMES, ANONYMOUS) and not each["Options"]:
                paths.append((name, Path(each["Mountpoint"])))
        found: dict[str, Collection[int]] = {}
        for volume, path in ((volume, self._hosts[host].machine.outside(path)) for volume, path in paths):
            if not path.is_symlink() and (marks := [int(file.name) for file in path.glob("[0-9]*")]):
                found[volume] = [*found.get(volume, ()), *marks]
        return found

    def prune(self, host: str) -> None:
        self._hosts[host].docker("volume", "prune", "--all", "--force")

    def delete(self, host: str, volume: str) -> None:
        if volume == PATH:
            shutil.rmtree(path := self._hosts[host].machine.outside(self._path))
            path.mkdir()
        elif f"{APP}_{volume}" in self._hosts[host].docker("volume", "ls", "--filter", "dangling=true").split():
            self._hosts[host].docker("volume", "rm", f"{APP}_{volume}")

    def restore(self, host: str, volume: str, marks: Collection[int]) -> None:
        mount = f"{self._path if volume == PATH else f'{APP}_{volume}'}:/to"
        self._hosts[host].docker("run", "--rm", "--volume", mount, IMAGE, "touch", *(f"/to/{each}" for each in marks))

    def set_mounted(self, host: str, *, is_mounted: bool) -> None:
        if is_mounted:
            self._disks[host].enter_context(self._hosts[host].having(self._disk, self._path.parent))
        else:
            self._disks[host].close()

    def docker(self, verb: str, container: Container) -> None:
        self._hosts[container.host].docker(verb, container.id)

    def compose_up(self, name: str, file: File) -> list[Container]:
        host = self._hosts[name]
        try:
            compose(host, write(host, self._parent, file.compose(IMAGE, str(self._path))), "up", "--detach")
        except CommandError as error:
            if "file name too long" not in str(error):
                raise
            self.compose_down(name)
            raise Refused(error) from error
        return [self._read(host, each) for each in host.engine.containers(_COMPOSE_SERVICE)]

    def compose_down(self, host: str) -> None:
        compose(self._hosts[host], str(self._parent / "compose.yaml"), "down")

    def restart_agent(self, host: str) -> None:
        self._hosts[host].agent.kill()
        self._hosts[host].agent.start()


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
        raise (Unanswered if error["code"] == "timeout" else Refused)(f"{error['message']}; {error.get('hint')}")
    return answer
