"""Tests of which node runs which slot, and that nodes with different views never all give up the same slot."""

from __future__ import annotations

import random
from collections.abc import Mapping
from dataclasses import replace

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from gary.core.deployments.documents.members import DocumentMember, MemberRole
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import UNASSIGNED_MAX
from gary.core.deployments.scheduling.assignment import (
    Withdrawal,
    assignment_of,
    assignments,
    current_slots,
    failover_order,
    is_believed_healthy,
    is_dispensable,
    is_original,
    is_wanted,
    live_promises,
    reason_to_withdraw,
    replaced_nodes,
    resilience,
    wanted_slots,
    witnesses_needed,
)
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.failover_delay import failover_delay_s
from gary.model.identity import Claim, Generation, NodeId, Slot
from gary.spec import Mode, Mount, MountType, Partition, Spec
from tests.gary.facts import G1, G2, NODES, A, B, C, Copy, D, E, members, merge_all, promise, service, spec, state, view

FAILING, STARTING, WITHDRAWN = PromiseState.FAILING, PromiseState.STARTING, PromiseState.WITHDRAWN
CLUSTER_NODES = NODES[:4]
TWO = spec(service(replicas=2))
DATA = Mount(MountType.VOLUME, "data", "/data")


# A single view


def test_replicas_are_numbered_from_one_and_global_slots_are_nodes() -> None:
    both = spec(service("log", mode=Mode.GLOBAL, replicas=7), service("web", replicas=11))
    doc_state = state(specs={G1: both})
    slots = wanted_slots(doc_state, view(eligible={"log": (B, C)}))
    assert slots == (f"log/{B}", f"log/{C}", *(f"web/{number}" for number in range(1, 12)))


def test_a_slot_without_a_promise_needs_a_node() -> None:
    found = assignments(state(), view())
    assert list(found) == ["web/1"]
    assert found["web/1"].is_needed
    assert found["web/1"].lost == ()


def test_a_slot_promised_by_a_down_node_needs_a_node_and_names_the_lost_one() -> None:
    found = assignment_of(state(promise(D), promise(E, lamport=2, state=WITHDRAWN)), view(), "web/1")
    assert found.is_needed
    assert found.lost == (D,)


def test_the_lower_claim_wins_regardless_of_health() -> None:
    doc_state = state(promise(A, lamport=2), promise(B, lamport=1, state=FAILING))
    assert assignment_of(doc_state, view(), "web/1").holder == doc_state.promise(B, "web/1")


def test_a_higher_generation_wins_over_a_lower_claim() -> None:
    assert promise(B, lamport=9, generation=G2).precedence < promise(A, lamport=1).precedence


def test_promises_of_a_live_but_forgotten_node_are_ignored() -> None:
    with_forgotten = {**members(A, C), B: DocumentMember(MemberRole.FORGOTTEN, A)}
    doc_state = state(promise(B), promise(C, "web/2"), specs={G1: TWO}, members=with_forgotten)
    found = assignments(doc_state, view(alive=(A, B, C)))
    assert (found["web/1"].holder, found["web/1"].lost, found["web/1"].is_needed) == (None, (), True)
    assert found["web/2"].holder == promise(C, "web/2")
    again = replace(doc_state, members=members(A, B, C))
    assert assignments(again, view(alive=(A, B, C)))["web/1"].holder == promise(B)


@pytest.mark.parametrize("partition", [Partition.HOLD, Partition.FAILOVER])
def test_a_reserved_slot_is_not_replaced_until_it_is_released_or_its_node_has_left(partition: Partition) -> None:
    hold = {G1: spec(service(partition=partition))}
    holders = members(A, B, C, D)
    kept = state(promise(D), specs=hold, members=holders)
    assert assignment_of(kept, view(), "web/1").held
    assert not assignment_of(kept, view(), "web/1").is_needed
    assert assignment_of(kept, view(left=frozenset({D})), "web/1").is_needed
    assert assignment_of(replace(kept, releases=frozenset({(D, "web/1")})), view(), "web/1").is_needed
    forgotten = replace(kept, members={**holders, D: DocumentMember(MemberRole.FORGOTTEN, A)})
    assert assignment_of(forgotten, view(), "web/1").is_needed
    assert assignment_of(state(specs=hold), view(), "web/1").is_needed


def test_a_slot_on_a_node_whose_agent_is_down_is_replaced_only_if_its_container_may_not_be_running() -> None:
    awaited = view(awaited=frozenset({D}))
    kept = state(promise(D))
    assert not assignment_of(kept, awaited, "web/1").is_needed
    assert assignment_of(kept, awaited, "web/1").lost == (D,)
    assert assignment_of(kept, view(awaited=frozenset({E})), "web/1").is_needed
    assert assignment_of(replace(kept, releases=frozenset({(D, "web/1")})), awaited, "web/1").is_needed
    for doubtful in (promise(D, state=FAILING), promise(D, state=STARTING), promise(D, yielding=True)):
        assert assignment_of(state(doubtful), awaited, "web/1").is_needed


def test_a_slot_with_data_stays_with_a_node_that_fails_or_leaves_until_it_is_released() -> None:
    hold = {G1: spec(service(partition=Partition.HOLD, mounts=(DATA,)))}
    failing = state(promise(A, state=FAILING, yielding=True, once_healthy=True), specs=hold)
    found = assignment_of(failing, view(), "web/1")
    assert (found.is_needed, found.places) == (False, frozenset({A}))
    released = assignment_of(replace(failing, releases=frozenset({(A, "web/1")})), view(), "web/1")
    assert (released.is_needed, released.places) == (True, frozenset())


def test_a_slot_that_failed_permanently_on_two_nodes_is_not_moved_again() -> None:
    yielding = promise(A, state=FAILING, yielding=True)
    once = state(yielding, verdicts=frozenset({(G1, A, "web/1")}))
    twice = replace(once, verdicts=once.verdicts | {(G1, B, "web/1")})
    assert assignment_of(once, view(), "web/1").is_needed
    assert not assignment_of(twice, view(), "web/1").is_needed
    other_slot = replace(once, verdicts=once.verdicts | {(G1, B, "web/2")})
    assert assignment_of(other_slot, view(), "web/1").is_needed


def test_a_promise_from_another_boot_epoch_is_no_evidence_of_health() -> None:
    assert is_believed_healthy(promise(B, boot_epoch=1), view())
    assert not is_believed_healthy(promise(B, boot_epoch=2), view())
    assert not is_believed_healthy(promise(D), view())


# Withdrawing


def test_a_slot_that_is_not_in_the_spec_is_withdrawn() -> None:
    gone, surplus = promise(A, "db/1"), promise(A, "web/2")
    assert reason_to_withdraw(state(gone), view(), gone) == Withdrawal("no longer part of the deployment")
    assert reason_to_withdraw(state(surplus), view(), surplus) == Withdrawal("no longer part of the deployment")


def test_the_loser_withdraws_when_the_winner_is_alive_and_healthy() -> None:
    winner, loser = promise(A, lamport=1), promise(B, lamport=2)
    doc_state = state(winner, loser)
    assert reason_to_withdraw(doc_state, view(B), loser) == Withdrawal("the replica runs on another node", A)
    assert reason_to_withdraw(doc_state, view(A), winner) is None


@pytest.mark.parametrize(
    "winner",
    [
        promise(D),
        promise(A, state=STARTING),
        promise(A, state=FAILING),
        promise(A, state=WITHDRAWN),
        promise(A, boot_epoch=7),
        promise(A, yielding=True),
    ],
    ids=["down", "starting", "failing", "withdrawn", "other boot epoch", "yielding"],
)
def test_the_loser_stays_unless_the_winner_is_known_to_run_the_slot(winner: Promise) -> None:
    loser = promise(B, lamport=2)
    assert reason_to_withdraw(state(winner, loser), view(B), loser) is None


def test_an_empty_view_is_no_reason_to_withdraw() -> None:
    loser = promise(B, lamport=2)
    assert reason_to_withdraw(state(promise(A), loser), view(B, alive=[]), loser) is None


def test_a_yielding_node_hands_the_slot_over_to_its_replacement() -> None:
    failing = promise(A, state=FAILING, yielding=True)
    leaving = promise(A, yielding=True)
    starting = promise(B, lamport=2, state=STARTING, instead_of=(A,))
    assert reason_to_withdraw(state(failing, starting), view(), failing) == Withdrawal("handed over to another node", B)
    assert reason_to_withdraw(state(leaving, starting), view(), leaving) is None
    healthy = replace(starting, state=PromiseState.HEALTHY)
    assert reason_to_withdraw(state(leaving, healthy), view(), leaving) == Withdrawal("handed over to another node", B)
    assert reason_to_withdraw(state(failing, healthy), view(B), healthy) is None
    assert assignment_of(state(failing, starting), view(), "web/1").holder == starting


def test_a_node_that_recovers_while_being_replaced_stays_and_its_replacement_withdraws() -> None:
    recovered = promise(A)
    replacement = promise(B, lamport=2, instead_of=(A,))
    doc_state = state(recovered, replacement)
    assert reason_to_withdraw(doc_state, view(A), recovered) is None
    assert reason_to_withdraw(doc_state, view(B), replacement) == Withdrawal("the replica runs on another node", A)


def test_a_node_that_runs_a_slot_replaces_other_nodes_that_start_to_yield_it() -> None:
    yielding, running = promise(A, state=FAILING, yielding=True), promise(B, lamport=2)
    doc_state = state(yielding, running)
    assert reason_to_withdraw(doc_state, view(A), yielding) is None
    assert replaced_nodes(doc_state, view(B), running) == (A,)
    assert replaced_nodes(doc_state, view(A), yielding) == ()
    assert replaced_nodes(doc_state, view(B, alive=[B]), running) == ()
    replacing = replace(running, instead_of=(A,))
    assert replaced_nodes(state(yielding, replacing), view(B), replacing) == (A,)
    assert reason_to_withdraw(state(yielding, replacing), view(A), yielding) == Withdrawal(
        "handed over to another node", B
    )


# Members


def test_witnesses_make_up_for_missing_members_up_to_the_number_of_nodes() -> None:
    doc_state = state(specs={G1: spec(resilience=5)}, members=members(A, B))
    assert witnesses_needed(doc_state, view(alive=NODES[:4])) == ("witness/1", "witness/2")
    assert witnesses_needed(doc_state, view(alive=[A, B])) == ()
    assert witnesses_needed(doc_state, view(alive=[A, B, C], draining=frozenset({B}))) == ("witness/1",)


def test_an_invited_node_does_not_count_as_a_live_member() -> None:
    doc_state = state(members={A: DocumentMember(MemberRole.MEMBER, A), B: DocumentMember(MemberRole.INVITED, A)})
    assert witnesses_needed(doc_state, view(alive=[A, B, C])) == ("witness/1", "witness/2")


@given(st.sets(st.sampled_from(NODES), min_size=1), st.sets(st.sampled_from(NODES)), st.integers(1, 5))
def test_enough_members_remain_if_all_dispensable_members_leave_at_once(
    holders: set[NodeId], runners: set[NodeId], wanted: int
) -> None:
    kept = tuple(promise(node, f"web/{place}") for place, node in enumerate(sorted(runners & holders), 1))
    doc_state = state(
        *kept, specs={G1: spec(service(replicas=8), resilience=wanted)}, members=members(*sorted(holders))
    )
    staying = [node for node in sorted(holders) if not is_dispensable(doc_state, view(node, NODES))]
    assert len(staying) >= min(resilience(doc_state, view(A, NODES)), len(holders))
    assert runners & holders <= set(staying)


@given(st.sets(st.sampled_from(NODES), min_size=1), st.one_of(st.just(""), st.sampled_from(NODES)))
def test_all_members_agree_on_the_failover_order(holders: set[NodeId], missing: NodeId) -> None:
    doc_state = state(members=members(*sorted(holders)))
    orders = {tuple(failover_order(doc_state, view(node, NODES), missing)) for node in holders}
    assert len(orders) == 1
    assert set(orders.pop()) == holders
    if not missing and G1.author in holders:
        assert failover_order(doc_state, view(A, NODES), missing)[0] == G1.author


@given(st.integers(0, 200), st.integers(0, 200))
def test_the_failover_delay_grows_with_the_share_of_lost_nodes_and_stays_below_ten_seconds(
    vanished: int, others: int
) -> None:
    assert 1.5 <= failover_delay_s(vanished, others) <= failover_delay_s(vanished + 1, others) <= 8.0
    assert failover_delay_s(1, 4) < 2.0


# Conflicting views

claims = st.permutations(range(1, 5))
health = st.sampled_from([PromiseState.HEALTHY, PromiseState.STARTING, PromiseState.FAILING])


class ModelCluster:
    """Nodes that each have a copy of one document and an arbitrarily wrong view of the other nodes."""

    def __init__(self, specification: Spec) -> None:
        self.copies = {node: Copy(node) for node in CLUSTER_NODES}
        draft = self.copies[A].draft()
        draft.deploy(G1, specification)
        first = self.copies[A].write(draft)
        for copy in self.copies.values():
            copy.hear([first])
        self.alive: dict[NodeId, frozenset[NodeId]] = {node: frozenset(CLUSTER_NODES) for node in CLUSTER_NODES}
        self.withdrawals = 0

    def view(self, node: NodeId) -> ClusterView:
        return view(node, self.alive[node])

    def state_change(self, node: NodeId, slot: Slot, **fields: object) -> None:
        mine = self.copies[node].state.promise(node, slot)
        if mine is not None and mine.state is not WITHDRAWN:
            self.write_promise(replace(mine, **fields))  # type: ignore[arg-type]

    def write_promise(self, promised: Promise) -> None:
        copy = self.copies[promised.node]
        draft = copy.draft()
        draft.promise(promised)
        copy.write(draft)

    def claim(self, node: NodeId, slot: Slot) -> None:
        """Claim the slot if it looks unassigned, as an invited node does."""
        doc_state, seen = self.copies[node].state, self.view(node)
        mine = doc_state.promise(node, slot)
        if not assignment_of(doc_state, seen, slot).is_needed or (mine is not None and mine.state is not WITHDRAWN):
            return
        generation = doc_state.effective
        assert generation is not None
        instead_of = tuple(p.node for p in live_promises(doc_state, seen, slot) if p.yielding)
        claimed = Promise(
            node, slot, Claim(doc_state.lamport + 1, node), generation, 1, STARTING, instead_of=instead_of
        )
        self.write_promise(claimed)

    def reconsider(self, node: NodeId) -> None:
        """Withdraw or update each of the node's promises, as a member does on every evaluation."""
        doc_state, seen = self.copies[node].state, self.view(node)
        for mine in doc_state.promises_of(node):
            if reason_to_withdraw(doc_state, seen, mine) is not None:
                self.withdrawals += 1
                self.write_promise(replace(mine, state=WITHDRAWN))
            elif any(is_original(doc_state, seen, mine, rival) for rival in live_promises(doc_state, seen, mine.slot)):
                self.write_promise(replace(mine, generation=doc_state.effective))
            elif replaced_nodes(doc_state, seen, mine) != mine.instead_of:
                self.write_promise(replace(mine, instead_of=replaced_nodes(doc_state, seen, mine)))

    def gossip(self, sender: NodeId, receiver: NodeId, rng: random.Random) -> None:
        """Deliver a random subset of the sender's changes, reordered and with duplicates."""
        changes = self.copies[sender].document.replica.changes_since(())
        delivered = rng.sample(changes, rng.randint(0, len(changes)))
        self.copies[receiver].hear([*delivered, *delivered[:2]])

    def holders(self, slot: Slot) -> list[NodeId]:
        """Return the nodes that promise the slot according to their own copy, which is authoritative."""
        return [node for node, copy in self.copies.items() if any(p.slot == slot for p in copy.state.promises_of(node))]

    def heal(self) -> None:
        self.alive = {node: frozenset(CLUSTER_NODES) for node in CLUSTER_NODES}
        merge_all(list(self.copies.values()))

    def settle(self, slots: Mapping[Slot, None]) -> int:
        """Heal the network, make all containers healthy, and return the number of rounds until nothing changes."""
        for turn in range(12):
            before = {node: copy.document.replica.heads() for node, copy in self.copies.items()}
            self.heal()
            for node in CLUSTER_NODES:
                self.reconsider(node)
            self.heal()
            for node in CLUSTER_NODES:
                for slot in slots:
                    self.state_change(node, slot, state=PromiseState.HEALTHY, yielding=False)
            self.heal()
            for slot in slots:
                if not self.holders(slot):
                    self.claim(CLUSTER_NODES[0], slot)
            if before == {node: copy.document.replica.heads() for node, copy in self.copies.items()}:
                return turn
        raise AssertionError("the cluster does not converge")


SLOTS = {"web/1": None, "web/2": None}
steps = st.lists(
    st.tuples(
        st.sampled_from(["claim", "health", "reconsider", "gossip", "blind", "update", "yield"]),
        st.sampled_from(CLUSTER_NODES),
        st.sampled_from(CLUSTER_NODES),
        st.sampled_from(sorted(SLOTS)),
    ),
    min_size=4,
    max_size=40,
)


def play(cluster: ModelCluster, step: str, node: NodeId, other: NodeId, slot: Slot, rng: random.Random) -> None:
    match step:
        case "claim":
            cluster.claim(node, slot)
        case "health":
            cluster.state_change(node, slot, state=rng.choice([PromiseState.HEALTHY, PromiseState.HEALTHY, FAILING]))
        case "reconsider":
            cluster.reconsider(node)
        case "gossip":
            cluster.gossip(node, other, rng)
        case "blind":
            cluster.alive[node] = frozenset(rng.sample(CLUSTER_NODES, rng.randint(0, len(CLUSTER_NODES)))) | {node}
        case "update":
            doc_state = cluster.copies[node].state
            generation = Generation(G1.instance, doc_state.clock + 1, node)
            draft = cluster.copies[node].draft()
            draft.deploy(generation, spec(service(replicas=2, image=f"shop/web:{doc_state.clock}")))
            cluster.copies[node].write(draft)
            cluster.state_change(node, slot, generation=generation, state=STARTING)
        case "yield":
            cluster.state_change(node, slot, state=FAILING, yielding=True)


@given(steps, st.randoms(use_true_random=False))
@example([(step, node, A, "web/1") for step in ("claim", "update") for node in CLUSTER_NODES[:2]], random.Random(0))
def test_every_slot_ends_up_with_exactly_one_holder_after_any_history(
    history: list[tuple[str, NodeId, NodeId, Slot]], rng: random.Random
) -> None:
    cluster = ModelCluster(TWO)
    for step in history:
        play(cluster, *step, rng)
    cluster.settle(SLOTS)
    assert [len(cluster.holders(slot)) for slot in SLOTS] == [1, 1]


@given(steps, st.randoms(use_true_random=False))
def test_the_last_holder_of_a_slot_never_withdraws_under_any_views(
    history: list[tuple[str, NodeId, NodeId, Slot]], rng: random.Random
) -> None:
    """Yielding is excluded: a yielding node reports that the slot has failed, so the failure causes any gap."""
    cluster = ModelCluster(TWO)
    for step in history:
        if step[0] == "yield":
            continue
        held = {slot for slot in SLOTS if cluster.holders(slot)}
        play(cluster, *step, rng)
        assert held <= {slot for slot in SLOTS if cluster.holders(slot)}


@given(
    claims,
    st.lists(health, min_size=4, max_size=4),
    st.lists(st.sampled_from([G1, G2]), min_size=4, max_size=4),
    st.data(),
)
def test_holders_with_stale_views_of_each_other_never_all_withdraw(
    lamports: list[int], states: list[PromiseState], generations: list[Generation], data: st.DataObject
) -> None:
    """Each node sees any earlier version of the other promises: a lower generation, any health, or no promise."""
    specs = {G1: spec(), G2: spec(service(image="shop/web:2"))}
    now = [
        promise(node, lamport=lamport, generation=generation, state=condition)
        for node, lamport, generation, condition in zip(CLUSTER_NODES, lamports, generations, states, strict=True)
    ]
    staying = []
    for mine in now:
        seen = [mine]
        for other in now:
            if other.node == mine.node or data.draw(st.booleans()):
                continue
            earlier = data.draw(st.sampled_from([G1, other.generation]))
            seen.append(replace(other, generation=earlier, state=data.draw(health)))
        doc_state = state(*seen, specs=specs, members=members(*CLUSTER_NODES))
        alive = data.draw(st.sets(st.sampled_from(CLUSTER_NODES)))
        if reason_to_withdraw(doc_state, view(mine.node, alive), mine) is None:
            staying.append(mine.node)
    assert staying


@given(st.lists(st.tuples(st.booleans(), health, st.booleans(), st.booleans()), min_size=1, max_size=25))
def test_a_yielding_node_and_its_replacement_never_both_withdraw(
    updates: list[tuple[bool, PromiseState, bool, bool]],
) -> None:
    """A yields permanently and B replaces it. From then on, each may see any stale version of the other's promise."""
    yielding = promise(A, yielding=True)
    replacement = promise(B, lamport=2, state=STARTING, instead_of=(A,))
    seen_of_a, seen_of_b = yielding, replacement
    for changes_a, condition, is_delivered, evaluates in updates:
        if changes_a:
            yielding = replace(yielding, state=condition)
        else:
            replacement = replace(replacement, state=condition)
        if is_delivered:
            seen_of_a, seen_of_b = (yielding, seen_of_b) if changes_a else (seen_of_a, replacement)
        if evaluates:
            a_goes = reason_to_withdraw(state(yielding, seen_of_b), view(A), yielding)
            b_goes = reason_to_withdraw(state(seen_of_a, replacement), view(B), replacement)
            assert b_goes is None
            assert a_goes in (None, Withdrawal("handed over to another node", B))


@given(st.lists(st.tuples(st.sampled_from(CLUSTER_NODES), health), max_size=30), claims)
def test_flapping_health_does_not_move_a_slot_back_and_forth(
    flaps: list[tuple[NodeId, PromiseState]], lamports: list[int]
) -> None:
    """However the health of all holders flaps, each withdraws at most once and the winner never does."""
    cluster = ModelCluster(spec())
    for node, lamport in zip(CLUSTER_NODES, lamports, strict=True):
        cluster.write_promise(promise(node, lamport=lamport))
    winner = CLUSTER_NODES[lamports.index(1)]
    for node, condition in flaps:
        cluster.state_change(node, "web/1", state=condition)
        merge_all(list(cluster.copies.values()))
        for other in CLUSTER_NODES:
            cluster.reconsider(other)
            cluster.claim(other, "web/1")
        assert winner in cluster.holders("web/1")
    assert cluster.withdrawals <= len(CLUSTER_NODES) - 1


def test_only_the_first_unassigned_slots_of_a_huge_service_are_evaluated_but_all_are_wanted() -> None:
    many = state(promise(A, "web/1"), promise(B, "web/9000"), specs={G1: spec(service(replicas=10_000))})
    assert current_slots(many, view()) == (*(f"web/{index}" for index in range(1, UNASSIGNED_MAX + 2)), "web/9000")
    asked = ("web/0", "web/01", "web/10000", "web/10001", "db/1")
    assert [slot for slot in asked if is_wanted(many, view(), slot)] == ["web/10000"]
