"""Compare the desired containers with the actual ones, and derive the operations and each slot's state. No IO.

The functions are level-triggered: they look only at the current state, not at the event that led to it. Restart
counters and backoff are in ``restart_backoff``.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from gary.core.deployments.containers.restart_backoff import STEADY_S, RestartState, run_id, settles_at_s
from gary.core.deployments.documents.fact_values import REASON_LENGTH_MAX
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.model import reasons
from gary.model.identity import Slot, service_of
from gary.model.reasons import Reason, ReasonCode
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
    """``keeps``: the container is not removed."""

    container: Container
    has_grace: bool = True
    keeps: bool = False


Operation = Start | Stop

Containers = Mapping[Slot, Sequence[Container]]
"""The containers of one deployment on this node, by slot."""


@dataclass(frozen=True, slots=True)
class Wanted:
    """What this node must run in a slot, with the configuration hash (fingerprint) that its container must have."""

    service: Service
    fingerprint: str


def by_slot(containers: Iterable[Container]) -> dict[Slot, list[Container]]:
    found: dict[Slot, list[Container]] = {}
    for container in containers:
        found.setdefault(container.labels.slot, []).append(container)
    return found


def promised_container(state: State, containers: Containers, promise: Promise) -> Container | None:
    """Return the container that matches the promised configuration, preferring a running one if there are several."""
    wanted = state.versions.fingerprints.get((promise.generation, service_of(promise.slot)))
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
    """Return the start and stop operations that bring the containers to the ``wanted`` state.

    ``unwanted``: slots that are known not to belong on this node. A container whose slot is in neither set is left
    alone, because missing information is never a reason to stop a container (rule 5). ``busy``: slots with an operation
    in progress, which are skipped.
    """
    todo: list[Operation] = []
    for slot in sorted(unwanted - busy):
        todo.extend(Stop(container) for container in containers.get(slot, ()))
    for slot, want in wanted.items():
        if slot in busy:
            continue
        present = containers.get(slot, ())
        matching = [c for c in present if c.labels.fingerprint == want.fingerprint]
        running = [c for c in matching if c.state is ContainerState.RUNNING]
        keep = next(iter(running or matching), None)
        surplus = [c for c in present if c is not keep]
        if surplus:
            todo.extend(Stop(c) for c in surplus)
            continue
        restart_state = restart_states.get(slot, RestartState())
        if restart_state.is_timed_out and running and now >= restart_state.retry_at_s:
            todo.append(Stop(running[0]))
        if restart_state.completed or now < restart_state.retry_at_s or (running and restart_state.is_spared):
            continue
        if keep is None or keep.state is not ContainerState.RUNNING:
            todo.append(Start(slot, want.service))
        elif keep.health is Health.UNHEALTHY and not keep.is_paused and restart_state.counted == run_id(keep):
            todo.append(Stop(keep, keeps=not want.service.schedule))
    return todo


def may_have_been_shut_down(container: Container) -> bool:
    """Whether the container's exit looks like a shutdown or power loss: exit code 0, SIGKILL, SIGTERM or unknown."""
    is_signalled = container.exit_code in (0, 137, 143, 255) and not container.reason
    return container.state is ContainerState.EXITED and (is_signalled or container.exit_code is None)


def failure_of(container: Container, policy: RestartPolicy) -> str:
    """Return why the container counts as failed under its restart policy, or an empty string if it has not failed."""
    if container.state is ContainerState.EXITED:
        return (
            reasons.exited(container.exit_code, container.reason).text
            if container.exit_code != 0 or policy.condition is RestartCondition.ANY
            else ""
        )
    return reasons.UNHEALTHY.text if container.health is Health.UNHEALTHY else ""


def outcome(promise: Promise, container: Container | None, restart_state: RestartState, now: float) -> Promise:
    """Return ``promise`` with the state (starting, healthy or failing) that follows from its container.

    Health belongs to one run of a container, so a slot is starting again after any restart. It becomes failing after
    repeated failures or a long restart delay, and then healthy only after its container stays up. So a restart
    causes a write to the document only if the run before it was healthy, and so had traffic.
    """
    if promise.reason_code is ReasonCode.DATA_MISSING:  # Its obstacle gives that reason again while it holds.
        promise = replace(promise, state=PromiseState.STARTING, yielding=False, reason=reasons.NONE)
    if container is not None and container.is_paused:
        # A failing slot gets no traffic. It is not replaced, because ``yielding`` is not set.
        return replace(promise, state=PromiseState.FAILING, reason=reasons.PAUSED)
    if container is not None and restart_state.is_spared:
        return _not_healthy_yet(_without_old_health(promise, container), container, restart_state)
    if promise.reason_code.is_by_operator or promise.is_slow_to_start:
        promise = replace(promise, state=PromiseState.STARTING, reason=reasons.NONE)
    if restart_state.completed:
        if restart_state.reason:
            return replace(promise, state=PromiseState.FAILING, reason=restart_state.reason)
        return _healthy(promise, reasons.COMPLETED)
    running = container is not None and container.state is ContainerState.RUNNING
    if running and container is not None:
        if container.health is Health.UNHEALTHY:
            return _failing(promise, restart_state, reasons.UNHEALTHY)
        has_settled = now >= settles_at_s(restart_state, once_healthy=promise.once_healthy)
        is_healthy = container.health is Health.HEALTHY or (
            container.health is Health.NONE and restart_state.running != "" and has_settled
        )
        if is_healthy and (restart_state.failures == 0 or has_settled):
            return _healthy(promise, reasons.plain(container.warning[:REASON_LENGTH_MAX]))
        # An engine that restarts without its containers checks their health anew.
        return promise if restart_state.healthy_run == run_id(container) else _without_old_health(promise, container)
    if restart_state.failures >= FAILURES_TO_FAIL or restart_state.retry_at_s > now + STEADY_S:
        failing = _failing(promise, restart_state, restart_state.reason)
        # A move would delete the files of a container that a stop or a restart has kept.
        is_kept = container is not None and container.state is ContainerState.CREATED and container.started_at_s > 0
        return replace(failing, yielding=promise.yielding) if is_kept else failing
    return _without_old_health(promise, container)


def _without_old_health(promise: Promise, container: Container | None) -> Promise:
    """Return ``promise`` as restarting if it was healthy in a run that has ended."""
    if promise.state is not PromiseState.HEALTHY and not promise.is_restarting:
        return promise
    reason = promise.reason if promise.is_restarting else reasons.RESTARTING
    if container is not None and container.state is ContainerState.EXITED:
        reason = reasons.restarting_after(reasons.exited(container.exit_code, container.reason))
    return replace(promise, state=PromiseState.STARTING, reason=reason.shortened(REASON_LENGTH_MAX))


def _not_healthy_yet(promise: Promise, container: Container, restart_state: RestartState) -> Promise:
    """Return ``promise`` for a container with data that runs, and is left alone until it has been healthy."""
    if container.health is Health.UNHEALTHY or promise.is_slow_to_start:
        yielding = restart_state.failures >= FAILURES_TO_YIELD
        return replace(promise, state=PromiseState.FAILING, yielding=yielding, reason=reasons.SLOW_TO_START)
    is_resumed = promise.reason_code.is_by_operator
    return replace(promise, state=PromiseState.STARTING, reason=reasons.NONE) if is_resumed else promise


def _failing(promise: Promise, restart_state: RestartState, reason: Reason) -> Promise:
    """Return ``promise`` as failing. Keep the first reason, because each new one would be a write to the document."""
    first = promise.reason if promise.state is PromiseState.FAILING and promise.reason else reason
    yielding = promise.yielding or restart_state.failures >= FAILURES_TO_YIELD
    return replace(promise, state=PromiseState.FAILING, yielding=yielding, reason=first)


def _healthy(promise: Promise, reason: Reason) -> Promise:
    return replace(promise, state=PromiseState.HEALTHY, once_healthy=True, yielding=False, reason=reason)
