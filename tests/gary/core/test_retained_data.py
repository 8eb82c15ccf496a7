"""What a host remembers of deployments that it holds no document of any more."""

from __future__ import annotations

from gary.core.deployments.state import Home
from gary.core.retained_data import RetainedData
from gary.storage.base import Table
from gary.storage.memory import MemoryStorage
from tests.gary.facts import A, B

HOMES = (Home("", "db/1", 0, 3, ("data", "/srv/files"), "alpha"), Home("", "db/2", 1, 4, ("data",), "alpha"))
AWAY = Home(A, "db/3", 0, 5, ("data",), "beta")


def test_what_is_remembered_survives_a_restart_until_a_document_says_it() -> None:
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


def test_a_volume_that_was_removed_is_not_missed() -> None:
    data = RetainedData({})
    data.remember("d1", HOMES)
    data.lose("d1", ("data",))
    assert [(home.slot, home.sources) for home in data.of("d1")] == [("db/1", ("/srv/files",))]
    data.lose("d1", ("/srv/files",))
    assert data.deployments == ()


def test_what_another_host_has_is_not_lost_with_a_volume_here() -> None:
    data = RetainedData({})
    data.remember("d1", (*HOMES, AWAY))
    data.lose("d1", ("data", "/srv/files"))
    assert data.of("d1") == (AWAY,)


def test_of_another_host_is_told_only_while_that_says_nothing_itself() -> None:
    data = RetainedData({})
    assert data.record_peer_data(A, ["d1", "d2"], is_forgotten=False) == []
    data.remember("d1", (AWAY,))
    assert data.deployments == ()
    assert data.record_peer_data(A, [], is_forgotten=True) == []
    assert data.deployments == ("d1",), "gossip has forgotten it"


def test_what_another_host_no_longer_says_to_have_is_gone() -> None:
    data = RetainedData({})
    data.remember("d1", (*HOMES, AWAY))
    data.record_peer_data(B, [], is_forgotten=False)
    data.record_peer_data(A, [], is_forgotten=False)
    assert data.of("d1") == (*HOMES, AWAY), "it has not heard of the removal yet"
    data.record_peer_data(A, ["d1"], is_forgotten=False)
    assert data.record_peer_data(A, [], is_forgotten=False)
    assert data.of("d1") == HOMES


def test_nothing_is_written_when_a_node_without_data_stops_advertising_a_deployment() -> None:
    data = RetainedData({})
    data.remember("d1", (*HOMES, AWAY))
    data.record_peer_data(B, ["d1"], is_forgotten=False)
    assert data.record_peer_data(B, [], is_forgotten=False) == []
    assert data.of("d1") == (*HOMES, AWAY)
