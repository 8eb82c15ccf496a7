"""Keep a job from starting on two nodes that have both promised it, as after a late invitation. No IO.

A server's second promise stays until the winner is healthy. By then, a migration would have run twice.
"""

from __future__ import annotations

from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.assignment import RUNS_ELSEWHERE, Withdrawal, live_promises, takes_precedence
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.updates.choose_settings import is_job


def job_starts_elsewhere(state: State, view: ClusterView, own: Promise) -> Withdrawal | None:
    """Return a withdrawal if the job of ``own``, which does not run here, is starting on a node with precedence."""
    service = state.service(own.slot)
    if service is None or state.spec is None or not is_job(state.spec, service):
        return None
    for rival in live_promises(state, view, own.slot):
        is_starting = rival.state is PromiseState.STARTING and view.alive[rival.node] == rival.boot_epoch
        is_staying = not rival.yielding and rival.node not in own.instead_of
        if rival.node != own.node and is_starting and is_staying and takes_precedence(state, rival, own):
            return Withdrawal(RUNS_ELSEWHERE, rival.node)
    return None
