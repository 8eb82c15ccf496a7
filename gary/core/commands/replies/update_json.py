"""Describes rolling updates: warnings for ``gary deploy``, and progress and failures for ``gary status``."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from gary.core.deployments.containers.dependencies import failed_dependency
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.status.memory_waits import RoomOf
from gary.core.deployments.updates.automatic_rollback import due_rollback
from gary.core.deployments.updates.choose_settings import plan, reason_to_stop_first
from gary.core.deployments.updates.start_first import lack_of_memory
from gary.core.deployments.updates.update_records import UpdateStage
from gary.core.deployments.updates.update_verdict import failed_updates, is_halted
from gary.model.identity import NodeId, service_of
from gary.model.reasons import ReasonCode
from gary.runtime.base import Container
from gary.spec import FailureAction, Order, Service, Spec, fingerprint

if TYPE_CHECKING:
    from gary.protocol.replies.status import UpdateRow


def memory_warnings(state: State, new: Spec, room_of: RoomOf) -> list[str]:
    """Return a warning for each replica that lacks the memory to start first, by what its host has published."""
    changed = {
        service.name
        for service in new.services
        if service.update.order is Order.START_FIRST
        and fingerprint(service) != fingerprint(state.services.get(service.name, service))
        and not reason_to_stop_first(state.spec, new, service)
    }
    return [
        f"{slot} will probably stop before its new container starts, despite 'order: start-first': {cause}"
        for slot, promises in sorted(state.active_promises.items())
        for promise in promises
        if service_of(slot) in changed and (cause := lack_of_memory(state, slot, room_of(promise.node)))
    ]


def warnings(old: Spec | None, new: Spec) -> list[str]:
    """Return a warning for each new or changed service whose update cannot follow ``order: start-first``."""
    return [
        f"{service.name}: updates must stop the old container first: {reason}"
        for service in new.services
        if service.update.order is Order.START_FIRST and (old and old.service(service.name)) != service
        if (reason := reason_to_stop_first(old, new, service))
    ]


def current_container_first(state: State, node: NodeId, containers: Iterable[Container]) -> list[Container]:
    """Sort the containers on ``node`` so that each replica's current container comes first.

    A replica can have two containers during an update. The current one is the one to display and to connect to.
    """
    promised = {
        p.slot: state.versions.fingerprints.get((p.generation, service_of(p.slot))) for p in state.promises_of(node)
    }
    return sorted(containers, key=lambda container: container.labels.fingerprint != promised.get(container.labels.slot))


def services_being_updated(state: State, view: ClusterView) -> set[str]:
    """Return the names of the services that have a replica whose update is still being monitored or has failed."""
    return {
        service_of(trial.slot)
        for trial in state.trials
        if trial.stage is not UpdateStage.OVER and trial.node in view.alive and not state.is_gone(trial.node)
        if any(promise.node == trial.node for promise in state.active_promises.get(trial.slot, ()))
    }


def updates(state: State, view: ClusterView) -> list[UpdateRow]:
    """Return a status row for each service whose update is in progress, has failed or was rolled back."""
    names = sorted((services_being_updated(state, view) | state.updates.rolled_back.keys()) & state.services.keys())
    return [_update(state, view, state.services[name]) for name in names]


def _update(state: State, view: ClusterView, service: Service) -> UpdateRow:
    failed, rollback = failed_updates(state, view, service), state.updates.rolled_back.get(service.name)
    reason = f"{failed[0].slot}: {failed[0].reason}" if failed else ""
    refusal = next(filter(None, (status.rollback_refusal for status in failed)), "")
    is_paused = is_halted(state, view, service) and (bool(refusal) or due_rollback(state, view, service) is None)
    blocker = _blocker(state, view, service)
    is_under_way = not (is_paused or blocker) and _has_update_in_progress(state, view, service)
    if rollback is not None:
        kept = (
            p for slot, promises in state.active_promises.items() if service_of(slot) == service.name for p in promises
        )
        is_back = all(state.versions.is_current(p) and p.once_healthy for p in kept if p.node in view.alive)
        phase = "rolled back" if is_back else "rolling back"
        reason = rollback.reason + (f"; the previous version also fails: {reason}" if failed else "")
        reason += f"; {blocker}" if blocker else ""
    elif is_paused:
        phase = "paused"
        if plan(state, service).failure_action is FailureAction.ROLLBACK:
            reason += f"; cannot roll back automatically: {refusal and refusal + '; '}use 'gary rollback'"
    elif blocker:
        phase, reason = "paused", blocker
    else:
        phase = "failed" if failed and not is_under_way else "updating"
    row: UpdateRow = {"service": service.name, "state": phase, "reason": reason, "under_way": is_under_way}
    return {**row, "has_crashed": True} if any(status.has_crashed for status in failed) else row


def _blocker(state: State, view: ClusterView, service: Service) -> str:
    """Return why the update cannot go on, if a replica waits for a slot that has failed and will not run again."""
    own = (promise for promise in state.promises if service_of(promise.slot) == service.name)
    waits = any(each.reason_code is ReasonCode.WAITING_FOR_SLOT and each.node in view.alive for each in own)
    return f"{slot} has failed" if waits and (slot := failed_dependency(state, view, service)) else ""


def _has_update_in_progress(state: State, view: ClusterView, service: Service) -> bool:
    for trial in state.trials:
        promise = state.promise(trial.node, trial.slot)
        if service_of(trial.slot) != service.name or trial.stage is not UpdateStage.OPEN or promise is None:
            continue
        is_going = promise.state in (PromiseState.STARTING, PromiseState.HEALTHY) and trial.node in view.alive
        if is_going and promise.reason_code is not ReasonCode.NOT_UPDATED:
            return True
    return False
