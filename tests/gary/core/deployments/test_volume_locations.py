"""Tests of where the newest data of a volume is, for any records."""

from __future__ import annotations

from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.claims import HomeRecord, VolumeClaim, order, since_after
from gary.core.deployments.volumes.home_nodes import places
from gary.spec import Mount, MountType, Partition
from tests.gary.facts import G1, A, B, C, promise, service, spec, state, view

NUMBERS = st.integers(0, 4)
CLAIMS = st.lists(st.builds(VolumeClaim, st.just("/srv"), st.just("1"), st.sampled_from([A, B, ""]), NUMBERS, NUMBERS))


def mounting(*homes, read_only: bool = False, **paths: str) -> State:
    mounts = {name: (Mount(MountType.BIND, path, "/data", read_only=read_only),) for name, path in paths.items()}
    services = (service(name, mounts=own, partition=Partition.HOLD) for name, own in mounts.items())
    return state(specs={G1: spec(*services)}, homes=homes, format=2)


def home(node: str, slot: str, path: str, *, turn: int = 0, since: int = 1) -> HomeRecord:
    return HomeRecord(node, slot, turn, since, (path,), "host")


@given(CLAIMS, NUMBERS, st.integers(1, 4))
def test_a_node_that_takes_data_over_wins_whatever_its_clock_shows(known, clock: int, turn: int) -> None:
    taken = home(C, "old/1", "/srv", turn=turn, since=since_after(known, clock, turn))
    assert places(mounting(taken, *known, db="/srv"), view(), "db/1") == {C}


@given(CLAIMS, st.data())
def test_the_order_of_the_claims_does_not_matter(claims, data) -> None:
    shuffled = data.draw(st.permutations(claims))
    assert (
        State(volume_claims=tuple(claims)).data.locations.newest()
        == State(volume_claims=tuple(shuffled)).data.locations.newest()
    )


def test_a_path_has_the_data_of_former_paths_inside_and_around_it() -> None:
    homes = home(A, "old/1", "/srv/a"), home(B, "older/1", "/srv/b")
    assert mounting(*homes, db="/srv/a/sub").data.locations.nodes_of("db/1") == {A}
    assert mounting(*homes, db="/srv").data.locations.nodes_of("db/1") == {A, B}
    assert mounting(*homes, home(C, "new/1", "/srv", since=2), db="/srv").data.locations.nodes_of("db/1") == {C}


def test_a_first_start_elsewhere_takes_no_data_from_a_slot_but_a_move_does() -> None:
    own, other = home(A, "db/1", "/srv"), home(B, "old/1", "/srv", since=2)
    assert places(mounting(own, other, db="/srv"), view(), "db/1") == {A}
    assert places(mounting(own, replace(other, turn=1), db="/srv"), view(), "db/1") == {B}


def test_a_release_that_is_recorded_as_a_move_also_releases_the_volume() -> None:
    known = mounting(home(A, "db/1", "/srv"), order("db/1", 1, B), db="/srv")
    assert places(known, view(), "db/1") == {B}


def test_a_reader_stays_with_formerly_written_data_unless_it_already_runs_on_another_copy() -> None:
    known = mounting(home(A, "web/1", "/srv"), web="/srv", read_only=True)
    assert places(known, view(), "web/1") == {A}
    assert places(replace(known, promises=(promise(B, "web/1", once_healthy=True),)), view(), "web/1") == set()


def test_a_slot_without_data_needs_one_host_of_a_group_that_concurrent_deploys_have_spread() -> None:
    mounts = (Mount(MountType.BIND, "/srv", "/data"),)
    writer = service("web", mounts=mounts, replicas=3, share_data=True, partition=Partition.HOLD)
    known = state(specs={G1: spec(writer)}, homes=(home(A, "web/2", "/srv"), home(B, "web/3", "/srv")))
    assert known.data.locations.nodes_of("web/1") == {A}
