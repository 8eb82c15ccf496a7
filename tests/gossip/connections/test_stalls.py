"""Which connections the transport keeps checking."""

import asyncio
from dataclasses import dataclass

import pytest

from gossip.connections import recovery
from gossip.connections.pipes import Pipe
from gossip.connections.stalls import Stalls
from gossip.connections.tcp_sockets import TcpState
from gossip.transport import Lane


@dataclass
class Kernel:
    is_sending: bool = True
    readings: int = 0

    def tcp_state(self, pipe: int) -> TcpState:
        self.readings += 1
        return TcpState(self.is_sending, 0, 0.0, 0.001)


@pytest.mark.parametrize(
    ("lane", "is_sending", "is_checked"),
    [(Lane.PROBE, False, False), (Lane.PROBE, True, True), (Lane.BULK, False, True)],
)
async def test_a_probe_connection_in_use_is_checked_only_until_its_data_is_acknowledged(
    lane: Lane, is_sending: bool, is_checked: bool
) -> None:
    kernel = Kernel()
    stalls = Stalls(lane, kernel, pool=None)
    stalls.watch(Pipe(1, -1, None, heard=0.0, used=float("inf"), proven=None))
    kernel.is_sending = is_sending
    await asyncio.sleep(recovery.CHECK_S)
    readings = kernel.readings
    await asyncio.sleep(recovery.CHECK_S)
    stalls.close()
    assert (kernel.readings > readings) == is_checked
