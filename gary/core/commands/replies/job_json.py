"""Computes the status of jobs (services that run to completion). No IO.

A job's promise is in the healthy state both while the job runs and after it completes, because every version of Gary
understands that state.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.jobs.scheduled_runs import is_scheduled, open_run
from gary.core.deployments.scheduling.assignment import SlotAssignment
from gary.core.deployments.status.problems import is_completed_and_unassigned
from gary.core.deployments.updates.choose_settings import is_job
from gary.model.identity import Slot, service_of
from gary.model.reasons import ReasonCode
from gary.spec import Mode

if TYPE_CHECKING:
    from gary.protocol.replies.status import JobProgress


def names(state: State) -> set[str]:
    """Return the names of the services that are jobs and run once.

    The restart policy does not identify a job, because many servers use ``on-failure`` too.
    """
    spec = state.spec
    return set() if spec is None else {each.name for each in spec.services if is_job(spec, each) and not each.schedule}


def has_completed(state: State, promise: Promise) -> bool:
    """Whether the replica's container has exited successfully and will not be restarted."""
    status = state.exits.status_of(promise)
    return promise.reason_code is ReasonCode.COMPLETED if status is None else not status.reason


def exited(state: State, situation: Iterable[SlotAssignment]) -> list[Slot]:
    """Return the slots whose container exited with code 0 and is not restarted, although the service is not a job."""
    declared = names(state)
    return [
        assignment.slot
        for assignment in situation
        if service_of(assignment.slot) not in declared
        if is_completed_and_unassigned(state, assignment)
        or (assignment.holder is not None and has_completed(state, assignment.holder))
    ]


def hint(state: State, promise: Promise) -> str:
    """Return advice for a container that keeps exiting with code 0. Empty if the service is meant to finish."""
    service = state.service(promise.slot)
    if service is None or service.name in names(state):
        return ""
    mode = "global-job" if service.mode is Mode.GLOBAL else "replicated-job"
    return f"to run the container only once, set 'mode: {mode}' under 'deploy'; a server must stay in the foreground"


def progress(state: State, assignment: SlotAssignment, jobs: set[str]) -> JobProgress:
    """Return the ``job`` and ``exit_code`` status fields of a slot, if any. ``jobs`` names the job services."""
    promise = assignment.holder
    if is_completed_and_unassigned(state, assignment) or (promise is not None and has_completed(state, promise)):
        return {"job": "completed", "exit_code": 0}
    if promise is not None and promise.state is PromiseState.HEALTHY and is_scheduled(state, promise):
        return {"job": "scheduled" if open_run(state, promise.node, promise.slot) is None else "running"}
    if promise is None or service_of(promise.slot) not in jobs:
        return {}
    if promise.state is PromiseState.HEALTHY:
        return {"job": "running"}
    # A failure from an earlier generation is about to be retried.
    if promise.state is not PromiseState.FAILING or promise.generation != state.effective:
        return {}
    return {
        "job": "failed" if state.exits.status_of(promise) else "failing",
        "exit_code": promise.reason.exit_code,
    }
