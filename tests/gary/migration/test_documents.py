"""Hosts migrate their own copies of a document, which may differ, and agree afterwards."""

from __future__ import annotations

import itertools

import msgpack
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from crdt import Replica
from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.document_compaction import facts_to_copy
from gary.core.deployments.documents.document_entries import MAPS, register
from gary.core.deployments.documents.document_write_rules import permit_in
from gary.core.deployments.documents.draft import Draft
from gary.migration.documents import migrated_document
from gary.migration.stored_state import migration_writes
from gary.model import formats
from gary.model.identity import Generation
from gary.spec.model import Stopped
from gary.storage.base import AppendChanges, PutRecord, PutSnapshot, Table
from gary.storage.memory import MemoryStorage
from tests.gary.facts import G1, G2, INSTANCE, A, B, C, Copy

NODES = (A, B, C)
MARKS = ["anonymous-data", "reserved", "unwritten", "exposed:80/tcp", "old-run:1a"]
_actors = itertools.count(1 << 32)


def old_spec(**web):
    return {"name": "shop", "services": {"web": {"image": "web", **web}}}


def write(copy, kind, key, value):
    copy.document.replica.put({register((kind, key)): msgpack.packb(value)})


def opened(document, node):
    """Return ``document`` as ``node`` gets it from its disk or from a peer, with the checks of a peer's snapshot."""
    actor = bytes.fromhex(node) + next(_actors).to_bytes(8, "big")
    return Document(Replica.load(actor, MAPS, document.replica.save(), permit=permit_in(document.epoch)), node)


def old_compaction(old, new):
    """Copy every fact, because today's compaction cannot read the old values."""
    draft, known = Draft(old.node), new.facts
    if not new.epoch:
        draft.begin(old.epoch + 1)
    for place, fact in old.facts.items():
        if place not in known or known[place] < fact:
            draft.carry(place, fact)
    return draft


def pull(copy, source, compaction):
    """Let ``copy`` learn what ``source`` has, if that is not in an earlier epoch."""
    if copy.document.epoch < source.document.epoch:
        entered = opened(source.document, copy.node)
        entered.commit_all(compaction(copy.document, entered))
        copy.document = entered
    elif copy.document.epoch == source.document.epoch:
        changes = source.document.replica.changes_since(())
        assert not copy.document.replica.apply(changes, permit_in(copy.document.epoch)).refused


def converge(copies, compaction):
    for copy, source in [*itertools.permutations(copies, 2)] * 3:
        pull(copy, source, compaction)


def migrate(copy):
    copy.document = opened(migrated_document(copy.document, pytest.fail), copy.node)


def founded():
    copies = [Copy(node) for node in NODES]
    write(copies[0], "formats", A, 8)
    write(copies[0], "specs", str(G1), old_spec())
    for copy in copies:
        write(copy, "members", copy.node, ["member", A])
    converge(copies, old_compaction)
    return copies


def after(steps):
    copies = founded()
    for number, (action, index, other, marks) in enumerate(steps, 2):
        copy, node = copies[index], NODES[index]
        match action:
            case "deploy":
                labels = {"gary.stopped": str(number), "gary.restart": "a1"}
                generation = Generation(INSTANCE, number << 16, node)
                write(copy, "specs", str(generation), old_spec(replicas=0, service_labels=labels))
            case "promise":
                write(
                    copy,
                    "promises",
                    f"{node}/web/{other}",
                    [100 - number, str(G1), 1, "healthy", True, False, [], "", *marks],
                )
            case "home":
                write(copy, "homes", f"{node}/web/{other}", [100 - number, number, marks, "host"])
            case "move":
                write(copy, "moves", f"{node}/web/{other}", [100 - number, NODES[other] if marks else ""])
                write(copy, "adoptions", f"{node}/web/{other}", [bool(marks)])
            case "break":
                write(copy, "breaks", node, number)
            case "sync":
                pull(copy, copies[other], old_compaction)
            case "compact":
                blank = Copy(node).document
                blank.commit_all(old_compaction(copy.document, blank))
                copy.document = blank
    return copies


def meaning(copy):
    state = copy.state
    claims = set(state.volume_claims)
    return state.format, state.malformed, state.effective, state.spec, state.promises, claims, state.members


STEPS = st.lists(
    st.tuples(
        st.sampled_from(["deploy", "promise", "promise", "home", "move", "break", "sync", "sync", "compact"]),
        st.integers(0, 2),
        st.integers(0, 2),
        st.lists(st.sampled_from(MARKS), unique=True),
    ),
    max_size=14,
)


@given(STEPS)
@example([("promise", 0, 1, []), ("sync", 1, 0, []), ("promise", 0, 1, MARKS)])
@example([("promise", 0, 1, []), ("sync", 1, 0, []), ("compact", 1, 0, []), ("break", 0, 0, [])])
def test_migrating_and_then_merging_gives_every_host_the_same_as_merging_first(steps):
    apart, together = after(steps), after(steps)
    converge(together, old_compaction)
    for copy in (*apart, together[0]):
        migrate(copy)
    converge(apart, facts_to_copy)
    assert [meaning(copy) for copy in apart] == [meaning(together[0])] * 3
    assert meaning(together[0])[:2] == (formats.READS, 0)


def test_equal_copies_become_one_document_that_has_each_fact_once():
    copies = founded()
    for copy in copies:
        migrate(copy)
    assert len({copy.document.replica.heads() for copy in copies}) == 1


def test_the_marks_of_a_promise_and_the_labels_of_a_service_become_fields():
    copy, *_ = after([("promise", 0, 1, MARKS), ("deploy", 0, 0, [])])
    migrate(copy)
    (promise,), (web,) = copy.state.promises, copy.state.spec.services
    assert (promise.has_anonymous_data, promise.is_reserved, promise.is_unwritten) == (True, True, True)
    assert (promise.is_stopped, promise.exposed, promise.old_run) == (False, ("80/tcp",), "1a")
    assert (web.stopped, web.restart_mark, web.service_labels) == (Stopped(replicas=3), "a1", ())


def test_an_invalid_value_is_reported_and_kept_as_is_an_unknown_kind_of_fact():
    copy, *_ = founded()
    write(copy, "specs", str(G2), ["no spec"])
    write(copy, "notes", A, "kept")
    faults = []
    new = migrated_document(copy.document, faults.append)
    assert [f"specs/{G2}" in fault for fault in faults] == [True]
    assert all(new.facts[place] == copy.document.facts[place] for place in (("specs", str(G2)), ("notes", A)))


def stored_and_migrated(*writes):
    storage, faults = MemoryStorage(), []
    storage.write([PutSnapshot("id", founded()[0].document.replica.save()), *writes])
    storage.write(migration_writes(storage.load(), faults.append))
    return storage, Document(Replica.load(bytes(24), MAPS, storage.load().documents["id"].snapshot), A), faults


@pytest.mark.parametrize(("generation", "replicas"), [(str(G2), 4), (f"format=7 {G2}", 4), (str(G1), 1)])
def test_a_deploy_that_waited_for_older_nodes_is_applied_unless_it_was_replaced(generation, replicas):
    record = msgpack.packb([generation, msgpack.packb(old_spec(replicas=4))])
    storage, document, faults = stored_and_migrated(PutRecord(Table.DEPLOYMENT, "id", record))
    assert (document.state.services["web"].replicas, faults) == (replicas, [])
    assert not storage.load().records[Table.DEPLOYMENT]


def test_what_is_left_of_a_damaged_document_is_migrated():
    _, document, faults = stored_and_migrated(AppendChanges("id", (b"damaged",)))
    assert (document.state.name, document.state.format, len(faults)) == ("shop", formats.READS, 1)


def test_a_document_is_not_migrated_twice_if_the_record_of_the_format_is_lost():
    storage, _, _ = stored_and_migrated()
    assert not [each for each in migration_writes(storage.load(), pytest.fail) if isinstance(each, PutSnapshot)]
