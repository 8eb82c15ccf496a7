"""Runs the network contract against the in-memory driver, and against the Linux driver on hosts in namespaces."""

from __future__ import annotations

import select
import socket
from collections.abc import Iterator, Mapping, Sequence
from hashlib import sha256

import pytest

from gary.network.base import NetworkFailed, Peer, PrivateNetwork, Taken, Wanted
from gary.network.memory import MemoryNetwork, MemoryWire
from gary.network.testing import NetworkContract, ProbingContract
from tests.gary.network.hosts import PATIENCE_S, Container, Host, Place, hosts


class MemoryBench:
    def __init__(self) -> None:
        self._wire = MemoryWire()
        self._networks = {host: MemoryNetwork(self._key(host), self._wire) for host in (1, 2)}

    async def apply(self, host: int, wanted: Wanted) -> None:
        await self._networks[host].apply(wanted)

    async def answer_names(self, host: int, networks: Sequence[PrivateNetwork]) -> None:
        await self._networks[host].answer_names(networks)

    async def carried(self, host: int, wanted: Wanted) -> Mapping[bytes, int]:
        return await self._networks[host].carried(wanted)

    async def watch_paths(self, host: int, known: Mapping[str, int] | None) -> Mapping[str, int]:
        return await self._networks[host].watch_paths(known)

    async def restart(self, host: int) -> None:
        await self._networks[host].close()
        self._networks[host] = MemoryNetwork(self._key(host), self._wire)

    async def run_container(self, host: int, network: PrivateNetwork, address: str) -> None:
        return None  # every address answers

    def peer(self, host: int, subnets: tuple[str, ...]) -> Peer:
        return Peer(self._key(host), f"192.0.2.{host}:51820", subnets)

    async def reaches(self, source: str, target: str) -> str:
        return self._wire.reaches(source, target)

    async def occupy(self, host: int, addresses: str) -> None:
        self._networks[host].routes += (addresses,)

    async def taken(self, host: int) -> Sequence[Taken]:
        return await self._networks[host].taken()

    async def enters(self, host: int, port: int) -> str:
        return self._networks[host].enters("tcp", port)

    async def lookup(self, asker: str, name: str) -> tuple[str, ...]:
        return next((found for network in self._networks.values() if (found := network.names(asker, name))), ())

    @staticmethod
    def _key(host: int) -> bytes:
        return sha256(bytes([host])).digest()


class HostBench:
    def __init__(self, all_hosts: list[Host]) -> None:
        self._hosts = {host.number: host for host in all_hosts}
        self._bridges: set[tuple[int, str]] = set()
        self._containers: dict[str, Container] = {}
        self._listening: list[socket.socket] = []

    async def apply(self, host: int, wanted: Wanted) -> None:
        failed = self._hosts[host].agent.apply(wanted)
        if failed:
            raise NetworkFailed(failed)

    async def answer_names(self, host: int, networks: Sequence[PrivateNetwork]) -> None:
        self._hosts[host].agent.answer_names(networks)

    async def carried(self, host: int, wanted: Wanted) -> Mapping[bytes, int]:
        return self._hosts[host].agent.carried(wanted)

    async def watch_paths(self, host: int, known: Mapping[str, int] | None) -> Mapping[str, int]:
        return self._hosts[host].agent.watch_paths(known)

    async def restart(self, host: int) -> None:
        self._hosts[host].agent.kill()
        self._hosts[host].agent.start()

    async def run_container(self, host: int, network: PrivateNetwork, address: str) -> None:
        if (host, network.id) not in self._bridges:
            self._hosts[host].make_bridge(network)
            self._bridges.add((host, network.id))
        self._containers[address] = self._hosts[host].run_container(network, address)
        self._listening.append(self._containers[address].listen())

    def peer(self, host: int, subnets: tuple[str, ...]) -> Peer:
        return self._hosts[host].peer(*subnets)

    async def reaches(self, source: str, target: str) -> str:
        return self._answers(self._containers[source], target, 80)

    async def occupy(self, host: int, addresses: str) -> None:
        self._hosts[host].ip(f"route add {addresses} dev eth0")

    async def taken(self, host: int) -> Sequence[Taken]:
        return self._hosts[host].agent.taken()

    async def enters(self, host: int, port: int) -> str:
        outside = next(other for number, other in self._hosts.items() if number != host)
        return self._answers(outside.place, self._hosts[host].place.address, port)

    def _answers(self, source: Place, target: str, port: int) -> str:
        """Connect to ``target``. Return the address of the container that accepts, or an empty string."""
        try:
            source.connect(target, port, timeout_s=PATIENCE_S / 2).close()
        except OSError:
            return ""
        (answering,), _, _ = select.select(self._listening, [], [])
        answering.accept()[0].close()
        address: str = answering.getsockname()[0]
        return address

    async def lookup(self, asker: str, name: str) -> tuple[str, ...]:
        return self._containers[asker].addresses(name)

    def close(self) -> None:
        for listening in self._listening:
            listening.close()


class TestMemory(NetworkContract, ProbingContract):
    @pytest.fixture
    def bench(self) -> MemoryBench:
        return MemoryBench()


@pytest.mark.engine
class TestLinux(NetworkContract, ProbingContract):
    @pytest.fixture
    def bench(self) -> Iterator[HostBench]:
        with hosts(2) as made:
            bench = HostBench(made)
            yield bench
            bench.close()

    # These wait for timeouts.

    @pytest.mark.soak
    async def test_another_network_is_out_of_reach_and_its_names_are_unknown(self, bench: HostBench) -> None:
        await super().test_another_network_is_out_of_reach_and_its_names_are_unknown(bench)

    @pytest.mark.soak
    async def test_whole_packets_are_carried_to_a_peer_until_it_has_no_tunnel(self, bench: HostBench) -> None:
        await super().test_whole_packets_are_carried_to_a_peer_until_it_has_no_tunnel(bench)

    @pytest.mark.soak
    async def test_a_network_that_is_not_wanted_any_more_is_taken_down(self, bench: HostBench) -> None:
        await super().test_a_network_that_is_not_wanted_any_more_is_taken_down(bench)
