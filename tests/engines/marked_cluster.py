"""The cluster of real agents, engines and btrfs for ``tests.volume_sequences``. Each mark is an empty file."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from gary.model.identity import is_one_off
from tests.engines.agents import CommandResult
from tests.engines.compose_projects import compose, write
from tests.engines.engines import IMAGE, EngineError, RunningContainer, request
from tests.engines.hosts import Cluster, Host
from tests.engines.namespaces import CommandError
from tests.volume_files import ANONYMOUS, APP, PATH, VOLUMES, WITH_VOLUME, File
from tests.volume_oracle import Container
from tests.volume_restores import answer_of
from tests.volume_sequences import CUT_OFF, HOSTS, Refused, Unanswered

_COMPOSE_SERVICE = "com.docker.compose.service"
_IMAGE = "marked"
_COMMAND_TIMEOUT_S = 400.0
_NO_AGENT = 3
"""The exit code of a command that has lost its agent."""


class OnEngines:
    """A ``RestoredCluster``. Each host has its own directory at ``parent``, and all share the one above it."""

    isolations = (CUT_OFF,)

    def __init__(self, cluster: Cluster, parent: Path) -> None:
        self._cluster = cluster
        self._parent = parent
        self._count = 0
        self._isolated = ""
        self._hosts = dict(zip(HOSTS, cluster.hosts, strict=False))
        self._mounts: dict[str, Path] = {}
        self._due: list[tuple[float, Callable[[], None]]] = []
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
            host.docker("build", "--tag", _IMAGE + WITH_VOLUME, "-", stdin=f"FROM {IMAGE}\nVOLUME /mnt/{ANONYMOUS}")
            host.docker("tag", IMAGE, _IMAGE)
        self._began_s = time.monotonic()
        return self

    def close(self) -> None:
        for disk in self._disks.values():
            disk.close()

    def deploy(
        self, host: str, file: File, take_over: bool = False, use_data: Collection[str] = ()
    ) -> Mapping[str, Any]:
        path = self._cluster.write(file.compose(_IMAGE, str(self._path), f"{self._parent}-backups-{self._count}"))
        flags = ["--take-over"] * take_over + [f"--use-data={each}" for each in use_data]
        answer = self._run(host, "deploy", str(path), "--detach", *flags)
        self._app = file.renamed or APP
        return answer

    def events(self, host: str) -> list[str]:
        return [f"{each['at']} {each['message']}" for each in self._hosts[host].agent.events()]

    def command(self, host: str, name: str, service: str = "", to: str = "") -> Mapping[str, Any]:
        """Use the API for the frequent ``status``, and for ``promote``, which has no ``--detach``."""
        socket, url = self._hosts[host].agent.socket, f"/v1/deployments/{self._app}"
        if name == "status":
            return _answer(request(socket, "GET", url)[1])
        if name == "promote":
            body = json.dumps({"slot": service, "force": True}).encode()
            return _answer(request(socket, "POST", f"{url}/promote", body)[1])
        target = f"{self._app}/{service}".rstrip("/")
        commands = {
            "accept": ["accept", target, "--empty"],
            "move": ["move", target, "--detach", "--to", to],
            "recreate": ["restart", target, "--detach", "--recreate"],
            "scale": ["scale", self._app, f"{service}={to}", "--detach"],
            **{each: [each, target] for each in ("release", "export-data", "backup", "snapshots")},
        }
        return self._run(host, *commands.get(name, [name, target, "--detach"]))

    def run(self, host: str, service: str) -> Container:
        result = self._gary(host, "run", f"{self._app}/{service}", "--", "sh", "-c", "find /mnt/*/ || true")
        if result.exit_code:
            raise Unanswered(result.talk)
        marks: dict[str, list[int]] = {}
        for volume, _, mark in (line.removeprefix("/mnt/").partition("/") for line in result.output.split()):
            marks.setdefault(volume, []).extend(map(int, mark.strip("/").split()))
        return Container(host, service, "", marks)

    def restore_data(self, host: str, service: str, id: str) -> Mapping[str, Any]:
        target = (f"{self._app}/{service}", "--snapshot") if service else (self._app, "--backup")
        result = self._gary(host, "restore", *target, id, "--json")
        if not self._hosts[host].is_on:
            raise Unanswered(result.talk)
        return answer_of(result.exit_code, result.output)

    def set_aside(self, host: str, name: str) -> Collection[int]:
        owner = self._hosts[host]
        path = name if name.startswith("/") else owner.engine.ask("GET", f"/volumes/{name}")["Mountpoint"]
        return [int(file.name) for file in owner.machine.outside(Path(path)).iterdir()]

    def _run(self, host: str, *command: str) -> Mapping[str, Any]:
        result = self._gary(host, *command, "--json")
        if result.exit_code == _NO_AGENT or not self._hosts[host].is_on:
            raise Unanswered(result.talk)
        assert result.output, result.talk
        return _answer(result.output.splitlines()[-1])

    def _gary(self, host: str, *command: str) -> CommandResult:
        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(self._hosts[host].agent.run, *command, timeout_s=_COMMAND_TIMEOUT_S)
            while not running.done():
                self.sleep(0.01)
        return running.result()

    def power_off(self, host: str) -> None:
        self._hosts[host].power_off_losing_writes()

    def boot(self, host: str) -> None:
        self._hosts[host].power_on()
        if host == self._isolated:
            self._cluster.divide([self._hosts[host]])
        self._hosts[host].agent.start()

    def restart_agent(self, host: str) -> None:
        self._hosts[host].agent.kill()
        self._hosts[host].agent.start()

    def isolate(self, host: str, isolation: str) -> None:
        self._isolated = host
        if self._hosts[host].is_on:
            self._cluster.divide([self._hosts[host]])

    def reconnect(self, host: str) -> None:
        self._isolated = ""
        self._cluster.unite()
        hosts = list(self._hosts.values())
        self._cluster.eventually(lambda: all(self._cluster.sees(each, hosts) for each in hosts), 120, "all are alive")

    def call_later(self, seconds: float, action: Callable[[], None]) -> None:
        self._due = sorted([*self._due, (self.now_s() + seconds, action)], key=lambda each: each[0])

    def now_s(self) -> float:
        return time.monotonic() - self._began_s

    def sleep(self, seconds: float) -> None:
        end_s = self.now_s() + seconds
        while self._due and self._due[0][0] <= end_s:
            due_s, action = self._due.pop(0)
            time.sleep(max(0.0, due_s - self.now_s()))
            action()
        time.sleep(max(0.0, end_s - self.now_s()))

    def containers(self) -> list[Container]:
        running = ((host, each) for host in self._hosts.values() for each in host.running())
        found = (self._read(host, each) for host, each in running if not is_one_off(each.slot))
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
        service, _, replica = (container.slot or container.labels[_COMPOSE_SERVICE]).partition("/")
        version = int(dict(each.split("=", 1) for each in details["Config"]["Env"] or ()).get("VERSION", 0))
        return Container(host.name, service, container.id, marks, version, int(replica or 1)) if _runs(root) else None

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

    def prune_containers(self, host: str) -> None:
        self._hosts[host].docker("container", "prune", "--force")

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
            compose(host, write(host, self._parent, file.compose(_IMAGE, str(self._path))), "up", "--detach")
        except CommandError as error:
            if "file name too long" not in str(error):
                raise
            self.compose_down(name)
            raise Refused(error) from error
        return [self._read(host, each) for each in host.engine.containers(_COMPOSE_SERVICE)]

    def compose_down(self, host: str) -> None:
        compose(self._hosts[host], str(self._parent / "compose.yaml"), "down")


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
