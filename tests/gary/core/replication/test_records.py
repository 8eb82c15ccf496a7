"""What replication stores and sends survives its encoding, and damaged input is rejected cleanly."""

from __future__ import annotations

import contextlib
import dataclasses
import json
from dataclasses import replace
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from gary.core.replication.failover import records
from gary.core.replication.failover.protocol import Election, Position, Record, Term, Voter
from gary.core.replication.failover.records import Intent, Kind, LiveStage, Report, SavedGroup, Snapshot
from gary.volumes.replication.snapshots import Store, StoredSnapshot

NODE = st.sampled_from([digit * 32 for digit in "abc"])
NODES = st.frozensets(NODE)
NUMBER = st.integers(0, 2**62)
TERM = st.builds(Term, NUMBER, NODE | st.just(""), NUMBER, NODE)
POSITION = st.builds(Position, TERM, NUMBER)
POSITIONS = st.lists(POSITION, max_size=2).map(tuple)
VOTERS = st.lists(NODES, max_size=2).map(tuple)
RECORD = st.builds(Record, TERM, NUMBER, VOTERS, NUMBER, NODES, POSITIONS, NODE | st.just(""), st.booleans())
TEXT = st.sampled_from(["", "no space", "ü\n"])
REPORT = st.builds(
    Report,
    st.sampled_from(Kind),
    NUMBER,
    TERM,
    RECORD,
    st.none() | POSITION,
    TEXT,
    TEXT,
    since=TERM,
    intent=st.sampled_from(Intent),
    has_failed_to_start=st.booleans(),
    current_s=st.floats(0, 2e9),
    is_going_down=st.booleans(),
    is_restarting=st.booleans(),
)


def _as_json(fields: object) -> Any:
    return json.loads(json.dumps(fields))


@given(REPORT, TERM, POSITION, NODES, st.tuples(st.booleans(), st.booleans()))
def test_a_report_survives_encoding(
    report: Report, term: Term, copy: Position, votes: frozenset[str], flags: tuple[bool, bool]
) -> None:
    for each in (report, replace(report, election=Election(term, report.record, copy, votes, *flags))):
        assert records.decode_report(_as_json(records.encode_report(each))) == each


@given(REPORT, REPORT)
def test_a_report_counts_as_repeated_only_if_nothing_but_its_number_or_time_differs(last, other) -> None:
    for changed in (field.name for field in dataclasses.fields(Report)):
        report = replace(last, **{changed: getattr(other, changed)})
        repeated = records.repeat_report(last, *(_as_json(records.encode_report(each)) for each in (last, report)))
        assert repeated == (report if report == last or changed in ("number", "current_s") else None)


@given(
    st.builds(Voter, NODE, TERM, TERM, NODE, RECORD, st.none() | TERM, st.booleans()),
    st.sampled_from(LiveStage),
    st.booleans(),
)
def test_a_voter_remembers_everything_after_a_restart(voter: Voter, stage: LiveStage, is_fenced: bool) -> None:
    store = Store("deployment", "shop", "group", "db/1")
    saved = SavedGroup(
        store,
        voter,
        ("db/1",),
        stage,
        Position(voter.term, 3),
        is_fenced,
        not is_fenced,
        (("run", voter.term),),
        restarting_at_s=1.5,
        owned=("/srv/data",),
        job_starts=(("migrate", 2.5),),
    )

    assert records.decode_saved("deployment", "group", _as_json(records.encode_saved(saved))) == saved


@given(
    st.builds(Snapshot, POSITION, POSITIONS, st.floats(0, 2e9), NODE, TEXT, monotonic_s=st.none() | st.floats(0, 2e9))
)
def test_a_snapshot_is_read_from_its_name_and_note(snapshot: Snapshot) -> None:
    assert len(snapshot.name) <= 200
    assert records.read_snapshot(StoredSnapshot(snapshot.name, records.note_of(snapshot))) == snapshot


@given(REPORT, st.sampled_from([None, -1, 2**70, 1.5, True, "", "x", [], [[]], {}]), st.data())
def test_a_damaged_report_is_read_or_rejected(report: Report, damage: object, data: st.DataObject) -> None:
    fields = part = _as_json(records.encode_report(report))
    index = data.draw(st.integers(0, len(part) - 1))
    while isinstance(part[index], list) and part[index] and data.draw(st.booleans()):
        part = part[index]
        index = data.draw(st.integers(0, len(part) - 1))
    part[index] = damage

    with contextlib.suppress(ValueError):
        decoded = records.decode_report(fields)
        assert records.decode_report(_as_json(records.encode_report(decoded))) == decoded
