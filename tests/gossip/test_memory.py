"""The in-memory network drops the frames that its hook selects, and does not support credentials."""

import pytest

from gossip.errors import TransportError
from gossip.memory import MemoryNetwork
from gossip.testing import Recorder
from gossip.transport import Credentials, Lane, Peer, TransportConfig


async def test_the_memory_network_refuses_unsupported_configurations() -> None:
    credentials = Credentials("certificate", "key", ("root",))
    end = MemoryNetwork().transport(TransportConfig(node="0" * 32, bind="10.0.0.1:0", credentials=credentials))
    with pytest.raises(TransportError, match="does not support TLS credentials"):
        await end.start(Recorder(timeout_s=5.0))


async def test_frames_to_and_from_a_disconnected_node_are_lost_until_the_network_heals() -> None:
    network = MemoryNetwork()
    nodes = ("0" * 32, "1" * 32)
    ends = [network.transport(TransportConfig(node=node, bind="10.0.0.1:0")) for node in nodes]
    receivers = [Recorder(timeout_s=5.0) for _ in ends]
    for end, receiver in zip(ends, receivers, strict=True):
        await end.start(receiver)

    network.cut(ends[1].address)
    ends[0].send(Peer(nodes[1], ends[1].address), Lane.PROBE, b"lost")
    ends[0].send(Peer(nodes[0], ends[0].address), Lane.PROBE, b"marker")
    await receivers[0].frame(b"marker")
    network.cut()
    ends[0].send(Peer(nodes[1], ends[1].address), Lane.PROBE, b"arrives")
    await receivers[1].frame(b"arrives")

    assert [received.frame for received in receivers[1].frames] == [b"arrives"]
    assert ends[0].counters()["dropped_lost"] == 1
    for end in ends:
        await end.close()
