"""Tests of how the daemon applies the network configuration that the core requests."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from ipaddress import IPv4Network
from pathlib import Path
from unittest.mock import Mock

import pytest

from gary.core.io.io_requests import ApplyNetwork, IoFailure, ListRoutes, WatchPaths
from gary.daemon.networks.peer_addresses import Endpoints
from gary.daemon.networks.private_networks import PREPARED_MAX, HostNetworks
from gary.network.base import Client, HostNetwork, Peer, Taken, Wanted
from gary.network.memory import MemoryNetwork, MemoryWire
from gary.network.testing import SHOP, network, part
from gary.runtime.docker.runtime import DockerRuntime


def peer(endpoint: str) -> Peer:
    return Peer(bytes(32), endpoint, (part(SHOP, 2),))


async def test_a_peer_is_resolved_by_host_name_and_an_invalid_peer_does_not_block_network_cleanup(
    tmp_path: Path,
) -> None:
    backend, engine, ours = MemoryNetwork(b"", MemoryWire()), Mock(DockerRuntime), network(SHOP, 1)
    handler = HostNetworks(tmp_path, {"docker": engine}, backend)
    answer = await handler.apply(ApplyNetwork(Wanted((ours,), (peer("localhost:51820"), peer("nonsense")))))
    assert isinstance(answer, IoFailure)
    assert "ignoring the invalid peer at 'nonsense'" in answer.reason
    assert backend.applied.peers == (peer("127.0.0.1:51820"),)
    engine.keep_networks.assert_awaited_once_with([ours.id])


async def test_a_peer_keeps_its_address_while_dns_fails_or_does_not_respond() -> None:
    answers: asyncio.Queue[str] = asyncio.Queue()
    endpoints, peers = Endpoints(lambda endpoint: answers.get()), [peer("far:1")]
    for answer, expected in (("192.0.2.1:1", 1), ("far:1", 1), ("", 1), ("192.0.2.2:1", 2)):
        if answer:
            answers.put_nowait(answer)
        await endpoints.refresh(peers)
        assert endpoints.of(peers) == (peer(f"192.0.2.{expected}:1"),)


async def test_the_engine_is_asked_to_remove_networks_only_if_one_was_dropped_or_for_a_repair(tmp_path: Path) -> None:
    engine, shop = Mock(DockerRuntime), network(SHOP, 1)
    handler = HostNetworks(tmp_path, {"docker": engine}, MemoryNetwork(b"", MemoryWire()))
    asked = []
    for wanted in (Wanted(), Wanted((shop,)), Wanted((shop,)), Wanted()):
        engine.keep_networks.reset_mock()
        assert await handler.apply(ApplyNetwork(wanted)) is None
        asked.append(engine.keep_networks.await_count)
    assert asked == [1, 0, 1, 1]


async def test_a_hung_engine_does_not_hold_up_changes_to_the_network(tmp_path: Path) -> None:
    engine, responds = Mock(DockerRuntime), asyncio.Event()

    async def hang(ids: object) -> None:
        await responds.wait()

    engine.keep_networks.side_effect = hang
    handler = HostNetworks(tmp_path, {"docker": engine}, MemoryNetwork(b"", MemoryWire()))
    async with asyncio.timeout(10):
        for _ in range(3):
            assert await handler.apply(ApplyNetwork(Wanted((network(SHOP, 1),)))) is None
    responds.set()
    assert await handler.apply(ApplyNetwork(Wanted())) is None
    assert [call.args for call in engine.keep_networks.await_args_list] == [([network(SHOP, 1).id],), ([],)]


async def test_a_driver_without_probes_is_not_asked_for_them(tmp_path: Path) -> None:
    handler = HostNetworks(tmp_path, {}, Mock(HostNetwork))
    assert await handler.watch_paths(WatchPaths(None)) is None


@pytest.mark.parametrize(
    ("count", "conflict", "prepared"), [(1, "", 1), (PREPARED_MAX + 1, "", 0), (1, "route", 0), (1, "peer", 0)]
)
async def test_a_few_new_networks_in_free_ranges_are_created_once_without_waiting_for_the_engine(
    tmp_path: Path, count: int, conflict: str, prepared: int
) -> None:
    async def hang(attachment: object) -> None:
        await asyncio.Event().wait()

    engine, empty = Mock(DockerRuntime), replace(network(SHOP, 1), clients=())
    engine.prepare_network.side_effect = hang
    used = [replace(empty, id=f"{number:08x}", clients=(Client("10.130.16.18"),)) for number in range(count)]
    backend, inside = Mock(HostNetwork), IPv4Network(empty.subnets[0])
    backend.taken.return_value = [Taken(inside)] if conflict == "route" else []
    handler = HostNetworks(tmp_path, {"docker": engine}, backend, 1300, lambda: [inside] if conflict == "peer" else [])
    await handler.list_routes(ListRoutes())
    for _ in range(2):
        assert await handler.apply(ApplyNetwork(Wanted((empty, *used)))) is None
        await asyncio.sleep(0)
    handler.close()
    asked = [(call.args[0].network, call.args[0].mtu) for call in engine.prepare_network.await_args_list]
    assert asked == [(used[0].id, 1300)] * prepared
