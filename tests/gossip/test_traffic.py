"""The counters and limits that all transports share."""

from gossip.testing import node_id
from gossip.traffic import FAREWELL_AGAIN_S, FAREWELLS_MAX, Traffic
from gossip.transport import TransportConfig


def traffic(farewell: bytes) -> Traffic:
    config = TransportConfig(node_id(1), "127.0.0.1:0", frame_size_bytes_max=10, farewell=lambda node: farewell)
    return Traffic(config)


def test_an_expelled_node_that_keeps_coming_hears_a_farewell_now_and_then() -> None:
    told = traffic(b"farewell")
    times = (0.0, 1.0, FAREWELL_AGAIN_S - 0.1, FAREWELL_AGAIN_S, FAREWELL_AGAIN_S + 1.0)
    heard = [bool(told.farewell(node_id(2), now)) for now in times]
    assert heard == [True, False, False, True, False]
    assert told.count["farewells"] == 2


def test_a_crowd_of_expelled_nodes_gets_few_farewells() -> None:
    told = traffic(b"farewell")
    assert sum(bool(told.farewell(node_id(number), 0.0)) for number in range(100)) == FAREWELLS_MAX


def test_a_farewell_that_is_no_frame_for_this_transport_is_not_said() -> None:
    for farewell in (b"", b"x" * 11):
        told = traffic(farewell)
        assert told.farewell(node_id(2), 0.0) == b""
        assert told.count["farewells"] == 0
