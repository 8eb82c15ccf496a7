"""Track this host's container runtimes: their containers, their capacity, and whether they are reachable."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from gary.core.io.effects import CreateContainer, StartContainer, StopContainer
from gary.model.identity import DeploymentId, Slot
from gary.runtime.base import Capacity, Container, ContainerState, StartRequest
from gary.spec import RuntimeName, Service

if TYPE_CHECKING:
    from gary.runtime.other_containers import OtherWriter

START_ENGINE = (
    "start the container engine and give the agent's user access to its socket; the agent does not need a restart"
)


@dataclass(frozen=True, slots=True)
class EngineFacts:
    """The status of one container runtime.

    ``has_answered``: it has responded at least once since the agent started. ``reason``: why it is unreachable now.
    """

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
    """Why the engine is unreachable."""
    is_reported_down: bool = False
    """Whether an event has reported that the engine is unreachable."""
    living: frozenset[str] = frozenset()
    """The containers whose processes were still running when the engine was last unreachable."""
    exited: frozenset[str] = frozenset()
    """The containers that have exited or are stopping, whatever the last list says."""
    by_deployment: dict[DeploymentId, list[Container]] = field(default_factory=dict)

    def set_containers(self, containers: Iterable[Container]) -> None:
        self.containers, self.by_deployment = tuple(containers), {}
        for container in self.containers:
            self.by_deployment.setdefault(container.labels.deployment, []).append(container)

    def containers_of(self, deployment: DeploymentId) -> Sequence[Container]:
        """Return the containers of ``deployment``, or all if that is empty."""
        return self.by_deployment.get(deployment, ()) if deployment else self.containers


@dataclass(frozen=True, slots=True)
class EngineChange:
    """What an engine's report changed: its availability or capacity (``affects_all``), or some ``deployments``."""

    affects_all: bool
    deployments: tuple[DeploymentId, ...]


@dataclass(frozen=True, slots=True)
class PendingOperation:
    """A container operation in progress: a start, a create (``only_creates``), or a stop (``container_id`` is set)."""

    deployment: DeploymentId
    slot: Slot
    runtime: str
    container_id: str = ""
    only_creates: bool = False


class Engines:
    """This host's container runtimes by name, in configuration order. Each counts as down until it responds.

    ``are_named``: the operator configured the runtimes explicitly, so each must work. Otherwise one is enough.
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
        self.other_writers: tuple[OtherWriter, ...] | None = None
        """The running containers outside Gary that have a writable mount. None until an engine has listed them."""
        self._operations: dict[int, PendingOperation] = {}
        self._started_at = 0.0
        self._are_named = are_named
        self._next_number = next_number
        self._emit = emit
        self._log_event = tell

    # Updates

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
    ) -> EngineChange:
        """Store the container list of ``runtime``, and return what changed.

        ``containers`` is None if the engine is unreachable. ``capacity`` is None if it has not changed.
        """
        engine = self._engines[runtime]
        before, known = (engine.away_since is None, engine.capacity), engine.by_deployment
        engine.reason = reason
        if containers is None:
            if engine.away_since is None:
                engine.away_since = now
            if not engine.is_reported_down and self.is_expected(runtime):
                engine.is_reported_down = True
                self._log_event("engine", f"cannot reach the {runtime} runtime: {reason}; {START_ENGINE}")
        else:
            if engine.is_reported_down:
                engine.is_reported_down = False
                self._log_event(
                    "engine", f"the {runtime} runtime is reachable{'' if engine.capacity is None else ' again'}"
                )
            engine.away_since = None
            engine.set_containers(containers)
            engine.capacity = capacity or engine.capacity
        listed = engine.by_deployment
        ids = sorted(known.keys() | listed.keys())
        changed = (id for id in ids if _differ(known.get(id, []), listed.get(id, [])))
        return EngineChange(before != (engine.away_since is None, engine.capacity), tuple(changed))

    def programs_seen(self, runtime: str, living: Collection[str]) -> bool:
        """Record which containers still run while their engine is unreachable. Return whether the set changed."""
        engine = self._engines[runtime]
        before, engine.living = engine.living, frozenset(living)
        return before != engine.living

    def programs_exited(self, runtime: str, exited: Collection[str]) -> list[DeploymentId]:
        """Record which containers have exited unknown to the last list. Return the deployments that this changes."""
        engine = self._engines[runtime]
        changed, engine.exited = engine.exited.symmetric_difference(exited), frozenset(exited)
        return sorted({container.labels.deployment for container in engine.containers if container.id in changed})

    def is_expected(self, runtime: str) -> bool:
        """Whether ``runtime`` should work on this host: it is configured, has worked, or has no alternative."""
        has_answered = self._engines[runtime].capacity is not None
        return self._are_named or has_answered or all(other.reason for other in self._engines.values())

    def operated(self, number: int, container: Container | None, error: str) -> PendingOperation | None:
        """Apply the result of a container start or stop. Return the finished operation, or None if it is unknown."""
        operation = self._operations.pop(number, None)
        if operation is not None and not error:
            engine = self._engines[operation.runtime]
            removed = container.id if container is not None else operation.container_id
            others = tuple(c for c in engine.containers if c.id != removed)
            engine.set_containers(others if container is None else (*others, container))
        return operation

    # Operations and queries

    def launch(self, runtime: str, request: StartRequest, *, only_creates: bool = False) -> None:
        """Create a container if needed, and start it unless ``only_creates``. ``operated`` receives the result."""
        number, labels = self._next_number(), request.labels
        self._operations[number] = PendingOperation(labels.deployment, labels.slot, runtime, only_creates=only_creates)
        effect = CreateContainer if only_creates else StartContainer
        self._emit([effect(number, runtime, request)])

    def stop_container(
        self, deployment: DeploymentId, slot: Slot, container: Container, grace_s: float, *, keeps: bool = False
    ) -> None:
        """Stop ``container``, and remove it unless ``keeps``. Does nothing if no runtime has it any more."""
        runtime = self.runtime_of(container.id)
        if runtime is not None:
            number = self._next_number()
            self._operations[number] = PendingOperation(deployment, slot, runtime, container.id)
            self._emit([StopContainer(number, runtime, container.id, grace_s, keeps)])

    def starting(self, deployment: DeploymentId) -> list[Slot]:
        """Return the deployment's slots whose containers an engine is starting."""
        pending = (each for each in self._operations.values() if each.deployment == deployment)
        return [each.slot for each in pending if not each.container_id and not each.only_creates]

    def is_being_stopped(self, container: Container) -> bool:
        return any(operation.container_id == container.id for operation in self._operations.values())

    def containers(self, deployment: DeploymentId = "") -> list[Container]:
        """Return the last seen containers of all reachable runtimes, optionally only those of ``deployment``."""
        answering = [engine for engine in self._engines.values() if engine.away_since is None]
        return [c for engine in answering for c in engine.containers_of(deployment)]

    def living(self, deployment: DeploymentId = "") -> list[Container]:
        """Return the containers that still run although their runtime is unreachable, optionally of one deployment."""
        away = [engine for engine in self._engines.values() if engine.away_since is not None]
        return [c for engine in away for c in engine.containers_of(deployment) if c.id in engine.living]

    def exited(self, deployment: DeploymentId) -> list[Container]:
        """Return the containers of ``deployment`` that are listed as running, but have exited or are stopping."""
        engines = [engine for engine in self._engines.values() if engine.exited]
        found = (c for engine in engines for c in engine.containers_of(deployment) if c.id in engine.exited)
        return [container for container in found if container.state is ContainerState.RUNNING]

    def runtime_of(self, container: str) -> str | None:
        """Return the name of the runtime that has the container with this id, or None."""
        return next(
            (name for name, engine in self._engines.items() if any(c.id == container for c in engine.containers)), None
        )

    def ids_by_runtime(self, containers: Iterable[Container]) -> dict[str, list[str]]:
        """Return the ids of ``containers``, grouped by the name of their runtime."""
        wanted = {container.id for container in containers}
        found = {name: [c.id for c in engine.containers if c.id in wanted] for name, engine in self._engines.items()}
        return {name: ids for name, ids in found.items() if ids}

    def runtime_for(self, service: Service) -> str | None:
        """Return the name of the runtime that would run ``service`` on this host, or None if there is none."""
        if service.runtime is not RuntimeName.ANY:
            return service.runtime.value if service.runtime.value in self._engines else None
        preferred = ["docker", "process"] if service.image else ["process", "docker"]
        present = [name for name in [*preferred, *self._engines] if name in self._engines]
        answering = [name for name in present if self._engines[name].away_since is None]
        return next(iter([*answering, *present]), None)

    def deployments(self) -> list[DeploymentId]:
        """Return the ids of the deployments that had containers on this host when it was last checked."""
        return sorted({id for engine in self._engines.values() for id in engine.by_deployment})

    def has_seen(self, deployment: DeploymentId) -> bool:
        """Whether ``deployment`` is one of ``deployments()``."""
        return any(deployment in engine.by_deployment for engine in self._engines.values())

    def answering(self) -> list[str]:
        return [name for name, engine in self._engines.items() if engine.away_since is None]

    def away(self) -> list[str]:
        """Return the names of the container runtimes that are currently unreachable."""
        return [name for name, engine in self._engines.items() if engine.away_since is not None]

    def facts(self) -> tuple[EngineFacts, ...]:
        """Return the last known status of each container runtime."""
        return tuple(
            EngineFacts(name, engine.away_since is None, engine.capacity is not None, engine.reason)
            for name, engine in self._engines.items()
        )

    def away_since(self, runtime: str | None) -> float | None:
        """Return the time when ``runtime`` became unreachable, or None if it is reachable.

        A runtime that is not configured counts as unreachable since the agent started.
        """
        return self._started_at if runtime not in self._engines else self._engines[runtime].away_since

    def is_awaited(self, runtime: str | None) -> bool:
        """Whether the agent's first listing of ``runtime`` has neither succeeded nor failed yet."""
        return runtime in self._engines and self.away_since(runtime) is not None and not self._engines[runtime].reason

    def ports_in_use(self, runtime: str) -> Collection[int]:
        """Return the host ports that ``runtime`` last reported as in use."""
        capacity = self._engines[runtime].capacity
        return () if capacity is None else capacity.ports_in_use

    def main_engine(self) -> Capacity | None:
        """Return the capacity last reported by the container engine, or by the host if there is no engine."""
        ranked = sorted(self._engines, key=lambda name: (name != RuntimeName.DOCKER, name == RuntimeName.PROCESS))
        return next(filter(None, (self._engines[name].capacity for name in ranked)), None)

    def capacity(self, runtimes: Iterable[str]) -> tuple[float, int]:
        """Return the host's CPU count and memory in bytes: the maximum over ``runtimes``, since they share the host."""
        seen = [self._engines[name].capacity for name in runtimes]
        known = [capacity for capacity in seen if capacity is not None]
        cpus = max((capacity.cpus for capacity in known), default=0.0)
        return cpus, max((capacity.memory_bytes for capacity in known), default=0)


def _differ(known: Sequence[Container], listed: Sequence[Container]) -> bool:
    """The order does not count, because the result of an operation is appended."""
    return known != listed and {each.id: each for each in known} != {each.id: each for each in listed}
