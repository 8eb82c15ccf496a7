"""Tests that rolling updates follow a fixed order, respect their parallelism even with stale state, and finish."""

from __future__ import annotations

import random
from dataclasses import dataclass, field, replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.updates.replica_order import is_done, obstacle, waits_for
from gary.model.identity import NodeId, Slot
from gary.spec import Constraint, Port, Resources, RuntimeName, Service
from tests.gary.facts import G1, G2, G3, NODES, D, promise, room, service, spec, state, view

STARTING, FAILING = PromiseState.STARTING, PromiseState.FAILING
OLD, NEW = "shop/web:1", "shop/web:2"
RUNNERS = NODES[:3]


def slots(count: int) -> list[Slot]:
    return [f"web/{number}" for number in range(1, count + 1)]


def updated(*promises: Promise, replicas: int, parallelism: int, **fields: object) -> State:
    def with_image(image: str) -> Service:
        return service(image=image, replicas=replicas, update_parallelism=parallelism)

    return state(*promises, specs={G1: spec(with_image(OLD)), G2: spec(with_image(NEW))}, **fields)


def waiting(doc_state: State) -> list[Slot]:
    """Return the slots that wait for other slots, given an up-to-date state."""
    return [mine.slot for mine in doc_state.promises if waits_for(doc_state, view(), mine)]


@pytest.mark.parametrize(("parallelism", "moving"), [(1, 1), (2, 2), (5, 4), (0, 4)])
def test_the_first_slots_update_at_once_and_the_others_wait(parallelism: int, moving: int) -> None:
    kept = [promise(NODES[0], slot) for slot in slots(4)]
    assert waiting(updated(*kept, replicas=4, parallelism=parallelism)) == slots(4)[moving:]


def test_a_slot_names_the_slots_that_it_waits_for() -> None:
    kept = [promise(NODES[0], slot) for slot in slots(3)]
    assert waits_for(updated(*kept, replicas=3, parallelism=1), view(), kept[2]) == ("web/1", "web/2")


def test_a_slot_that_was_once_healthy_at_the_new_generation_never_blocks_the_next() -> None:
    first = promise(NODES[0], "web/1", generation=G2, once_healthy=True)
    second = promise(NODES[1], "web/2")
    for condition in PromiseState:
        doc_state = updated(replace(first, state=condition), second, replicas=2, parallelism=1)
        assert is_done(doc_state, view(), "web/1")
        assert waits_for(doc_state, view(), second) == ()
    starting = replace(first, once_healthy=False, state=STARTING)
    assert waits_for(updated(starting, second, replicas=2, parallelism=1), view(), second) == ("web/1",)


@pytest.mark.parametrize("moved", [{}, {"generation": G2, "state": STARTING, "once_healthy": False}])
def test_an_update_on_the_other_side_of_a_partition_does_not_let_all_slots_stop_at_once(moved):
    ended = promise(NODES[1], "web/1", generation=G2, once_healthy=True, state=PromiseState.WITHDRAWN)
    first, second = promise(NODES[0], "web/1", **moved), promise(NODES[0], "web/2")
    assert waits_for(updated(ended, first, second, replicas=2, parallelism=1), view(), second) == ("web/1",)


def test_an_unhealthy_slot_updates_at_once() -> None:
    kept = [promise(NODES[0], "web/1"), promise(NODES[0], "web/2", state=FAILING)]
    assert waiting(updated(*kept, replicas=2, parallelism=1)) == []


def test_an_unchanged_service_is_not_updated_and_blocks_no_slot() -> None:
    both = [service("db", replicas=3), service("web", replicas=2)]
    specs = {G1: spec(*both), G2: spec(both[0], service("web", replicas=2, image=NEW))}
    kept = [promise(NODES[0], slot) for slot in ("db/1", "db/2", "web/1", "web/2")]
    doc_state = state(*kept, specs=specs)
    assert doc_state.versions.is_current(kept[1])
    assert [waits_for(doc_state, view(), mine) for mine in kept] == [(), (), (), ("web/1",)]


def test_an_unassigned_predecessor_counts_against_parallelism_but_does_not_block() -> None:
    kept = [promise(NODES[0], slot) for slot in slots(6)[2:]]
    lost = promise(D, "web/2")
    assert waiting(updated(lost, *kept, replicas=6, parallelism=4)) == ["web/5", "web/6"]
    assert waiting(updated(lost, *kept, replicas=6, parallelism=1)) == ["web/4", "web/5", "web/6"]


def test_a_second_update_during_the_first_restarts_the_order() -> None:
    third = "shop/web:3"
    images = {G1: OLD, G2: NEW, G3: third}
    specs = {generation: spec(service(image=image, replicas=3)) for generation, image in images.items()}
    kept = [promise(NODES[0], "web/1", generation=G2, once_healthy=True), promise(NODES[0], "web/2")]
    doc_state = state(*kept, specs=specs)
    assert [waits_for(doc_state, view(), mine) for mine in kept] == [(), ("web/1",)]


@dataclass
class Update:
    """A rolling update in which nodes act on stale state. ``truth`` is the up-to-date state."""

    replicas: int
    parallelism: int
    rng: random.Random
    unplaced: frozenset[Slot]
    history: list[State] = field(default_factory=list)
    known: dict[NodeId, int] = field(default_factory=dict)
    moving: set[Slot] = field(default_factory=set)
    moved: list[Slot] = field(default_factory=list)

    def begin(self) -> None:
        kept = [
            promise(RUNNERS[place % 3], slot)
            for place, slot in enumerate(slots(self.replicas))
            if slot not in self.unplaced
        ]
        self.history.append(updated(*kept, replicas=self.replicas, parallelism=self.parallelism))
        self.known = dict.fromkeys(RUNNERS, 0)

    @property
    def truth(self) -> State:
        return self.history[-1]

    def write_promise(self, promised: Promise) -> None:
        others = [p for p in self.truth.promises if (p.node, p.slot) != (promised.node, promised.slot)]
        merged = updated(*others, promised, replicas=self.replicas, parallelism=self.parallelism)
        self.history.append(merged)

    def seen_by(self, node: NodeId) -> State:
        """Return the node's own current promises and a stale version of the others, which never goes backwards."""
        old = self.history[self.known[node]]
        mine = self.truth.promises_of(node)
        others = [p for p in old.promises if p.node != node]
        return updated(*mine, *others, replicas=self.replicas, parallelism=self.parallelism)

    def act(self, node: NodeId) -> None:
        doc_state = self.seen_by(node)
        for mine in self.truth.promises_of(node):
            if not self.truth.versions.is_current(mine) and not waits_for(doc_state, view(node), mine):
                if mine.state is PromiseState.HEALTHY:
                    self.moving.add(mine.slot)
                self.moved.append(mine.slot)
                self.write_promise(replace(mine, generation=G2, state=STARTING))
                doc_state = self.seen_by(node)

    def step(self) -> None:
        node = self.rng.choice(RUNNERS)
        match self.rng.randrange(4):
            case 0:
                self.known[node] = self.rng.randint(self.known[node], len(self.history) - 1)
            case 1:
                self.act(node)
            case 2:
                started = [p for p in self.truth.promises if p.state is STARTING]
                if started:
                    ready = self.rng.choice(started)
                    self.moving.discard(ready.slot)
                    self.write_promise(replace(ready, state=PromiseState.HEALTHY, once_healthy=True))
            case 3:
                flapping = self.rng.choice(self.truth.promises)
                if flapping.state is not STARTING and flapping.slot not in self.moving:
                    self.write_promise(replace(flapping, state=self.rng.choice([FAILING, PromiseState.HEALTHY])))


@given(st.randoms(use_true_random=False), st.integers(1, 3), st.integers(2, 7), st.sets(st.integers(1, 7), max_size=3))
def test_parallelism_holds_with_stale_state_and_every_slot_is_updated(
    rng: random.Random, parallelism: int, replicas: int, absent: set[int]
) -> None:
    unplaced = frozenset(f"web/{number}" for number in absent) & frozenset(slots(replicas))
    if len(unplaced) == replicas:
        return
    update = Update(replicas, parallelism, rng, unplaced)
    update.begin()
    for _ in range(60):
        update.step()
        assert len(update.moving) <= parallelism
    for _ in range(6 * replicas):
        update.known = dict.fromkeys(RUNNERS, len(update.history) - 1)
        for node in RUNNERS:
            update.act(node)
            assert len(update.moving) <= parallelism
        for starting in [p for p in update.truth.promises if p.state is STARTING]:
            update.moving.discard(starting.slot)
            update.write_promise(replace(starting, state=PromiseState.HEALTHY, once_healthy=True))
    assert all(update.truth.versions.is_current(p) for p in update.truth.promises)
    assert sorted(update.moved) == sorted(set(slots(replicas)) - unplaced)


@given(st.lists(st.tuples(st.booleans(), st.booleans()), min_size=2, max_size=6), st.integers(0, 4), st.integers(0, 5))
def test_learning_that_a_predecessor_is_done_never_blocks_a_slot(
    predecessors: list[tuple[bool, bool]], parallelism: int, learned: int
) -> None:
    """A node that knows less never updates earlier than a node that knows more."""
    count = len(predecessors) + 1
    kept = [
        promise(RUNNERS[place % 3], slot, generation=G2 if moved else G1, once_healthy=moved and done)
        for place, (slot, (moved, done)) in enumerate(zip(slots(count), predecessors, strict=False))
    ]
    mine = promise(RUNNERS[0], f"web/{count}")
    less = updated(*kept, mine, replicas=count, parallelism=parallelism)
    place = learned % len(kept)
    news = [*kept[:place], replace(kept[place], generation=G2, once_healthy=True), *kept[place + 1 :]]
    more = updated(*news, mine, replicas=count, parallelism=parallelism)
    assert waits_for(less, view(), mine) or not waits_for(more, view(), mine)


def test_a_returning_slot_waits_for_a_later_slot_that_is_already_updating() -> None:
    back = promise(NODES[0], "web/1")
    later = promise(NODES[1], "web/2", generation=G2, state=STARTING, once_healthy=False)
    untouched = promise(NODES[2], "web/3")
    doc_state = updated(back, later, untouched, replicas=3, parallelism=1)
    assert waits_for(doc_state, view(), back) == ("web/2",)
    assert waits_for(updated(back, later, untouched, replicas=3, parallelism=2), view(), back) == ()
    healthy = replace(later, state=PromiseState.HEALTHY, once_healthy=True)
    assert waits_for(updated(back, healthy, untouched, replicas=3, parallelism=1), view(), back) == ()


def test_a_slot_waits_for_a_later_slot_that_the_previous_update_has_taken_down() -> None:
    first = promise(NODES[0], "web/1")
    later = promise(NODES[0], "web/2", state=STARTING, once_healthy=False)
    assert waiting(updated(first, later, replicas=2, parallelism=1)) == ["web/1"]
    assert waiting(updated(first, later, replicas=2, parallelism=2)) == []
    assert waiting(updated(first, replace(later, yielding=True), replicas=2, parallelism=1)) == []


# Obstacles that keep the old container running


NGINX, BOTH = (Port(80, host=80),), (Port(80, host=80), Port(443, host=443))


@pytest.mark.parametrize(
    ("before", "after", "taken", "why"),
    [
        ({}, {"ports": NGINX}, {80}, "host port 80/tcp is already in use"),
        ({}, {"ports": NGINX}, {443}, None),
        ({"ports": NGINX}, {"ports": NGINX}, {80}, None),
        ({"ports": NGINX}, {"ports": BOTH}, {80, 443}, "host port 443/tcp is already in use"),
        ({}, {"ports": (Port(53, "udp", 53),)}, {53}, None),
        ({}, {"ports": (Port(53, host=53, host_ip="10.0.0.1"),)}, {53}, None),
        ({}, {"constraints": (Constraint("node.hostname", True, "elsewhere"),)}, set(), None),
        ({}, {"runtime": RuntimeName.PROCESS}, set(), "the process runtime is not available"),
        ({}, {"resources": Resources(reserve_cpus=3.0)}, set(), "not enough CPU"),
        ({"resources": Resources(reserve_cpus=2.0)}, {"resources": Resources(reserve_cpus=3.0)}, set(), None),
    ],
)
def test_a_host_must_provide_only_what_the_new_version_needs_beyond_the_old_one(
    before: dict[str, Any], after: dict[str, Any], taken: set[int], why: str | None
) -> None:
    spare = room(free_cpus=1.0, free_containers=0, accepting=False)
    assert obstacle(service(**before), service(**after), spare, taken) == why


def test_an_overcommitted_host_can_still_be_updated() -> None:
    spare = room(free_cpus=-1.0, free_memory_bytes=-1)
    assert obstacle(service(image=OLD), service(image=NEW), spare, ()) is None
