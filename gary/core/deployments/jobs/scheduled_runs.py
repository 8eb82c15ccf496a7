"""Decide when a scheduled job runs, and on which node. No IO.

The slot of a scheduled job has a holder like any other. The holder runs the job by its own clock, and records each run
before it starts the container. A node that takes over the slot continues from those records.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import replace

from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.jobs.duplicate_runs import duplicates, with_runs
from gary.core.deployments.jobs.last_hosts import last_record
from gary.core.deployments.jobs.run_records import RUNS_KEPT, Run, RunRecord, RunResult
from gary.core.deployments.scheduling.assignment import live_promises
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.io.journal_entries import Health
from gary.model.identity import NodeId, Slot, index_of, service_of
from gary.spec import Mode, Service, Spec
from gary.spec.schedules import CATCH_UP_S, due_time_s, next_time_s

OVERDUE_S_MIN = 60.0
"""A run that began late, just before the next scheduled time, does not count as overdue at once."""


def is_scheduled(state: State, promise: Promise) -> bool:
    """Whether the promised version of the service is a scheduled job."""
    service = state.versions.promised(promise)
    return service is not None and service.schedule != ""


def is_paused(spec: Spec | None) -> bool:
    """Whether a restore has paused all schedules, because the original application may still run elsewhere."""
    return spec is not None and spec.backup is not None and spec.backup.is_paused


def recent_runs(state: State, slot: Slot) -> list[Run]:
    """Return the last runs of ``slot`` on all nodes, oldest first."""
    runs = (run for record in state.runs_by_slot.get(slot, ()) for run in record.runs)
    return sorted(runs, key=lambda run: (run.number, run.due_s, run.node))[-RUNS_KEPT:]


def health_after(result: RunResult) -> Health:
    """Return how the timeline shows a job from the end of a run until that of the next."""
    return Health.DOWN if result in (RunResult.FAILED, RunResult.MISSED) else Health.IDLE


def _own_record(state: State, node: NodeId, slot: Slot) -> RunRecord | None:
    return next((record for record in state.runs_by_slot.get(slot, ()) if record.node == node), None)


def open_run(state: State, node: NodeId, slot: Slot) -> Run | None:
    """Return the run of ``slot`` that ``node`` has begun and not ended."""
    own = _own_record(state, node, slot)
    return own.runs[-1] if own is not None and own.runs and own.runs[-1].result is RunResult.RUNNING else None


def is_update_after_run(state: State, promise: Promise) -> bool:
    """Whether the slot of a scheduled job gets the current version when its run has ended."""
    service = state.service(promise.slot)
    return service is not None and service.schedule != "" and open_run(state, promise.node, promise.slot) is not None


def current_record(state: State, slot: Slot) -> RunRecord | None:
    """Return the newest record of ``slot``, unless the slot was stopped, paused or had another schedule since then."""
    records = state.runs_by_slot.get(slot, ())
    record = max(records, key=lambda record: (record.generation.order, -record.since_s, record.node), default=None)
    if record is None or state.spec is None:
        return None
    later = (spec for generation, spec in state.specs.items() if generation.order >= record.generation.order)
    wanted = _schedule_in(state.spec, slot)
    return record if all(_schedule_in(spec, slot) == wanted for spec in later) else None


def _schedule_in(spec: Spec, slot: Slot) -> tuple[str, str, bool] | None:
    service, index = spec.service(service_of(slot)), index_of(slot)
    if service is None or not (service.mode is Mode.GLOBAL or (index.isdecimal() and int(index) <= service.replicas)):
        return None
    return service.schedule, service.timezone.name, is_paused(spec)


def record_with(state: State, node: NodeId, slot: Slot, now_s: float, run: Run | None = None) -> RunRecord:
    """Return the record that ``node`` writes to add or end ``run``. If the schedule is new, it applies from now on."""
    assert state.effective is not None
    own = _own_record(state, node, slot) or RunRecord(node, slot, state.effective, now_s, 0)
    if run is not None:
        runs = (*(other for other in own.runs if other.number != run.number), run)
        spans = with_runs(own.spans, runs, state.service(slot) or Service(""))
        own = replace(own, runs=runs[-RUNS_KEPT:], spans=spans)
    if (current := current_record(state, slot)) is None:
        return replace(own, generation=state.effective, since_s=now_s, since_number=last_number(state, slot))
    since_s = min(current.since_s, now_s)
    return replace(own, generation=state.effective, since_s=since_s, since_number=current.since_number)


def last_number(state: State, slot: Slot) -> int:
    return max((run.number for run in recent_runs(state, slot)), default=0)


def has_turn(state: State, view: ClusterView, own: Promise) -> bool:
    """Whether this node may begin a run: no live node runs the job, or has had the slot for longer.

    A node that hands over the slot records its last run before it withdraws, so its successor knows of that run.
    """
    if is_in_progress(state, view, own.slot):
        return False
    able = (promise for promise in live_promises(state, view, own.slot) if promise.state is not PromiseState.FAILING)
    last = view.unwritable  # Such a node can neither begin a run nor withdraw.
    return not any((each.node in last, each.claim) < (own.node in last, own.claim) for each in able)


def is_in_progress(state: State, view: ClusterView, slot: Slot) -> bool:
    """Whether a live node runs the job. After a partition, that need not be among the ``recent_runs``."""
    return any(_is_running(state, view, run) for record in state.runs_by_slot.get(slot, ()) for run in record.runs[-1:])


def _is_running(state: State, view: ClusterView, run: Run) -> bool:
    is_up = (run.node in view.alive or run.node in view.awaited) and not state.is_gone(run.node)
    return run.result is RunResult.RUNNING and is_up


def result_of(state: State, view: ClusterView, run: Run) -> RunResult:
    """Return the result of ``run``. An unfinished run on a host that is down counts as interrupted."""
    is_lost = run.result is RunResult.RUNNING and not _is_running(state, view, run)
    return RunResult.INTERRUPTED if is_lost else run.result


def overdue_times(state: State, view: ClusterView) -> Iterator[tuple[NodeId, Slot, float]]:
    """Yield the node and the slot of each run in progress, and the time from which it makes later runs be skipped."""
    for slot, records in state.runs_by_slot.items():
        service = state.service(slot)
        for run in (run for record in records for run in record.runs[-1:] if _is_running(state, view, run)):
            if service is not None and service.schedule:
                skipped_s = next_time_s(service.schedule, int(run.started_s), service.timezone)
                yield run.node, slot, max(skipped_s, run.started_s + OVERDUE_S_MIN)


def due_at_s(state: State, view: ClusterView, record: RunRecord, now_s: float, waited_s: float = 0.0) -> float:
    """Return the scheduled time of the slot's next run, which may have passed. ``record`` is the current one.

    One run stands for all the times that it is late for. An interrupted run is repeated, however late that is,
    unless the job runs at most once. ``waited_s``: a run may be this much later than usual.
    """
    if is_paused(state.spec):
        return math.inf
    service, runs = state.services[service_of(record.slot)], recent_runs(state, record.slot)
    due_s = due_time_s(service.schedule, service.timezone, _done_until_s(record, runs, now_s), now_s - waited_s)
    while due_s <= now_s and (later_s := next_time_s(service.schedule, int(due_s), service.timezone)) <= now_s:
        due_s = later_s
    if due_s <= now_s or not runs or runs[-1].number <= record.since_number or service.is_at_most_once:
        return due_s
    results = {result_of(state, view, run) for run in runs if run.due_s == runs[-1].due_s}
    return min(runs[-1].due_s, int(now_s)) if results == {RunResult.INTERRUPTED} else due_s


def missed_at_s(state: State, record: RunRecord, now_s: float) -> float | None:
    """Return the first scheduled time since the last run, if it is too late to begin now."""
    if is_paused(state.spec):
        return None
    service, runs = state.services[service_of(record.slot)], recent_runs(state, record.slot)
    done_s = _done_until_s(record, runs, now_s)
    if runs and runs[-1].started_s > done_s:
        return None  # The last run has a time in the future, so it is unknown what happened before.
    first_s = next_time_s(service.schedule, int(done_s), service.timezone)
    return first_s if first_s <= now_s - CATCH_UP_S else None


def _done_until_s(record: RunRecord, runs: list[Run], now_s: float) -> float:
    """Return the time up to which no run is due. That includes the times that came during a run.

    A time in the future is from a wrong clock, and must not suspend the schedule. Only the last run may be a little
    ahead, so that it is not repeated when a clock is set back or the slot moves to a host with a slower clock. A run
    that is dated after a later one does not count even when its date comes.
    """
    runs = [run for run in runs if run.started_s <= runs[-1].started_s + CATCH_UP_S]
    marks = [(record.since_s, True), *((time_s, run is runs[-1]) for run in runs for time_s in _times_of(run))]
    return max((time_s for time_s, is_last in marks if time_s <= now_s + (CATCH_UP_S if is_last else 0)), default=0.0)


def _times_of(run: Run) -> tuple[float, ...]:
    return (run.ended_s,) if run.result is RunResult.MISSED else (run.due_s, run.started_s, run.ended_s)


def lasting_records(state: State) -> Iterator[RunRecord]:
    """Yield the records that compaction keeps: those that a decision or ``gary status`` still reads."""
    for slot, records in state.runs_by_slot.items():
        service, index = state.service(slot), index_of(slot)
        is_listed = service is not None and service.schedule != "" and (index.isdecimal() or index in state.holders)
        nodes = {run.node for run in recent_runs(state, slot)} if is_listed else set()
        current = current_record(state, slot) if is_listed else None
        if service is not None and is_listed:
            nodes.update(node for each in duplicates(records, service) for node in each.nodes)
            nodes.update(last.node for last in [last_record(state, slot)] if last is not None)
        for record in records:
            is_open = record.node in state.holders and open_run(state, record.node, slot) is not None
            if record.node in nodes or record is current or is_open:
                yield record
