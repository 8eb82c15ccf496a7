"""The counters and limits that all transports share."""

from gossip.testing import node_id
from gossip.traffic import FAREWELL_AGAIN_S, FAREWELLS_MAX, Traffic
from gossip.transport import TransportConfig


def traffic(farewell: bytes) -> Traffic:
    config = TransportConfig(node_id(1), "127.0.0.1:0", frame_size_bytes_max=10, farewell=lambda node: farewell)
    return Traffic(config)


def test_an_expelled_node_that_keeps_sending_gets_farewells_at_a_bounded_rate() -> None:
    told = traffic(b"farewell")
    times = (0.0, 1.0, FAREWELL_AGAIN_S - 0.1, FAREWELL_AGAIN_S, FAREWELL_AGAIN_S + 1.0)
    heard = [bool(told.farewell(node_id(2), now)) for now in times]
    assert heard == [True, False, False, True, False]
    assert told.count["farewells"] == 2


def test_many_expelled_nodes_get_few_farewells() -> None:
    told = traffic(b"farewell")
    assert sum(bool(told.farewell(node_id(number), 0.0)) for number in range(100)) == FAREWELLS_MAX


def test_a_farewell_that_is_not_a_valid_frame_is_not_sent() -> None:
    for farewell in (b"", b"x" * 11):
        told = traffic(farewell)
        assert told.farewell(node_id(2), 0.0) == b""
        assert told.count["farewells"] == 0
