"""Which container of a slot gets its traffic."""

from __future__ import annotations

from gary.core.deployments.addresses import SharedEndpoint
from gary.core.deployments.cluster_view import ClusterView
from gary.core.deployments.state import Promise, PromiseState, State
from gary.identity import NodeId, Slot
from gary.reasons import ReasonCode


def reachable(state: State, view: ClusterView, slot: Slot) -> Promise | None:
    """The promise that the others are to connect to: a healthy one before one that takes precedence.

    While a slot is handed over, the old container serves until the new one is healthy. But nobody is to write to a
    second set of data, while the one that counts is not healthy. A container serves while its agent is away.
    """
    there = [one for one in state.standing.get(slot, ()) if may_run(state, view, one)]
    if not state.has_data(slot):
        there.sort(key=lambda promise: not serves(promise))
    return next(iter(there), None)


def may_run(state: State, view: ClusterView, report: Promise | SharedEndpoint) -> bool:
    """Whether the reported container can be reached. One from before its host's boot has died with the host."""
    return is_reachable(state, view, report.node) and report.boot_epoch >= view.host_epoch(report.node)


def is_reachable(state: State, view: ClusterView, node: NodeId) -> bool:
    """Whether what that node runs can be reached: its agent is there, or about to come back."""
    return (node in view.alive or node in view.awaited) and not state.is_gone(node)


def serves(promise: Promise) -> bool:
    """Healthy by its promiser's last word. After a restart of its agent it is soon told if that no longer holds.

    A promise is also healthy when its container has completed, but then nothing listens.
    """
    return promise.state is PromiseState.HEALTHY and promise.reason_code is not ReasonCode.COMPLETED
