"""What a slot waits for before it first starts at a generation: pure functions of the promises that all members see."""

from __future__ import annotations

from gary.core.deployments.assignment import current_slots, is_believed_healthy, keeping
from gary.core.deployments.cluster_view import ClusterView
from gary.core.deployments.state import Promise, PromiseState, State
from gary.identity import Slot, service_of
from gary.reasons import ReasonCode, waiting_for
from gary.spec import Condition, Dependency

_HAS_STARTED = (ReasonCode.STARTED, ReasonCode.EXITED, ReasonCode.UNHEALTHY)
_AIMS = {Condition.STARTED: "to start", Condition.HEALTHY: "to be healthy", Condition.COMPLETED: "to complete"}


def awaited(state: State, view: ClusterView, slot: Slot) -> str:
    """What the effective spec has ``slot`` wait for, in words; empty: nothing. What goes back waits for nobody."""
    service = state.service(slot)
    for dependency in () if service is None or service.name in state.gone_back else service.depends_on:
        for other in current_slots(state, view):
            if service_of(other) == dependency.service and (reason := _unmet(state, view, dependency, other)):
                return reason
    return ""


def awaited_before_start(state: State, view: ClusterView, mine: Promise) -> str:
    """Likewise for a start without an update. What has run well, here or on a host that is lost, waits for nobody."""
    for promise in state.by_slot.get(mine.slot, ()):
        if promise.once_healthy and (state.is_current(promise) or promise.state is not PromiseState.WITHDRAWN):
            return ""
    return awaited(state, view, mine.slot)


def is_start_awaited(state: State, slot: Slot) -> bool:
    dependencies = (one for service in state.services.values() for one in service.depends_on)
    return any(one.service == service_of(slot) and one.condition is Condition.STARTED for one in dependencies)


def _unmet(state: State, view: ClusterView, dependency: Dependency, slot: Slot) -> str:
    situation = keeping(state, view, slot)
    holder = situation.holder if situation.holder is not None and state.is_current(situation.holder) else None
    ending = state.last_endings.get(slot)
    if ending is not None and state.has_completed(slot, ending.node):
        return ""
    if holder is not None and _has_reached(holder, view, dependency.condition):
        return ""
    if situation.held:
        trouble = ", which is held until the host with its data is back"
    elif holder is not None and holder.state is PromiseState.FAILING:
        trouble = ", which fails: 'gary logs' may say why"
    else:
        return waiting_for(f"{slot} {_AIMS[dependency.condition]}")
    return waiting_for(f"{slot}{trouble}") if dependency.required else ""


def _has_reached(promise: Promise, view: ClusterView, condition: Condition) -> bool:
    if condition is Condition.STARTED:
        return promise.once_healthy or promise.reason_code in _HAS_STARTED
    return condition is Condition.HEALTHY and is_believed_healthy(promise, view)
