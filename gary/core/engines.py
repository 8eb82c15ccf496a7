"""What was last seen of this host's runtimes: their containers, their capacity, and since when one does not answer."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass

from gary.core.effects import CreateContainer, StartContainer, StopContainer
from gary.identity import DeploymentId, Slot
from gary.runtime.base import Capacity, Container, StartRequest
from gary.spec import RuntimeName, Service

START_ENGINE = "start it, and let the agent's user use its socket; the agent needs no restart"


@dataclass(frozen=True, slots=True)
class EngineFacts:
    """A runtime. ``has_answered``: at any time since the agent's start. ``reason``: why it does not answer now."""

    name: str
    answers: bool
    has_answered: bool
    reason: str = ""


@dataclass(slots=True)
class _Engine:
    capacity: Capacity | None = None
    containers: tuple[Container, ...] = ()
    away_since: float | None = 0.0
    reason: str = ""
    """Why it does not answer."""
    is_missed: bool = False
    """It was told that it does not answer."""
    living: frozenset[str] = frozenset()
    """The containers whose programs were seen to live when it last did not answer."""


@dataclass(frozen=True, slots=True)
class PendingOperation:
    """A container being started, or only created, or, with ``container_id``, being stopped."""

    deployment: DeploymentId
    slot: Slot
    runtime: str
    container_id: str = ""
    only_creates: bool = False


class Engines:
    """The runtimes of this host by name, in the order of the configuration. All count as away until they answer.

    ``are_named``: the operator has asked for each of them. Else they are only tried, and one that answers will do.
    """

    def __init__(
        self,
        runtimes: Iterable[str],
        next_number: Callable[[], int],
        emit: Callable[[Sequence[CreateContainer | StartContainer | StopContainer]], None],
        tell: Callable[[str, str], None],
        *,
        are_named: bool = True,
    ) -> None:
        self._engines = {name: _Engine() for name in runtimes}
        self.names = tuple(self._engines)
        self._operations: dict[int, PendingOperation] = {}
        self._started_at = 0.0
        self._are_named = are_named
        self._next_number = next_number
        self._emit = emit
        self._tell = tell

    # What comes in

    def start(self, now: float) -> None:
        self._started_at = now
        for engine in self._engines.values():
            engine.away_since = now

    def observed(
        self,
        runtime: str,
        containers: Sequence[Container] | None,
        capacity: Capacity | None,
        now: float,
        reason: str,
    ) -> bool:
        """What ``runtime`` runs now; None: it does not answer. ``capacity`` None: as before. Whether that is news."""
        engine = self._engines[runtime]
        before = engine.away_since is None, engine.containers, engine.capacity
        engine.reason = reason
        if containers is None:
            if engine.away_since is None:
                engine.away_since = now
            if not engine.is_missed and self._is_expected(engine):
                engine.is_missed = True
                self._tell("engine", f"the {runtime} runtime does not answer: {reason}; {START_ENGINE}")
        else:
            if engine.is_missed:
                engine.is_missed = False
                self._tell("engine", f"the {runtime} runtime answers{'' if engine.capacity is None else ' again'}")
            engine.away_since = None
            engine.containers = tuple(containers)
            engine.capacity = capacity or engine.capacity
        return before != (engine.away_since is None, engine.containers, engine.capacity)

    def programs_seen(self, runtime: str, living: Collection[str]) -> bool:
        """``runtime`` does not answer; the programs of the containers ``living`` run on. Whether that is news."""
        engine = self._engines[runtime]
        before, engine.living = engine.living, frozenset(living)
        return before != engine.living

    def _is_expected(self, engine: _Engine) -> bool:
        has_answered = engine.capacity is not None
        return self._are_named or has_answered or all(one.reason for one in self._engines.values())

    def operated(self, number: int, container: Container | None, error: str) -> PendingOperation | None:
        """An operation has ended; it is returned, if it was one of these."""
        operation = self._operations.pop(number, None)
        if operation is not None and not error:
            engine = self._engines[operation.runtime]
            removed = container.id if container is not None else operation.container_id
            others = tuple(c for c in engine.containers if c.id != removed)
            engine.containers = others if container is None else (*others, container)
        return operation

    # What follows from it

    def create_container(self, runtime: str, request: StartRequest) -> None:
        """Make sure that a container is there; how it went comes back through ``operated``."""
        self._emit([CreateContainer(self._begin(runtime, request, only_creates=True), runtime, request)])

    def start_container(self, runtime: str, request: StartRequest) -> None:
        """Likewise, and let it run."""
        self._emit([StartContainer(self._begin(runtime, request), runtime, request)])

    def _begin(self, runtime: str, request: StartRequest, *, only_creates: bool = False) -> int:
        number, labels = self._next_number(), request.labels
        self._operations[number] = PendingOperation(labels.deployment, labels.slot, runtime, only_creates=only_creates)
        return number

    def stop_container(self, deployment: DeploymentId, slot: Slot, container: Container, grace_s: float) -> None:
        """Stop and remove it, unless no runtime has it any more."""
        runtime = self.runtime_of(container.id)
        if runtime is not None:
            number = self._next_number()
            self._operations[number] = PendingOperation(deployment, slot, runtime, container.id)
            self._emit([StopContainer(number, runtime, container.id, grace_s)])

    def is_being_stopped(self, container: Container) -> bool:
        return any(operation.container_id == container.id for operation in self._operations.values())

    def containers(self, deployment: DeploymentId = "") -> list[Container]:
        """All that the runtimes that answer were last seen to have, or those of that deployment."""
        answering = [engine for engine in self._engines.values() if engine.away_since is None]
        return [c for engine in answering for c in engine.containers if deployment in ("", c.labels.deployment)]

    def living(self, deployment: DeploymentId = "") -> list[Container]:
        """Likewise, what the runtimes that do not answer had when they last did, and whose programs run on."""
        away = [engine for engine in self._engines.values() if engine.away_since is not None]
        living = [c for engine in away for c in engine.containers if c.id in engine.living]
        return [c for c in living if deployment in ("", c.labels.deployment)]

    def runtime_of(self, container: str) -> str | None:
        """The runtime that has that container."""
        return next(
            (name for name, engine in self._engines.items() if any(c.id == container for c in engine.containers)), None
        )

    def runtime_for(self, service: Service) -> str | None:
        """The runtime that would keep the service here; None if there is none for it."""
        if service.runtime is not RuntimeName.ANY:
            return service.runtime.value if service.runtime.value in self._engines else None
        preferred = ["docker", "process"] if service.image else ["process", "docker"]
        present = [name for name in [*preferred, *self._engines] if name in self._engines]
        answering = [name for name in present if self._engines[name].away_since is None]
        return next(iter([*answering, *present]), None)

    def deployments(self) -> list[DeploymentId]:
        """Those of which containers were last seen here."""
        return sorted({c.labels.deployment for engine in self._engines.values() for c in engine.containers})

    def answering(self) -> list[str]:
        return [name for name, engine in self._engines.items() if engine.away_since is None]

    def away(self) -> list[str]:
        """The runtimes that do not answer at the moment."""
        return [name for name, engine in self._engines.items() if engine.away_since is not None]

    def facts(self) -> tuple[EngineFacts, ...]:
        """Each runtime as it was last seen."""
        return tuple(
            EngineFacts(name, engine.away_since is None, engine.capacity is not None, engine.reason)
            for name, engine in self._engines.items()
        )

    def away_since(self, runtime: str | None) -> float | None:
        """Since when that runtime has not answered; None if it does. One that is not here never has."""
        return self._started_at if runtime not in self._engines else self._engines[runtime].away_since

    def ports_in_use(self, runtime: str) -> Collection[int]:
        """The host's ports that are taken, as that runtime last said."""
        capacity = self._engines[runtime].capacity
        return () if capacity is None else capacity.ports_in_use

    def principal(self) -> Capacity | None:
        """What the engine for containers last said of itself; without one, what the host says."""
        ranked = sorted(self._engines, key=lambda name: (name != RuntimeName.DOCKER, name == RuntimeName.PROCESS))
        return next(filter(None, (self._engines[name].capacity for name in ranked)), None)

    def capacity(self, runtimes: Iterable[str]) -> tuple[float, int]:
        """The CPUs and the bytes of memory of the host, by the runtimes named: several see the same ones."""
        seen = [self._engines[name].capacity for name in runtimes]
        known = [capacity for capacity in seen if capacity is not None]
        cpus = max((capacity.cpus for capacity in known), default=0.0)
        return cpus, max((capacity.memory_bytes for capacity in known), default=0)
