"""Tests that only members receive a deployment's document, and that only members can change it.

``X`` is a cluster node that is not a member. It has guessed the deployment's id and sends arbitrary messages.
"""

from __future__ import annotations

import itertools
from dataclasses import replace

import pytest

from crdt import MessageLimits
from crdt.messages import Heads, HeadsPurpose, Push, PushPurpose, decode_message
from gary.core.access.trust.credentials import VERIFICATION_SECRET_SIZE_BYTES
from gary.core.deployments.documents.document_peers import DocumentPeers
from gary.core.deployments.documents.document_store import DocumentStore
from gary.core.deployments.documents.document_sync import COMPARE_S, DocumentSync
from gary.core.deployments.documents.members import MemberRole
from gary.core.deployments.documents.membership_proofs import digest, proof_of_instance, proofs
from gary.core.deployments.scheduling.departure import FORGET_AFTER_S
from gary.core.messaging.messages import (
    Acceptance,
    Acquaintance,
    Behind,
    Dismissed,
    Gone,
    Invitation,
    Message,
    OrphanQuery,
    Released,
    Snapshot,
    Sync,
)
from gary.core.nodes.cluster import NodeChange
from gary.model.identity import Generation
from tests.gary.facts import G1, INSTANCE, NODES, A, B, C, D, service, spec
from tests.gary.members import ID, Member, group, is_level, later, talk

X = NODES[7]
KEY = b"k" * 32
_numbers = itertools.count(100)
WITH_DOCUMENT = (Sync, Snapshot, Invitation)
"""The message types that carry document contents."""


def stranger() -> Member:
    """Return a non-member that has created its own document under the same name."""
    member = Member(X, [A, B, C, X])
    member.write(lambda draft: draft.deploy(Generation("forged", 99 << 16, X), spec(service(image="evil"))))
    member.write(lambda draft: draft.stay(X))
    member.flush()
    member.sent.clear()
    return member


def heads_of(member: Member, purpose: HeadsPurpose = HeadsPurpose.PROBE) -> bytes:
    """Return the encoded message in which a member reports the heads of its document."""
    return Heads(purpose, member.document.replica.heads(), ()).encode()


def is_acknowledgement(message: Message) -> bool:
    decoded = decode_message(message.body, MessageLimits()) if isinstance(message, Sync) else None
    return isinstance(decoded, Heads) and decoded.purpose is HeadsPurpose.ACKNOWLEDGE


def forgeries() -> dict[str, Message]:
    evil = stranger()
    changes = evil.document.replica.changes_since(())
    snapshot = evil.document.replica.save()
    return {
        "heads": Sync(ID, 0, heads_of(evil)),
        "changes": Sync(ID, 0, Push(PushPurpose.PUBLISH, tuple(changes)).encode()),
        "changes of a later epoch": Sync(ID, 1, Push(PushPurpose.REPAIR, tuple(changes)).encode()),
        "a request for the document": Behind(ID, 0),
        "a later document": Snapshot(ID, 1, snapshot),
        "an invitation": Invitation(1, ID, ("web/1",), b""),
        "an invitation with a document": Invitation(1, ID, ("web/1",), snapshot),
        "an acceptance": Acceptance(1, ID, ("web/1",), ()),
        "a removal": Gone(ID, (INSTANCE, digest("forged"), digest(INSTANCE))),
        "a removal that another has shown": Gone(ID, (digest(INSTANCE),), (proof_of_instance(INSTANCE, B, A),)),
        "a dismissal": Dismissed(ID, 9, 2**40),
        "orphans": OrphanQuery(ID, ("web/1", "web/9"), proofs(evil.document.state, X, A)),
        "an acquaintance": Acquaintance(ID, proofs(evil.document.state, X, A), asks=True),
    }


@pytest.mark.parametrize("forgery", forgeries())
def test_a_non_member_receives_nothing_and_changes_nothing_with_any_message(forgery: str) -> None:
    members = group(A, B, C)
    member, message = members[A], forgeries()[forgery]
    member.present = [A, B, C, X]
    heads, state = member.document.replica.heads(), member.document.state
    written = len(member.disk)
    for _ in range(3):
        member.hear(X, message)
    member.flush()
    assert member.document.replica.heads() == heads
    assert member.document.state == state
    assert len(member.disk) == written
    assert not [sent for to, sent in member.sent if to == X and isinstance(sent, WITH_DOCUMENT)]
    assert member.counted["strangers_refused"] == (0 if forgery == "an acceptance" else 3)
    assert member.left_deployments == []
    later(members, COMPARE_S * 2)
    talk(members)
    assert not [sent for to, sent in member.sent if to == X and isinstance(sent, WITH_DOCUMENT)]
    assert is_level(members)


def test_a_node_that_claims_the_deployment_without_a_proof_is_rejected_and_logged_once() -> None:
    members = group(A, B, C)
    evil = stranger()
    members[A].present = [A, B, C, X]
    for _ in range(5):
        later(members, COMPARE_S * 2)
        for to, message in members[A].sent:
            if to == X:
                evil.hear(A, message)
        for to, message in evil.sent:
            members[to].hear(X, message)
        evil.sent.clear()
        talk(members)
    assert X not in members[A].document.state.members
    assert A not in evil.document.state.members
    assert len([event for event in members[A].told if event.startswith("stranger:")]) == 1


def test_a_non_member_cannot_reuse_a_proof() -> None:
    members = group(A, B, C)
    members[A].present = [A, B, C, X]
    members[A].hear(X, Behind(ID, 0))
    ((_, asked),) = members[A].sent
    assert isinstance(asked, Acquaintance)
    for given in (asked.proofs, proofs(members[A].document.state, A, B)):
        members[B].hear(X, Acquaintance(ID, given, asks=True))
    members[B].hear(X, Behind(ID, 0))
    later(members, 2 * COMPARE_S)
    members[B].flush()
    assert not [message for to, message in members[B].sent if to == X and isinstance(message, WITH_DOCUMENT)]


def test_a_member_that_left_is_sent_a_dismissal_and_no_further_changes() -> None:
    members = group(A, B, C)
    members[C].deployment.departure.leave(members[C].now)
    talk(members)
    assert members[A].document.state.members[C].role is MemberRole.LEFT
    members[A].write(lambda draft: draft.deploy(replace(G1, clock=9 << 16), spec(service(image="secret"))))
    members[A].flush()
    assert C not in {to for to, message in members[A].sent if isinstance(message, WITH_DOCUMENT)}
    members[A].sent.clear()
    for message in (Behind(ID, 0), Sync(ID, 0, heads_of(members[C]))):
        members[A].hear(C, message)
    members[A].flush()
    assert {type(message) for to, message in members[A].sent if to == C} == {Dismissed}


def test_a_leaving_member_finishes_leaving_after_its_peers_stop_syncing_with_it() -> None:
    """The other members received its departure, but their acknowledgements were lost."""
    members = group(A, B, C)
    members[C].deployment.departure.leave(members[C].now)
    talk(
        members,
        lose=lambda message: (
            isinstance(message, Sync) and message.body == heads_of(members[A], HeadsPurpose.ACKNOWLEDGE)
        ),
    )
    assert not members[C].left_deployments
    later(members, 2.0)
    delivered = talk(members)
    assert any(isinstance(message, Dismissed) for message in delivered)
    later(members, 2.0)
    assert members[C].left_deployments


def test_a_forgotten_member_that_returns_is_dismissed_and_drops_the_document() -> None:
    members = group(A, B, C)
    members[C].present = [C]
    for node in (A, B):
        members[node].present, members[node].missing_since = [A, B], members[node].now - FORGET_AFTER_S
    later({node: members[node] for node in (A, B)}, 1.0)
    talk(members, lose=lambda message: False)
    assert members[A].document.state.members[C].role is MemberRole.FORGOTTEN
    members[A].write(lambda draft: draft.deploy(replace(G1, clock=9 << 16), spec(service(image="secret"))))
    for member in members.values():
        member.present, member.missing_since = [A, B, C], member.now
        member.deployment.members_changed(C if member.node != C else A, NodeChange.CAME, member.now)
    delivered = talk(members)
    assert members[C].left_deployments[0] == ID
    assert any(isinstance(message, Dismissed) for message in delivered)
    assert {len(s.services) and s.services["web"].image for s in [members[C].document.state]} == {"shop/web:1"}


def test_a_member_that_was_cut_off_and_has_forgotten_the_others_does_not_undo_their_deploy() -> None:
    members = group(A, B, C)
    members[A].present = members[B].present = [A, B]
    members[C].present, members[C].missing_since = [C], members[C].now - FORGET_AFTER_S
    later({C: members[C]}, 1.0)
    assert {members[C].document.state.members[node].role for node in (A, B)} == {MemberRole.FORGOTTEN}
    members[C].write(lambda draft: draft.deploy(replace(G1, clock=5000 << 16, author=C), spec(service(image="old"))))
    members[A].write(lambda draft: draft.deploy(replace(G1, clock=9000 << 16), spec(service(image="new"))))
    talk(members)
    for member in members.values():
        member.present, member.missing_since = [A, B, C], member.now
        member.deployment.members_changed(C if member.node != C else A, NodeChange.CAME, member.now)
    talk(members)
    assert members[C].document.state.services["web"].image == "new"


def test_a_dismissal_older_than_the_invitation_is_ignored() -> None:
    members = group(A, B, C)
    mine = members[C].document.facts["members", C]
    members[C].hear(A, Dismissed(ID, mine.epoch, mine.counter - 1))
    members[C].hear(A, Dismissed(ID, mine.epoch, mine.counter))
    assert members[C].left_deployments == []
    later(members, COMPARE_S * 2)
    talk(members)
    members[C].hear(A, Dismissed(ID, mine.epoch, mine.counter))
    assert members[C].left_deployments == []


def test_a_member_that_left_but_stayed_on_alone_is_a_member_again_after_the_partition_heals() -> None:
    """The others received its departure but their acknowledgements were lost, so it believed it was the last member."""
    members = group(A, B, C)
    alone = members[C]
    alone.deployment.departure.leave(alone.now)
    talk(members, lose=is_acknowledgement)
    alone.present, members[A].present, members[B].present = [C], [A, B], [A, B]
    later(members, 60.0)
    talk(members)
    assert alone.document.state.members[C].role is MemberRole.MEMBER
    assert members[A].document.state.members[C].role is MemberRole.LEFT
    later_spec = replace(G1, clock=9 << 16, author=C)
    alone.write(lambda draft: draft.deploy(later_spec, spec(service(image="told"))))
    for member in members.values():
        member.present = [A, B, C]
    for _ in range(2):
        later(members, COMPARE_S * 1.25)
        talk(members)
    assert not alone.left_deployments
    assert is_level(members)
    assert members[A].document.state.members[C].role is MemberRole.MEMBER
    assert members[A].document.state.effective == later_spec


@pytest.mark.long
@pytest.mark.parametrize("is_forgotten", [False, True])
@pytest.mark.parametrize("is_same_operator", [True, False])
def test_a_new_deploy_by_a_former_member_merges_only_if_the_operator_is_the_same(
    is_same_operator: bool, is_forgotten: bool
) -> None:
    members = group(A, B, C)
    members[A].write(lambda draft: draft.grant(INSTANCE, KEY, b"w" * VERIFICATION_SECRET_SIZE_BYTES))
    talk(members)
    if is_forgotten:
        for _ in range(9):
            members[A].write(lambda draft: draft.record_failure(G1, f"web/{next(_numbers)}"))
        members[A].write(lambda draft: draft.forget(C))
    else:
        members[C].deployment.departure.leave(members[C].now)
    talk(members)
    secret = (b"w" if is_same_operator else b"x") * VERIFICATION_SECRET_SIZE_BYTES
    reset = members[C] = Member(C, [A, B, C])
    generation = Generation("life2", 99 << 16, C)
    draft = reset.document.draft()
    draft.deploy(generation, spec(service(image="anew")))
    draft.grant(generation.instance, KEY, secret)
    draft.stay(C)
    draft.invite(A)
    reset.deployment.write(draft, reset.now)
    assert members[A].document.facts["members", C] > reset.document.facts["members", C]
    for _ in range(3):
        later(members, COMPARE_S * 1.25)
        talk(members)
    effective = {member.document.state.effective for member in members.values()}
    assert (effective == {generation}) is is_same_operator
    assert bool(reset.left_deployments) is is_same_operator
    assert members[A].document.state.members[C].role in (MemberRole.LEFT, MemberRole.FORGOTTEN)
    changes = [member.document.replica.change_count for member in members.values()]
    later(members, COMPARE_S * 1.25)
    talk(members)
    assert [member.document.replica.change_count for member in members.values()] == changes


def test_a_member_invited_while_another_was_down_proves_its_membership() -> None:
    """Every member that the returning node knows is gone. Only the member that joined meanwhile has the document."""
    members = group(A, B)
    away = members.pop(B)
    away.present = [B]
    members[A].write(lambda draft: draft.invite(C))
    members[A].flush()
    members[C] = Member(C, [A, C])
    members[C].hold(members[A].document.replica.save())
    members[C].hear(A, Invitation(1, ID, (), b""))
    members[A].present = [A, C]
    talk(members)
    del members[A]
    members[B] = away
    for member in members.values():
        member.present = [B, C]
        member.deployment.members_changed(B if member.node == C else C, NodeChange.CAME, member.now)
    talk(members)
    later(members, COMPARE_S * 1.25)
    talk(members)
    assert is_level(members)
    assert members[B].document.state.holders == (A, B, C)


@pytest.mark.parametrize("is_same_operator", [True, False])
def test_deployments_created_separately_under_one_name_merge_only_if_the_operator_is_the_same(
    is_same_operator: bool,
) -> None:
    members = {}
    for number, node in enumerate((A, B)):
        member = members[node] = Member(node, [A, B])
        secret = bytes([0 if is_same_operator else number]) * VERIFICATION_SECRET_SIZE_BYTES
        generation = Generation(f"life{number}", (number + 1) << 16, node)
        draft = member.document.draft()
        draft.deploy(generation, spec())
        draft.grant(generation.instance, KEY, secret)
        draft.stay(node)
        member.deployment.write(draft, member.now)
        member.flush()
    for member in members.values():
        member.deployment.members_changed(A if member.node == B else B, NodeChange.CAME, member.now)
    talk(members)
    later(members, COMPARE_S * 2)
    talk(members)
    assert is_level(members) is is_same_operator
    assert [len(member.document.state.holders) for member in members.values()] == [1 + is_same_operator] * 2
    assert any("cannot prove that it is the same one" in event for event in members[A].told) is not is_same_operator


def test_an_expelled_node_does_not_keep_rewriting_its_membership() -> None:
    members = group(A, B)
    alone = members[A]
    alone.present, alone.is_expelled, alone.expelled = [A], True, (A,)
    alone.deployment.evaluate(alone.now)
    alone.flush()
    count = alone.document.replica.change_count
    for _ in range(5):
        later({A: alone}, 1.0)
        alone.flush()
    assert alone.document.replica.change_count == count


# OrphanQuery: containers without a document


def test_an_orphan_query_is_answered_only_with_a_proof_of_the_current_instance() -> None:
    members = group(A, B, C)
    member = members[A]
    member.present = [A, B, C, D]
    member.hear(D, OrphanQuery(ID, ("web/1",), (proof_of_instance("forged", D, A), proof_of_instance(INSTANCE, C, A))))
    assert member.sent == []
    assert member.counted["strangers_refused"] == 1
    member.hear(D, OrphanQuery(ID, ("web/1",), (proof_of_instance(INSTANCE, D, A),)))
    ((to, answer),) = member.sent
    assert isinstance(answer, Released)
    assert (to, answer.slots) == (D, ("web/1",))
    assert proof_of_instance(INSTANCE, A, D) in answer.proofs


# Acceptances


def test_only_the_invited_node_can_acknowledge_the_document() -> None:
    host = group(A, B)[A]
    host.present = [A, B, C, X]
    store = DocumentStore(ID, host.document, host, frozenset, is_restored=False)
    sync = DocumentSync(ID, host, store, DocumentPeers(ID, host, store), host.now, is_restored=False)
    done: list[tuple[str, ...]] = []
    sync.durable(host.document.replica.heads()[0], lambda: 2).then(done.append, pytest.fail)
    sync.snapshot_sent(7, C, 1)
    for id in range(10):
        sync.received_acceptance(X, Acceptance(id, ID, (), ()))
        sync.received_acceptance(B, Acceptance(id, ID, (), ()))
    sync.check_waiting()
    assert done == []
    sync.received_acceptance(C, Acceptance(7, ID, (), ()))
    sync.check_waiting()
    assert done == [(A, C)]
