"""Decides whether a deployment runs as its spec says. No IO."""

from __future__ import annotations

from collections.abc import Container, Iterable

from gary.core.commands.replies import job_json, update_json
from gary.core.deployments.containers.crash_loops import inherited_loops, untouched_services
from gary.core.deployments.containers.dependencies import awaited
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
from gary.core.deployments.status.problems import Problem, is_completed_and_unassigned, is_exited_server, is_left_over
from gary.model.identity import Slot, service_of
from gary.model.problem_codes import ProblemCode
from gary.spec.stops import with_needed

_OF_CRASHES = ProblemCode.CRASH_LOOP, ProblemCode.REPLICA_FAILING, ProblemCode.REPLICA_UNPLACED
_NEVER_AWAITED = ProblemCode.RUN_OVERDUE, ProblemCode.SERVER_EXITED, ProblemCode.SECRET_NOT_APPLIED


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

    That is a long scheduled run, a replica that has exited with 0, and an inherited crash loop with what waits for it.
    """
    inherited = inherited_loops(state)
    inherited |= _waiting_for(state, view, set(map(service_of, inherited)))
    recycled = {each.slot for each in state.promises if each.is_restarting and each.reason.exit_code == 0}
    causes = (each for each in degrading if each.code not in _NEVER_AWAITED)
    is_excused = all(each.code in _OF_CRASHES and each.item in inherited for each in causes)
    return is_excused and is_converged(state, view, inherited | recycled)


def _waiting_for(state: State, view: ClusterView, crashing: set[str]) -> set[Slot]:
    """Return the slots of untouched services that cannot start, because they depend on one that is ``crashing``."""
    if not crashing or state.spec is None:
        return set()
    dependents = {name for name in untouched_services(state) if crashing & with_needed(state.spec, [name])}
    slots = (slot for slot in wanted_slots(state, view) if service_of(slot) in dependents)
    return {slot for slot in slots if _has_yet_to_run(state, slot) and awaited(state, view, slot)}


def _has_yet_to_run(state: State, slot: Slot) -> bool:
    return not any(promise.once_healthy for promise in state.by_slot.get(slot, ()))


def unavailable_services(state: State, view: ClusterView) -> list[str]:
    """Return the services that should have replicas, and have no healthy one."""
    assignments = current_assignments(state, view).values()
    available = {
        service_of(each.slot)
        for each in assignments
        if any(promise.state is PromiseState.HEALTHY for promise in live_promises(state, view, each.slot))
        or each.awaited
        or is_completed_and_unassigned(state, each)
        if not is_exited_server(state, each)
    }
    return sorted({service_of(each.slot) for each in assignments} - available)
