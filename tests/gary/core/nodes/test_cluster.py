"""Tests of one node's view of the cluster: which nodes are alive, missing or draining, and the events it logs."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

import pytest

from gary.core.access.trust.keys import KeyPair
from gary.core.clock import Clock
from gary.core.host.conditions import Conditions
from gary.core.host.engines import Engines
from gary.core.nodes.advertising import Advertising, Settings
from gary.core.nodes.cluster import Cluster, NodeChange
from gary.core.nodes.node_profile import Profile
from gary.core.volumes.retained_data import RetainedData
from gary.model.identity import NodeId
from gary.spec import Mode
from gossip import Status
from tests.gary.core.access.trust.standings import standing_of
from tests.gary.facts import G1, A, B, C, D, room, service, spec, state
from tests.gossip.harness import make_swim

ALIVE, SUSPECT, DEAD, LEFT = Status.ALIVE, Status.SUSPECT, Status.DEAD, Status.LEFT


def profile(node: NodeId, name: str, **fields: object) -> Profile:
    return Profile(name, b"", room(node, **fields), 4.0, 1 << 30, 0, 100, "")


@dataclass
class Observer:
    """Node A's view of the cluster. ``advertising`` is A's own, and ``logged`` collects its event messages."""

    logged: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        engines = Engines((), lambda: 1, lambda effects: None, lambda kind, message: None)
        settings, standing = Settings("a", {}), standing_of(KeyPair(b"a" * 32))
        self.advertising = Advertising(
            A,
            b"",
            standing,
            settings,
            engines,
            {},
            lambda advertisement: None,
            lambda effects: None,
            RetainedData({}),
            Conditions(Clock(lambda effects: None, lambda: 1), lambda: None),
        )
        self.cluster = Cluster(
            A,
            1,
            make_swim(node=A),
            engines,
            self.advertising,
            lambda kind, message, node, status: self.logged.append(message),
            lambda node: node[:8],
        )
        self.cluster.start((B,), (), 10.0)
        self._statuses: dict[NodeId, Status] = {}

    def set_status(self, node: NodeId, status: Status, now: float, epoch: int = 1) -> NodeChange:
        change = self.cluster.update(node, status, epoch, now)
        self.cluster.log_status_change(node, status, self._statuses.get(node))
        self._statuses[node] = status
        return change


def test_only_joining_leaving_and_restarting_count_as_a_change() -> None:
    observer = Observer()
    assert observer.set_status(B, ALIVE, 11.0) is NodeChange.CAME
    assert observer.set_status(B, SUSPECT, 12.0) is NodeChange.NONE
    assert observer.set_status(B, ALIVE, 13.0) is NodeChange.NONE
    assert observer.set_status(B, ALIVE, 14.0, epoch=2) is NodeChange.CAME
    assert dict(observer.cluster.alive.items()) == {A: 1, B: 2}
    assert observer.set_status(B, DEAD, 15.0) is NodeChange.WENT
    assert observer.set_status(B, LEFT, 16.0) is NodeChange.NONE
    assert dict(observer.cluster.alive.items()) == {A: 1}


def test_a_node_is_missing_since_it_went_down_or_since_this_node_started() -> None:
    observer = Observer()
    assert observer.cluster.missing_since(B) == observer.cluster.missing_since(C) == 10.0
    observer.set_status(B, ALIVE, 11.0)
    observer.set_status(B, DEAD, 20.0)
    observer.set_status(B, DEAD, 30.0)
    assert observer.cluster.missing_since(B) == 20.0


def test_an_awaited_node_is_missing_from_the_moment_the_wait_ends() -> None:
    observer = Observer()
    observer.set_status(B, ALIVE, 11.0)
    observer.set_status(B, DEAD, 20.0)
    observer.cluster.wait_for(B)
    assert observer.cluster.awaited == observer.cluster.view(state()).awaited == {B}
    assert observer.cluster.missing_since(B) == 20.0
    observer.cluster.give_up(B, 50.0)
    assert not observer.cluster.awaited
    assert observer.cluster.given_up == {B}
    assert observer.cluster.missing_since(B) == 50.0
    observer.set_status(B, ALIVE, 60.0, epoch=2)
    assert observer.cluster.given_up == frozenset()


@pytest.mark.parametrize("status", [ALIVE, SUSPECT, LEFT, None])
def test_a_node_that_returns_leaves_or_is_expelled_is_no_longer_awaited(status: Status | None) -> None:
    observer = Observer()
    observer.set_status(B, DEAD, 20.0)
    observer.cluster.wait_for(B)
    if status is None:
        observer.cluster.expel(B)
    else:
        observer.set_status(B, status, 21.0, epoch=2)
    assert observer.cluster.awaited == frozenset()


def test_a_node_that_fails_after_our_restart_is_not_grouped_with_nodes_missing_since_then() -> None:
    observer = Observer()
    observer.cluster.start((B, C, D), (), 10.0)
    assert observer.cluster.vanished_with(B) == {B, C, D}
    observer.set_status(B, ALIVE, 11.0)
    assert observer.cluster.vanished_with(C) == {B, C, D}, "the others may return one after the other"
    observer.set_status(C, ALIVE, 11.0)
    observer.set_status(B, DEAD, 13.0)
    assert observer.cluster.vanished_with(B) == {B}
    observer.set_status(C, DEAD, 14.0)
    assert observer.cluster.vanished_with(B) == {B, C}


def test_a_forgotten_node_leaves_no_record_unless_it_was_expelled() -> None:
    observer = Observer()
    for node in (B, C):
        observer.set_status(node, ALIVE, 11.0)
        observer.set_status(node, LEFT, 12.0)
    observer.cluster.expel(C)
    for node in (B, C):
        observer.cluster.forget(node)
    assert observer.cluster.left == observer.cluster.expelled == {C}


def test_no_event_is_logged_for_a_node_forgotten_before_its_profile_arrived() -> None:
    observer = Observer()
    observer.set_status(B, ALIVE, 11.0)
    observer.cluster.forget(B)
    observer.cluster.update_profile(B, profile(B, "rack1-b"))
    assert observer.logged == []


@pytest.mark.parametrize("is_introduced_first", [True, False])
def test_a_new_node_is_logged_once_and_by_name(is_introduced_first: bool) -> None:
    observer = Observer()
    if is_introduced_first:
        observer.cluster.update_profile(B, profile(B, "rack1-b"))
    observer.set_status(B, ALIVE, 11.0)
    observer.cluster.update_profile(B, profile(B, "rack1-b"))
    observer.set_status(B, SUSPECT, 12.0)
    observer.set_status(B, ALIVE, 13.0)
    observer.set_status(B, DEAD, 14.0)
    assert observer.logged == ["node rack1-b is alive", "node rack1-b is dead"]


def test_a_node_that_dies_before_its_profile_arrives_is_logged_by_id() -> None:
    observer = Observer()
    observer.set_status(B, ALIVE, 11.0)
    observer.set_status(B, DEAD, 12.0)
    observer.cluster.update_profile(B, profile(B, "rack1-b"))
    assert observer.logged == [f"node {B[:8]} is dead"]


def test_only_changed_resources_count_as_a_change_and_draining_is_tracked_for_all_nodes() -> None:
    observer = Observer()
    observer.set_status(B, ALIVE, 11.0)
    assert observer.cluster.update_profile(B, profile(B, "b")) is NodeChange.OFFERS
    assert observer.cluster.update_profile(B, replace(profile(B, "b"), containers=7)) is NodeChange.NONE
    assert observer.cluster.update_profile(B, profile(B, "b", free_containers=3)) is NodeChange.CAPACITY
    assert observer.cluster.update_profile(B, profile(B, "b", accepting=False)) is NodeChange.OFFERS
    assert observer.cluster.view(state()).draining == {B}
    observer.advertising.is_leaving = True
    assert observer.cluster.view(state()).draining == {A, B}
    observer.cluster.update_profile(B, profile(B, "b"))
    assert observer.cluster.view(state()).draining == {A}
    observer.cluster.update_profile(B, profile(B, "b", accepting=False))
    observer.cluster.forget(B)
    assert observer.cluster.view(state()).draining == {A}
    assert observer.cluster.advertised(B) is None


def test_a_global_service_runs_on_nodes_with_a_profile_and_a_matching_engine() -> None:
    observer = Observer()
    everywhere = state(specs={G1: spec(service(mode=Mode.GLOBAL))})
    for node in (B, C):
        observer.set_status(node, ALIVE, 11.0)
    assert observer.cluster.view(everywhere).eligible == {"web": ()}
    observer.cluster.update_profile(B, profile(B, "b"))
    observer.cluster.update_profile(C, profile(C, "c", runtimes=("process",)))
    assert observer.cluster.view(everywhere).eligible == {"web": (B,)}
