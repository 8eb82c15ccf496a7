"""Tests of the messages that bring all members to the same epoch (document compaction).

They cover loss, duplication, slow disks and invalid messages, without a real network or clock.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.document_compaction import EPOCHS_AHEAD_MAX, facts_to_copy
from gary.core.deployments.documents.document_sync import ASK_AGAIN_S
from gary.core.deployments.documents.members import MemberRole
from gary.core.deployments.documents.promises import PromiseState
from gary.core.messaging.messages import Acquaintance, Behind, Invitation, Message, Snapshot, Sync
from gary.model.identity import NodeId
from gary.storage.base import AppendChanges, PutSnapshot
from tests.gary.facts import G1, A, B, C, D
from tests.gary.members import ID, Member, epochs, group, is_level, later, talk


def test_one_member_begins_the_epoch_the_others_follow_and_traffic_stops() -> None:
    members = group(A, B, C)
    members[B].fill()
    talk(members)
    later(members, 1.0)
    delivered = talk(members)
    assert epochs(members) == {1}
    assert is_level(members)
    assert sum(member.counted["epochs_begun"] for member in members.values()) == 1
    assert sum(isinstance(message, Snapshot) for message in delivered) == 2
    for _ in range(5):
        later(members, 30.0)
        assert not [message for message in talk(members) if not isinstance(message, Sync)]
    assert epochs(members) == {1}


def test_a_lone_survivor_begins_epochs_and_the_others_catch_up_when_they_return() -> None:
    members = group(A, B, C)
    alone = members[C]
    alone.present = [C]
    for _ in range(4):
        alone.fill()
        alone.flush()
        alone.deployment.evaluate(alone.now)
    assert alone.document.epoch == 4
    alone.present = [A, B, C]
    talk(members)
    later(members, 30.0)
    talk(members)
    later(members, 30.0)
    talk(members)
    assert epochs(members) == {4}
    assert is_level(members)


def test_a_change_lost_with_its_author_does_not_block_the_next_epoch() -> None:
    members = group(A, B, C)
    members[A].write(lambda draft: draft.call(D))
    talk(members, lose=lambda message: True)
    members[A].write(lambda draft: draft.call(C))
    members[A].flush()
    for node, message in members.pop(A).sent:
        members[node].hear(A, message)
    assert all(member.document.replica.waiting for member in members.values())
    for member in members.values():
        member.present = [B, C]
    members[B].fill()
    for _ in range(5):
        later(members, 30.0)
        talk(members)
    assert epochs(members) == {1}


@pytest.mark.parametrize("lost", [Behind, Snapshot, Sync])
def test_members_reach_the_same_epoch_despite_a_lost_message(lost: type[Message]) -> None:
    members = group(A, B, C)
    members[B].fill()
    talk(members)
    later(members, 1.0)
    talk(members, lose=lambda message: isinstance(message, lost))
    assert epochs(members) == {0, 1}
    for _ in range(3):
        later(members, 30.0 if lost is Sync else ASK_AGAIN_S)
        talk(members)
    assert epochs(members) == {1}
    assert is_level(members)


def test_duplicated_and_late_messages_change_nothing() -> None:
    members = group(A, B, C)
    members[B].fill()
    delivered = talk(members)
    later(members, 1.0)
    delivered += talk(members)
    state = members[A].document.state
    for message in [*reversed(delivered), *delivered]:
        for member in members.values():
            for sender in members:
                if sender != member.node:
                    member.hear(sender, message)
        talk(members)
    later(members, 30.0)
    talk(members)
    assert epochs(members) == {1}
    assert is_level(members)
    assert members[A].document.state == state


def test_an_epoch_is_announced_only_after_it_is_on_disk() -> None:
    members = group(A, B, C)
    members[B].fill()
    talk(members)
    later(members, 1.0)
    (initiator,) = [member for member in members.values() if member.document.epoch == 1]
    others = [member for member in members.values() if member is not initiator]
    initiator.has_disk = False
    initiator.hear(others[0].node, Behind(ID, 0))
    talk(members)
    assert initiator.sent == []
    assert {member.document.epoch for member in others} == {0}
    initiator.has_disk = True
    talk(members)
    assert isinstance(initiator.disk[-1] if len(initiator.disk) else None, PutSnapshot | AppendChanges)
    assert epochs(members) == {1}
    snapshots = [write for write in initiator.disk if isinstance(write, PutSnapshot)]
    assert initiator.open_document(snapshots[-1].snapshot, 1).epoch == 1


def test_waiting_for_a_change_to_be_replicated_works_across_epochs() -> None:
    members = group(A, B, C)
    members[A].changes_per_epoch = members[C].changes_per_epoch = 10_000
    members[B].present = [B]
    change = members[A].write(lambda draft: draft.record_failure(G1, "web/1"))
    done: list[tuple[NodeId, ...]] = []
    members[A].deployment.sync.durable(change, lambda: 2).then(done.append, pytest.fail)
    members[A].sent.clear()
    members[A].flush()
    members[A].sent.clear()
    members[B].fill()
    members[B].flush()
    members[B].deployment.evaluate(members[B].now)
    assert members[B].document.epoch == 1
    members[B].present = [A, B, C]
    assert done == []
    later(members, 25.0)
    talk(members)
    later(members, 25.0)
    talk(members)
    assert members[A].document.epoch == 1
    assert [A in nodes and len(nodes) >= 2 for nodes in done] == [True]
    assert members[B].document.state.verdicts == {(G1, A, "web/1")}


def test_a_leaving_member_waits_until_its_departure_is_recorded_in_the_new_epoch() -> None:
    members = group(A, B, C)
    leaving, others = members[A], {node: members[node] for node in (B, C)}
    withdrawn = replace(leaving.keeps, state=PromiseState.WITHDRAWN)
    leaving.write(lambda draft: draft.promise(withdrawn))
    leaving.deployment.departure.leave(leaving.now)
    leaving.flush()
    leaving.sent.clear()
    members[B].fill()
    talk(others)
    later(others, 1.0)
    talk(others)
    assert epochs(others) == {1}
    leaving.deployment.evaluate(leaving.now)
    assert leaving.left_deployments == []
    for _ in range(3):
        later(members, 2.0)
        talk(members)
    later(members, 2.0)
    assert ID in leaving.left_deployments
    assert all(member.document.state.members[A].role is MemberRole.LEFT for member in others.values())
    assert all(member.document.state.promises_of(A) == () for member in others.values())


def poisoned(member: Member, epoch: int) -> bytes:
    """Return a document of ``epoch`` in which one node has forged a promise of another node."""
    document = member.blank_document()
    document.commit_all(facts_to_copy(member.document, document))
    document.replica.put({("promises", f"{C}/web/1"): b"\x90"})
    assert document.epoch == epoch
    return document.replica.save()


def test_an_invalid_snapshot_is_rejected_and_counted_and_the_current_document_stays() -> None:
    members = group(A, B, C)
    state, heads = members[A].document.state, members[A].document.replica.heads()
    honest = members[B].blank_document()
    honest.commit_all(facts_to_copy(members[B].document, honest))
    save = honest.replica.save()
    other = Member(B, [A, B])
    other.write(lambda draft: draft.begin(1))
    bad = [
        Snapshot(ID, 1, b""),
        Snapshot(ID, 1, b"\x85oJ\x83 nonsense"),
        Snapshot(ID, 1, save[:-5]),
        Snapshot(ID, 2, save),
        Snapshot(ID, 1, members[B].document.replica.save()),
        Snapshot(ID, 1, poisoned(members[B], 1)),
        Snapshot(ID, 1, other.document.replica.save()),
        Snapshot(ID, 2**62, save),
        Snapshot(ID, EPOCHS_AHEAD_MAX + 1, save),
    ]
    for message in bad:
        members[A].hear(B, message)
    members[A].hear(D, Snapshot(ID, 1, save))
    assert members[A].counted["epochs_refused"] == len(bad)
    assert members[A].counted["strangers_refused"] == 1
    assert members[A].document.replica.heads() == heads
    assert members[A].document.state == state
    members[A].hear(B, Snapshot(ID, 1, save))
    assert members[A].document.epoch == 1


def test_no_snapshot_is_requested_for_an_epoch_too_far_ahead() -> None:
    members = group(A, B, C)
    for epoch in (EPOCHS_AHEAD_MAX + 1, 2**60, 2**63 - 1):
        members[A].hear(B, Sync(ID, epoch, b""))
    assert members[A].sent == []
    assert members[A].counted["epochs_refused"] == 3
    members[B].fill()
    talk(members)
    later(members, 1.0)
    talk(members)
    assert epochs(members) == {1}


def test_snapshot_requests_to_a_peer_are_rate_limited() -> None:
    members = group(A, B, C)
    for _ in range(1000):
        members[A].hear(B, Sync(ID, 1, b""))
    assert sum(isinstance(message, Behind) for _, message in members[A].sent) == 1


def test_a_non_member_is_sent_no_document() -> None:
    members = group(A, B, C)
    members[B].fill()
    talk(members)
    later(members, 1.0)
    talk(members)
    for message in (Behind(ID, 0), Sync(ID, 0, b""), Sync(ID, 9, b"")):
        members[A].hear(D, message)
    members[A].flush()
    assert [type(message) for _, message in members[A].sent] == [Acquaintance]
    assert members[A].counted["strangers_refused"] == 3


def test_no_proof_is_sent_before_pending_changes_are_on_disk() -> None:
    members = group(A, B, C)
    members[A].has_disk = False
    members[A].write(lambda draft: draft.record_failure(G1, "web/9"))
    members[A].hear(D, Sync(ID, 0, b""))
    assert members[A].sent == []
    members[A].flush()
    assert D in [to for to, message in members[A].sent if isinstance(message, Acquaintance)]


def test_repeated_requests_during_a_slow_write_get_one_snapshot() -> None:
    members = group(A, B, C)
    members[B].fill()
    talk(members)
    later(members, 1.0)
    talk(members)
    members[A].has_disk = False
    members[A].write(lambda draft: draft.record_failure(G1, "web/9"))
    for _ in range(50):
        members[A].hear(B, Behind(ID, 0))
    assert members[A].sent == []
    members[A].flush()
    assert sum(isinstance(message, Snapshot) for _, message in members[A].sent) == 1


def test_a_node_invited_with_the_document_of_a_past_epoch_catches_up() -> None:
    members = group(A, B)
    invited = members[A].document.draft()
    invited.invite(C)
    members[A].deployment.write(invited, members[A].now)
    talk(members)
    former = members[A].document.replica.save()
    members[B].fill()
    talk(members)
    later(members, 1.0)
    talk(members)
    assert epochs(members) == {1}
    late = Member(C, [A, B, C])
    late.deployment = Deployment(ID, late.open_document(former, 0), late, late.now, is_restored=False)
    members[C] = late
    for member in members.values():
        member.present = [A, B, C]
    late.deployment.received_invitation(A, Invitation(1, ID, (), b""), late.now)
    talk(members)
    later(members, ASK_AGAIN_S)
    talk(members)
    assert epochs(members) == {1}
    assert is_level(members)
    assert members[A].document.state.holders == (A, B, C)
