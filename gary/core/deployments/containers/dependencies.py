"""Evaluate ``depends_on``: decide which other slots a slot must wait for before it starts or is updated. No IO.

A replica's old version normally keeps running until its dependencies are met. ``pre_start`` hooks that share its data
are the exception. As in Compose, the old version stops first, then the hooks run, and then the new version starts.
A global service does that on one host after another.
"""

from __future__ import annotations

from collections.abc import Callable

from gary.core.deployments.containers.reconciler import Containers
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.jobs.done_jobs import current_done_jobs
from gary.core.deployments.scheduling.assignment import assignment_of, current_slots, is_believed_healthy
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.view_cache import cached_per_view
from gary.core.deployments.volumes.home_nodes import slots_on_same_host
from gary.model.identity import Slot, index_of, service_of
from gary.model.reasons import ReasonCode, waiting_for
from gary.runtime.base import ContainerState
from gary.spec import Condition, Dependency, Mode, Service
from gary.spec.hooks import exclusive_hook, owner_of
from gary.spec.host_data import is_network_volume

_HAS_STARTED = (ReasonCode.STARTED, ReasonCode.EXITED, ReasonCode.UNHEALTHY)
_CONDITION_TEXTS = {
    Condition.STARTED: "to start",
    Condition.HEALTHY: "to be healthy",
    Condition.COMPLETED: "to complete",
}


def awaited(state: State, view: ClusterView, slot: Slot, ignored: str = "") -> str:
    """Return a message about the first unmet ``depends_on`` condition of ``slot``; empty if all are met.

    A service that is being rolled back does not wait for its dependencies. Nor is the service ``ignored`` awaited.
    """
    service = state.service(slot)
    if service is None or not service.depends_on or service.name in state.updates.rolled_back:
        return ""
    return next((reason for name, reason in _unmet_for(state, view, slot).items() if name != ignored), "")


def _unmet_for(state: State, view: ClusterView, slot: Slot) -> dict[str, str]:
    """Return why ``slot`` waits for each service. On a host's own data, it waits only for the hooks of that host."""
    service = state.services[service_of(slot)]
    found, owner = _all_unmet(state, view, service.name), state.services.get(owner_of(service.name), service)
    if not found or not _has_hooks_per_host(owner):
        return found
    hooks = (each for each in service.depends_on if each.service in found and owner_of(each.service) == owner.name)
    own = {each.service: _unmet(state, view, each, f"{each.service}/{index_of(slot)}") for each in hooks}
    return {name: reason for name, reason in (found | own).items() if reason}


def _has_hooks_per_host(service: Service) -> bool:
    """Whether each replica has its own data and its own hooks. Other hosts may see a volume that is not plain."""
    is_plain = not any(is_network_volume(mount) or mount.driver for mount in service.mounts)
    return service.mode is Mode.GLOBAL and exclusive_hook(service) != "" and is_plain


def blocks_hook(state: State, view: ClusterView, service: Service) -> bool:
    """Whether a hook has yet to run on data that the service's replicas share, so that all must stop at once."""
    hook = exclusive_hook(service)
    return hook != "" and not _has_hooks_per_host(service) and hook in _all_unmet(state, view, service.name)


@cached_per_view
def _all_unmet(state: State, view: ClusterView, name: str) -> dict[str, str]:
    found: dict[str, str] = {}
    for dependency in state.services[name].depends_on:
        if dependency.required and dependency.service in current_done_jobs(state):
            found |= _all_unmet(state, view, dependency.service)  # Its run would have waited for these.
        for other in current_slots(state, view):
            if service_of(other) == dependency.service and (reason := _unmet(state, view, dependency, other)):
                found[dependency.service] = reason
                break
    return found


def failed_dependency(state: State, view: ClusterView, service: Service) -> Slot:
    """Return a slot that has failed for good, and that ``service`` waits for directly or through others; else empty."""
    names = list(_all_unmet(state, view, service.name))
    for name in names:
        names += [each for each in _all_unmet(state, view, name) if each not in names]
    slots = (each for each in current_slots(state, view) if service_of(each) in names)
    holders = (assignment_of(state, view, each).holder for each in slots)
    statuses = (state.exits.status_of(each) for each in holders if each and state.versions.is_current(each))
    return next((each.slot for each in statuses if each and each.reason and not each.reason.awaits_dependencies), "")


def awaited_before_update(state: State, view: ClusterView, slot: Slot) -> str:
    """Return the unmet ``depends_on`` condition that keeps the slot's old version running; empty if there is none."""
    service = state.service(slot)
    return "" if service is None else awaited(state, view, slot, ignored=exclusive_hook(service))


def awaited_before_start(state: State, view: ClusterView, own: Promise) -> str:
    """Return the unmet ``depends_on`` condition that blocks a container start; empty if there is none.

    A slot that has already been healthy, on this node or on a lost one, is left to ``dependency_outages``, unless a new
    version needs a job. A hook that shares the slot's data is awaited before every start, also in a rollback.
    """
    reason = _awaited_job(state, view, own) if has_been_healthy(state, own) else awaited(state, view, own.slot)
    service = state.service(own.slot)
    if not reason and service is not None and (hook := exclusive_hook(service)):
        return _unmet_for(state, view, own.slot).get(hook, "")
    return reason


def _awaited_job(state: State, view: ClusterView, own: Promise) -> str:
    """Return which job must complete before a version starts that the slot has not run yet, as after a failover."""
    service = state.service(own.slot)
    if service is None or not state.versions.is_current(own) or not awaited(state, view, own.slot):
        return ""
    if any(each.once_healthy and state.versions.is_current(each) for each in state.by_slot[own.slot]):
        return ""
    jobs = {each.service for each in service.depends_on if each.condition is Condition.COMPLETED}
    return next((reason for name, reason in _unmet_for(state, view, own.slot).items() if name in jobs), "")


def awaited_stop(state: State, hook: Slot, containers: Callable[[], Containers]) -> str:
    """Return which old version on this node still uses the data of ``hook``; empty if none does, or for other slots."""
    owner = state.services.get(owner_of(service_of(hook)))
    if owner is None or state.effective is None or not exclusive_hook(owner):
        return ""
    wanted = state.versions.fingerprints[state.effective, owner.name]
    for slot, present in containers().items():
        is_old = any(each.state is ContainerState.RUNNING and each.labels.fingerprint != wanted for each in present)
        if is_old and service_of(slot) == owner.name:
            return waiting_for(f"{slot} to stop")
    return ""


def awaited_filler(state: State, own: Promise, containers: Callable[[], Containers]) -> str:
    """Return which job must fill a volume on this node before the slot first starts here; empty if there is none."""
    name = service_of(own.slot)
    jobs = [job for job, waiting in state.data.fillers.items() if name in waiting]
    if not jobs or any(each.state is not ContainerState.CREATED for each in containers().get(own.slot, ())):
        return ""
    for slot in (other for other in slots_on_same_host(state, own.slot) if service_of(other) in jobs):
        job = state.promise(own.node, slot)
        if job is None or job.state is PromiseState.WITHDRAWN:
            return waiting_reason(slot, Condition.COMPLETED)
        status = state.exits.status_of(job)
        if status is not None and status.reason:  # The rollback of a service does not include a job that has failed.
            if name not in state.updates.rolled_back:
                return waiting_for(f"{slot}, which is failing")
        elif status is None and job.reason_code is not ReasonCode.NOT_COPIED:
            return waiting_reason(slot, Condition.COMPLETED)
    return ""


def has_been_healthy(state: State, own: Promise) -> bool:
    """Whether the slot has been healthy on any node. An earlier rollout of the same version does not count."""
    for promise in state.by_slot.get(own.slot, ()):
        is_same_rollout = state.versions.is_current(promise) and promise.generation.order >= own.generation.order
        if promise.once_healthy and (is_same_rollout or promise.state is not PromiseState.WITHDRAWN):
            return True
    return False


def waiting_reason(slot: Slot, condition: Condition) -> str:
    """Return the reason of a replica that waits for ``slot`` to meet ``condition``."""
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
    holder = (
        assignment.holder if assignment.holder is not None and state.versions.is_current(assignment.holder) else None
    )
    status = state.exits.last.get(slot)
    if status is not None and state.has_completed(slot, status.node):
        return ""
    if holder is not None and _has_reached(holder, view, dependency.condition):
        return ""
    is_on_its_way = holder is not None and holder.is_slow_to_start and dependency.required
    if assignment.held:
        awaited_slot = f"{slot}, which cannot start until the host with its data is back"
    elif holder is not None and holder.state is PromiseState.FAILING and not is_on_its_way:
        awaited_slot = f"{slot}, which is failing"
    else:
        return waiting_reason(slot, dependency.condition)
    return waiting_for(awaited_slot) if dependency.required else ""


def _has_reached(promise: Promise, view: ClusterView, condition: Condition) -> bool:
    if promise.reason_code is ReasonCode.NOT_COPIED:
        return True
    if condition is Condition.STARTED:
        return promise.once_healthy or promise.reason_code in _HAS_STARTED
    return condition is Condition.HEALTHY and is_believed_healthy(promise, view)
