"""The simulated cluster for ``tests.volume_sequences``. It has no checkers, so only the marks decide."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import replace
from typing import Any
from unittest.mock import patch

from gary import compose
from gary.cli.exit_codes import AgentUnreachable
from gary.core.io.effects import Effect, Notify, Persist, SetAlarm
from gary.core.io.io_requests import RequestIo
from gary.core.io.project_requests import AdoptVolumes
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import is_one_off, service_of
from gary.protocol.operations import OPERATIONS
from gary.runtime.base import ContainerState, StartRequest
from gary.runtime.other_containers import OtherContainer, OtherMount
from gary.spec import to_json
from gary.spec.host_data import EMPTY
from gossip import Send
from simulations.cluster import FORMING_S, Cluster, reply_items
from simulations.content.host_data import Run, mount_key
from simulations.host import Host
from tests.simulations.backups.test_backups import SETTINGS
from tests.simulations.disk_changes import delete, unmount
from tests.simulations.simulated_cli import run_gary
from tests.volume_files import ANONYMOUS, APP, PATH, VOLUMES, WITH_VOLUME, File, volume_named, volume_of
from tests.volume_oracle import Container
from tests.volume_restores import answer_of
from tests.volume_sequences import CUT_OFF, HOSTS, ON_HOLD, Refused, Unanswered

_PATH = "/srv/shop/files"
_ORDINARY = {**{each: f"{APP}_{each}" for each in VOLUMES}, PATH: _PATH, ANONYMOUS: "a" * 64}
"""What Compose mounts."""
_IMAGE = "img"
_ABSENCE_S = 180 * 86_400.0
_COMPOSE_S = 1.0
_EFFECTS_PER_S_MAX = 3000
_ENGINE_DELAYS_S = (1.0, 0.0, 0.3)
"""With a slow engine, the next step arrives during a start, an import or an export."""
_MARK = "mark"
"""Simulated data is a list of runs, so a mark is stored as a run on a host of this name."""


class _FragileCluster(Cluster):
    """A command ends when its agent dies."""

    def _ask(
        self, host: Host, operation: str, arguments: Mapping[str, Any], wait_s: float, *, key_socket: bool
    ) -> Iterator[Mapping[str, Any]]:
        life = None if host.agent is None else host.life
        replies = host.replies[number := self.post(host, operation, arguments)]
        assert self.run_until(lambda: host.life != life or any(reply.last for reply in replies), wait_s, 0.01)
        del host.replies[number]
        yield from reply_items(replies)
        if not any(reply.last for reply in replies):
            raise AgentUnreachable(f"the agent of {host.name} has died", "")


class Simulated:
    """A ``RestoredCluster`` in the simulator."""

    isolations = (CUT_OFF, ON_HOLD)

    def __init__(self, seed: int = 1) -> None:
        self.cluster = _FragileCluster(len(HOSTS), seed, has_private_networks=True)
        self.hosts = dict(zip(HOSTS, self.cluster.hosts, strict=True))
        self._app = APP
        self._events: dict[str, list[str]] = {name: [] for name in HOSTS}
        self._mount: dict[str, Callable[[], None]] = {}
        self._started: list[Container] = []
        self._one_offs: list[Container] = []
        self._isolation = ""
        for name, host in self.hosts.items():
            host.name = name
            host.files.own[_PATH], host.data.disks = EMPTY, {_PATH}
        self.cluster.registry.volumes[_IMAGE + WITH_VOLUME] = (f"/mnt/{ANONYMOUS}",)
        self._form()
        for host in self.cluster.hosts:
            host.timing.engine_late_s = _ENGINE_DELAYS_S[seed % len(_ENGINE_DELAYS_S)]
        self.cluster.driver.watch_starts(self._note_start)
        self._second, self._effects = 0, 0
        for kind in (Send, Persist, RequestIo, SetAlarm):
            self.cluster.driver.watch(kind, self._count)
        self.cluster.driver.watch(Notify, self._log)
        self.cluster.driver.watch(RequestIo, _adopt)

    def _form(self) -> None:
        self.cluster.join_all()
        assert self.cluster.run_until(self.cluster.sees_all, 30.0)
        self.cluster.run(FORMING_S)

    def _note_start(self, host: Host, request: StartRequest) -> None:
        (self._one_offs if is_one_off(request.labels.slot) else self._started).append(_container(host, "", request))

    def _log(self, host: Host, effect: Notify) -> None:
        self._events[host.name].append(f"{self.now_s()} {effect.event.message}")

    def _count(self, host: Host, effect: Effect) -> None:
        """Fail on an endless loop, which would otherwise look like a slow test."""
        second = int(self.now_s())
        self._second, self._effects = second, self._effects + 1 if second == self._second else 1
        assert self._effects < _EFFECTS_PER_S_MAX, f"the agents are in a busy loop: {host.name}: {effect!r:.200}"

    def __repr__(self) -> str:
        return f"Simulated({self.cluster.seed})"

    def deploy(self, host: str, file: File, **options: Any) -> Mapping[str, Any]:
        try:
            spec = compose.load(None, {}, text=json.dumps(file.compose(_IMAGE, _PATH)))
        except compose.ComposeErrors as error:
            raise Refused(error.errors[0].reason) from error
        spec = replace(spec, backup=SETTINGS) if file.has_backups else spec
        answer = self._ask(host, "deploy", {"spec": to_json(spec), **{key: it for key, it in options.items() if it}})
        self._app = spec.name
        return answer

    def events(self, host: str) -> list[str]:
        return self._events[host]

    def command(self, host: str, name: str, service: str = "", to: str = "") -> Mapping[str, Any]:
        arguments: dict[str, dict[str, Any]] = {
            "stop": {"services": service.split()},
            "start": {"services": service.split()},
            "restart": {"service": service or None},
            "recreate": {"service": service or None, "recreate": True},
            "scale": {"services": {service: int(to) if to.isdigit() else 0}},
            "snapshots": {"slot": service},
            "move": {"slot": service, "to": to},
            "promote": {"slot": service, "force": True},
            "release": {"slot": service},
            "accept": {"slot": service, "empty": True},
        }
        if name == "export-data":
            return self._ask(host, "export_data", {"application": self._app})
        operation = "restart" if name == "recreate" else name
        return self._ask(host, operation, {"app": self._app, **arguments.get(name, {})})

    def run(self, host: str, service: str) -> Container:
        agent, self._one_offs = self.hosts[host], []
        life, number = agent.life, self.cluster.post(agent, "run", {"app": self._app, "service": service})
        replies = agent.replies[number]
        try:
            self.cluster.run_until(lambda: any(r.last or (r.item or {}).get("stage") == "created" for r in replies), 10)
            with _translating_errors():
                created = next((each for each in reply_items(replies) if each.get("stage") == "created"), None)
            if created:
                self._ask(host, "start_run", {"app": self._app, "node": created["node"], "id": created["id"]})
            if not created or not self.cluster.run_until(lambda: bool(self._one_offs), 10):
                raise Unanswered("the container does not start")
        finally:
            self.cluster.driver.input(agent, life, lambda it, now: it.cancel(number, now))
        return self._one_offs[0]

    def restore_data(self, host: str, service: str, id: str) -> Mapping[str, Any]:
        target = (f"{self._app}/{service}", "--snapshot") if service else (self._app, "--backup")
        stores = self.cluster.transfer_service.stores
        with patch.object(stores, "incremental_pull_s", stores.full_pull_s):  # A restore changes all of the data.
            return answer_of(*run_gary(self.cluster, self.hosts[host], "restore", *target, id, "--json"))

    def set_aside(self, host: str, name: str) -> Collection[int]:
        return _marks(self.cluster.transfer_service.copies.set_aside[self.hosts[host]][name])

    def _ask(self, host: str, operation: str, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        with _translating_errors():
            items = self.cluster.operator(self.hosts[host], wait_s=130.0).command(OPERATIONS[operation], arguments)
            return [{}, *items][-1]

    def power_off(self, host: str) -> None:
        self.cluster.kill(self.hosts[host])

    def boot(self, host: str) -> None:
        self.cluster.start(self.hosts[host])

    def restart_agent(self, host: str) -> None:
        self.cluster.restart(self.hosts[host])

    def isolate(self, host: str, isolation: str) -> None:
        self._isolation = isolation
        if isolation == CUT_OFF:
            self.cluster.cut(self.hosts[host])
            return
        self.cluster.answer(self.cluster.live()[0], "rotate", {"overlap_s": 60.0})
        self.sleep(70.0)
        for each in self.cluster.hosts:
            each.wall_skew_s += _ABSENCE_S
            for key, runs in each.data.contents.items():  # The times of files must not follow the clock.
                each.data.contents[key] = tuple(run._replace(started_s=run.started_s - _ABSENCE_S) for run in runs)

    def reconnect(self, host: str) -> None:
        self.cluster.heal()
        other = next(each for each in self.cluster.live() if each.name != host)
        assert self._isolation == CUT_OFF or self.cluster.join(self.hosts[host], other).error is None
        assert self.cluster.run_until(self.cluster.sees_all, 120.0)

    def call_later(self, seconds: float, action: Callable[[], None]) -> None:
        self.cluster.clock.after(seconds, action)

    def now_s(self) -> float:
        return self.cluster.clock.now

    def sleep(self, seconds: float) -> None:
        self.cluster.run(seconds)

    def containers(self) -> list[Container]:
        return [
            _container(host, container.id, host.data.requests[container.id])
            for host in self.cluster.live()
            for container in host.engine.present(self.now_s())
            if container.state is ContainerState.RUNNING and not is_one_off(container.labels.slot)
        ]

    def started(self) -> list[Container]:
        started, self._started = self._started, []
        return started

    def write(self, container: Container, volume: str, mark: int) -> bool:
        data = self.hosts[container.host].data
        if request := data.requests.get(container.id):
            if container.id not in self.hosts[container.host].engine.living(self.now_s()):
                return False
            contents = data.contents_for(request, key := _keys(request)[volume])
        else:
            contents, key = data.contents, _ORDINARY[volume]
        contents[key] = (*contents.get(key, ()), Run(_MARK, str(mark), self.now_s()))
        return True

    # Outside Gary

    def on_disk(self, host: str) -> dict[str, Collection[int]]:
        found: dict[str, Collection[int]] = {}
        for key, runs in self.hosts[host].data.contents.items():
            if (key in _ORDINARY.values() or key.endswith(ANONYMOUS)) and (marks := _marks(runs)):
                found[volume_named(key)] = [*found.get(volume_named(key), ()), *marks]
        return found

    def prune(self, host: str) -> None:
        for key in self._unused(host):
            delete(self.hosts[host], key)

    def prune_containers(self, host: str) -> None:
        engine = self.hosts[host].engine
        for container in engine.present(self.now_s()):
            if container.state is not ContainerState.RUNNING:
                engine.vanish(container.id)
        self.cluster.driver.engine_changed(self.hosts[host])

    def delete(self, host: str, volume: str) -> None:
        if volume == PATH or _ORDINARY[volume] in self._unused(host):
            delete(self.hosts[host], _ORDINARY[volume])
            self.hosts[host].files.own.update({_PATH: EMPTY} if volume == PATH else {})

    def _unused(self, name: str) -> list[str]:
        host = self.hosts[name]
        requests = (host.data.requests[each.id] for each in host.engine.present(self.now_s()))
        used = {_PATH, *(key for request in requests for key in _keys(request).values())}
        return [] if host.data.held else [key for key in host.data.contents if key not in used]

    def restore(self, host: str, volume: str, marks: Collection[int]) -> None:
        self.hosts[host].data.contents[_ORDINARY[volume]] = tuple(Run(_MARK, str(each), self.now_s()) for each in marks)

    def set_mounted(self, host: str, *, is_mounted: bool) -> None:
        if is_mounted:
            self._mount.pop(host)()
        else:
            self._mount[host] = unmount(self.hosts[host], _PATH)

    def docker(self, verb: str, container: Container) -> None:
        engine = self.hosts[container.host].engine
        (engine.stop_by_hand if verb == "stop" else engine.start_by_hand)(container.id, self.now_s())

    def compose_up(self, name: str, file: File) -> list[Container]:
        host, project, containers = self.hosts[name], file.renamed or APP, []
        self.sleep(_COMPOSE_S)
        for service, mounts in file.services.items():
            id, keys = f"{project}-{service}-1", {mount: _ORDINARY[volume_of(mount)] for mount in mounts.split()}
            others = tuple(map(_other_mount, keys))
            host.projects.containers += [OtherContainer(id, id, project, service, 1, is_running=True, mounts=others)]
            marks = {mount: _marks(host.data.contents.get(key, ())) for mount, key in keys.items()}
            containers.append(Container(name, service, id, marks))
        self.cluster.driver.engine_changed(host)
        return containers

    def compose_down(self, host: str) -> None:
        self.hosts[host].projects.containers = []
        self.hosts[host].data.contents.pop(_ORDINARY[ANONYMOUS], None)
        self.cluster.driver.engine_changed(self.hosts[host])


@contextlib.contextmanager
def _translating_errors() -> Iterator[None]:
    try:
        yield
    except AgentUnreachable as error:
        raise Unanswered(error.message) from error
    except CommandError as error:
        if error.code is ErrorCode.INTERNAL:
            raise
        raise (Unanswered if error.code is ErrorCode.TIMEOUT else Refused)(f"{error.message}; {error.hint}") from error


def _other_mount(mount: str) -> OtherMount:
    source = {"path" if (volume := volume_of(mount)) == PATH else "volume": _ORDINARY[volume]}
    return OtherMount(f"/mnt/{volume}", is_writable=mount == volume, **source)


def _adopt(host: Host, effect: RequestIo) -> None:
    """The simulator names an anonymous volume after its slot."""
    for owner, names in effect.question.volumes.items() if isinstance(effect.question, AdoptVolumes) else ():
        for target, name in (each for each in names.items() if each[1] in host.data.contents):
            delete(host, key := f"{owner.deployment}:{owner.slot}:{target}")
            host.data.contents[key] = host.data.contents.pop(name)


def _marks(runs: Collection[Run]) -> list[int]:
    return [int(run.slot) for run in runs if run.host == _MARK]


def _keys(request: StartRequest) -> dict[str, str]:
    mounts = request.service.mounts
    return {mount.target.removeprefix("/mnt/") + ":ro" * mount.read_only: mount_key(request, mount) for mount in mounts}


def _container(host: Host, id: str, request: StartRequest) -> Container:
    marks = {mount: _marks(host.data.contents_for(request, key).get(key, ())) for mount, key in _keys(request).items()}
    slot, version = request.labels.slot, int(dict(request.service.environment).get("VERSION", 0))
    return Container(host.name, service_of(slot), id, marks, version, 1 if is_one_off(slot) else int(slot[-1]))
