"""Tests that this version preserves and respects what a later version of Gary writes into a document."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from crdt import Replica
from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.document_compaction import facts_to_copy
from gary.core.deployments.documents.document_entries import MAPS, Place, register
from gary.core.deployments.documents.document_write_rules import permit, permit_in
from gary.core.deployments.documents.members import MemberRole
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.scheduling.assignment import assignments, reason_to_withdraw
from gary.core.messaging.messages import Acceptance, CallForVolunteers, Invitation
from gary.model.identity import NodeId
from gary.model.reasons import Reason
from gary.model.roles import Role
from gary.runtime.base import Container, ContainerState, Labels
from gary.spec import fingerprint
from tests.gary.facts import G1, G2, INSTANCE, A, B, C, Copy, promise, service, spec, view
from tests.gary.members import ID, group, later, talk

KEY, VERIFICATION_SECRET = b"k" * 32, b"w" * 16

_words = st.text(st.characters(min_codepoint=97, max_codepoint=122), min_size=1, max_size=8)
_values = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**40), 2**40) | _words | st.binary(max_size=8),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(_words, inner, max_size=3),
    max_leaves=4,
)
_extra_fields = st.lists(_values, max_size=3)
_states = st.sampled_from(["starting", "healthy", "failing", "completed", "paused"])
_roles = st.sampled_from(["member", "archivist"])


def _promise(state: str, extra_fields: list[Any]) -> bytes:
    packed: bytes = msgpack.packb([1, str(G1), 1, state, True, False, [], {}, {"later": extra_fields}])
    return packed


_later_facts = st.builds(
    lambda promised, member, granted, kinds: {
        ("promises", f"{A}/web/1"): _promise(*promised),
        ("members", A): msgpack.packb([member[0], A, False, *member[1]]),
        ("operators", f"{INSTANCE}/{KEY.hex()}"): msgpack.packb(
            [True, A, VERIFICATION_SECRET, Role.ADMIN.value, 0, False, *granted]
        ),
        **{(f"{kind}s", f"{A}/{about}"): msgpack.packb(value) for (kind, about), value in kinds.items()},
    },
    st.tuples(_states, _extra_fields),
    st.tuples(_roles, _extra_fields),
    _extra_fields,
    # No current kind of fact has this prefix.
    st.dictionaries(st.tuples(_words.map("later-{}".format), _words), _values, max_size=3),
)
"""Facts of an imaginary later version, all written by node A."""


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
    """Let B receive the facts and begin the next epoch, and return C's copy of the new document."""
    before, begun = _by_changes(document), _copy(B)
    begun.commit_all(facts_to_copy(before, begun))
    other = _copy(C)
    assert not other.replica.apply(begun.replica.changes_since(()), permit_in(1)).refused
    return other


@pytest.mark.parametrize("way", [_by_changes, _by_snapshot, _by_an_epoch])
@given(_later_facts)
def test_facts_of_a_later_version_survive_replication_and_compaction(
    way: Callable[[Document], Document], facts: dict[Place, bytes]
) -> None:
    author = Copy(A)
    draft = author.draft()
    draft.deploy(G1, spec(service(replicas=2)))
    author.write(draft)
    author.document.replica.put({register(place): value for place, value in facts.items()})
    arrived = way(author.document)
    assert {place: arrived.facts[place].value for place in facts} == facts
    assert arrived.state.malformed == 0
    assert arrived.state.members[A].role is MemberRole.MEMBER
    assert KEY in arrived.state.operators
    assert arrived.state.promises == author.state.promises
    slot = assignments(arrived.state, view(B, (A, B)))["web/1"]
    assert slot.holder is not None
    assert slot.holder.node == A


def test_a_promise_in_an_unknown_state_holds_its_slot_but_makes_no_rival_withdraw() -> None:
    copy = Copy(A)
    draft = copy.draft()
    draft.deploy(G1, spec())
    copy.write(draft)
    copy.write_raw("promises", f"{A}/web/1", _promise("paused", []))
    (stored,) = copy.state.promises
    assert stored.state is PromiseState.UNFAMILIAR
    assert "paused" in stored.reason.text
    slot = assignments(copy.state, view(B, (A, B)))["web/1"]
    assert not slot.is_needed
    rival = promise(B, lamport=2)
    assert reason_to_withdraw(replace(copy.state, promises=(stored, rival)), view(B, (A, B)), rival) is None


def test_a_downgraded_node_preserves_the_unknown_fields_of_its_promise() -> None:
    copy = Copy(A)
    copy.write_raw("promises", f"{A}/web/1", _promise("healthy", [{"home": A}, 7]))
    (stored,) = copy.state.promises
    draft = copy.draft()
    draft.promise(replace(stored, state=PromiseState.FAILING, reason=Reason("it fails")))
    copy.write(draft)
    raw = copy.document.replica.get("promises", f"{A}/web/1")
    assert raw is not None
    assert msgpack.unpackb(raw)[7:] == [{"text": "it fails", "code": "other"}, {"later": [{"home": A}, 7]}]


def test_a_fact_of_an_unknown_kind_can_be_written_only_by_the_node_that_it_names() -> None:
    forger, other = Copy(A), Copy(B)
    change = forger.write_raw("meta", f"later/{B}/web/1", b"x")
    assert other.hear([change]) == ("cannot write a metadata entry that belongs to another node",)


# A service with settings that only a later version understands


LATER = (("later", msgpack.packb("than this")),)


def test_a_node_keeps_running_its_slot_of_a_service_that_it_does_not_understand() -> None:
    members = group(A, B)
    members[B].has_engine = True
    labels = Labels(ID, "web/2", str(G1), fingerprint(service()), B)
    members[B].here = [Container("c-web/2", "web/2", labels, ContainerState.RUNNING)]
    # This version cannot read the replica count, so it sees the default of one replica.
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


def test_a_node_neither_accepts_nor_offers_slots_of_a_service_that_it_does_not_understand() -> None:
    members = group(A, B)
    members[A].write(lambda draft: draft.deploy(G2, spec(service(replicas=3, unread=LATER), resilience=1)))
    talk(members)
    delivered = []
    for _ in range(5):
        later(members, 2.0)
        delivered += talk(members)
    assert not any(isinstance(message, CallForVolunteers | Invitation) for message in delivered)
    members[B].hear(A, Invitation(1, ID, ("web/3",), b""))
    members[B].flush()
    (answer,) = [message for _, message in members[B].sent if isinstance(message, Acceptance)]
    assert answer.declined == (("web/3", "the node's Gary version does not support this service"),)


def test_a_downgraded_node_leaves_alone_a_container_that_it_no_longer_understands() -> None:
    """A later version started the container, and the node was then downgraded."""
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
