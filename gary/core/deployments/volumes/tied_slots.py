"""Decide where tied slots run while no data binds them to a node. No IO.

One of their promises *leads*, and the other slots go to its node. Every node derives the same leader from the same
promises, so slots that are apart, as after a partition or a deploy that adds a tie, come together again.

A slot cannot leave a node while another one *holds* it there. If none does, it may be handed over alone. If it
has failed, its replacement leads, and the others follow.

A slot that has failed avoids the nodes on which the others have failed, so the search ends.
"""

from __future__ import annotations

from collections.abc import Iterable

from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.updates.choose_settings import is_job
from gary.model.identity import NodeId, Slot, service_of
from gary.model.reasons import ReasonCode
from gary.spec import sources


def leading_node(state: State, view: ClusterView, slot: Slot, others: Iterable[Slot]) -> NodeId:
    """Return the node on which ``slot`` must run to be with the ``others``; empty if it is free to choose."""
    own = [promise for promise in state.active_promises.get(slot, ()) if promise.node in view.alive]
    beside = [
        promise
        for promise in _staying(state, view, others)
        if all(each.node != promise.node or _holds(state, promise, each) for each in own)
        if own or not _would_lead(state, slot, promise)
    ]
    leader = min((*beside, *_staying(state, view, (slot,))), key=lambda each: _rank(state, view, each), default=None)
    return leader.node if leader is not None and any(each.node == leader.node for each in beside) else ""


def _staying(state: State, view: ClusterView, slots: Iterable[Slot]) -> list[Promise]:
    """Return the winning promise of each slot. One that yields is ignored, because its slot is about to leave.

    A node that cannot write to its disk cannot say that it yields, so its promise comes last.
    """
    live = (
        [p for p in state.active_promises.get(slot, ()) if p.node in view.alive and not p.yielding] for slot in slots
    )
    return [min(promises, key=lambda each: each.node in view.unwritable) for promises in live if promises]


def _rank(state: State, view: ClusterView, promise: Promise) -> tuple[tuple[int, ...], Slot]:
    """Return a sort key that is lowest for the leader. The others lose least by moving."""
    service = state.services[service_of(promise.slot)]
    order = (
        promise.node in view.unwritable,  # Such a node cannot record that it gives up.
        not _is_bound(state, promise),
        _only_follows(state, promise),
        -promise.claim.lamport if state.failed_at(promise.slot) else 0,
        -len(service.constraints),
        not state.data.has_data(promise.slot),
        not sources(service),
    )
    return order, promise.slot


def _is_bound(state: State, promise: Promise) -> bool:
    """Whether the node would not give up the slot, because of its anonymous volumes or its loopback ports."""
    record = state.loopback_hosts.get(promise.slot)
    return promise.has_unnamed_data or (record is not None and record.node == promise.node)


def _would_lead(state: State, slot: Slot, other: Promise) -> bool:
    """Whether a new promise for ``slot`` would outrank ``other``, whose node may not match its constraints."""
    service = state.services[service_of(slot)]
    if state.spec is None or _is_bound(state, other) or state.failed_at(other.slot) or is_job(state.spec, service):
        return False
    return set(service.constraints) > set(state.services[service_of(other.slot)].constraints)


def _holds(state: State, other: Promise, own: Promise) -> bool:
    """Whether ``other`` keeps ``own`` on their node.

    A slot that fails from the start may need something that the host lacks, so those that were started with it do not
    keep it. But a failed update of one service does not move the others.
    """
    if _is_bound(state, other) or _only_follows(state, own):
        return True
    if other.state is PromiseState.FAILING:
        return own.state is not PromiseState.FAILING and not _only_follows(state, other)
    if other.state is PromiseState.HEALTHY and _only_follows(state, other):
        return False
    return own.state is not PromiseState.FAILING or own.once_healthy or other.generation.order < own.generation.order


def _only_follows(state: State, promise: Promise) -> bool:
    """Whether the slot is a job without data, which nothing needs on a particular host."""
    service = state.service(promise.slot)
    if service is None or state.spec is None or state.data.has_data(promise.slot):
        return False
    return promise.reason_code is ReasonCode.COMPLETED or is_job(state.spec, service)
