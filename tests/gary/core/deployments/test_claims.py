"""Each volume has one winning claim, and every kind of data keeps its slot on its host by the same rules."""

from dataclasses import astuple, replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.documents.fact_values import pack, read_claims
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.scheduling.assignment import assignment_of
from gary.core.deployments.scheduling.faulty_hosts import is_movable
from gary.core.deployments.scheduling.handover import recorded_anonymous
from gary.core.deployments.volumes.claims import HomeRecord, VolumeClaim, adoption, claims_of, order
from gary.core.deployments.volumes.data_places import all_copies, tied_to_data, where
from gary.core.deployments.volumes.home_nodes import home_of
from gary.migration.facts import migrated_fact
from gary.spec import Mount, MountType, Partition
from tests.gary.facts import G1, NODES, A, B, C, Copy, claims, promise, service, spec, state, view

DB = service("db", mounts=(Mount(MountType.VOLUME, "data", "/data"),), partition=Partition.HOLD)
SMALL = st.integers(0, 3)
HOMES = st.builds(
    HomeRecord, st.sampled_from(NODES[:3]), st.just("db/1"), SMALL, SMALL, st.just(("data",)), st.just("")
)
ORDERS = st.builds(order, st.just("db/1"), SMALL, st.sampled_from([A, B, ""]))
RECORDS = st.lists(HOMES | ORDERS, min_size=1)


def with_records(*records):
    return state(specs={G1: spec(DB)}, homes=records)


@given(RECORDS, st.data())
def test_a_slot_and_its_volume_are_on_one_node_in_whatever_order_the_claims_arrive(records, data):
    known = with_records(*records)
    assert home_of(with_records(*data.draw(st.permutations(records))), "db/1") == home_of(known, "db/1")
    assert known.data.locations.nodes_of("db/1") <= {home_of(known, "db/1")}


@given(RECORDS)
def test_the_next_turn_wins_and_keeps_the_list_of_old_copies(records):
    before = with_records(*records)
    after = with_records(*records, order("db/1", before.data.next_turn("db/1"), C))
    assert (where(after, "db/1"), all_copies(after)) == ((C,), all_copies(before))


def test_a_volume_keeps_its_claim_when_its_slot_returns_to_the_node_without_it():
    copy = Copy(A)
    for home in (HomeRecord(A, "db/1", 0, 1, ("data", "old"), "a"), HomeRecord(A, "db/1", 2, 5, ("data",), "a")):
        draft = copy.document.draft()
        draft.claim(*claims_of(home))
        copy.document.commit(draft)
    assert all_copies(copy.state) == (home,)
    assert copy.state.data.locations.find("old", "1").node == A


def test_only_its_own_node_can_confirm_a_claim():
    raw = pack([*map(astuple, claims_of(HomeRecord(A, "db/1", 0, 1, (), "a")))])
    assert read_claims(f"{A}/key", raw)
    with pytest.raises(ValueError, match="only its own node"):
        read_claims(f"{B}/key", raw)


@pytest.mark.parametrize(
    ("kind", "key", "value", "expected"),
    [
        ("homes", "db/1", [2, 7, ["data"], "a"], claims(HomeRecord(A, "db/1", 2, 7, ("data",), "a"))),
        ("redeployed", "1a/db/1", [2, 7, [], "a"], claims(HomeRecord(A, "db/1", 2, 7, (), "a"))),
        ("moves", "db/1", [3, B], (order("db/1", 3, B),)),
        ("volumes", "00", ["data", "1", "", 7, 1], (VolumeClaim("data", "1", "", 7, 1),)),
        ("volumes", "00", ["data", "1", B, 7, 1, "app/1"], (VolumeClaim("data", "1", B, 7, 1, "app/1"),)),
        ("volumes", "00", ["data", "1", B, 7, 1 << 20], (VolumeClaim("data", "1", B, 7, 1 << 20, is_of_run=True),)),
        ("adoptions", "db/1", [True], (adoption("db/1"),)),
        ("adoptions", "db/1", [False], ()),
    ],
)
def test_each_earlier_record_of_data_becomes_claims(kind, key, value, expected):
    (new_kind, new_key), raw = migrated_fact((kind, f"{A}/{key}"), pack(value))
    assert (new_kind, read_claims(new_key, raw)) == ("claims", expected)


def consequences(own):
    """Return what Gary does about a replica without volumes on ``B``, which is down, and about its sidecar."""
    services = service("cache"), service("side", network_of="cache", network_mode="")
    known = state(own, specs={G1: spec(*services)})
    return {
        "waits for its host": assignment_of(known, view(A, C), "cache/1").held,
        "is located": where(known, "cache/1") == (B,),
        "keeps its sidecar": tied_to_data(known, "side/1") == ["cache/1"],
        "stays in a drain": "cache/1" in recorded_anonymous(known),
        "stays on a faulty host": not is_movable(known, own),
    }


def test_a_database_in_a_container_binds_its_slot_as_a_new_kind_of_data_would_through_one_property():
    class WithNewKind(Promise):
        has_data_outside_volumes = True

    plain = promise(B, "cache/1", once_healthy=True)
    new_kind = WithNewKind(**{name: getattr(plain, name) for name in Promise.__slots__})
    assert not any(consequences(plain).values())
    assert all(consequences(replace(plain, databases=(("Redis", "/data"),))).values())
    assert all(consequences(new_kind).values())
