"""Decides whether a deployment runs as its spec says. No IO."""

from __future__ import annotations

from gary.core.commands.replies import job_json, update_json
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.jobs.scheduled_runs import is_update_after_run
from gary.core.deployments.scheduling.assignment import (
    assignment_of,
    is_believed_healthy,
    live_members,
    live_promises,
    resilience,
    wanted_slots,
)
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.status.problems import is_completed_and_unassigned, is_left_over
from gary.model.identity import service_of
from gary.model.reasons import ReasonCode


def is_converged(state: State, view: ClusterView) -> bool:
    """Whether the deployment has converged. The API calls it ``whole`` if it also has no problems.

    Every desired replica runs exactly once, is healthy and is up to date. There are no extra replicas, all jobs and
    updates have completed, and enough members store the document. The run of a scheduled job is not waited for, even
    if its update is.
    """
    wanted, to_complete = dict.fromkeys(wanted_slots(state, view)), job_json.names(state)
    for slot in wanted:
        live = [each for each in live_promises(state, view, slot) if not is_left_over(state, view, each)]
        if not live and is_completed_and_unassigned(state, assignment_of(state, view, slot)):
            continue
        if (
            len(live) != 1
            or not is_believed_healthy(live[0], view)
            or not (state.versions.is_current(live[0]) or is_update_after_run(state, live[0]))
            or live[0].yielding
            or live[0].reason_code is ReasonCode.STARTED
            or (service_of(slot) in to_complete and not job_json.has_completed(state, live[0]))
        ):
            return False
    surplus = any(
        p.node in view.alive and p.slot not in wanted and not is_left_over(state, view, p)
        for p in state.promises
        if p.state is not PromiseState.WITHDRAWN
    )
    return (
        not surplus
        and not update_json.services_being_updated(state, view)
        and len(live_members(state, view)) >= resilience(state, view)
    )
