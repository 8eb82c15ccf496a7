"""Track the update status of each slot, and decide whether a service's update has failed. No IO.

A slot's ``UpdateStatus`` opens when the rolling update reaches the slot, and closes once the new container has been
healthy for the ``monitor`` time. The node records it in the document, so that a node that takes over the slot knows
that the version is unproven, and which version ran before. Only services whose ``update_config`` sets more than
``parallelism`` have update statuses.
"""

from __future__ import annotations

from dataclasses import replace

from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.assignment import is_wanted
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.updates.choose_settings import plan
from gary.core.deployments.updates.update_records import UpdateStage, UpdateStatus
from gary.model.identity import Generation, Slot, service_of, slot_order
from gary.spec import FailureAction, Mode, Service, Update


def is_monitored(service: Service) -> bool:
    """Whether the updates of ``service`` are monitored: its ``update_config`` sets more than ``parallelism``."""
    return service.update != Update() and not service.schedule


def update_status_for(state: State, promise: Promise) -> UpdateStatus | None:
    """Return the open or new update status of a slot that the update has reached; None if it needs no monitoring.

    Each new generation restarts an update status that has not finished.
    """
    effective, slot = state.effective, promise.slot
    assert effective is not None
    own, last = state.updates.status_of(promise.node, slot), state.updates.last_statuses.get(slot)
    if own is not None and own.generation == effective:
        return None if own.stage is UpdateStage.OVER else own
    before = _last_good(state, slot, last)
    if before is None and state.versions.is_current(promise):
        return None
    before = effective if service_of(slot) in state.updates.rolled_back else before or promise.generation
    status = UpdateStatus(promise.node, slot, effective, promise.generation, before, UpdateStage.OPEN)
    return replace(status, replaces=own.replaces) if own is not None and state.versions.is_current(promise) else status


def _last_good(state: State, slot: Slot, last: UpdateStatus | None) -> Generation | None:
    """Return the last generation that ran successfully on ``slot``; None if there is none or it matches the spec."""
    assert state.effective is not None
    once_healthy = [promise for promise in state.by_slot.get(slot, ()) if promise.once_healthy]
    latest = max(
        (promise.generation for promise in once_healthy), key=lambda generation: generation.order, default=None
    )
    if last is not None and (latest is None or latest.order <= last.generation.order):
        if last.stage is not UpdateStage.OVER:
            return last.before
        latest = last.generation
    name = service_of(slot)
    fingerprint = None if latest is None else state.versions.fingerprints.get((latest, name))
    is_outdated = any(not state.versions.is_current(promise) for promise in state.active_promises.get(slot, ()))
    if not is_outdated or not fingerprint or fingerprint == state.versions.fingerprints.get((state.effective, name)):
        return None
    return state.versions.generation_of(slot, {fingerprint})


def failed_updates(state: State, view: ClusterView, service: Service) -> list[UpdateStatus]:
    """Return the statuses of the service's slots that failed in the current update, in slot order."""
    failed = (status for status in state.updates.failed if service_of(status.slot) == service.name)
    return sorted(
        (status for status in failed if is_wanted(state, view, status.slot)), key=lambda status: slot_order(status.slot)
    )


def is_halted(state: State, view: ClusterView, service: Service) -> bool:
    """Whether the service's update must stop because more slots have failed than ``max_failure_ratio`` allows."""
    failed, update = len(failed_updates(state, view, service)), plan(state, service)
    if not failed or update.failure_action is FailureAction.CONTINUE:
        return False
    wanted = len(view.eligible[service.name]) if service.mode is Mode.GLOBAL else service.replicas
    return failed / wanted > update.failure_ratio_max
