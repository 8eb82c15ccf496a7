"""Tests of one deployment member: what it starts, stops and sends, and what must be on its disk first."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import pytest

from gary.core.deployments.containers.outages import ENGINE_FAILOVER_S, ENGINE_NOT_RESPONDING
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.document_sync import AWAITED_COMPARE_S, COMPARE_S
from gary.core.deployments.documents.membership_proofs import digest, proofs
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.scheduling.failover_delay import Timeouts
from gary.core.deployments.scheduling.inviter import NEWS_TIMEOUT_S, RESEND_INTERVAL_S
from gary.core.deployments.volumes.claims import HomeRecord
from gary.core.messaging.messages import (
    CallForVolunteers,
    Gone,
    Invitation,
    Offer,
    OrphanQuery,
    Released,
    Snapshot,
    Without,
)
from gary.core.nodes.cluster import NodeChange
from gary.model.identity import Generation, NodeId, Slot
from gary.runtime.base import Container, ContainerState, Labels, StartRequest
from gary.spec import Mode, Mount, MountType, Partition, fingerprint
from tests.gary.facts import G1, G2, G3, INSTANCE, A, B, C, D, claims, promise, room, service, spec
from tests.gary.members import ID, Member, group, later, talk


def with_empty_disk(member: Member, snapshot: bytes) -> Member:
    """Return the same node with an empty disk and a document received from another member."""
    reset = Member(member.node, member.present, has_engine=True)
    reset.deployment = Deployment(ID, reset.open_document(snapshot), reset, reset.now, is_restored=False)
    return reset


def container(member: Member, slot: Slot, state: ContainerState = ContainerState.RUNNING) -> Container:
    labels = Labels(ID, slot, str(G1), fingerprint(service()), member.node)
    return Container(f"c-{slot}", slot, labels, state)


def started(member: Member) -> list[Slot]:
    return [request.labels.slot for request in member.started]


def stopped(member: Member) -> list[Slot]:
    return [container.labels.slot for container in member.stopped]


# Write to disk before sending or acting


def test_a_claimed_slot_starts_only_after_the_claim_is_on_disk() -> None:
    members = group(A, B)
    members[A].write(lambda draft: draft.deploy(G2, spec(service(replicas=3), resilience=1)))
    talk(members)
    members[A].has_engine = True
    members[A].here = [container(members[A], "web/1")]
    members[A].deployment.received_invitation(B, Invitation(1, ID, ("web/3",), b""), members[A].now)
    members[A].deployment.evaluate(members[A].now)
    assert started(members[A]) == []
    members[A].flush()
    members[A].deployment.evaluate(members[A].now)
    assert started(members[A]) == ["web/3"]


def test_a_promise_received_with_an_invitation_is_acted_on_only_after_the_document_is_on_disk() -> None:
    members = group(A, B)
    reset = with_empty_disk(members[A], members[B].document.replica.save())
    reset.deployment.store.save()
    reset.deployment.received_invitation(B, Invitation(1, ID, (), b""), reset.now)
    reset.deployment.evaluate(reset.now)
    assert started(reset) == []
    reset.flush()
    reset.deployment.evaluate(reset.now)
    assert started(reset) == ["web/1"]


@pytest.mark.parametrize("epoch", [0, 1])
def test_an_own_promise_learned_from_a_peer_is_acted_on_only_after_it_is_on_disk(epoch: int) -> None:
    members = group(A, B)
    members[A].write(lambda draft: draft.deploy(G2, spec(service(replicas=3), resilience=1)))
    talk(members)
    old = members[A].document.replica.save()
    members[A].deployment.received_invitation(B, Invitation(1, ID, ("web/3",), b""), members[A].now)
    talk(members)
    advance_to_epoch(members[B], epoch)
    reset = members[A] = with_empty_disk(members[A], old)
    reset.deployment.store.save()
    reset.flush()
    reset.deployment.evaluate(reset.now)
    assert started(reset) == ["web/1"]
    reset.flush()
    reset.has_disk = False
    reset.deployment.sync.compare(reset.now)
    talk(members)
    assert reset.document.epoch == epoch
    assert [promise.slot for promise in reset.document.state.promises_of(A)] == ["web/1", "web/3"]
    assert started(reset) == ["web/1"]
    reset.flush()
    reset.deployment.evaluate(reset.now)
    assert started(reset) == ["web/1", "web/3"]


def advance_to_epoch(member: Member, epoch: int) -> None:
    present, member.present = member.present, [member.node]
    while member.document.epoch < epoch:
        member.fill()
        member.flush()
        member.deployment.evaluate(member.now)
    member.present = present


def test_a_member_waiting_for_acknowledgements_syncs_again_soon_after_message_loss() -> None:
    members = group(A, B)
    done: list[tuple[NodeId, ...]] = []
    change = members[A].write(lambda draft: draft.record_failure(G1, "web/1"))
    members[A].deployment.sync.durable(change, lambda: 2).then(done.append, pytest.fail)
    members[A].deployment.evaluate(members[A].now)
    talk(members, lose=lambda message: True)
    for _ in range(3):
        later(members, AWAITED_COMPARE_S)
        assert done == []
        talk(members, lose=lambda message: True)
    later(members, 1.25 * AWAITED_COMPARE_S)
    talk(members)
    later(members, 0.0)
    assert done == [(A, B)]


# Disk write failures


def test_a_member_does_not_call_for_volunteers_until_it_can_write_again() -> None:
    member = group(A)[A]
    member.present = [A, B]
    member.write(lambda draft: draft.deploy(G2, spec(service(replicas=3), resilience=1)))
    member.fail()
    for _ in range(10):
        member.now += 10.0
        member.deployment.evaluate(member.now)
    assert not [message for _, message in member.sent if isinstance(message, CallForVolunteers | Invitation)]
    member.deployment.store.rewrite()
    member.flush()
    member.deployment.evaluate(member.now)
    assert isinstance(member.sent[-1][1], CallForVolunteers)


def test_messages_to_a_member_that_cannot_write_do_not_queue_up_writes() -> None:
    members = group(A, B)
    members[A].write(lambda draft: draft.record_failure(G1, "web/1"))
    members[A].fail()
    for _ in range(50):
        members[B].deployment.sync.compare(members[B].now)
        members[A].deployment.sync.compare(members[A].now)
        talk({B: members[B]})
        later(members, COMPARE_S)
    assert members[A].deployment.store.unwritten == 1
    members[A].deployment.store.rewrite()
    members[A].flush()
    later(members, 2 * COMPARE_S)
    talk(members)
    assert members[B].document.state == members[A].document.state


def test_a_member_whose_disk_recovers_syncs_before_it_starts_containers() -> None:
    members = group(A, B)
    member = members[A]
    member.has_engine = True
    member.here = [container(member, "web/1")]
    member.write(lambda draft: draft.deploy(G2, spec(service(replicas=3), resilience=1)))
    member.deployment.received_invitation(B, Invitation(1, ID, ("web/3",), b""), member.now)
    member.fail()
    smaller = Generation(INSTANCE, 3 << 16, B)
    members[B].write(lambda draft: draft.deploy(smaller, spec(service(replicas=2), resilience=1)))
    members[B].flush()
    members[B].sent.clear()
    member.deployment.store.rewrite()
    member.flush()
    member.deployment.evaluate(member.now)
    assert started(member) == []
    talk(members)
    member.deployment.evaluate(member.now)
    assert started(member) == [], "the slot was scaled away in the meantime"


# Invitations


def call(member: Member, answers: Sequence[NodeId]) -> None:
    """Let ``member`` call for volunteers, receive offers from the nodes in ``answers``, and choose among them."""
    member.deployment.evaluate(member.now)
    while not (calls := [message for _, message in member.sent if isinstance(message, CallForVolunteers)]):
        assert member.now < 110.0  # Another member may be ahead in the failover order.
        member.now += 1.0
        member.flush()
        member.deployment.evaluate(member.now)
    asked = calls[0]
    member.sent.clear()
    for node in answers:
        member.deployment.recruitment.received_offer(node, Offer(asked.id, ID, room(node)))
    member.now += Timeouts().answers_wait_s
    member.deployment.evaluate(member.now)


def invited(member: Member) -> dict[NodeId, tuple[Slot, ...]]:
    return {to: message.slots for to, message in member.sent if isinstance(message, Invitation)}


def test_a_chosen_node_is_invited_only_after_the_choice_is_on_disk() -> None:
    member = group(A)[A]
    member.present = [A, B, C]
    member.write(lambda draft: draft.deploy(G2, spec(service(replicas=3), resilience=1)))
    member.flush()
    call(member, [B, C])
    assert invited(member) == {}
    member.flush()
    assert sorted(invited(member).values()) == [("web/2",), ("web/3",)]


def test_no_invitation_is_sent_for_a_slot_that_was_removed_before_the_choice_reached_the_disk() -> None:
    member = group(A)[A]
    member.present = [A, B, C]
    member.write(lambda draft: draft.deploy(G2, spec(service(replicas=3), resilience=1)))
    member.flush()
    call(member, [B, C])
    member.write(lambda draft: draft.deploy(G3, spec(service(replicas=2), resilience=1)))
    member.flush()
    assert list(invited(member).values()) == [("web/2",)]


def test_no_invitation_is_sent_with_the_document_of_a_past_epoch() -> None:
    members = group(A, B)
    members[A].present = [A, B, C]
    members[A].write(lambda draft: draft.deploy(G2, spec(service(replicas=3), resilience=1)))
    members[A].flush()
    call(members[A], [B, C])
    advance_to_epoch(members[B], 1)
    members[A].hear(B, Snapshot(ID, 1, members[B].document.replica.save()))
    assert members[A].document.epoch == 1
    members[A].flush()
    assert invited(members[A]) == {}


# Containers without a promise


@pytest.mark.parametrize("state", [ContainerState.RUNNING, ContainerState.EXITED])
def test_a_container_beyond_the_replica_count_is_stopped_though_no_node_runs_its_slot(
    state: ContainerState,
) -> None:
    member = group(A)[A]
    member.has_engine = True
    member.here = [container(member, "web/1"), container(member, "web/7", state)]
    member.deployment.evaluate(member.now)
    assert stopped(member) == ["web/7"]
    assert {promise.slot for promise in member.document.state.promises} == {"web/1"}


def test_a_running_container_is_adopted_when_the_node_that_took_its_slot_is_down() -> None:
    members = group(A, B)
    member = members[A]
    members[B].write(lambda draft: draft.promise(promise(B, "web/1", lamport=1)))
    member.write(lambda draft: draft.promise(replace(member.keeps, state=PromiseState.WITHDRAWN)))
    talk(members)
    member.present, member.missing_since = [A], member.now
    member.has_engine = True
    member.here = [container(member, "web/1")]
    member.deployment.evaluate(member.now)
    assert stopped(member) == []
    assert "web/1" in [promise.slot for promise in member.document.state.promises_of(A)]


def test_a_container_that_was_handed_over_is_stopped_even_if_its_new_node_is_down() -> None:
    member = group(A)[A]
    withdrawn = replace(member.keeps, state=PromiseState.WITHDRAWN)
    member.write(lambda draft: draft.promise(withdrawn))
    member.flush()
    member.has_engine, member.is_draining = True, True
    member.here = [container(member, "web/1")]
    member.deployment.evaluate(member.now)
    assert stopped(member) == ["web/1"]


def test_an_exited_container_stays_while_its_slot_is_wanted_and_unassigned() -> None:
    member = group(A)[A]
    member.write(lambda draft: draft.deploy(G2, spec(service(replicas=2), resilience=1)))
    member.has_engine = True
    member.here = [container(member, "web/1"), container(member, "web/2", ContainerState.EXITED)]
    member.deployment.evaluate(member.now)
    assert stopped(member) == []


def test_a_node_with_orphans_is_told_which_of_them_to_stop() -> None:
    member = group(A)[A]
    member.present = [A, B]
    member.write(lambda draft: draft.deploy(G2, spec(service(replicas=2), resilience=1)))
    member.flush()
    state = member.document.state
    asked = OrphanQuery(ID, ("web/1", "web/2", "web/3"), proofs(state, B, A))
    member.deployment.inviter.received_orphans(B, asked, member.now)
    assert [message for _, message in member.sent if isinstance(message, Released)] == [
        Released(ID, ("web/1", "web/3"), proofs(state, A, B))
    ]
    member.flush()
    assert invited(member) == {B: ()}


# Cluster membership changes

OTHERS = [f"{number:032x}" for number in range(100, 110)]


def reevaluates(member: Member, node: NodeId, change: NodeChange) -> bool:
    return member.deployment.members_changed(node, change, member.now)


@pytest.mark.parametrize("change", [NodeChange.CAME, NodeChange.WENT, NodeChange.OFFERS])
def test_a_converged_deployment_in_a_large_cluster_ignores_changes_to_non_members(change: NodeChange) -> None:
    members = resilient_group()
    converged = members[B]
    converged.present = [*converged.present, *OTHERS]
    converged.deployment.evaluate(converged.now)
    assert not reevaluates(converged, OTHERS[0], change)
    assert reevaluates(converged, A, change)


def test_an_unassigned_slot_is_reevaluated_when_a_node_joins_or_offers_capacity() -> None:
    members = resilient_group()
    looking = members[A]
    looking.present = [*looking.present, *OTHERS]
    looking.write(lambda draft: draft.deploy(G3, spec(service(replicas=6), resilience=2)))
    talk(members)
    looking.deployment.evaluate(looking.now)
    assert [reevaluates(looking, OTHERS[0], change) for change in (NodeChange.CAME, NodeChange.OFFERS)] == [True, True]
    assert not reevaluates(looking, OTHERS[0], NodeChange.WENT)


def test_every_node_change_is_evaluated_for_global_services_and_in_small_clusters() -> None:
    everywhere, few = resilient_group()[A], resilient_group()[A]
    everywhere.present = [*everywhere.present, *OTHERS]
    everywhere.write(lambda draft: draft.deploy(G3, spec(service(mode=Mode.GLOBAL), resilience=2)))
    everywhere.flush()
    for member in (everywhere, few):
        assert [reevaluates(member, OTHERS[0], change) for change in (NodeChange.CAME, NodeChange.WENT)] == [True, True]


# Members without the document


def resilient_group() -> dict[NodeId, Member]:
    members = group(A, B, C)
    members[A].write(lambda draft: draft.deploy(G2, spec(service(replicas=1), resilience=2)))
    talk(members)
    return members


def test_a_member_that_reports_having_no_document_is_sent_the_document() -> None:
    members = resilient_group()
    members[B].hear(C, Without(ID, has_left=False))
    (invitation,) = [message for to, message in members[B].sent if to == C and isinstance(message, Invitation)]
    assert invitation.slots == ()
    assert set(members[C].open_document(invitation.snapshot).replica.heads()) == set(
        members[B].document.replica.heads()
    )


def test_resending_the_document_is_rate_limited() -> None:
    members = resilient_group()
    sender = members[B]

    def given() -> int:
        return sum(to == C and isinstance(message, Invitation) for to, message in sender.sent)

    for _ in range(100):
        sender.hear(C, Without(ID, has_left=False))
    assert (given(), sender.counted["given_again_refused"]) == (1, 99)
    sender.now += RESEND_INTERVAL_S
    sender.hear(C, Without(ID, has_left=False))
    assert given() == 2


def test_a_non_member_without_a_proof_is_sent_nothing() -> None:
    members = resilient_group()
    members[B].hear("f" * 32, Without(ID, has_left=False))
    assert members[B].sent == []


def test_a_member_that_has_left_is_not_sent_the_document_again() -> None:
    members = resilient_group()
    members[B].hear(C, Without(ID, has_left=True))
    assert not [message for _, message in members[B].sent if isinstance(message, Invitation)]


def test_a_member_whose_departure_is_never_recorded_is_sent_the_document_to_leave_again() -> None:
    members = resilient_group()
    sender = members[B]
    sender.hear(C, Without(ID, has_left=True))
    sender.now += NEWS_TIMEOUT_S - 1.0
    sender.hear(C, Without(ID, has_left=True))
    assert not [message for _, message in sender.sent if isinstance(message, Invitation)]
    sender.now += 1.0
    sender.hear(C, Without(ID, has_left=True))
    assert [to for to, message in sender.sent if isinstance(message, Invitation)] == [C]


@pytest.mark.parametrize(("promises", "given"), [(True, [D]), (False, [])])
def test_an_invited_node_that_lost_its_promises_is_sent_the_document_again(promises: bool, given: list[NodeId]) -> None:
    members = group(A, B, C, D)
    forgetful, sender = members[D], members[B]
    if not promises:
        forgetful.write(lambda draft: draft.promise(replace(forgetful.keeps, state=PromiseState.WITHDRAWN)))
    talk(members)
    sender.write(lambda draft: draft.forget(D))
    sender.write(lambda draft: draft.invite(D))
    assert bool(sender.deployment.state.promises_of(D)) is promises
    sender.flush()
    sender.sent.clear()
    sender.hear(D, Without(ID, has_left=False))
    assert not [message for _, message in sender.sent if isinstance(message, Invitation)]
    sender.now += NEWS_TIMEOUT_S
    sender.hear(D, Without(ID, has_left=False))
    assert [to for to, message in sender.sent if isinstance(message, Invitation)] == given


def test_a_member_that_knows_only_of_an_earlier_removal_is_sent_the_document() -> None:
    members = resilient_group()
    members[B].hear(C, Gone(ID, (digest("an earlier instance"),), ()))
    assert [to for to, message in members[B].sent if isinstance(message, Invitation)] == [C]
    assert members[B].deployment.state.spec is not None


def test_a_leaving_member_does_not_wait_for_members_without_the_document() -> None:
    members = resilient_group()
    leaving = members[C]
    leaving.write(lambda draft: draft.promise(replace(leaving.keeps, state=PromiseState.WITHDRAWN)))
    leaving.deployment.departure.leave(leaving.now)
    leaving.flush()
    leaving.sent.clear()
    assert leaving.left_deployments == []
    leaving.hear(B, Without(ID, has_left=False))
    assert not [message for _, message in leaving.sent if isinstance(message, Invitation)]
    members[A].deployment.evaluate(members[A].now)
    later({A: members[A], C: leaving}, COMPARE_S)
    talk({A: members[A], C: leaving})
    assert leaving.left_deployments


def test_a_leaving_member_drops_its_document_once_when_the_last_peer_reports_having_none() -> None:
    members = resilient_group()
    leaving = members[C]
    leaving.write(lambda draft: draft.promise(replace(leaving.keeps, state=PromiseState.WITHDRAWN)))
    leaving.deployment.departure.leave(leaving.now)
    talk({A: members[A], C: leaving})
    assert leaving.left_deployments == []
    leaving.deployment.sync.is_synced_with_all = False
    leaving.hear(B, Without(ID, has_left=False))
    assert leaving.left_deployments == [ID]


# An unreachable engine


@pytest.mark.parametrize(
    ("situation", "state", "yields"),
    [
        ("process alive", PromiseState.HEALTHY, False),
        ("process alive and the node leaves", PromiseState.HEALTHY, True),
        ("process not found", PromiseState.FAILING, True),
        ("outdated container", PromiseState.FAILING, True),
    ],
)
def test_a_promise_stays_healthy_without_its_engine_while_the_process_is_alive(
    situation: str, state: PromiseState, yields: bool
) -> None:
    member = group(A, B)[A]
    running = container(member, "web/1")
    if situation == "outdated container":
        running = replace(running, labels=replace(running.labels, fingerprint="another"))
    member.here, member.away_since = [running], member.now
    member.runs_on, member.is_draining = situation != "process not found", "leaves" in situation
    member.now += ENGINE_FAILOVER_S
    member.deployment.evaluate(member.now)
    (stated,) = member.deployment.state.promises_of(A)
    assert (stated.state, stated.yielding) == (state, yields)
    assert stated.reason.text.startswith(ENGINE_NOT_RESPONDING)


# Services with data


@pytest.mark.parametrize("is_writer", [True, False])
def test_a_node_with_a_stale_invitation_checks_where_the_data_is_before_it_starts_the_service(is_writer: bool) -> None:
    """An invitation may be in transit for many seconds, so its document may be out of date."""
    members = group(A, B)
    members[C] = Member(C, [A, B, C], has_engine=True)
    for member in members.values():
        member.present = [A, B, C]
    data = Mount(MountType.VOLUME, "data", "/data")
    database = service("db", mounts=(data,), partition=Partition.HOLD)
    reader = service("reader", mounts=(replace(data, read_only=True),))
    members[A].write(lambda draft: draft.deploy(G2, spec(database, reader, resilience=1)))
    members[A].write(lambda draft: draft.invite(C))
    talk({A: members[A], B: members[B]})
    old = members[A].document.replica.save()
    members[B].write(lambda draft: (draft.promise(promise(B, "db/1", generation=G2)), draft.claim(*claims(home_at(B)))))
    talk({A: members[A], B: members[B]})

    slot = "db/1" if is_writer else "reader/1"
    late = members[C]
    late.hold(old)
    late.deployment.store.save()
    late.hear(A, Invitation(1, ID, (slot,), old))
    late.flush()
    if is_writer:
        late.here = [created(late, request) for request in late.created]
        late.deployment.created(slot, "", late.now)
        late.flush()
    late.deployment.evaluate(late.now)
    assert [promise.slot for promise in late.document.state.promises_of(C)] == [slot]
    assert not late.document.state.data.data_at(C)
    talk(members)
    assert late.document.state.promises_of(C) == ()
    assert started(late) == []


def test_a_yielding_slot_stays_while_a_slot_that_shares_its_data_runs_here() -> None:
    """No other node can take the slot, so it would never run again."""
    (member,) = group(A).values()
    data = Mount(MountType.VOLUME, "data", "/data")
    database = service("db", mounts=(data,), partition=Partition.HOLD)
    reader = service("reader", mounts=(replace(data, read_only=True),))
    member.write(lambda draft: draft.deploy(G2, spec(database, reader, resilience=1)))
    given_up = replace(promise(A, "db/1", generation=G2), state=PromiseState.STARTING, yielding=True)
    member.write(lambda draft: (draft.promise(promise(A, "reader/1", generation=G2)), draft.promise(given_up)))
    member.has_engine = True
    member.deployment.evaluate(member.now)
    assert {promise.slot: promise.yielding for promise in member.document.state.promises_of(A)} == {
        "db/1": False,
        "reader/1": False,
    }


def home_at(node: NodeId) -> HomeRecord:
    return HomeRecord(node, "db/1", 0, G2.clock, ("data",), "")


def created(member: Member, request: StartRequest) -> Container:
    return Container(f"c-{request.labels.slot}", request.name, request.labels, ContainerState.CREATED)
