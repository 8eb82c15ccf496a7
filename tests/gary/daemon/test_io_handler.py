"""What the daemon makes of the network that the core wants."""

from __future__ import annotations

import asyncio
from pathlib import Path
from unittest.mock import Mock

from gary.core.io_requests import ApplyNetwork, IoFailure
from gary.daemon.io_handler import IoHandler
from gary.daemon.peer_addresses import Endpoints
from gary.network.base import Peer, Wanted
from gary.network.memory import MemoryNetwork, MemoryWire
from gary.network.testing import SHOP, network, part
from gary.runtime.docker import DockerRuntime


def peer(endpoint: str) -> Peer:
    return Peer(bytes(32), endpoint, (part(SHOP, 2),))


async def test_a_peer_is_found_by_its_host_name_and_a_bad_one_keeps_no_engine_from_tidying(tmp_path: Path) -> None:
    made, engine, ours = MemoryNetwork(b"", MemoryWire()), Mock(DockerRuntime), network(SHOP, 1)
    world = IoHandler(tmp_path, Mock(), Mock(), Mock(), {"docker": engine}, made)
    answer = await world.answer(ApplyNetwork(Wanted((ours,), (peer("localhost:51820"), peer("nonsense")))))
    assert isinstance(answer, IoFailure)
    assert "ignoring the invalid peer at 'nonsense'" in answer.reason
    assert made.applied.peers == (peer("127.0.0.1:51820"),)
    engine.keep_networks.assert_awaited_once_with([ours.id])


async def test_a_peer_keeps_its_address_while_name_servers_fail_or_are_silent() -> None:
    answers: asyncio.Queue[str] = asyncio.Queue()
    endpoints, peers = Endpoints(lambda endpoint: answers.get()), [peer("far:1")]
    for answer, expected in (("192.0.2.1:1", 1), ("far:1", 1), ("", 1), ("192.0.2.2:1", 2)):
        if answer:
            answers.put_nowait(answer)
        await endpoints.refresh(peers)
        assert endpoints.of(peers) == (peer(f"192.0.2.{expected}:1"),)
