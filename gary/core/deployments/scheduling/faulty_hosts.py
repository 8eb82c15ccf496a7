"""Decide which slots leave a host that has a fault, and which hosts may take them. No IO.

A fault is a preference. A slot leaves only for a node with a better grade (see ``suitability``), and a node with a
fault takes new work only if no other can. So a fault on all hosts moves nothing and blocks nothing.
"""

from __future__ import annotations

from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.grades import Grade
from gary.core.deployments.scheduling.loopback_hosts import stays_on
from gary.core.deployments.scheduling.suitability import fault_fitness, faults_for
from gary.core.deployments.updates.choose_settings import is_job
from gary.core.deployments.volumes.home_nodes import is_stateful, slots_on_same_host
from gary.model.host_faults import HostFault
from gary.model.identity import NodeId
from gary.model.reasons import ReasonCode
from gary.spec import Mode, RestartCondition, Service, sources

_BLOCKING_UPDATES = (HostFault.ENGINE_NOT_RESPONDING, HostFault.CANNOT_START_CONTAINERS, HostFault.STATE_UNWRITABLE)


def is_movable(state: State, promise: Promise) -> bool:
    """Whether the document shows that another node could start the slot without losing data or repeating a job.

    A scheduled job can move, because its new node waits for the end of a run. The volumes of a ``partition: heal``
    service count as data. Such a slot moves only as any failing one does, once its container has stopped.
    """
    service = state.versions.promised(promise)
    if service is None or state.spec is None or service.mode is Mode.GLOBAL:
        return False
    runs_once = is_job(state.spec, service) or service.restart.condition is RestartCondition.NONE
    if (runs_once and not service.schedule) or promise.reason_code is ReasonCode.COMPLETED:
        return False
    if stays_on(state, promise.node, promise.slot):
        return False
    together = (state.promise(promise.node, slot) for slot in (promise.slot, *slots_on_same_host(state, promise.slot)))
    return not is_stateful(state, promise.slot, ()) and not any(each and writes_data(state, each) for each in together)


def writes_data(state: State, promise: Promise) -> bool:
    service = state.versions.promised(promise)
    return promise.has_unnamed_data or (service is not None and bool(sources(service)))


def has_better_node(view: ClusterView, node: NodeId, service: Service | None) -> bool:
    grade = fault_fitness(view, node, service).grade
    return grade is not Grade.ABLE and any(
        fault_fitness(view, each, service).grade < grade for each in view.alive if each not in view.draining
    )


def fault_objection(
    view: ClusterView, node: NodeId, service: Service, holder: Promise | None, *, is_last_resort: bool
) -> str:
    """Return the fault because of which ``node`` should not take a slot from ``holder``; empty if there is none."""
    grade, fault = fault_fitness(view, node, service)
    if not fault or service.mode is Mode.GLOBAL:
        return ""
    if holder is not None and holder.node not in view.draining:  # The slot could stay, so a move must improve it.
        theirs = fault_fitness(view, holder.node, service).grade
        # A replica that fails on a host which can start it is down, so any host that can start it is worth a try.
        has_failed_by_itself = holder.state is PromiseState.FAILING and theirs < Grade.UNABLE
        if grade >= (Grade.UNABLE if has_failed_by_itself else theirs):
            return fault
    return fault if not is_last_resort and has_better_node(view, node, service) else ""


def cannot_update(state: State, view: ClusterView, promise: Promise) -> bool:
    """Whether the slot keeps its old container, because its host could not start or announce a new one."""
    if promise.node not in view.faults or state.versions.is_current(promise):
        return False
    return any(fault in _BLOCKING_UPDATES for fault in faults_for(view, promise.node, state.versions.promised(promise)))
