"""Tests of document compaction (epochs): which facts are copied or dropped, and that the state stays the same."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.containers.exit_records import TerminalStatus
from gary.core.deployments.documents.document_compaction import (
    EPOCHS_AHEAD_MAX,
    GONE_MAX,
    SIZE_BYTES_PER_EPOCH,
    STEP_IN_MAX,
    changes_allowed,
    changes_until,
    has_too_much_obsolete_data,
    is_reachable,
)
from gary.core.deployments.documents.document_entries import MAPS, Fact, encode_carried
from gary.core.deployments.documents.document_write_rules import permit_in
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.members import MemberRole
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.scheduling.assignment import assignments
from gary.model.identity import Generation, NodeId, rendezvous
from gary.model.reasons import Reason
from gary.spec import Partition, fingerprint
from tests.gary.epochs import begin, follow, hear, meet, write
from tests.gary.facts import G1, G2, INSTANCE, NODES, A, B, C, Copy, D, promise, service, spec, state, view


def deployment(*nodes: NodeId, **fields: Any) -> list[Copy]:
    """Return one copy of a document per node. Each node is a member and runs one slot."""
    copies = [Copy(node) for node in nodes]
    write(copies[0], lambda draft: draft.deploy(G1, spec(service(replicas=len(nodes), **fields))))
    for index, copy in enumerate(copies, 1):
        hear(copy.document, copies[0].document)

        def fill_draft(draft: Draft, node: NodeId = copy.node, index: int = index) -> None:
            draft.stay(copies[0].node)
            draft.promise(promise(node, f"web/{index}", lamport=index, once_healthy=True))

        write(copy, fill_draft)
    meet(*copies)
    return copies


# Which member begins an epoch, and when


def test_members_have_staggered_change_limits_for_beginning_an_epoch() -> None:
    limits = [changes_until(4, node, NODES, 1000) for node in rendezvous("4", NODES)]
    assert limits == [8 + 1000 + 100 * rank for rank in range(8)]
    assert changes_until(4, A, [A], 1000) == 1001


@pytest.mark.parametrize(("replicas", "changes"), [(1, 250), (50, 500), (500, 1000)])
def test_a_small_deployment_keeps_a_shorter_history(replicas: int, changes: int) -> None:
    assert changes_allowed(state(*(promise(A, f"web/{n + 1}") for n in range(replicas))), 1000) == changes


def test_the_last_of_many_members_begins_an_epoch_at_twice_the_limit() -> None:
    many = [f"{number:032x}" for number in range(128)]
    assert max(changes_until(0, node, many, 1000) for node in many) == 128 + 1000 + STEP_IN_MAX * 100


def test_the_changes_for_entering_an_epoch_never_trigger_the_next_one() -> None:
    copies = deployment(*NODES)
    begin(copies[0])
    meet(*copies)
    assert copies[0].document.replica.change_count == len(NODES)
    assert all(changes_until(1, node, NODES, 1) > len(NODES) for node in NODES)


def deploy(copy: Copy, clock: int, **fields: Any) -> Generation:
    generation = Generation(INSTANCE, clock << 16, copy.node)
    write(copy, lambda draft: draft.deploy(generation, spec(service(**fields))))
    return generation


def test_an_epoch_keeps_the_latest_four_specs_and_the_specs_that_slots_still_run() -> None:
    copy, _ = deployment(A, B)
    *_, first, second, third, latest = [deploy(copy, clock) for clock in range(2, 8)]
    before = copy.state
    begin(copy)
    assert copy.state.effective == latest
    assert copy.state.specs == {
        generation: before.specs[generation] for generation in (G1, first, second, third, latest)
    }
    assert copy.state.number(latest) == before.number(latest) == 7


def test_a_member_that_still_runs_a_dropped_spec_restores_it() -> None:
    one, other = deployment(A, B)
    withdrawn = promise(B, "web/2", lamport=2, state=PromiseState.WITHDRAWN)
    write(other, lambda draft: draft.promise(withdrawn))
    hear(one.document, other.document)
    write(other, lambda draft: draft.promise(promise(B, "web/2", lamport=3)))  # No other node receives this.
    *earlier, latest = [deploy(one, clock) for clock in range(5, 9)]
    write(one, lambda draft: draft.promise(promise(A, "web/1", lamport=1, generation=latest)))
    begin(one)
    assert one.state.superseded == {G1}
    meet(one, other)
    for copy in (one, other):
        assert copy.state.specs.keys() == {G1, *earlier, latest}
        assert not copy.state.superseded


def test_an_epoch_begins_early_when_much_data_is_obsolete() -> None:
    copy, _ = deployment(A, B)
    clock, bundle = 1, (("BUNDLE", "x" * 100_000),)
    while not has_too_much_obsolete_data(copy.document, [A]):
        clock += 1
        deploy(copy, clock, environment=bundle)
    assert 1.0 <= clock * 100_000 / SIZE_BYTES_PER_EPOCH <= 1.8
    begin(copy)
    assert not has_too_much_obsolete_data(copy.document, [A])
    assert copy.document.replica.size_bytes < 550_000


@given(st.integers(0, 2**62), st.integers(0, 2**62))
def test_an_epoch_number_from_the_network_is_accepted_only_within_a_limit(epoch: int, present: int) -> None:
    assert is_reachable(epoch, present) == (0 < epoch - present <= EPOCHS_AHEAD_MAX)


# Facts that are copied to the next epoch


def test_a_new_epoch_changes_no_relevant_state_on_any_member() -> None:
    copies = deployment(A, B, C)
    write(copies[1], lambda draft: draft.record_failure(G1, "web/2"))
    write(copies[1], lambda draft: draft.call(D))
    meet(*copies)
    before = copies[0].state
    begin(copies[0])
    assert copies[0].document.epoch == 1
    assert replace(copies[0].state, calling={}) == replace(before, calling={})
    for copy in copies[1:]:
        follow(copy, copies[0])
        assert replace(copy.state, calling={}) == replace(before, calling={})
    meet(*copies)
    assert len({copy.document.replica.heads() for copy in copies}) == 1
    assert copies[2].state == copies[0].state
    assert copies[0].state.malformed == 0
    assert assignments(copies[0].state, view()) == assignments(before, view())


@pytest.mark.long
def test_the_history_is_dropped() -> None:
    one, *others = deployment(A, B, C)
    for number in range(300):
        failing = promise(A, "web/1", state=PromiseState.FAILING, reason=Reason(f"exit code {number * 7919}"))
        write(one, lambda draft, failing=failing: draft.promise(failing))  # type: ignore[misc]
    meet(one, *others)
    size = len(one.document.replica.save())
    begin(one)
    meet(one, *others)
    assert one.document.replica.change_count == 3
    assert len(one.document.replica.save()) < size / 2


def test_repeated_epochs_neither_change_nor_grow_the_document() -> None:
    copies = deployment(A, B, C)
    before, sizes = copies[0].state, []
    for number in range(6):
        begin(copies[number % 3])
        meet(*copies)
        sizes.append(len(copies[0].document.replica.save()))
        assert copies[0].state == before
    assert copies[0].document.epoch == 6
    assert max(sizes) < sizes[0] + 100


def test_promises_of_a_down_node_are_copied_to_the_next_epoch() -> None:
    copies = deployment(A, B, C, partition=Partition.HOLD)
    before = assignments(copies[0].state, view(alive=(A, B)))
    assert before["web/3"].held
    for number in range(3):
        begin(copies[number % 2])
        meet(*copies[:2])
    assert assignments(copies[0].state, view(alive=(A, B))) == before
    write(copies[2], lambda draft: draft.promise(promise(C, "web/3", lamport=3, state=PromiseState.FAILING)))
    meet(*copies)
    assert copies[0].state.promise(C, "web/3") == promise(C, "web/3", lamport=3, state=PromiseState.FAILING)


def test_facts_that_the_initiator_missed_are_copied_by_members_that_have_them() -> None:
    copies = deployment(A, B, C)
    later = Generation(INSTANCE, G2.clock, C)
    write(copies[2], lambda draft: draft.deploy(later, spec(service(replicas=9))))
    write(copies[2], lambda draft: draft.record_failure(G1, "web/3"))
    write(copies[2], lambda draft: draft.promise(promise(C, "web/3", lamport=3, state=PromiseState.FAILING)))
    hear(copies[1].document, copies[2].document)
    begin(copies[0])
    meet(*copies[:2])  # C is dead from now on, but B has its changes.
    assert copies[0].state.effective == later
    assert copies[0].state.verdicts == {(G1, C, "web/3")}
    assert copies[0].state.promise(C, "web/3") == promise(C, "web/3", lamport=3, state=PromiseState.FAILING)


def test_a_removal_is_never_lost() -> None:
    copies = deployment(A, B, C)
    write(copies[2], lambda draft: draft.remove(INSTANCE))
    begin(copies[0])
    begin(copies[0])
    meet(*copies)
    assert all(copy.state.is_removed for copy in copies)


def test_a_node_copies_its_own_promises_across_any_number_of_epochs() -> None:
    copies = deployment(A, B, C)
    write(copies[2], lambda draft: draft.promise(promise(C, "web/9", lamport=9)))
    for _ in range(4):
        begin(copies[0])
        meet(*copies[:2])
    meet(*copies)
    assert all(copy.state.promise(C, "web/9") == promise(C, "web/9", lamport=9) for copy in copies)


def test_partitions_that_began_different_epochs_lose_nothing_when_they_merge() -> None:
    copies = deployment(A, B, C, D)
    left, right = copies[:2], copies[2:]
    later = Generation(INSTANCE, G2.clock, D)
    write(left[0], lambda draft: draft.promise(promise(A, "web/7", lamport=7)))
    begin(left[0])
    begin(left[0])
    meet(*left)
    write(right[1], lambda draft: draft.deploy(later, spec(service(replicas=5))))
    begin(right[0])
    meet(*right)
    write(right[0], lambda draft: draft.promise(promise(C, "web/8", lamport=8)))
    write(right[1], lambda draft: draft.record_failure(later, "web/8"))
    meet(*copies)
    merged = copies[0].state
    assert {p.slot for p in merged.promises} == {"web/1", "web/2", "web/3", "web/4", "web/7", "web/8"}
    assert merged.effective == later
    assert merged.verdicts == {(later, D, "web/8")}
    assert all(copy.state == merged for copy in copies)


# Facts that are dropped


def test_a_withdrawn_promise_is_dropped_once_its_node_has_entered_an_epoch() -> None:
    copies = deployment(A, B, C)
    write(copies[1], lambda draft: draft.promise(promise(B, "web/2", lamport=2, state=PromiseState.WITHDRAWN)))
    meet(*copies)
    begin(copies[0])
    assert copies[0].state.promise(B, "web/2") is not None
    meet(*copies)
    assert copies[0].state.promise(B, "web/2") is None
    begin(copies[2])
    assert not [key for key in copies[2].document.replica.items("carried") if key.endswith(f"{B}/web/2")]


def test_a_stale_copy_does_not_bring_back_a_withdrawn_promise() -> None:
    copies = deployment(A, B, C)
    write(copies[1], lambda draft: draft.promise(promise(B, "web/2", lamport=2, state=PromiseState.WITHDRAWN)))
    meet(*copies[:2])
    for _ in range(3):
        begin(copies[0])
        meet(*copies[:2])
    assert copies[2].state.promise(B, "web/2") == promise(B, "web/2", lamport=2, once_healthy=True)
    begin(copies[2])
    begin(copies[2])
    begin(copies[2])
    meet(*copies)
    assert all(copy.state.promises_of(B) == () for copy in copies)


def test_a_withdrawn_promise_is_kept_while_its_container_exists() -> None:
    copies = deployment(A, B, C)
    withdrawn = promise(B, "web/2", lamport=2, state=PromiseState.WITHDRAWN)
    write(copies[1], lambda draft: draft.promise(withdrawn))
    begin(copies[1], slots=frozenset({"web/2"}))
    assert copies[1].state.promise(B, "web/2") == withdrawn
    begin(copies[1])
    assert copies[1].state.promise(B, "web/2") is None


def test_a_node_that_left_stays_out_across_epochs_and_can_be_invited_again() -> None:
    copies = deployment(A, B, C)

    def leave(draft: Draft) -> None:
        draft.promise(promise(B, "web/2", lamport=2, state=PromiseState.WITHDRAWN))
        draft.leave()

    write(copies[1], leave)
    meet(*copies[:2])
    begin(copies[0])
    begin(copies[0])
    begin(copies[2])
    begin(copies[2])  # C reaches the same epoch with stale facts.
    hear(copies[0].document, copies[2].document)
    assert copies[0].state.members[B].role is MemberRole.LEFT
    assert [p for p in copies[0].state.promises if p.node == B] == []
    write(copies[0], lambda draft: draft.invite(B))
    again = Copy(B)
    hear(again.document, copies[0].document)
    assert again.state.promises_of(B) == ()

    def accept(draft: Draft) -> None:
        draft.stay(A)
        draft.promise(promise(B, "web/2", lamport=12))

    write(again, accept)
    meet(copies[0], copies[2], again)
    assert copies[2].state.promises_of(B) == (promise(B, "web/2", lamport=12),)


def test_a_node_restored_from_a_backup_adopts_its_latest_promises() -> None:
    copies = deployment(A, B, C)
    backup = Copy(B)
    hear(backup.document, copies[1].document)
    write(copies[1], lambda draft: draft.promise(promise(B, "web/2", lamport=2, state=PromiseState.WITHDRAWN)))
    write(copies[1], lambda draft: draft.promise(promise(B, "web/5", lamport=5)))
    meet(*copies)
    for number in range(3):
        begin(copies[0])
        if number == 0:
            meet(*copies)  # B last writes its promises in epoch 1, and is down afterwards.
        meet(copies[0], copies[2])
    meet(copies[0], copies[2], backup)
    assert backup.state.promises_of(B) == (promise(B, "web/5", lamport=5),)
    assert copies[0].state.promises_of(B) == backup.state.promises_of(B)


def test_a_node_that_lost_its_document_recovers_its_promises_from_other_members() -> None:
    copies = deployment(A, B, C)
    begin(copies[0])
    fresh = Copy(B)
    hear(fresh.document, copies[0].document)
    write(fresh, lambda draft: draft.promise(promise(B, "web/4", lamport=4)))
    assert {p.slot for p in fresh.state.promises_of(B)} == {"web/2", "web/4"}
    assert fresh.state.members[B].role is MemberRole.MEMBER


def test_promises_of_a_forgotten_node_are_dropped_and_come_back_when_it_returns() -> None:
    copies = deployment(A, B, C)
    write(copies[0], lambda draft: draft.forget(C))
    begin(copies[0])
    meet(*copies[:2])
    begin(copies[0])
    meet(*copies[:2])
    assert copies[0].state.promises_of(C) == ()
    meet(*copies)
    assert copies[0].state.promises_of(C) == (promise(C, "web/3", lamport=3, once_healthy=True),)
    begin(copies[0])
    assert copies[0].state.promises_of(C) == (promise(C, "web/3", lamport=3, once_healthy=True),)


def test_the_terminal_status_of_a_forgotten_node_is_kept_in_every_epoch() -> None:
    copies = deployment(A, B, C)
    ending = TerminalStatus(C, "web/3", 3, fingerprint(service()))
    write(copies[2], lambda draft: draft.end(ending))
    meet(*copies)
    write(copies[0], lambda draft: draft.forget(C))
    for _ in range(3):
        begin(copies[0])
        meet(*copies[:2])
    assert copies[1].state.endings == (ending,)
    assert not copies[1].state.promises_of(C)


def test_a_forgotten_node_does_not_copy_facts_about_other_nodes() -> None:
    copies = deployment(A, B, C)
    write(copies[2], lambda draft: draft.promise(promise(C, "web/6", lamport=6)))
    write(copies[1], lambda draft: draft.promise(promise(B, "web/2", lamport=2, state=PromiseState.FAILING)))
    hear(copies[2].document, copies[1].document)
    write(copies[0], lambda draft: draft.forget(C))
    begin(copies[0])
    follow(copies[2], copies[0])
    assert copies[2].state.promise(B, "web/2") == promise(B, "web/2", lamport=2, once_healthy=True)
    assert copies[2].state.promise(C, "web/6") is not None


def test_facts_of_a_dead_node_that_only_a_leaving_node_received_are_kept() -> None:
    copies = deployment(A, B, C)
    write(copies[2], lambda draft: draft.leave())
    meet(*copies)
    write(copies[0], lambda draft: draft.promise(promise(A, "web/6", lamport=6)))
    hear(copies[2].document, copies[0].document)  # A is dead from now on.
    begin(copies[1])
    meet(copies[1], copies[2])
    assert copies[1].state.promise(A, "web/6") == promise(A, "web/6", lamport=6)


def test_a_node_that_left_and_was_restored_from_a_backup_does_not_copy_facts_about_others() -> None:
    copies = deployment(A, B, C)
    backup = Copy(C)
    hear(backup.document, copies[2].document)
    write(copies[2], lambda draft: draft.leave())
    meet(*copies)
    write(backup, lambda draft: draft.forget(B))
    begin(copies[0])
    meet(copies[0], backup)
    assert copies[0].state.members[B].role is MemberRole.MEMBER


@pytest.mark.long
def test_only_the_most_recently_departed_nodes_are_remembered() -> None:
    copies = deployment(A, B)
    strangers = [f"{number:032x}" for number in range(1000, 1000 + GONE_MAX + 40)]
    for stranger in strangers:
        write(copies[0], lambda draft, node=stranger: draft.forget(node))  # type: ignore[misc]
    begin(copies[0])
    forgotten = {node for node, member in copies[0].state.members.items() if member.role is MemberRole.FORGOTTEN}
    assert forgotten == set(strangers[-GONE_MAX:])
    assert copies[0].state.holders == (A, B)


def test_calls_and_releases_last_as_long_as_the_promise_that_they_refer_to() -> None:
    copies = deployment(A, B, C)
    for missing in (B, D, ""):
        write(copies[0], lambda draft, missing=missing: draft.call(missing))  # type: ignore[misc]
    for slot in ("web/2", "web/3"):
        write(copies[0], lambda draft, slot=slot: draft.release(B, slot))  # type: ignore[misc]
    begin(copies[0])
    assert copies[0].state.calling == {B: A, "": A}
    assert copies[0].state.releases == {(B, "web/2")}


def test_grants_and_revocations_survive_every_epoch() -> None:
    copies = deployment(A, B, C)
    write(copies[0], lambda draft: draft.grant(INSTANCE, b"k" * 32, b"w" * 16))
    write(copies[0], lambda draft: draft.grant(INSTANCE, b"r" * 32, b"w" * 16))
    meet(*copies)
    write(copies[1], lambda draft: draft.revoke(INSTANCE, b"r" * 32))
    meet(*copies)
    for _ in range(3):
        begin(copies[0])
        meet(*copies)
        assert all(set(copy.state.operators) == {b"k" * 32} for copy in copies)
    write(copies[2], lambda draft: draft.revoke(INSTANCE, b"k" * 32))
    begin(copies[1])
    meet(*copies)
    assert all(copy.state.operators == {} for copy in copies)


# Bad input


@pytest.mark.parametrize(
    ("name", "key", "value", "reason"),
    [
        ("meta", "epoch", b"\x09", "cannot change the epoch number of a document"),
        ("carried", f"{B}/promises/{C}/web/3", encode_carried(Fact(1, 1, b"any")), "must come from an earlier epoch"),
        ("carried", f"{C}/promises/{C}/web/3", encode_carried(Fact(0, 1, b"any")), "under another node's id"),
        ("breaks", C, b"\x09", "cannot invalidate another node's promises"),
    ],
)
def test_a_node_cannot_forge_the_epoch_number_or_current_facts_of_another_node(
    name: str, key: str, value: bytes, reason: str
) -> None:
    copies = deployment(A, B, C)
    begin(copies[0])
    meet(*copies)
    change = copies[1].write_raw(name, key, value)
    (refusal,) = copies[0].document.replica.apply([change], permit_in(1)).refused
    assert reason in refusal.reason


def test_a_carried_fact_never_overrides_a_node_that_has_entered_the_epoch() -> None:
    copies = deployment(A, B, C)
    begin(copies[0])
    meet(*copies)
    lie = encode_carried(Fact(0, 2**61, copies[2].document.replica.items("promises")[f"{C}/web/3"]))
    write(copies[2], lambda draft: draft.promise(promise(C, "web/3", lamport=3, state=PromiseState.WITHDRAWN)))
    copies[1].write_raw("carried", f"{B}/promises/{C}/web/3", lie)
    copies[1].write_raw("carried", f"{B}/promises/{C}/web/4", lie)
    meet(*copies)
    assert copies[0].state.promises_of(C) == ()


def test_a_fact_carried_from_the_current_epoch_is_ignored_and_counted_as_malformed() -> None:
    copies = deployment(A, B, C)
    begin(copies[0])
    before = copies[0].state
    lie = encode_carried(Fact(1, 2**61, copies[0].document.facts["promises", f"{C}/web/3"].value))
    copies[0].write_raw("carried", f"{B}/promises/{C}/web/4", lie)
    assert copies[0].state == replace(before, malformed=1)


@given(
    st.lists(
        st.tuples(
            st.one_of(st.just(A), st.text(max_size=6)),
            st.sampled_from([*MAPS, "x", ""]),
            st.sampled_from([B, f"{B}/web/1", str(G1), f"{G1}/{B}/web/1", "", "-"]),
            st.one_of(
                st.binary(max_size=12),
                st.builds(encode_carried, st.builds(Fact, *[st.integers(0, 3)] * 2, st.binary(max_size=9))),
            ),
        ),
        max_size=6,
    )
)
def test_any_carried_bytes_leave_the_valid_facts_intact(
    carried: list[tuple[str, str, str, bytes]],
) -> None:
    copies = deployment(A, B)
    begin(copies[0])
    for carrier, name, about, value in carried:
        copies[0].write_raw("carried", f"{carrier}/{name}/{about}", value)
    assert promise(A, "web/1", once_healthy=True) in copies[0].state.promises
    begin(copies[0])
    assert promise(A, "web/1", once_healthy=True) in copies[0].state.promises


# Equivalence with a document that is never compacted


@dataclass
class Node:
    """One node with two documents: ``copy`` is compacted in epochs, and ``plain`` keeps its full history."""

    copy: Copy
    plain: Copy
    is_gone: bool = False
    slots: dict[str, Promise] = field(default_factory=dict)

    def write(self, fill_draft: Callable[[Draft], None]) -> None:
        write(self.copy, fill_draft)
        write(self.plain, fill_draft)

    def meet(self, other: Node) -> None:
        meet(self.copy, other.copy)
        hear(self.plain.document, other.plain.document)
        hear(other.plain.document, self.plain.document)


STEPS = (
    "promise",
    "promise",
    "withdraw",
    "deploy",
    "remove",
    "judge",
    "begin",
    "begin",
    "leave",
    "meet",
    "meet",
    "meet",
)


@given(st.lists(st.tuples(st.sampled_from(STEPS), *[st.integers(0, 3)] * 3), max_size=40), st.sets(st.integers(0, 3)))
def test_documents_converge_to_the_same_state_with_and_without_epochs(
    steps: list[tuple[str, int, int, int]], dead: set[int]
) -> None:
    nodes = [Node(Copy(node), Copy(node)) for node in (A, B, C, D)]
    nodes[0].write(lambda draft: draft.deploy(G1, spec()))
    for node in nodes:
        node.meet(nodes[0])
        node.write(lambda draft: draft.stay(A))
        node.meet(nodes[0])
    for number, (step, index, other, slot) in enumerate(steps, 2):
        take(nodes, step, index, other, f"web/{slot}", number)
    living = [node for index, node in enumerate(nodes) if index not in dead] or nodes[:1]
    for _ in range(2):
        for one, another in itertools.permutations(living, 2):
            one.meet(another)
    epochs = {node.copy.document.epoch for node in living}
    assert len(epochs) == 1
    for node in living:
        compacted, plain = node.copy.state, node.plain.state
        assert (compacted.effective, compacted.removed, compacted.verdicts) == (
            plain.effective,
            plain.removed,
            plain.verdicts,
        )
        assert compacted.specs.items() <= plain.specs.items()
        assert compacted.specs.keys() | compacted.superseded == plain.specs.keys()
        assert {p.generation for p in compacted.promises if p.generation in plain.specs} <= compacted.specs.keys()
        assert compacted.holders == plain.holders
        for promiser in (A, B, C, D):
            assert compacted.promises_of(promiser) == plain.promises_of(promiser)
    for node in living:
        kept = () if node.is_gone else tuple(p for _, p in sorted(node.slots.items()))
        assert node.copy.state.promises_of(node.copy.node) == kept


def take(nodes: list[Node], step: str, index: int, other: int, slot: str, number: int) -> None:
    node = nodes[index]
    me = node.copy.node
    generation = Generation(INSTANCE, number << 16, me)
    if node.is_gone and step not in ("meet", "begin"):
        return
    match step:
        case "promise":
            # A node cannot promise a generation whose spec it has dropped.
            state = node.copy.state
            given = promise(me, slot, lamport=number, generation=G1 if G1 in state.specs else state.effective)
            node.slots[slot] = given
            node.write(lambda draft: draft.promise(given))
        case "withdraw" if slot in node.slots:
            given = replace(node.slots.pop(slot), state=PromiseState.WITHDRAWN)
            node.write(lambda draft: draft.promise(given))
        case "deploy":
            node.write(lambda draft: draft.deploy(generation, spec(service(replicas=number))))
        case "remove":
            node.write(lambda draft: draft.remove(f"life{other + 2}"))
        case "judge":
            node.write(lambda draft: draft.record_failure(G1, slot))
        case "leave" if index:
            withdrawn = [replace(p, state=PromiseState.WITHDRAWN) for p in node.slots.values()]
            node.slots.clear()
            node.is_gone = True
            for given in withdrawn:
                node.write(lambda draft, given=given: draft.promise(given))  # type: ignore[misc]
            node.write(lambda draft: draft.leave())
        case "begin" if not node.is_gone:
            begin(node.copy)
        case "meet" if other != index:
            node.meet(nodes[other])


def test_specs_are_kept_for_rollbacks_only_up_to_a_size_limit() -> None:
    copy, _ = deployment(A, B)
    bundle = tuple((f"BUNDLE{number}", "x" * 100_000) for number in range(4))
    _, second, third, latest = [deploy(copy, clock, environment=bundle) for clock in range(2, 6)]
    begin(copy)
    assert copy.state.specs.keys() == {G1, second, third, latest}
