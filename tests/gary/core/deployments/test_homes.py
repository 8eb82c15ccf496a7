"""Tests of where a slot with data may start (its home node), for any state of the document."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.documents.members import DocumentMember, MemberRole
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.assignment import Withdrawal, reason_not_to_start, reason_to_withdraw
from gary.core.deployments.volumes.claims import GUESSED_TURN, HomeRecord, order
from gary.core.deployments.volumes.home_nodes import (
    demoted_home,
    group_of,
    home_of,
    places,
    slots_on_same_host,
    slots_with_leftover_data,
)
from gary.model.identity import NodeId, Slot
from gary.spec import Mount, MountType, Partition
from tests.gary.facts import G1, A, B, C, D, claims, members, promise, service, spec, state, view

DATA = Mount(MountType.VOLUME, "data", "/data")


def home(node: NodeId, slot: Slot = "db/1", *, turn: int = 0, since: int = 1) -> HomeRecord:
    return HomeRecord(node, slot, turn, since, ("data",), f"host-{node[-1]}")


def db_state(*promises: Any, homes: tuple[HomeRecord, ...] = (), moves=(), **service_: Any) -> State:
    db = service("db", **{"mounts": (DATA,), "partition": Partition.HOLD, **service_})
    return state(*promises, specs={G1: spec(db)}, homes=homes, moves=moves, format=2)


def test_a_slot_without_a_home_may_start_anywhere() -> None:
    assert places(db_state(), view(), "db/1") == frozenset()


def test_a_slot_starts_only_on_its_home_node_even_if_that_is_forgotten_and_another_node_promises_it() -> None:
    known = db_state(promise(B, "db/1"), homes=(home(D),))
    assert D not in members(A, B, C)
    assert home_of(known, "db/1") == D
    assert places(known, view(), "db/1") == {D}


def test_of_two_nodes_with_data_the_one_that_started_first_is_the_home() -> None:
    assert home_of(db_state(homes=(home(A, since=7), home(B, since=3))), "db/1") == B


def test_an_operator_move_overrides_earlier_homes_but_not_later_ones() -> None:
    homes = (home(A), home(B, turn=1))
    assert home_of(db_state(homes=homes[:1], moves=(order("db/1", 1, ""),)), "db/1") == ""
    assert home_of(db_state(homes=homes[:1], moves=(order("db/1", 1, C),)), "db/1") == C
    assert home_of(db_state(homes=homes, moves=(order("db/1", 1, C),)), "db/1") == B


def test_a_node_that_has_run_the_slot_is_its_home_before_it_records_that() -> None:
    starting = promise(B, "db/1", state=PromiseState.STARTING)
    assert home_of(db_state(starting), "db/1") == ""
    assert home_of(db_state(promise(B, "db/1")), "db/1") == B


def test_a_slot_without_a_home_starts_only_on_hosts_that_advertise_earlier_data() -> None:
    assert places(db_state(), view(owners=frozenset({D})), "db/1") == {D}
    assert places(db_state(homes=(home(A),)), view(owners=frozenset({D})), "db/1") == {A}
    assert places(db_state(moves=(order("db/1", 1, ""),)), view(owners=frozenset({D})), "db/1") == frozenset()


def test_a_slot_without_a_home_starts_on_the_host_of_the_slots_that_share_its_data() -> None:
    services = (
        service("db", mounts=(DATA,), partition=Partition.HOLD),
        service("worker", mounts=(DATA,), partition=Partition.HOLD, replicas=2),
    )
    known = state(specs={G1: spec(*services)}, homes=(home(C),), format=2)
    assert places(known, view(), "worker/2") == {C}


def test_several_replicas_spread_in_as_many_groups_as_the_smallest_service_has_replicas() -> None:
    services = (
        service("db", mounts=(DATA,), partition=Partition.HOLD, replicas=2),
        service("worker", mounts=(DATA,), partition=Partition.HOLD, replicas=3),
    )
    known = state(specs={G1: spec(*services)}, format=2)
    assert slots_on_same_host(known, "db/1") == ("worker/1", "worker/3")
    assert slots_on_same_host(known, "worker/2") == ("db/2",)
    groups = {slot: group_of(known, slot) for slot in ("db/1", "db/2", "worker/1", "worker/2", "worker/3")}
    assert groups == {"db/1": "db/1", "db/2": "db/2", "worker/1": "db/1", "worker/2": "db/2", "worker/3": "db/1"}


def test_replicas_that_share_their_data_are_one_group() -> None:
    known = db_state(replicas=3, share_data=True)
    assert slots_on_same_host(known, "db/2") == ("db/1", "db/3")
    assert slots_on_same_host(db_state(replicas=3), "db/2") == ()


def test_the_data_of_a_renamed_service_is_found_by_its_volume() -> None:
    assert places(db_state(homes=(home(C, "database/1"),)), view(), "db/1") == {C}


def test_a_slot_is_not_restarted_on_a_second_copy_of_the_data_even_if_its_home_is_down() -> None:
    mine = promise(A, "db/1")
    known = db_state(mine, promise(D, "db/1"), homes=(home(A, since=7), home(D, since=3)))
    assert reason_not_to_start(known, view(), mine) == Withdrawal("the replica's data is on another node", D)
    assert reason_not_to_start(known, view(), promise(D, "db/1")) is None
    assert reason_not_to_start(db_state(mine, homes=(home(D),), moves=(order("db/1", 1, ""),)), view(), mine) is None


def test_a_reader_starts_only_on_the_home_node_of_the_writer_even_if_that_is_down() -> None:
    reads = service("backup", mounts=(replace(DATA, read_only=True),))
    services = {G1: spec(service("db", mounts=(DATA,), partition=Partition.HOLD), reads)}
    known = state(specs=services, homes=(home(D),), format=2)
    assert reason_not_to_start(known, view(), promise(A, "backup/1")) == Withdrawal(
        "the replica's data is on another node", D
    )
    assert reason_not_to_start(known, view(), promise(D, "backup/1")) is None
    assert reason_not_to_start(replace(known, volume_claims=()), view(), promise(A, "backup/1")) is None


def test_of_two_readers_the_one_on_the_home_node_of_the_writer_stays() -> None:
    reads = service("backup", mounts=(replace(DATA, read_only=True),))
    services = {G1: spec(service("db", mounts=(DATA,), partition=Partition.HOLD), reads)}
    away, at_home = promise(A, "backup/1", lamport=1), promise(B, "backup/1", lamport=2)
    known = state(away, at_home, specs=services, homes=(home(B),), format=2)
    assert reason_to_withdraw(known, view(B), at_home) is None
    assert reason_to_withdraw(known, view(A), away) == Withdrawal("the replica runs on another node", B)


def test_a_node_without_data_ranks_itself_after_the_nodes_with_data() -> None:
    known = db_state(homes=(home(A, since=3), home(B, since=7)))
    given = demoted_home(known, A, "db/1")
    assert given is not None
    assert home_of(replace(known, volume_claims=claims(home(A, since=3), given, home(B, since=7))), "db/1") == B
    assert demoted_home(db_state(homes=(home(A),)), A, "db/1") is None
    assert demoted_home(db_state(homes=(home(A, turn=1), home(B)), moves=(order("db/1", 1, A),)), A, "db/1") is None


@given(st.data())
def test_at_least_one_node_with_data_starts_the_slot_under_any_views(data: st.DataObject) -> None:
    times = st.tuples(st.integers(0, 2), st.integers(0, 2))
    homes = [home(node, turn=turn, since=since) for node in (A, B, C) for turn, since in [data.draw(times)]]
    known = {one.node: (one, *data.draw(st.sets(st.sampled_from(homes)))) for one in homes}
    starting = [
        node
        for node in known
        if reason_not_to_start(db_state(homes=tuple(known[node])), view(), promise(node, "db/1")) is None
    ]
    assert starting


def test_a_guessed_home_counts_only_after_all_hosts_with_earlier_data_have_reported() -> None:
    remembered = db_state(moves=(order("db/1", GUESSED_TURN, C),))
    assert places(remembered, view(owners=frozenset({D})), "db/1") == {D}
    assert places(remembered, view(), "db/1") == {C}
    ordered = db_state(moves=(order("db/1", 1, C),))
    assert places(ordered, view(owners=frozenset({D})), "db/1") == {C}


def test_a_host_with_unidentified_data_may_have_the_data_of_slots_without_a_home() -> None:
    owner = {D: DocumentMember(MemberRole.INVITED, A, is_unheard=True)}
    known = replace(db_state(homes=(home(A),), replicas=2), members=owner)
    assert slots_with_leftover_data(known, D) == ("db/2",)
    assert slots_with_leftover_data(known, B) == ()
    assert slots_with_leftover_data(replace(known, volume_claims=claims(home(D))), D) == ()
