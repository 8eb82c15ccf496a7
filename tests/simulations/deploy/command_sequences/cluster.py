"""A simulated cluster as its users see it: commands and their replies, containers, their data, and notifications."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from gary import compose
from gary.core.io.effects import Effect, Notify, Persist
from gary.model.errors import CommandError, ErrorCode
from gary.protocol.operations import OPERATIONS
from gary.runtime.base import ContainerState
from gary.spec import Backup, Payload, to_json
from gary.spec.external import secret
from gary.spec.repositories import secret_file
from simulations.cluster import Cluster, reply_items
from simulations.content.host_data import Run, mount_key
from simulations.host import Host
from simulations.network import Link

APP, SECRET = "shop", "secret.password"
_BACKUP = Backup(
    "s3:storage.test/backups",
    secret_file("backup", value=b"RESTIC_PASSWORD=one\nAWS_ACCESS_KEY_ID=key\nAWS_SECRET_ACCESS_KEY=secret\n"),
)
_CHANGES = ("deploy", "scale", "stop", "start", "rollback", "restore", "remove", "relay")
_COMMAND_LIMIT_S = 130.0
_ROW = "row"
"""Simulated data is a list of runs, so a row is stored as a run on a host of this name."""


class Container(NamedTuple):
    host: Host
    id: str
    service: str
    version: int
    volume: str | None
    password: str | None


@dataclass(frozen=True)
class Origin:
    """The rows of the history of ``host``, by stamp, just before it has saved a generation, and just after."""

    host: Host
    before: Mapping[str, Any]
    after: Mapping[str, Any]


class CommandedCluster(Cluster):
    """``origins`` has an entry for each stamp that has been in any history, from the first host that has listed it.

    ``meanwhile`` is called once, as soon as the next change has been sent to its agent.
    """

    def __init__(self, count: int, seed: int, delay_s: float) -> None:
        super().__init__(count, seed, link=Link(delay_s=(delay_s / 2, delay_s)))
        self.form()
        self.answer(self.hosts[0], "add_receiver", {"url": "https://hooks.test/gary"})
        self.origins: dict[str, Origin] = {}
        self.histories: dict[Host, Mapping[str, Any]] = {host: {} for host in self.hosts}
        self._passwords: dict[str, str] = {}
        self.sides = [self.hosts]
        self.has_backups = False
        self.meanwhile: Callable[[], object] | None = None
        self._unread: set[Host] = set()
        self.events: list[tuple[Host, Any]] = []
        self.driver.watch(Notify, lambda host, effect: self.events.append((host, effect.event)))
        self.driver.watch(Persist, self._read_history_soon)

    # Commands. They raise ``CommandError``.

    def ask(self, host: Host, operation: str, **arguments: object) -> Any:
        operator, row = self.operator(host, wait_s=_COMMAND_LIMIT_S), OPERATIONS[operation]
        if operation in ("read_backup", "restore"):
            return list(operator.use_backups(row, APP, arguments))[-1]
        return list(operator.command(row, arguments if operation == "deploy" else {"app": APP, **arguments}))[-1]

    def deploy_file(self, host: Host, versions: Mapping[str, int], volume: str, **flags: object) -> Any:
        """``db`` mounts ``volume``, and ``web`` has the secret if that is set. An image's tag is the version."""
        extras = {"db": {"volumes": [f"{volume}:/data"]}, "web": {"secrets": ["password"] if self._passwords else []}}
        file = {
            "name": APP,
            "services": {name: {"image": f"{name}:{tag}", **extras.get(name, {})} for name, tag in versions.items()},
            "volumes": {volume: {}},
            "secrets": {"password": {"external": True}},
        }
        spec = replace(compose.load(None, {}, text=json.dumps(file)), backup=_BACKUP if self.has_backups else None)
        return self.ask(host, "deploy", spec=to_json(spec), **flags)

    def set_secret(self, host: Host, value: str) -> Any:
        self._passwords[Payload.of(value.encode()).digest] = value
        return self.ask(host, "deploy", spec=to_json(secret("password", value.encode())))

    def _ask(
        self, host: Host, operation: str, arguments: Mapping[str, Any], wait_s: float, *, key_socket: bool
    ) -> Iterator[Mapping[str, Any]]:
        if host.agent is None:
            raise CommandError(ErrorCode.TIMEOUT, "the agent is down")
        life, number = host.life, self.post(host, operation, arguments)
        replies = host.replies[number]
        if operation in _CHANGES and (meanwhile := self.meanwhile):
            self.meanwhile = None
            meanwhile()
        has_ended = self.run_until(lambda: host.life != life or any(each.last for each in replies), wait_s, 0.01)
        assert has_ended, f"{operation} on {host.name} hangs"
        del host.replies[number]
        yield from reply_items(replies)
        if not any(each.last for each in replies):
            raise CommandError(ErrorCode.TIMEOUT, "the agent has died")

    # Observations

    def holders(self, app: str = APP) -> list[Host]:
        return [host for host in self.live() if any(each.name == app for each in host.agent.deployments.values())]

    def own_answer(self, host: Host, operation: str, app: str = APP) -> Any:
        """Return what ``host`` itself answers without delay, or None if it does not have the deployment."""
        if host not in self.holders(app):
            return None
        number = self.post(host, operation, {"app": app})
        (reply,) = host.replies.pop(number)
        return reply.item if reply.error is None else None

    def _read_history_soon(self, host: Host, effect: Effect | None) -> None:
        if host not in self._unread:
            self._unread.add(host)
            self.clock.after(0.0, self._read_history, host)

    def _read_history(self, host: Host) -> None:
        self._unread.remove(host)
        history = self.own_answer(host, "history")
        rows = {row["stamp"]: row for row in reversed(history["generations"])} if history else {}
        for stamp in rows:
            self.origins.setdefault(stamp, Origin(host, self.histories[host], rows))
        self.histories[host] = rows

    def containers(self) -> list[Container]:
        found = []
        for host in self.hosts:
            for each in (each for each in host.engine.present(self.clock.now) if each.state is ContainerState.RUNNING):
                request = host.data.requests[each.id]
                name, _, version = request.service.image.partition(":")
                mounts = {mount.target: mount_key(request, mount) for mount in request.service.mounts}
                volume = mounts["/data"].removeprefix(f"{APP}_") if "/data" in mounts else None
                file = host.files.laid.get(mounts.get("/run/secrets/password", ""))
                password = file and self._passwords[file.digest]
                found.append(Container(host, each.id, name, int(version), volume, password))
        return found

    def rows(self, db: Container) -> set[int]:
        return {int(run.slot) for run in db.host.data.contents.get(f"{APP}_{db.volume}", ()) if run.host == _ROW}

    def insert(self, db: Container, row: int) -> None:
        contents, key = db.host.data.contents, f"{APP}_{db.volume}"
        contents[key] = (*contents.get(key, ()), Run(_ROW, str(row), self.clock.now))

    # Faults

    def cut_off(self, side: Sequence[Host]) -> None:
        self.sides = [list(side), [each for each in self.hosts if each not in side]]
        if side:
            self.partition(*self.sides)
        else:
            self.heal()

    def power_off(self, host: Host) -> None:
        self.kill(host)
        self.histories[host] = {}

    def boot(self, host: Host) -> None:
        self.start(host)
        self._read_history_soon(host, None)

    def compact(self, host: Host) -> None:
        for deployment in list(host.agent.deployments.values()):
            self.act(host, lambda agent, now, it=deployment: it.epochs.begin_next() or agent.here.take_effects())
