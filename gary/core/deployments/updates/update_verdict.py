"""Track the update status of each slot, and decide whether a service's update has failed. No IO.

A slot's ``UpdateStatus`` opens when the rolling update reaches the slot, and closes once the new container has been
healthy for its ``watch_s``. The node records it in the document, so that the next slots wait, and so that a node that
takes over the slot knows that the version is unproven, and which version ran before.
"""

from __future__ import annotations

from dataclasses import replace

from gary.core.deployments.containers.restart_backoff import RestartState
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.heads import includes
from gary.core.deployments.generations.serial_order import last_defining
from gary.core.deployments.networks.traffic_targets import serves
from gary.core.deployments.scheduling.assignment import is_wanted
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.view_cache import cached_per_view
from gary.core.deployments.updates.choose_settings import awaits_restart, is_job, is_monitored, plan
from gary.core.deployments.updates.update_records import UpdateStage, UpdateStatus
from gary.model.identity import Generation, Slot, service_of, slot_order
from gary.model.reasons import ReasonCode, exited
from gary.spec import FailureAction, Mode, Service
from gary.spec.servers import has_server_settings

FIRST_WATCH_S = 5.0
"""Without ``monitor``, a new version is watched for this long until one replica has passed."""


def watch_s(state: State, view: ClusterView, status: UpdateStatus) -> float:
    """Return how long the slot's new container must stay healthy before the update goes on."""
    name = service_of(status.slot)
    if (monitor_s := plan(state, state.services[name]).monitor_s) is not None:
        return monitor_s
    is_known = _is_current(state, status.before, name) or _has_passed(state, view, name)
    return 0.0 if is_known else FIRST_WATCH_S


def _is_current(state: State, generation: Generation, name: str) -> bool:
    assert state.effective is not None
    return state.versions.fingerprints.get((generation, name)) == state.versions.fingerprints[state.effective, name]


@cached_per_view
def _has_passed(state: State, view: ClusterView, name: str) -> bool:
    """Whether a replica of the service has finished its update to the current version."""
    return any(
        status.stage is UpdateStage.OVER and _is_current(state, status.generation, name)
        for slot, status in state.updates.last_statuses.items()
        if service_of(slot) == name and is_wanted(state, view, slot)
    )


def is_watched(state: State, view: ClusterView, promise: Promise) -> bool:
    """Whether the promised container holds back the next slots although it has been healthy."""
    status = state.updates.status_of(promise.node, promise.slot)
    if status is None or status.stage is UpdateStage.OVER or not state.versions.is_current(promise):
        return False
    return status.generation != state.effective or watch_s(state, view, status) > 0


def is_rolling(state: State, view: ClusterView) -> bool:
    """Whether any service still has a replica to update, to start or to watch, so that the command has not ended."""
    for promise in state.promises:
        service, status = state.service(promise.slot), state.updates.status_of(promise.node, promise.slot)
        if service is None or service.schedule or promise.state is PromiseState.WITHDRAWN:
            continue
        is_over = status is None or status.stage is UpdateStage.OVER
        is_running_job = state.spec and is_job(state.spec, service) and state.exits.status_of(promise) is None
        is_done = is_over and promise.once_healthy and state.versions.is_current(promise) and not is_running_job
        if promise.node in view.alive and not is_done:
            return True
    return False


def without_early_finish(state: State, promise: Promise, run: RestartState) -> RestartState:
    """Turn the exit with code 0 of a server's new version into a failure, if it is still being watched."""
    status = state.updates.status_of(promise.node, promise.slot)
    if status is None or status.stage is UpdateStage.OVER or not status.is_server or run.reason:
        return run
    service = state.service(promise.slot)
    is_server = service is not None and state.spec is not None and not is_job(state.spec, service)
    return replace(run, reason=exited(0)) if run.completed and is_server else run


def update_status_for(state: State, promise: Promise, *, has_crashed: bool) -> UpdateStatus | None:
    """Return the open or new update status of a slot that the update has reached; None if it needs no monitoring.

    Each new generation restarts an update status that has not finished. ``has_crashed``: the old container has, lately.
    """
    effective, slot = state.effective, promise.slot
    assert effective is not None
    own, last = state.updates.status_of(promise.node, slot), state.updates.last_statuses.get(slot)
    if own is not None and own.generation == effective:
        return None if own.stage is UpdateStage.OVER else own
    before, service = _last_good(state, slot, last), state.services[service_of(slot)]
    if before is None and own is not None and own.stage is not UpdateStage.OVER:
        before = own.before  # A duplicate from the other side of a partition has the slot's last status.
    if before is None and state.versions.is_current(promise):
        return None
    if not is_monitored(state, service, is_restart=before is None and awaits_restart(state, promise)):
        return None
    before = effective if service_of(slot) in state.updates.rolled_back else before or promise.generation
    if last is not None and last.stage is not UpdateStage.OVER:
        is_server = last.is_server
    else:  # A program that is retried until it finishes also runs most of the time.
        listens = has_server_settings(service) and promise.reason_code is not ReasonCode.COMPLETED
        is_server = listens or (serves(promise) and not has_crashed)
    status = UpdateStatus(
        promise.node, slot, effective, promise.generation, before, UpdateStage.OPEN, is_server=is_server
    )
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
            return _unless_missed(state, slot, last.before, last.generation)
        latest = last.generation
    if latest is None or all(map(state.versions.is_current, state.active_promises.get(slot, ()))):
        return None
    name = service_of(slot)
    fingerprint = state.versions.fingerprints.get((_unless_missed(state, slot, latest, latest), name))
    if not fingerprint or fingerprint == state.versions.fingerprints.get((state.effective, name)):
        return None
    return state.versions.generation_of(slot, {fingerprint})


def _unless_missed(state: State, slot: Slot, good: Generation, side: Generation) -> Generation:
    """Return ``good``, unless a version that wins over it has run on ``slot`` where ``side`` could not see it."""
    if good not in state.specs or side not in state.specs:
        return good
    statuses = {node: own for node in state.members if (own := state.updates.status_of(node, slot))}
    passed = [each.generation if each.stage is UpdateStage.OVER else each.before for each in statuses.values()]
    for promise in (each for each in state.by_slot.get(slot, ()) if each.once_healthy):
        status = statuses.get(promise.node)
        passed += [promise.generation] if status is None or status.stage is UpdateStage.OVER else []
    kept = (each for each in passed if each in state.specs and each.instance not in state.removed)
    missed = (each for each in kept if not includes(side, each, state.registers))
    return last_defining(state, service_of(slot), (good, *missed))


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
