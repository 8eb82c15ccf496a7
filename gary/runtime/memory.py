"""An in-memory fake container runtime for simulations and tests.

``MemoryEngine`` is a synchronous fake of one host's engine. Its methods take the time as ``now`` and never wait. Timed
changes, such as a container that becomes healthy or exits, are computed from ``now``. A simulator calls
``next_change_s`` to learn when the next one is due. ``MemoryRuntime`` wraps the engine in the asynchronous runtime
interface and adds a clock.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, Callable, Collection, Iterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field, replace
from typing import Final

from gary.network.base import default_host_name
from gary.runtime.base import (
    Capacity,
    Container,
    ContainerState,
    Health,
    LogChunk,
    PublishedPort,
    StartRequest,
    health_check_failed,
    volume_name,
)
from gary.runtime.errors import (
    ContainerMissing,
    EngineUnavailable,
    ImageMissing,
    NameTaken,
    PortTaken,
    StartRefused,
    StopFailed,
)
from gary.spec import MountType, Service

FIRST_CHOSEN_PORT: Final = 32768
DEFAULT_CAPACITY: Final = Capacity(cpus=4.0, memory_bytes=8 << 30, architecture="x86_64")


@dataclass(frozen=True, slots=True)
class Behaviour:
    """The scripted behaviour of an image's fake containers. By default they run forever and are healthy immediately.

    - ``healthy_after_s``: seconds from the start until the health check, if any, passes. Negative means never.
    - ``unhealthy_after_s``: seconds from the start until a check that has not passed yet counts as failed.
    - ``ends_after_s``: seconds from the start until the container exits with ``exit_code``. None means never.
    - ``refusal``: if set, starting the container fails with this error message.
    - ``warning``: the container starts with this warning.
    - ``output``: the log output at the start of each run.
    - ``check_output``: the output of a failing health check.
    """

    healthy_after_s: float = 0.0
    ends_after_s: float | None = None
    exit_code: int = 1
    refusal: str = ""
    warning: str = ""
    output: bytes = b""
    check_output: str = ""
    unhealthy_after_s: float | None = None


@dataclass(slots=True)
class _Record:
    """A fake container's state after its last explicit change. ``_state_at`` applies the timed changes.

    ``health`` overrides the scripted health until the next start. None means no override.
    """

    container: Container
    service: Service
    behaviour: Behaviour
    health: Health | None = None
    written: list[LogChunk] = field(default_factory=list)
    begins: int = 0
    """The number of log chunks that were written before the container's latest start."""

    @property
    def is_checked(self) -> bool:
        check = self.service.healthcheck
        return bool(check and check.test and check.test[0] != "NONE")


class MemoryEngine:
    """A fake container engine for one host. It is deterministic: the same calls give the same ids, ports and times.

    Operations finish instantly. The simulator that calls them models their duration.
    """

    def __init__(
        self,
        *,
        host: str = "memory",
        capacity: Capacity = DEFAULT_CAPACITY,
    ) -> None:
        self.start_error = ""
        """While this is set, no container starts or stops, and all health checks fail."""
        self.can_freeze = self.can_suspend = True
        self.suspended: set[str] = set()
        """The containers that would not run if the engine thawed them."""
        self._host = host
        self._capacity = capacity
        self._records: dict[str, _Record] = {}
        self._behaviours: dict[str, Behaviour] = {}
        self._missing: set[str] = set()
        self._down = ""
        self._created = 0
        self._listeners: list[Callable[[], None]] = []

    # Test controls and fault injection

    def behave(self, image: str, behaviour: Behaviour) -> None:
        """Set the scripted behaviour of containers that are started from ``image`` from now on."""
        self._behaviours[image] = behaviour

    def lose_image(self, image: str) -> None:
        self._missing.add(image)

    def gain_image(self, image: str) -> None:
        self._missing.discard(image)

    def go_down(self, reason: str = "the engine is switched off") -> None:
        """Simulate an engine outage: calls raise ``EngineUnavailable``, while containers keep running."""
        self._down = reason
        self._changed()

    def come_up(self) -> None:
        self._down = ""
        self._changed()

    def lose_power(self, now: float) -> None:
        """Simulate a power failure: every running container exits without an exit code."""
        for record in self._records.values():
            if self._state_at(record, now).state is ContainerState.RUNNING:
                self._end(record, now, None, "the host was switched off")
            ended = self._state_at(record, now)
            record.container = replace(ended, is_stopped_by_hand=False, has_exited_by_itself=False)
        self._changed()

    def crash(self, container_id: str, now: float, exit_code: int = 1) -> None:
        """Simulate a crash: the container exits with ``exit_code``."""
        self._end(self._records[container_id], now, exit_code, "")
        self._changed()

    def stop_by_hand(self, container_id: str, now: float) -> None:
        """Simulate ``docker stop``: a running container exits with 0."""
        record = self._records[container_id]
        if container_id in self.living(now):
            self._end(record, now, 0, "")
            record.container = replace(record.container, is_stopped_by_hand=True, signalled_at_s=now)
            self._changed()

    def start_by_hand(self, container_id: str, now: float) -> None:
        """Simulate ``docker start``."""
        if container_id not in self.living(now):
            self._run(self._records[container_id], now)

    def vanish(self, container_id: str) -> None:
        """Remove the container without notifying listeners, as if the engine's event had been lost."""
        del self._records[container_id]

    def set_health(self, container_id: str, health: Health | None) -> None:
        """Override the container's health until its next start. None restores the scripted health."""
        self._records[container_id].health = health
        self._changed()

    def set_paused(self, container_id: str, *, is_paused: bool) -> None:
        """Simulate ``docker pause`` or ``docker unpause``. The timers of the container's ``Behaviour`` keep running."""
        record = self._records[container_id]
        record.container = replace(record.container, is_paused=is_paused)
        self._changed()

    def write(self, container_id: str, chunk: LogChunk) -> None:
        """Append a chunk of output to the container's log."""
        self._records[container_id].written.append(chunk)
        self._changed()

    @property
    def is_down(self) -> bool:
        return bool(self._down)

    @property
    def architecture(self) -> str:
        return self._capacity.architecture

    def present(self, now: float) -> tuple[Container, ...]:
        """Return all containers, even during an engine outage. For test assertions only; an agent must not call it."""
        return tuple(self._all(now))

    # The runtime interface

    def capacity(self, now: float) -> Capacity:
        self._raise_if_down()
        used = {port.host_port for c in self._all(now) if c.state is ContainerState.RUNNING for port in c.ports}
        return replace(self._capacity, ports_in_use=self._capacity.ports_in_use | used)

    def containers(self, node: str | None, now: float) -> tuple[Container, ...]:
        self._raise_if_down()
        return tuple(c for c in self._all(now) if node is None or c.labels.node == node)

    def create(self, request: StartRequest, now: float) -> Container:
        return self._state_at(self._get_or_create(request, now), now)

    def start(self, request: StartRequest, now: float) -> Container:
        record = self._get_or_create(request, now)
        container = self._state_at(record, now)
        return container if container.state is ContainerState.RUNNING else self._run(record, now)

    def stop(self, container_id: str, grace_s: float, now: float) -> None:
        self._raise_if_down()
        if self.start_error and container_id in self.living(now):
            raise StopFailed(self.start_error)
        if self._records.pop(container_id, None) is not None:
            self._changed()

    def halt(self, container_id: str, grace_s: float, now: float) -> Container | None:
        self._raise_if_down()
        if self.start_error and container_id in self.living(now):
            raise StopFailed(self.start_error)
        if (record := self._records.get(container_id)) is None:
            return None
        self.stop_by_hand(container_id, now)  # An engine cannot tell its clients apart.
        return self._state_at(record, now)

    def set_frozen(self, container_id: str, now: float, *, is_frozen: bool) -> bool:
        self._raise_if_down()
        if not self.can_freeze or container_id not in self.living(now):
            return False
        self.set_paused(container_id, is_paused=is_frozen)
        return True

    def set_suspended(self, container_id: str, *, is_suspended: bool) -> bool:
        if self.can_suspend:
            (self.suspended.add if is_suspended else self.suspended.discard)(container_id)
        return self.can_suspend

    def living(self, now: float) -> Collection[str]:
        """Return the ids of the running containers, even during an engine outage."""
        return [c.id for c in self._all(now) if c.state is ContainerState.RUNNING]

    def logs(self, container_id: str, *, last_run: bool = False) -> Sequence[LogChunk]:
        self._raise_if_down()
        record = self._records.get(container_id)
        if record is None:
            raise ContainerMissing(container_id)
        return tuple(record.written[record.begins if last_run else 0 :])

    def next_change_s(self, now: float) -> float | None:
        """Return the next time after ``now`` at which a container is scripted to become healthy or exit, or None."""
        times = [at for record in self._records.values() for at in self._change_times(record) if at > now]
        return min(times, default=None)

    def listen(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Call ``listener`` after every explicit change to the engine. Return a function that unsubscribes it."""
        self._listeners.append(listener)
        return lambda: self._listeners.remove(listener)

    # Internals

    def _raise_if_down(self) -> None:
        if self._down:
            raise EngineUnavailable("memory", self._down)

    def _changed(self) -> None:
        for listener in tuple(self._listeners):
            listener()

    def _get_or_create(self, request: StartRequest, now: float) -> _Record:
        """Return the requested container in any state, creating it if it is missing or outdated."""
        self._raise_if_down()
        present = next((record for record in self._records.values() if record.container.name == request.name), None)
        if present is not None:
            labels = present.container.labels
            if not request.labels.owns(labels):
                raise NameTaken(request.name)
            # A container cannot start in the network of one that has been removed.
            if request.labels.satisfied_by(labels) and present.service.network_mode == request.service.network_mode:
                return present
            del self._records[present.container.id]
        service = request.service
        if service.pin is None and service.image in self._missing:
            raise ImageMissing(service.image, "the registry does not have the image")
        behaviour = self._behaviours.get(service.image, Behaviour())
        if behaviour.refusal:
            raise StartRefused(behaviour.refusal)
        self._created += 1
        id = f"{self._host}-{self._created}"
        volumes = tuple(
            f"{request.name}:{mount.target}"
            for mount in service.mounts
            if mount.type is MountType.VOLUME and not mount.read_only and not volume_name(request.application, mount)
        )
        exposed = tuple(sorted({f"{port.container}/{port.protocol}" for port in (*service.ports, *service.expose)}))
        hostname = (
            service.hostname or request.hostname or (default_host_name(request.name) if request.attachments else id)
        )
        container = Container(
            id,
            request.name,
            request.labels,
            ContainerState.CREATED,
            anonymous_volumes=volumes,
            anonymous_targets=tuple(volume.partition(":")[2] for volume in volumes),
            exposed=exposed,
            hostname=hostname,
            network_owner=max(
                mode.partition("container:")[2] for mode in (service.network_mode, service.pid_mode, service.ipc_mode)
            ),
            command=(*(service.entrypoint or ()), *(service.command or ())),
        )
        record = self._records[id] = _Record(container, service, behaviour)
        self._changed()
        return record

    def _published(self, service: Service, now: float) -> tuple[PublishedPort, ...]:
        others = [port for c in self._all(now) if c.state is ContainerState.RUNNING for port in c.ports]
        ports: list[PublishedPort] = []
        for port in service.ports:
            rivals = (used.host_port for used in (*others, *ports) if used.protocol == port.protocol)
            taken = self._capacity.ports_in_use.union(rivals)
            if port.host is not None and port.host in taken:
                raise PortTaken(f"{port.host}/{port.protocol}")
            chosen = port.host if port.host is not None else next(self._free_ports(taken))
            ports.append(PublishedPort(port.container, port.protocol, port.host_ip or "0.0.0.0", chosen))
        return tuple(ports)

    @staticmethod
    def _free_ports(taken: frozenset[int]) -> Iterator[int]:
        return (port for port in range(FIRST_CHOSEN_PORT, 65536) if port not in taken)

    def _run(self, record: _Record, now: float) -> Container:
        try:
            if refusal := self.start_error or self._behaviours.get(record.service.image, Behaviour()).refusal:
                raise StartRefused(refusal)
            ports = self._published(record.service, now)
        except (PortTaken, StartRefused):
            if record.container.state is ContainerState.CREATED:
                del self._records[record.container.id]
            raise
        record.health = None
        self.suspended.discard(record.container.id)
        record.behaviour = self._behaviours.get(record.service.image, record.behaviour)
        record.begins = len(record.written)
        record.container = replace(
            record.container,
            state=ContainerState.RUNNING,
            health=Health.STARTING if record.is_checked else Health.NONE,
            exit_code=None,
            reason="",
            started_at_s=now,
            finished_at_s=0.0,
            ports=ports,
            warning=record.behaviour.warning,
            is_stopped_by_hand=False,
            is_paused=False,
        )
        record.written += [LogChunk("stdout", record.behaviour.output)] if record.behaviour.output else []
        self._changed()
        return self._state_at(record, now)

    def _end(self, record: _Record, now: float, exit_code: int | None, reason: str) -> None:
        record.container = replace(
            self._state_at(record, now),
            state=ContainerState.EXITED,
            health=Health.NONE,
            exit_code=exit_code,
            reason=reason,
            finished_at_s=now,
            is_paused=False,
        )

    def _all(self, now: float) -> list[Container]:
        return sorted((self._state_at(record, now) for record in self._records.values()), key=lambda c: c.name)

    def _change_times(self, record: _Record) -> tuple[float, ...]:
        """Return the times at which a running container is scripted to change its health and to exit."""
        if record.container.state is not ContainerState.RUNNING:
            return ()
        started, behaviour = record.container.started_at_s, record.behaviour
        healthy = (started + behaviour.healthy_after_s,) if record.is_checked and behaviour.healthy_after_s >= 0 else ()
        later = behaviour.unhealthy_after_s if record.is_checked else None, behaviour.ends_after_s
        return (*healthy, *(started + after_s for after_s in later if after_s is not None))

    def _state_at(self, record: _Record, now: float) -> Container:
        container, behaviour = record.container, record.behaviour
        if container.state is not ContainerState.RUNNING:
            return container
        # Compute the times exactly as ``_change_times`` does, so that a call at that very time sees the change.
        ended = None if behaviour.ends_after_s is None else container.started_at_s + behaviour.ends_after_s
        if ended is not None and now >= ended:
            return replace(
                container,
                state=ContainerState.EXITED,
                health=Health.NONE,
                exit_code=behaviour.exit_code,
                finished_at_s=ended,
                is_paused=False,
                has_exited_by_itself=True,
            )
        if self.start_error and record.is_checked:
            return replace(container, health=Health.UNHEALTHY)
        if record.health is Health.UNHEALTHY and behaviour.check_output:
            return replace(container, health=record.health, reason=health_check_failed(behaviour.check_output))
        if record.health is not None:
            return replace(container, health=record.health)
        healthy = container.started_at_s + behaviour.healthy_after_s
        if record.is_checked and behaviour.healthy_after_s >= 0 and now >= healthy:
            return replace(container, health=Health.HEALTHY)
        after_s = behaviour.unhealthy_after_s
        if record.is_checked and after_s is not None and now >= container.started_at_s + after_s:
            return replace(container, health=Health.UNHEALTHY)
        return container


class MemoryRuntime:
    """A ``ContainerRuntime`` that wraps a fake ``MemoryEngine``. Several runtimes may share one engine."""

    def __init__(self, engine: MemoryEngine | None = None, clock: Callable[[], float] = time.time) -> None:
        self.engine = engine if engine is not None else MemoryEngine()
        self._clock = clock

    @property
    def name(self) -> str:
        return "memory"

    async def capacity(self) -> Capacity:
        return self.engine.capacity(self._clock())

    async def containers(self, node: str | None) -> Sequence[Container]:
        return self.engine.containers(node, self._clock())

    async def create(self, request: StartRequest) -> Container:
        return self.engine.create(request, self._clock())

    async def start(self, request: StartRequest) -> Container:
        return self.engine.start(request, self._clock())

    async def stop(self, container_id: str, grace_s: float) -> None:
        self.engine.stop(container_id, grace_s, self._clock())

    async def halt(self, container_id: str, grace_s: float) -> Container | None:
        return self.engine.halt(container_id, grace_s, self._clock())

    async def set_frozen(self, container_id: str, *, is_frozen: bool) -> bool:
        return self.engine.set_frozen(container_id, self._clock(), is_frozen=is_frozen)

    async def living(self) -> Collection[str]:
        return self.engine.living(self._clock())

    async def logs(
        self, container_id: str, *, follow: bool, tail: int | None, since_s: float = 0.0
    ) -> AsyncGenerator[LogChunk, None]:
        yielded = len(self.engine.logs(container_id))
        written = self.engine.logs(container_id, last_run=since_s > 0)
        for chunk in written if tail is None else last_lines(written, tail):
            yield chunk
        if not follow:
            return
        async with aclosing(self._wakeups()) as wakeups:
            async for _ in wakeups:
                found = [c for c in self.engine.containers(None, self._clock()) if c.id == container_id]
                if not found:
                    return  # The container was removed, which ends its log.
                written = self.engine.logs(container_id)
                for chunk in written[yielded:]:
                    yield chunk
                yielded = len(written)
                if found[0].state is not ContainerState.RUNNING:
                    return

    async def changes(self) -> AsyncGenerator[None, None]:
        async with aclosing(self._wakeups()) as wakeups:
            async for _ in wakeups:
                self.engine.capacity(self._clock())  # raises when the engine is down
                yield None

    async def close(self) -> None:
        return None

    async def _wakeups(self) -> AsyncGenerator[None, None]:
        """Yield immediately, and then after every explicit or timed change in the fake engine."""
        changed = asyncio.Event()
        unlisten = self.engine.listen(changed.set)
        try:
            while True:
                changed.clear()
                yield None
                due = self.engine.next_change_s(self._clock())
                wait = None if due is None else max(0.0, due - self._clock())
                try:
                    async with asyncio.timeout(wait):
                        await changed.wait()
                except TimeoutError:
                    continue  # A timed change is due.
        finally:
            unlisten()


def last_lines(chunks: Sequence[LogChunk], count: int) -> list[LogChunk]:
    """Split log chunks into lines, and return the last ``count`` lines in order."""
    lines = [LogChunk(chunk.stream, line) for chunk in chunks for line in chunk.data.splitlines(keepends=True)]
    return lines[-count:] if count > 0 else []
