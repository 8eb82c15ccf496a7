"""What a later Gary writes into a document: it goes every way unharmed, and is respected by who does not know it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from crdt import Replica
from gary.core.deployments.assignment import assignments, reason_to_withdraw
from gary.core.deployments.document import Document
from gary.core.deployments.epochs import facts_to_copy
from gary.core.deployments.facts import MAPS, Place, register
from gary.core.deployments.state import PromiseState, Role
from gary.core.deployments.write_permissions import permit, permit_in
from gary.core.messages import Acceptance, Behind, CallForVolunteers, Invitation, Snapshot, Sync, TooOld
from gary.identity import NodeId
from gary.runtime.base import Container, ContainerState, Labels
from tests.gary.facts import G1, G2, INSTANCE, A, B, C, Copy, promise, service, spec, view
from tests.gary.members import ID, group, later, talk

KEY, WATCHWORD = b"k" * 32, b"w" * 16

_words = st.text(st.characters(min_codepoint=97, max_codepoint=122), min_size=1, max_size=8)
_values = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**40), 2**40) | _words | st.binary(max_size=8),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(_words, inner, max_size=3),
    max_leaves=4,
)
_further = st.lists(_values, max_size=3)
_states = st.sampled_from(["starting", "healthy", "failing", "completed", "paused"])
_roles = st.sampled_from(["member", "archivist"])


def _promise(state: str, further: list[Any]) -> bytes:
    packed: bytes = msgpack.packb([1, str(G1), 1, state, True, False, [], "", *further])
    return packed


_later_facts = st.builds(
    lambda promised, member, granted, kinds: {
        ("promises", f"{A}/web/1"): _promise(*promised),
        ("members", A): msgpack.packb([member[0], A, *member[1]]),
        ("operators", f"{INSTANCE}/{KEY.hex()}"): msgpack.packb([True, A, WATCHWORD, *granted]),
        **{(f"{kind}s", f"{A}/{about}"): msgpack.packb(value) for (kind, about), value in kinds.items()},
    },
    st.tuples(_states, _further),
    st.tuples(_roles, _further),
    _further,
    # None of the kinds of today is called so.
    st.dictionaries(st.tuples(_words.map("later-{}".format), _words), _values, max_size=3),
)
"""Facts of a made-up later version, all said by node A."""


def _copy(node: NodeId) -> Document:
    return Document(Replica(bytes.fromhex(node) + b"a later!", MAPS), node)


def _by_changes(document: Document) -> Document:
    other = _copy(B)
    applied = other.replica.apply(document.replica.changes_since(()), permit)
    assert not applied.refused
    return other


def _by_snapshot(document: Document) -> Document:
    snapshot = document.replica.save()
    return Document(Replica.load(bytes.fromhex(B) + b"snapshot", MAPS, snapshot, permit=permit), B)


def _by_an_epoch(document: Document) -> Document:
    """B, who knows it by hearsay, begins the next document; C gets that."""
    before, begun = _by_changes(document), _copy(B)
    begun.commit_all(facts_to_copy(before, begun))
    other = _copy(C)
    assert not other.replica.apply(begun.replica.changes_since(()), permit_in(1)).refused
    return other


@pytest.mark.parametrize("way", [_by_changes, _by_snapshot, _by_an_epoch])
@given(_later_facts)
def test_what_a_later_version_says_comes_out_unharmed(
    way: Callable[[Document], Document], said: dict[Place, bytes]
) -> None:
    author = Copy(A)
    draft = author.draft()
    draft.deploy(G1, spec(service(replicas=2)))
    author.write(draft)
    author.document.replica.put({register(place): value for place, value in said.items()})
    arrived = way(author.document)
    assert {place: arrived.facts[place].value for place in said} == said
    assert arrived.state.malformed == 0
    assert arrived.state.members[A].role is Role.MEMBER
    assert KEY in arrived.state.operators
    assert arrived.state.promises == author.state.promises
    slot = assignments(arrived.state, view(B, (A, B)))["web/1"]
    assert slot.holder is not None
    assert slot.holder.node == A


def test_a_promise_in_a_state_that_only_a_later_version_knows_is_kept_and_nobody_gives_way_to_it() -> None:
    copy = Copy(A)
    draft = copy.draft()
    draft.deploy(G1, spec())
    copy.write(draft)
    copy.write_raw("promises", f"{A}/web/1", _promise("paused", []))
    (said,) = copy.state.promises
    assert said.state is PromiseState.UNFAMILIAR
    assert "paused" in said.reason
    slot = assignments(copy.state, view(B, (A, B)))["web/1"]
    assert not slot.is_needed
    rival = promise(B, lamport=2)
    assert reason_to_withdraw(replace(copy.state, promises=(said, rival)), view(B, (A, B)), rival) is None


def test_a_node_that_went_back_keeps_what_its_later_self_had_added_to_its_promise() -> None:
    copy = Copy(A)
    copy.write_raw("promises", f"{A}/web/1", _promise("healthy", [{"home": A}, 7]))
    (said,) = copy.state.promises
    draft = copy.draft()
    draft.promise(replace(said, state=PromiseState.FAILING, reason="it fails"))
    copy.write(draft)
    raw = copy.document.replica.get("promises", f"{A}/web/1")
    assert raw is not None
    assert msgpack.unpackb(raw)[7:] == ["it fails", {"home": A}, 7]


def test_a_fact_of_a_later_kind_is_written_by_the_node_that_it_names() -> None:
    liar, other = Copy(A), Copy(B)
    change = liar.write_raw("meta", f"homes/{B}/web/1", b"x")
    assert other.hear([change]) == ("cannot write a metadata entry that belongs to another node",)


# A format that not everybody reads


def test_a_document_is_raised_to_the_format_that_the_cluster_is_settled_on_once_all_holders_read_it() -> None:
    members = group(A, B, C)
    for member in members.values():
        member.settled, member.older = 2, frozenset({C})
    later(members, 1.0)
    talk(members)
    assert {member.document.state.format for member in members.values()} == {1}
    changes = members[A].document.replica.change_count
    for member in members.values():
        member.older = frozenset()
    later(members, 1.0)
    talk(members)
    assert {member.document.state.format for member in members.values()} == {2}
    assert members[A].document.replica.change_count == changes + 1, "one of them says it for all"


def test_who_cannot_read_a_document_gets_nothing_of_it_and_is_told_why() -> None:
    members = group(A, B, C)
    members[A].write(lambda draft: draft.raise_format(2))
    talk(members)
    for member in members.values():
        member.older = frozenset({C})
    members[A].write(lambda draft: draft.promise(replace(members[A].keeps, reason="news")))
    members[A].deployment.evaluate(members[A].now)
    members[A].flush()
    assert {to for to, message in members[A].sent if isinstance(message, Sync)} == {B}
    members[A].sent.clear()
    members[C].deployment.replication.compare(members[C].now)
    for to, message in members[C].sent:
        members[to].hear(C, message)
    members[A].deployment.replication.received_behind(C, Behind(ID, 0), members[A].now)
    said = [message for member in (members[A], members[B]) for to, message in member.sent if to == C]
    assert TooOld(ID, 2) in said
    assert not any(isinstance(message, Sync | Snapshot | Invitation) for message in said)


# A service of which only a later Gary knows all


LATER = (("later", msgpack.packb("than this")),)


def test_a_node_keeps_its_slot_of_a_service_that_it_does_not_understand_whatever_it_makes_of_the_rest() -> None:
    members = group(A, B)
    members[B].has_engine = True
    # To this Gary the service has one replica, since it cannot read how many there are.
    members[A].write(lambda draft: draft.deploy(G2, spec(service(unread=LATER, update_parallelism=0), resilience=1)))
    talk(members)
    later(members, 1.0)
    talk(members)
    promises = members[B].document.state.promises
    assert [(one.node, one.slot, one.generation, one.state) for one in promises] == [
        (A, "web/1", G1, PromiseState.HEALTHY),
        (B, "web/2", G1, PromiseState.HEALTHY),
    ]
    assert members[B].stopped == []


def test_a_node_neither_takes_nor_gives_away_slots_of_a_service_that_it_does_not_understand() -> None:
    members = group(A, B)
    members[A].write(lambda draft: draft.deploy(G2, spec(service(replicas=3, unread=LATER), resilience=1)))
    talk(members)
    heard = []
    for _ in range(5):
        later(members, 2.0)
        heard += talk(members)
    assert not any(isinstance(message, CallForVolunteers | Invitation) for message in heard)
    members[B].hear(A, Invitation(1, ID, ("web/3",), b""))
    members[B].flush()
    (answer,) = [message for _, message in members[B].sent if isinstance(message, Acceptance)]
    assert answer.declined == (("web/3", "the node's Gary version does not support this service"),)


def test_a_container_of_a_service_that_a_node_does_not_understand_any_more_is_left_as_it_is() -> None:
    """The node went back from a later version, which had started it."""
    members = group(A)
    member = members[A]
    member.has_engine = True
    labels = Labels(ID, "web/1", str(G2), "of a later version", A)
    member.here = [Container("c", "web-1", labels, ContainerState.RUNNING)]
    member.write(lambda draft: draft.deploy(G2, spec(service(unread=LATER), resilience=1)))
    member.write(lambda draft: draft.promise(replace(member.keeps, generation=G2)))
    member.flush()
    later(members, 1.0)
    member.flush()
    later(members, 1.0)
    assert (member.started, member.created, member.stopped) == ([], [], [])
