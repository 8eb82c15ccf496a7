"""Decide which of a slot's containers receives the slot's traffic."""

from __future__ import annotations

from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.addresses import SharedEndpoint
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.model.identity import NodeId, Slot
from gary.model.reasons import ReasonCode


def reachable(state: State, view: ClusterView, slot: Slot) -> Promise | None:
    """Return the promise of the container that should receive the slot's traffic, preferring a healthy one.

    During a handover the old container serves until the new one is healthy. A stateful slot always uses the winning
    promise, even if it is unhealthy, so that clients never write to a second copy of the data. A container keeps
    serving while its agent is down, until a replacement is healthy.
    """
    candidates = [promise for promise in state.active_promises.get(slot, ()) if may_run(state, view, promise)]
    if state.groups:
        candidates = [promise for promise in candidates if not state.data.is_superseded(promise)]
    if not state.data.has_data(slot):
        candidates.sort(
            key=lambda promise: (not serves(promise), host_rank(view, promise.node), promise.node in view.answering)
        )
    return next(iter(candidates), None)


def is_second_copy(state: State, view: ClusterView, slot: Slot, promise: Promise | None) -> bool:
    """Whether the container of ``promise`` has other data than the one that receives the slot's traffic."""
    return state.data.has_data(slot) and reachable(state, view, slot) is not promise


def host_rank(view: ClusterView, node: NodeId) -> int:
    """Rank a host as a target of this node's traffic: 0 if it works, 1 if it has a fault, 2 if no packet reaches it.

    A node with a fault, or without an agent, may be unable to see or to report that a container has stopped.
    """
    return 2 if node in view.unreachable.get(view.node, ()) else int(node in view.faults or node in view.unwatched)


def may_run(state: State, view: ClusterView, report: Promise | SharedEndpoint) -> bool:
    """Whether the reported container may still be running: its node is reachable and has not rebooted since."""
    return is_reachable(state, view, report.node) and report.boot_epoch >= view.host_epoch(report.node)


def is_reachable(state: State, view: ClusterView, node: NodeId) -> bool:
    """Whether the containers on ``node`` can be reached: its agent is up or expected back, or its tunnel answers."""
    return (node in view.alive or node in view.awaited or node in view.answering) and not state.is_gone(node)


def serves(promise: Promise) -> bool:
    """Whether the container can take traffic: its node last reported it healthy, and not as completed or scheduled.

    The last report also counts after an agent restart, because the agent soon corrects it if it is no longer true.
    """
    return promise.state is PromiseState.HEALTHY and promise.reason_code not in (
        ReasonCode.COMPLETED,
        ReasonCode.SCHEDULED,
    )
