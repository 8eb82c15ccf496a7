"""Tests of a host's records of data from deployments whose document it no longer stores."""

from __future__ import annotations

from gary.core.deployments.volumes.claims import HomeRecord
from gary.core.volumes.retained_data import RetainedData
from gary.storage.base import Table
from gary.storage.memory import MemoryStorage
from tests.gary.facts import A, B

HOMES = (
    HomeRecord("", "db/1", 0, 3, ("data", "/srv/files"), "alpha"),
    HomeRecord("", "db/2", 1, 4, ("data",), "alpha"),
)
REMOTE = HomeRecord(A, "db/3", 0, 5, ("data",), "beta")


def test_retained_data_records_survive_a_restart_until_they_are_forgotten() -> None:
    storage = MemoryStorage()
    data = RetainedData(storage.load().records[Table.DEPLOYMENT])
    storage.write(data.remember("d1", HOMES))
    storage.write(data.remember("d2", ()))
    again = RetainedData(storage.load().records[Table.DEPLOYMENT])
    assert again.deployments == ("d1",)
    assert again.of("d1") == HOMES
    assert again.of("d2") == ()
    storage.write(again.forget("d1"))
    assert RetainedData(storage.load().records[Table.DEPLOYMENT]).deployments == ()
    assert again.forget("d1") == []


def test_a_removed_volume_is_dropped_from_the_records() -> None:
    data = RetainedData({})
    data.remember("d1", HOMES)
    data.lose("d1", ("data",))
    assert [(home.slot, home.sources) for home in data.of("d1")] == [("db/1", ("/srv/files",))]
    data.lose("d1", ("/srv/files",))
    assert data.deployments == ()


def test_adopted_volumes_are_remembered_until_they_are_removed_too() -> None:
    data = RetainedData({})
    data.remember("d1", [HomeRecord("", "db/1", 0, 3, ("data",), "alpha", is_adopted=True)])
    data.lose("d1", ("data",))
    assert data.deployments == ("d1",)
    data.lose("d1", ("db/1",))
    assert data.deployments == ()


def test_removing_a_local_volume_keeps_the_records_of_other_hosts() -> None:
    data = RetainedData({})
    data.remember("d1", (*HOMES, REMOTE))
    data.lose("d1", ("data", "/srv/files"))
    assert data.of("d1") == (REMOTE,)


def test_data_on_another_host_is_advertised_only_while_that_host_does_not_advertise_it() -> None:
    data = RetainedData({})
    assert data.record_peer_data(A, ["d1", "d2"], is_forgotten=False) == []
    data.remember("d1", (REMOTE,))
    assert data.deployments == ()
    assert data.record_peer_data(A, [], is_forgotten=True) == []
    assert data.deployments == ("d1",), "gossip has forgotten the host"


def test_a_record_is_dropped_when_its_host_stops_advertising_the_data() -> None:
    data = RetainedData({})
    data.remember("d1", (*HOMES, REMOTE))
    data.record_peer_data(B, [], is_forgotten=False)
    data.record_peer_data(A, [], is_forgotten=False)
    assert data.of("d1") == (*HOMES, REMOTE), "the host has not learned of the removal yet"
    data.record_peer_data(A, ["d1"], is_forgotten=False)
    assert data.record_peer_data(A, [], is_forgotten=False)
    assert data.of("d1") == HOMES


def test_nothing_is_written_when_a_node_without_data_stops_advertising_a_deployment() -> None:
    data = RetainedData({})
    data.remember("d1", (*HOMES, REMOTE))
    data.record_peer_data(B, ["d1"], is_forgotten=False)
    assert data.record_peer_data(B, [], is_forgotten=False) == []
    assert data.of("d1") == (*HOMES, REMOTE)
