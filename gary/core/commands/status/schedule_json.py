"""Builds the ``schedules`` field of ``gary status``. No IO."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import TYPE_CHECKING

from gary.core.commands.node_names import listed
from gary.core.deployments.containers.dependencies import awaited
from gary.core.deployments.documents.state import State
from gary.core.deployments.jobs.duplicate_runs import duplicates
from gary.core.deployments.jobs.last_hosts import WAIT_S, doubt
from gary.core.deployments.jobs.run_records import Run, RunResult
from gary.core.deployments.jobs.scheduled_runs import (
    current_record,
    due_at_s,
    is_in_progress,
    is_paused,
    recent_runs,
    result_of,
)
from gary.core.deployments.scheduling.assignment import current_slots
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.status.problems import Naming
from gary.model.identity import Slot, service_of
from gary.spec import Service
from gary.spec.schedules import next_time_s

if TYPE_CHECKING:
    from gary.protocol.replies.status import RunRow, ScheduleRow

RUNS_LISTED_MAX = 50
"""The most runs listed for one service. It matters only for a service with many replicas."""


def schedules(state: State, view: ClusterView, names: Naming, now_s: float) -> list[ScheduleRow]:
    return [_row(state, view, names, service, now_s) for service in state.services.values() if service.schedule]


def _row(state: State, view: ClusterView, names: Naming, service: Service, now_s: float) -> ScheduleRow:
    paused = is_paused(state.spec)
    slots = [] if paused else [slot for slot in current_slots(state, view) if service_of(slot) == service.name]
    next_s = min((_next_s(state, view, service, slot, now_s) for slot in slots), default=math.inf)
    runs = [
        (age, slot, run)
        for slot in state.runs_by_slot
        if service_of(slot) == service.name
        for age, run in enumerate(reversed(recent_runs(state, slot)))
    ]
    runs.sort(key=lambda entry: entry[:2])
    return {
        "service": service.name,
        "schedule": service.schedule,
        "timezone": service.timezone.name,
        "next_at": None if next_s == math.inf else int(next_s),
        "is_paused": paused,
        "is_late": next_s <= now_s,
        "waiting": _waiting(state, view, names, slots) if next_s <= now_s else "",
        "runs": [_run_row(state, view, names, slot, run) for _, slot, run in runs[:RUNS_LISTED_MAX]],
        "duplicates": [
            {
                "slot": slot,
                "first_at": each.first_s,
                "last_at": each.last_s,
                "nodes": list(each.nodes),
                "node_names": list(map(names, each.nodes)),
            }
            for slot, records in state.runs_by_slot.items()
            if service_of(slot) == service.name
            for each in duplicates(records, service)
        ],
    }


def _waiting(state: State, view: ClusterView, names: Naming, slots: Sequence[Slot]) -> str:
    found = next(filter(None, (doubt(state, view, slot, view.alive.__contains__) for slot in slots)), None)
    if found is None:
        return awaited(state, view, slots[0])
    limit = f"for up to {WAIT_S / 60:.0f} minutes" if found.is_limited else "because of 'partition: hold'"
    return f"waiting {limit}: {listed(list(map(names, found.unreached)))} cannot be reached, and may be running the job"


def _next_s(state: State, view: ClusterView, service: Service, slot: Slot, now_s: float) -> float:
    record = current_record(state, slot)
    if record is None or is_in_progress(state, view, slot):
        return next_time_s(service.schedule, int(now_s), service.timezone)
    return due_at_s(state, view, record, now_s)


def _run_row(state: State, view: ClusterView, names: Naming, slot: Slot, run: Run) -> RunRow:
    result = result_of(state, view, run)
    has_started = result is not RunResult.MISSED
    return {
        "slot": slot,
        "node": run.node,
        "node_name": names(run.node),
        "scheduled_at": run.due_s,
        "started_at": run.started_s if has_started else None,
        "ended_at": run.ended_s if has_started and run.ended_s else None,
        "result": result.value,
        "exit_code": 0 if result is RunResult.SUCCEEDED else run.exit_code,
        "reason": run.reason if result is run.result else "the host is down",
    }
