"""The records of scheduled runs: their encoding, what compaction keeps, and when the next run is due."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

import msgpack
from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.documents.state import State
from gary.core.deployments.jobs.duplicate_runs import duplicates
from gary.core.deployments.jobs.last_hosts import last_record
from gary.core.deployments.jobs.run_records import (
    RUNS_KEPT,
    Run,
    RunRecord,
    RunResult,
    Tenure,
    decode_runs,
    encode_runs,
)
from gary.core.deployments.jobs.scheduled_runs import (
    current_record,
    due_at_s,
    lasting_records,
    recent_runs,
    record_with,
)
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.model.identity import Generation
from gary.spec import Service, Spec
from gary.spec.schedules import CATCH_UP_S

NODES = [f"{index:032x}" for index in range(1, 21)]
A, SLOT, NOW_S = NODES[0], "job/1", 1_800_000_000
GENERATION = Generation("a" * 32, 1, A)
JOB = Service("job", schedule="* * * * *")
EMPTY = State(specs={GENERATION: Spec("shop", (JOB,))})
VIEW = ClusterView(A, {A: 1})
TIMES = st.integers(-(10**8), 10**8).map(lambda offset_s: NOW_S + offset_s) | st.integers(NOW_S - 7200, NOW_S + 7200)


def after(*runs: tuple[str, int]) -> State:
    """Return the state after successful runs, each given as a node and the time on its clock."""
    state = EMPTY
    for number, (node, time_s) in enumerate(runs, 1):
        run = Run(node, number, time_s // 60 * 60, time_s, time_s, RunResult.SUCCEEDED)
        others = (record for record in state.runs if record.node != node)
        state = replace(state, runs=(*others, record_with(state, node, SLOT, time_s, run)))
    return state


def next_due_s(state: State, now_s: float) -> float:
    record = current_record(state, SLOT)
    assert record is not None
    return due_at_s(state, VIEW, record, now_s)


HISTORIES = st.lists(st.tuples(st.sampled_from(NODES), TIMES), min_size=1, max_size=30)


@given(HISTORIES)
def test_no_history_of_wrong_clocks_suspends_a_job_for_long_or_repeats_its_last_run(
    runs: list[tuple[str, int]],
) -> None:
    assert NOW_S - 60 < next_due_s(after(*runs), NOW_S) <= NOW_S + CATCH_UP_S + 60
    assert next_due_s(after(*runs, (A, NOW_S)), NOW_S - CATCH_UP_S) > NOW_S


@given(HISTORIES)
def test_compaction_keeps_few_records_and_changes_no_decision(runs: list[tuple[str, int]]) -> None:
    state = after(*runs)
    compacted = replace(state, runs=tuple(lasting_records(state)))
    found = duplicates(state.runs, JOB)
    assert len(compacted.runs) <= RUNS_KEPT + 1 + 2 * len(found)
    assert duplicates(compacted.runs, JOB) == found
    assert last_record(compacted, SLOT) == last_record(state, SLOT)
    assert recent_runs(compacted, SLOT) == recent_runs(state, SLOT)
    assert next_due_s(compacted, NOW_S) == next_due_s(state, NOW_S)


@given(*[st.sets(st.integers(0, 40))] * 2)
def test_exactly_the_times_that_two_nodes_have_run_are_duplicates(first: set[int], second: set[int]) -> None:
    runs = sorted(
        (NOW_S + 60 * minute, node) for node, minutes in zip(NODES, (first, second), strict=False) for minute in minutes
    )
    found = duplicates(after(*((node, time_s) for time_s, node in runs)).runs, JOB)
    times = [time_s for each in found for time_s in range(each.first_s, each.last_s + 1, 60)]
    assert sorted(times) == sorted(NOW_S + 60 * minute for minute in first & second)


def test_compaction_drops_the_records_of_a_service_without_a_schedule() -> None:
    state = replace(after((A, NOW_S)), specs={GENERATION: Spec("shop", (Service("job"),))})
    assert list(lasting_records(state)) == []


def test_a_record_survives_its_encoding() -> None:
    record = RunRecord(A, SLOT, GENERATION, 5.0, 2, (Run(A, 3, 60, 60.5, 70.0, RunResult.FAILED, "why"),))
    for each in (record, replace(record, spans=((0, 60),), tenure=Tenure(3, 1, ("abc",)))):
        assert decode_runs(f"{A}/{SLOT}", msgpack.unpackb(msgpack.packb(encode_runs(each)))) == each


@given(st.integers(0, 5), st.none() | st.floats() | st.integers() | st.text() | st.lists(st.integers()))
def test_a_damaged_run_is_rejected_or_still_gives_a_time(index: int, value: object) -> None:
    run: list[object] = [3, 60, 60.5, 70.0, "interrupted", "", None]
    run[index] = value
    state = after((A, NOW_S))
    with suppress(ValueError):
        state = replace(state, runs=(decode_runs(f"{A}/{SLOT}", [str(GENERATION), 5.0, 2, [run], [], None]),))
    assert next_due_s(state, NOW_S) <= NOW_S + CATCH_UP_S + 60
