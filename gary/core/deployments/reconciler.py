"""From promises and containers to operations, and from containers back to promises: pure, level-triggered.

``RestartState`` is what the reconciler remembers of one slot between two looks: failures in a row and when to try
again. None
of it goes into the document (rule 6): the document hears of transitions alone.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from gary import frozen_text, reasons
from gary.core.deployments.document import REASON_LENGTH_MAX
from gary.core.deployments.restart_backoff import STEADY_S, RestartState, run_id, settles_at_s
from gary.core.deployments.state import Promise, PromiseState, State
from gary.identity import Slot, service_of
from gary.reasons import ReasonCode
from gary.runtime.base import Container, ContainerState, Health
from gary.spec import RestartCondition, RestartPolicy, Service

FAILURES_TO_FAIL = 2
FAILURES_TO_YIELD = 3


@dataclass(frozen=True, slots=True)
class Start:
    slot: Slot
    service: Service


@dataclass(frozen=True, slots=True)
class Stop:
    container: Container
    why: str


Operation = Start | Stop

Containers = Mapping[Slot, Sequence[Container]]
"""What runs here of one deployment, by slot."""


@dataclass(frozen=True, slots=True)
class Wanted:
    """A slot that this node keeps, and the fingerprint of the container that keeps it."""

    slot: Slot
    service: Service
    fingerprint: str


def by_slot(containers: Iterable[Container]) -> dict[Slot, list[Container]]:
    found: dict[Slot, list[Container]] = {}
    for container in containers:
        found.setdefault(container.labels.slot, []).append(container)
    return found


def promised_container(state: State, containers: Containers, promise: Promise) -> Container | None:
    """The container that keeps ``promise``, the running one if there are several."""
    wanted = state.fingerprints.get((promise.generation, service_of(promise.slot)))
    matching = [c for c in containers.get(promise.slot, ()) if c.labels.fingerprint == wanted]
    return next((c for c in matching if c.state is ContainerState.RUNNING), next(iter(matching), None))


def operations(
    wanted: Mapping[Slot, Wanted],
    unwanted: frozenset[Slot],
    containers: Containers,
    restart_states: Mapping[Slot, RestartState],
    busy: frozenset[Slot],
    now: float,
) -> list[Operation]:
    """What has to be done now for the containers to be what was promised.

    ``unwanted``: slots that are positively known not to be this node's (any more). A container on a slot in neither set
    is left alone: absence is never permission (rule 5). ``busy``: slots with an operation under way.
    """
    todo: list[Operation] = []
    for slot in sorted(unwanted - busy):
        todo.extend(Stop(container, "not wanted here") for container in containers.get(slot, ()))
    for slot, want in wanted.items():
        if slot in busy:
            continue
        present = containers.get(slot, ())
        matching = [c for c in present if c.labels.fingerprint == want.fingerprint]
        running = [c for c in matching if c.state is ContainerState.RUNNING]
        keep = next(iter(running or matching), None)
        surplus = [c for c in present if c is not keep]
        if surplus:
            todo.extend(Stop(c, "replaced") for c in surplus)
            continue
        restart_state = restart_states.get(slot, RestartState())
        if restart_state.completed or now < restart_state.retry_at_s:
            continue
        if keep is None or keep.state is not ContainerState.RUNNING:
            todo.append(Start(slot, want.service))
        elif keep.health is Health.UNHEALTHY and not keep.is_paused and restart_state.counted == run_id(keep):
            todo.append(Stop(keep, frozen_text.UNHEALTHY))
    return todo


def may_have_been_shut_down(container: Container) -> bool:
    """Whether it has exited as a shutdown or a loss of power makes it: cleanly, by SIGKILL or SIGTERM, or unseen."""
    is_signalled = container.exit_code in (0, 137, 143, 255) and not container.reason
    return container.state is ContainerState.EXITED and (is_signalled or container.exit_code is None)


def failure_of(container: Container, policy: RestartPolicy) -> str:
    """Why the container counts as failed now; empty: it does not."""
    if container.state is ContainerState.EXITED:
        return (
            reasons.exited(container.exit_code, container.reason)
            if container.exit_code != 0 or policy.condition is RestartCondition.ANY
            else ""
        )
    return frozen_text.UNHEALTHY if container.health is Health.UNHEALTHY else ""


def outcome(promise: Promise, container: Container | None, restart_state: RestartState, now: float) -> Promise:
    """The promise as its promiser now has to state it; equal to ``promise`` when nothing changed.

    Failing takes failures in a row or a long pause, and healthy after failing takes a container that stays up, so a
    container that flaps does not write.
    """
    if container is not None and container.is_paused:
        # Failing takes its traffic away. Only a promise that yields would be replaced.
        return replace(promise, state=PromiseState.FAILING, reason=frozen_text.PAUSED)
    if promise.reason_code is ReasonCode.PAUSED:
        promise = replace(promise, state=PromiseState.STARTING, reason="")
    if restart_state.completed:
        if restart_state.reason:
            return replace(promise, state=PromiseState.FAILING, reason=restart_state.reason)
        return _healthy(promise, frozen_text.COMPLETED)
    running = container is not None and container.state is ContainerState.RUNNING
    if running and container is not None:
        if container.health is Health.UNHEALTHY:
            return _failing(promise, restart_state, frozen_text.UNHEALTHY)
        well = container.health is Health.HEALTHY or (
            container.health is Health.NONE and restart_state.running != "" and now >= settles_at_s(restart_state)
        )
        if well and (restart_state.failures == 0 or now >= settles_at_s(restart_state)):
            return _healthy(promise, container.warning[:REASON_LENGTH_MAX])
        return promise
    if restart_state.failures >= FAILURES_TO_FAIL or restart_state.retry_at_s > now + STEADY_S:
        return _failing(promise, restart_state, restart_state.reason)
    return promise


def _failing(promise: Promise, restart_state: RestartState, reason: str) -> Promise:
    """``promise`` as one that is not kept. The first reason stays: each new one would be a write."""
    first = promise.reason if promise.state is PromiseState.FAILING and promise.reason else reason
    yielding = promise.yielding or restart_state.failures >= FAILURES_TO_YIELD
    return replace(promise, state=PromiseState.FAILING, yielding=yielding, reason=first)


def _healthy(promise: Promise, reason: str = "") -> Promise:
    return replace(promise, state=PromiseState.HEALTHY, once_healthy=True, yielding=False, reason=reason)
