"""Decides whether a deployment runs as its spec says. No IO."""

from __future__ import annotations

from collections.abc import Container, Iterable

from gary.core.commands.replies import job_json, update_json
from gary.core.deployments.containers.crash_loops import inherited_loops
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.jobs.scheduled_runs import is_update_after_run
from gary.core.deployments.scheduling.assignment import (
    assignment_of,
    current_assignments,
    is_believed_healthy,
    live_members,
    live_promises,
    resilience,
    wanted_slots,
)
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.status.problems import Problem, is_completed_and_unassigned, is_left_over
from gary.model.identity import Slot, service_of
from gary.model.problem_codes import ProblemCode

_OF_CRASHES = ProblemCode.CRASH_LOOP, ProblemCode.REPLICA_FAILING


def is_converged(state: State, view: ClusterView, excused: Container[Slot] = ()) -> bool:
    """Whether the deployment has converged. The API calls it ``whole`` if it also has no problems.

    Every desired replica runs exactly once, is healthy and is up to date. There are no extra replicas, all jobs and
    updates have completed, and enough members store the document. The run of a scheduled job is not waited for, even
    if its update is. The ``excused`` slots may be in any state.
    """
    wanted, to_complete = dict.fromkeys(wanted_slots(state, view)), job_json.names(state)
    for slot in (slot for slot in wanted if slot not in excused):
        live = [each for each in live_promises(state, view, slot) if not is_left_over(state, view, each)]
        if not live and is_completed_and_unassigned(state, assignment_of(state, view, slot)):
            continue
        if (
            len(live) != 1
            or not is_believed_healthy(live[0], view)
            or not (state.versions.is_current(live[0]) or is_update_after_run(state, live[0]))
            or live[0].yielding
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


def is_deployed(state: State, view: ClusterView, degrading: Iterable[Problem]) -> bool:
    """Whether the deployment is whole, apart from what the last deploy neither waits for nor has caused.

    That is a long scheduled run, a replica that has exited in order to be restarted, and an inherited crash loop.
    """
    inherited = inherited_loops(state)
    recycled = {each.slot for each in state.promises if each.is_restarting and each.reason.exit_code == 0}
    causes = (each for each in degrading if each.code != ProblemCode.RUN_OVERDUE)
    is_excused = all(each.code in _OF_CRASHES and each.item in inherited for each in causes)
    return is_excused and is_converged(state, view, inherited | recycled)


def unavailable_services(state: State, view: ClusterView) -> list[str]:
    """Return the services that should have replicas, and have no healthy one."""
    assignments = current_assignments(state, view).values()
    available = {
        service_of(each.slot)
        for each in assignments
        if any(promise.state is PromiseState.HEALTHY for promise in live_promises(state, view, each.slot))
        or each.awaited
        or is_completed_and_unassigned(state, each)
    }
    return sorted({service_of(each.slot) for each in assignments} - available)
