"""The cluster as one node sees it: what is told of whom, when, and who counts as alive, missing or draining."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

import pytest

from gary.core.advertisements import Profile
from gary.core.advertising import Advertising, Settings
from gary.core.cluster import Cluster, NodeChange
from gary.core.engines import Engines
from gary.core.retained_data import RetainedData
from gary.core.trust.keys import KeyPair
from gary.core.upgrade import Upgrade
from gary.identity import NodeId
from gary.spec import Mode
from gary.storage.base import Stored
from gossip import Status
from tests.gary.core.trust.standings import standing_of
from tests.gary.facts import G1, A, B, C, D, room, service, spec, state
from tests.gossip.harness import make_swim

ALIVE, SUSPECT, DEAD, LEFT = Status.ALIVE, Status.SUSPECT, Status.DEAD, Status.LEFT


def profile(node: NodeId, name: str, **fields: object) -> Profile:
    return Profile(name, b"", room(node, **fields), 4.0, 1 << 30, 0, 100, "")


@dataclass
class Seen:
    """What node A sees; ``advertising`` is its own."""

    told: list[str] = field(default_factory=list)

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
            Upgrade(Stored(), is_founded=True),
            RetainedData({}),
        )
        self.cluster = Cluster(
            A, 1, make_swim(node=A), engines, self.advertising, lambda kind, message: self.told.append(message)
        )
        self.cluster.start((B,), (), 10.0)
        self._statuses: dict[NodeId, Status] = {}

    def news(self, node: NodeId, status: Status, now: float, epoch: int = 1) -> NodeChange:
        change = self.cluster.update(node, status, epoch, now)
        self.cluster.log_status_change(node, status, self._statuses.get(node))
        self._statuses[node] = status
        return change


def test_only_coming_going_and_restarting_are_a_change() -> None:
    seen = Seen()
    assert seen.news(B, ALIVE, 11.0) is NodeChange.CAME
    assert seen.news(B, SUSPECT, 12.0) is NodeChange.NONE
    assert seen.news(B, ALIVE, 13.0) is NodeChange.NONE
    assert seen.news(B, ALIVE, 14.0, epoch=2) is NodeChange.CAME
    assert dict(seen.cluster.alive.items()) == {A: 1, B: 2}
    assert seen.news(B, DEAD, 15.0) is NodeChange.WENT
    assert seen.news(B, LEFT, 16.0) is NodeChange.NONE
    assert dict(seen.cluster.alive.items()) == {A: 1}


def test_a_node_is_missing_since_it_went_or_since_this_one_started() -> None:
    seen = Seen()
    assert seen.cluster.missing_since(B) == seen.cluster.missing_since(C) == 10.0
    seen.news(B, ALIVE, 11.0)
    seen.news(B, DEAD, 20.0)
    seen.news(B, DEAD, 30.0)
    assert seen.cluster.missing_since(B) == 20.0


def test_who_is_awaited_and_given_up_is_missing_from_then_on() -> None:
    seen = Seen()
    seen.news(B, ALIVE, 11.0)
    seen.news(B, DEAD, 20.0)
    seen.cluster.wait_for(B)
    assert seen.cluster.awaited == seen.cluster.view(state()).awaited == {B}
    assert seen.cluster.missing_since(B) == 20.0
    seen.cluster.give_up(B, 50.0)
    assert not seen.cluster.awaited
    assert seen.cluster.given_up == {B}
    assert seen.cluster.missing_since(B) == 50.0
    seen.news(B, ALIVE, 60.0, epoch=2)
    assert seen.cluster.given_up == frozenset()


@pytest.mark.parametrize("status", [ALIVE, SUSPECT, LEFT, None])
def test_nobody_waits_for_who_is_back_or_out(status: Status | None) -> None:
    seen = Seen()
    seen.news(B, DEAD, 20.0)
    seen.cluster.wait_for(B)
    if status is None:
        seen.cluster.expel(B)
    else:
        seen.news(B, status, 21.0, epoch=2)
    assert seen.cluster.awaited == frozenset()


def test_who_goes_after_this_ones_restart_did_not_vanish_with_all_that_were_there_before() -> None:
    seen = Seen()
    seen.cluster.start((B, C, D), (), 10.0)
    assert seen.cluster.vanished_with(B) == {B, C, D}
    seen.news(B, ALIVE, 11.0)
    assert seen.cluster.vanished_with(C) == {B, C, D}, "the others may return one after the other"
    seen.news(C, ALIVE, 11.0)
    seen.news(B, DEAD, 13.0)
    assert seen.cluster.vanished_with(B) == {B}
    seen.news(C, DEAD, 14.0)
    assert seen.cluster.vanished_with(B) == {B, C}


def test_who_is_forgotten_leaves_nothing_behind_unless_it_is_out_for_ever() -> None:
    seen = Seen()
    for node in (B, C):
        seen.news(node, ALIVE, 11.0)
        seen.news(node, LEFT, 12.0)
    seen.cluster.expel(C)
    for node in (B, C):
        seen.cluster.forget(node)
    assert seen.cluster.left == seen.cluster.expelled == {C}


def test_who_is_forgotten_before_it_has_introduced_itself_is_not_told_of_any_more() -> None:
    seen = Seen()
    seen.news(B, ALIVE, 11.0)
    seen.cluster.forget(B)
    seen.cluster.update_profile(B, profile(B, "rack1-b"))
    assert seen.told == []


@pytest.mark.parametrize("is_introduced_first", [True, False])
def test_a_node_that_came_is_told_of_once_and_by_its_name(is_introduced_first: bool) -> None:
    seen = Seen()
    if is_introduced_first:
        seen.cluster.update_profile(B, profile(B, "rack1-b"))
    seen.news(B, ALIVE, 11.0)
    seen.cluster.update_profile(B, profile(B, "rack1-b"))
    seen.news(B, SUSPECT, 12.0)
    seen.news(B, ALIVE, 13.0)
    seen.news(B, DEAD, 14.0)
    assert seen.told == ["node rack1-b is alive", "node rack1-b is dead"]


def test_a_node_that_went_before_it_introduced_itself_is_told_of_by_its_id() -> None:
    seen = Seen()
    seen.news(B, ALIVE, 11.0)
    seen.news(B, DEAD, 12.0)
    seen.cluster.update_profile(B, profile(B, "rack1-b"))
    assert seen.told == [f"node {B[:8]} is dead"]


def test_only_another_room_is_news_and_draining_is_seen_by_both_sides() -> None:
    seen = Seen()
    seen.news(B, ALIVE, 11.0)
    assert seen.cluster.update_profile(B, profile(B, "b"))
    assert not seen.cluster.update_profile(B, replace(profile(B, "b"), containers=7))
    assert seen.cluster.update_profile(B, profile(B, "b", accepting=False))
    assert seen.cluster.view(state()).draining == {B}
    seen.advertising.is_draining = True
    assert seen.cluster.view(state()).draining == {A, B}
    seen.cluster.update_profile(B, profile(B, "b"))
    assert seen.cluster.view(state()).draining == {A}
    seen.cluster.update_profile(B, profile(B, "b", accepting=False))
    seen.cluster.forget(B)
    assert seen.cluster.view(state()).draining == {A}
    assert seen.cluster.advertised(B) is None


def test_a_global_service_is_for_nodes_that_introduced_themselves_and_have_an_engine_for_it() -> None:
    seen = Seen()
    everywhere = state(specs={G1: spec(service(mode=Mode.GLOBAL))})
    for node in (B, C):
        seen.news(node, ALIVE, 11.0)
    assert seen.cluster.view(everywhere).eligible == {"web": ()}
    seen.cluster.update_profile(B, profile(B, "b"))
    seen.cluster.update_profile(C, profile(C, "c", runtimes=("process",)))
    assert seen.cluster.view(everywhere).eligible == {"web": (B,)}
