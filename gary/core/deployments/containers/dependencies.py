"""Evaluate ``depends_on``: decide which other slots a slot must wait for before it starts or is updated. No IO."""

from __future__ import annotations

from gary.core.deployments.documents.state import Promise, PromiseState, State
from gary.core.deployments.scheduling.assignment import assignment_of, current_slots, is_believed_healthy
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.view_cache import cached_per_view
from gary.identity import Slot, service_of
from gary.reasons import ReasonCode, waiting_for
from gary.spec import Condition, Dependency

_HAS_STARTED = (ReasonCode.STARTED, ReasonCode.EXITED, ReasonCode.UNHEALTHY)
_CONDITION_TEXTS = {
    Condition.STARTED: "to start",
    Condition.HEALTHY: "to be healthy",
    Condition.COMPLETED: "to complete",
}


def awaited(state: State, view: ClusterView, slot: Slot) -> str:
    """Return a message about the first unmet ``depends_on`` condition of ``slot``; empty if all are met.

    A service that is being rolled back does not wait for its dependencies.
    """
    service = state.service(slot)
    if service is None or not service.depends_on or service.name in state.rolled_back:
        return ""
    return _first_unmet(state, view, service.name)


@cached_per_view
def _first_unmet(state: State, view: ClusterView, name: str) -> str:
    for dependency in state.services[name].depends_on:
        for other in current_slots(state, view):
            if service_of(other) == dependency.service and (reason := _unmet(state, view, dependency, other)):
                return reason
    return ""


def awaited_before_start(state: State, view: ClusterView, own: Promise) -> str:
    """Return the unmet ``depends_on`` condition that blocks a container start; empty if there is none.

    A slot that has already been healthy, on this node or on a lost one, is left to ``dependency_outages``.
    """
    return "" if has_been_healthy(state, own) else awaited(state, view, own.slot)


def has_been_healthy(state: State, own: Promise) -> bool:
    """Whether the slot has been healthy on any node. An earlier rollout of the same version does not count."""
    for promise in state.by_slot.get(own.slot, ()):
        is_same_rollout = state.is_current(promise) and promise.generation.order >= own.generation.order
        if promise.once_healthy and (is_same_rollout or promise.state is not PromiseState.WITHDRAWN):
            return True
    return False


def waiting_reason(slot: Slot, condition: Condition) -> str:
    """Return the stored reason of a replica that waits for ``slot`` to meet ``condition``."""
    return waiting_for(f"{slot} {_CONDITION_TEXTS[condition]}")


def is_start_awaited(state: State, slot: Slot) -> bool:
    """Whether another service depends on the slot's service with the condition ``service_started``."""
    dependencies = (dependency for service in state.services.values() for dependency in service.depends_on)
    return any(
        dependency.service == service_of(slot) and dependency.condition is Condition.STARTED
        for dependency in dependencies
    )


def _unmet(state: State, view: ClusterView, dependency: Dependency, slot: Slot) -> str:
    assignment = assignment_of(state, view, slot)
    holder = assignment.holder if assignment.holder is not None and state.is_current(assignment.holder) else None
    status = state.last_terminal_statuses.get(slot)
    if status is not None and state.has_completed(slot, status.node):
        return ""
    if holder is not None and _has_reached(holder, view, dependency.condition):
        return ""
    is_on_its_way = holder is not None and holder.is_slow_to_start and dependency.required
    if assignment.held:
        awaited_slot = f"{slot}, which cannot start until the host with its data is back"
    elif holder is not None and holder.state is PromiseState.FAILING and not is_on_its_way:
        awaited_slot = f"{slot}, which is failing: see 'gary logs'"
    else:
        return waiting_reason(slot, dependency.condition)
    return waiting_for(awaited_slot) if dependency.required else ""


def _has_reached(promise: Promise, view: ClusterView, condition: Condition) -> bool:
    if promise.reason_code is ReasonCode.NOT_COPIED:
        return True
    if condition is Condition.STARTED:
        return promise.once_healthy or promise.reason_code in _HAS_STARTED
    return condition is Condition.HEALTHY and is_believed_healthy(promise, view)
