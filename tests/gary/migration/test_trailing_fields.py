"""Facts and records from before a field was added are completed, so that today's strict decoders read them."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from gary.core.deployments.documents.fact_values import pack, read_update_status, unpack
from gary.core.deployments.generations.history_records import decode_history
from gary.core.deployments.jobs.run_records import decode_runs
from gary.core.deployments.volumes.take_over_records import TakeOver, decode_take_over
from gary.core.replication.failover.protocol import Record, Term, Voter
from gary.core.replication.failover.records import (
    GroupEntry,
    LiveStage,
    SavedGroup,
    Takeover,
    decode_entry,
    decode_saved,
    encode_entry,
    encode_saved,
)
from gary.core.storage.stored_records import read_failures
from gary.migration.facts import migrated_fact
from gary.migration.records import record_writes
from gary.storage.base import PutRecord, Table
from gary.storage.memory import MemoryStorage
from gary.volumes.replication.snapshots import Store
from tests.gary.facts import G1, G2, INSTANCE, A, B

KEY, TERM = f"{A}/db/1", Term(0, "", 1, A)
ENTRY = GroupEntry("g", ("db/1",), 1, Record(TERM))
HOME = SavedGroup(Store("d", "shop", "g", "db/1"), Voter(A, live=TERM), ("db/1",), LiveStage.READY)


def fact(kind: str, value: object) -> Any:
    return unpack(migrated_fact((kind, KEY), pack(value))[1])


def record(name: str, value: object) -> bytes:
    storage = MemoryStorage()
    storage.write([PutRecord(Table.DEPLOYMENT, name, pack(value))])
    storage.write(list(record_writes(storage.load())))
    assert not any(isinstance(write, PutRecord) for write in record_writes(storage.load())), "it is not repeated"
    return storage.load().records[Table.DEPLOYMENT][name]


def saved(fields: object) -> SavedGroup:
    return decode_saved("d", "g", unpack(record("group/d/g", fields)))


@pytest.mark.parametrize("more", [[], [["seed"]], [["seed"], True]])
def test_a_history_record_keeps_what_it_has(more: list[Any]) -> None:
    found = decode_history(f"{G1.author}/{G1}", fact("history", ["deploy", "n0", 5, "", [], "", "unknown", *more]))
    assert (found.done_jobs, found.replaces_unsteady) == (("seed",) if more else (), len(more) == 2)


def test_runs_updates_and_take_overs_get_their_defaults() -> None:
    runs = decode_runs(KEY, fact("runs", [str(G1), 5.0, 2, []]))
    status = read_update_status(KEY, pack(fact("trials", [str(G2), str(G1), str(G1), "over", ""])))
    assert (runs.spans, runs.tenure, status.has_crashed, status.rollback_refusal) == ((), None, False, "")
    take_over = decode_take_over(fact("takeovers", [INSTANCE, A, [["db/1", "shop-db-1"]], False]))
    assert take_over == TakeOver(INSTANCE, A, (("db/1", "shop-db-1"),))


def test_a_group_entry_keeps_what_it_has() -> None:
    first = encode_entry(ENTRY)[:5]
    assert decode_entry(A, fact("groups", first)) == ENTRY
    found = decode_entry(A, fact("groups", [*first, ["data"], True, [B, 7, 18]]))
    assert found == replace(ENTRY, sources=("data",), has_no_others=True, takeover=Takeover(B, 7, 18))


def test_a_group_without_a_list_of_its_data_does_not_get_an_empty_one() -> None:
    store, voter, data = unpack(pack(encode_saved(HOME)))
    assert saved([store, voter[:6], data[:4]]) == replace(HOME, owned=None)


@pytest.mark.parametrize("stage", LiveStage)
@pytest.mark.parametrize("live", [None, TERM])
def test_a_stage_stays_unless_it_contradicts_the_live_term(stage: LiveStage, live: Term | None) -> None:
    old = replace(HOME, voter=Voter(A, live=live), stage=stage)
    is_in_use = stage not in (LiveStage.NONE, LiveStage.RELEASED)
    expected = stage if is_in_use == bool(live) else LiveStage.READY if live else LiveStage.NONE
    assert saved(encode_saved(old)) == replace(old, stage=expected)


@pytest.mark.parametrize(("more", "times_ns"), [([], (0,)), ([[]], (0,)), ([[7]], (7,))])
def test_each_line_of_a_failure_has_a_time(more: list[Any], times_ns: tuple[int, ...]) -> None:
    raw = record("failure/d/db/1", ["run", str(G1), "f", 1.5, "killed", "", [["stdout", "last"]], *more])
    assert read_failures({"failure/d/db/1": raw})["d", "db/1"][-2:] == ((("stdout", "last"),), times_ns)
