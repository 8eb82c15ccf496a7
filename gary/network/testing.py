"""Contract tests that check an implementation of ``gary.network.base``, for the authors of network drivers.

Subclass ``NetworkContract`` and define a ``bench`` fixture with two unconfigured hosts, numbered 1 and 2. The tests are
asynchronous and need pytest-asyncio in auto mode.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from ipaddress import IPv4Network
from typing import Final, Protocol

import pytest

from gary.network.base import Client, Ingress, NetworkFailed, Peer, PrivateNetwork, Taken, VirtualAddress, Wanted

SHOP: Final = "10.130.16.0/20"
BLOG: Final = "10.130.32.0/20"
_STARTS: Final = {SHOP: "10.130.16", BLOG: "10.130.32"}
_VIRTUAL: Final = "10.130.31.250"


class Bench(Protocol):
    """The fixture for the network contract tests: two hosts, their network drivers and their containers."""

    async def apply(self, host: int, wanted: Wanted) -> None:
        """Call ``apply`` on the host's network driver."""

    async def answer_names(self, host: int, networks: Sequence[PrivateNetwork]) -> None:
        """Call ``answer_names`` on the host's network driver, so that it serves DNS for ``networks``."""

    async def carried(self, host: int, wanted: Wanted) -> Mapping[bytes, int]:
        """Call ``carried``, the path MTU probe, on the host's network driver. The driver's MTU must be 1420."""

    async def restart(self, host: int) -> None:
        """Replace the host's ``HostNetwork`` object with a new one, as an agent restart does."""

    async def run_container(self, host: int, network: PrivateNetwork, address: str) -> None:
        """Start a container that replies to every connection with its own IP address. ``network`` is applied."""

    def peer(self, host: int, subnets: tuple[str, ...]) -> Peer:
        """Return the ``Peer`` entry with which the other host can reach ``host``."""

    async def reaches(self, source: str, target: str) -> str:
        """Connect from the container at ``source`` to ``target``. Return the responder's address, or empty if none."""

    async def occupy(self, host: int, addresses: str) -> None:
        """Add a route to the IP range ``addresses`` on the host, as software other than Gary would."""

    async def taken(self, host: int) -> Sequence[Taken]:
        """Call ``taken`` on the host's network driver, which lists the IP ranges in use."""

    async def enters(self, host: int, port: int) -> str:
        """Connect to a TCP port of the host from outside. Return the responder's address, or empty if none."""

    async def lookup(self, asker: str, name: str) -> tuple[str, ...]:
        """Resolve ``name`` by DNS in the container at the address ``asker``. Empty if the name does not exist."""


def part(addresses: str, host: int) -> str:
    """Return the host's subnet of the test network with the IP range ``addresses``."""
    return f"{_STARTS[addresses]}.{16 * host}/28"


def container(addresses: str, host: int, number: int = 0) -> str:
    """Return the IP address of a test container, given the network's IP range and the host's number."""
    return f"{_STARTS[addresses]}.{16 * host + 2 + number}"


def network(addresses: str, host: int) -> PrivateNetwork:
    return PrivateNetwork("00005409" if addresses == SHOP else "0000b109", addresses, (part(addresses, host),))


class NetworkContract:
    """Contract tests that every network driver must pass."""

    async def test_containers_of_one_network_reach_each_other_on_any_host_by_name(self, bench: Bench) -> None:
        ends = container(SHOP, 1), container(SHOP, 2)
        await self._share(bench, SHOP, names=(("api", (ends[0],)), ("db", (ends[1],))))
        assert await bench.lookup(ends[0], "db") == (ends[1],)
        assert await bench.lookup(ends[1], "api") == (ends[0],)
        assert await bench.lookup(ends[0], "nothing") == ()
        assert await bench.reaches(ends[0], ends[1]) == ends[1]
        assert await bench.reaches(ends[1], ends[0]) == ends[0]

    async def test_another_network_is_out_of_reach_and_its_names_are_unknown(self, bench: Bench) -> None:
        both = (network(SHOP, 1), replace(network(BLOG, 1), names=(("db", (container(BLOG, 1),)),)))
        await bench.apply(1, Wanted(both))
        await bench.run_container(1, both[0], container(SHOP, 1))
        await bench.run_container(1, both[1], container(BLOG, 1))
        assert await bench.reaches(container(SHOP, 1), container(BLOG, 1)) == ""
        assert await bench.lookup(container(SHOP, 1), "db") == ()
        assert await bench.lookup(container(BLOG, 1), "db") == (container(BLOG, 1),)

    async def test_a_container_hears_its_own_names_first_and_then_those_of_all_its_networks(self, bench: Bench) -> None:
        here, there = container(SHOP, 1), container(BLOG, 1)
        client = Client(here, names=(("db", (there,)),), networks=(network(BLOG, 1).id,))
        shop = replace(network(SHOP, 1), names=(("api", (here,)), ("db", (here,)), ("web", (here,))), clients=(client,))
        blog = replace(network(BLOG, 1), names=(("blog", (there,)), ("web", (there,))))
        await bench.apply(1, Wanted((shop, blog)))
        for address in (here, container(SHOP, 1, 1)):
            await bench.run_container(1, shop, address)
        answers = [await bench.lookup(here, name) for name in ("db", "api", "web", "blog", "nothing")]
        assert answers == [(there,), (here,), (here,), (there,), ()]
        assert await bench.lookup(container(SHOP, 1, 1), "db") == (here,)
        assert await bench.lookup(container(SHOP, 1, 1), "blog") == ()

    async def test_a_virtual_address_leads_to_whichever_replicas_it_has(self, bench: Bench) -> None:
        near, far = container(SHOP, 1, 1), container(SHOP, 2)
        await self._share(bench, SHOP)
        await bench.run_container(1, network(SHOP, 1), near)
        for replicas in ((near,), (far,), (), (near,)):
            wanted = replace(network(SHOP, 1), virtual=(VirtualAddress(_VIRTUAL, replicas),))
            await bench.apply(1, Wanted((wanted,), (bench.peer(2, (part(SHOP, 2),)),)))
            assert await bench.reaches(container(SHOP, 1), _VIRTUAL) == "".join(replicas)

    async def test_a_port_of_a_host_leads_to_replicas_wherever_they_run(self, bench: Bench) -> None:
        near, far = container(SHOP, 1), container(SHOP, 2)
        await self._share(bench, SHOP)
        for replicas in ((near,), (far,), (), (near,)):
            wanted = replace(network(SHOP, 1), ingress=(Ingress(8080, "tcp", 80, replicas),))
            await bench.apply(1, Wanted((wanted,), (bench.peer(2, (part(SHOP, 2),)),)))
            assert await bench.enters(1, 8080) == "".join(replicas)
            assert await bench.enters(1, 8081) == ""
        await bench.apply(1, Wanted((network(SHOP, 1),)))
        assert await bench.enters(1, 8080) == ""

    async def test_a_host_that_is_lost_is_out_of_reach_until_it_is_back(self, bench: Bench) -> None:
        await self._share(bench, SHOP)
        peer = bench.peer(2, (part(SHOP, 2),))
        for is_lost in (True, False):
            await bench.apply(1, Wanted((network(SHOP, 1),), (replace(peer, is_lost=is_lost),)))
            answer = await bench.reaches(container(SHOP, 1), container(SHOP, 2))
            assert answer == ("" if is_lost else container(SHOP, 2))

    async def test_a_later_one_finds_what_an_earlier_one_has_made(self, bench: Bench) -> None:
        await self._share(bench, SHOP)
        await bench.restart(1)
        for _ in range(2):
            await bench.apply(1, Wanted((network(SHOP, 1),), (bench.peer(2, (part(SHOP, 2),)),)))
            assert await bench.reaches(container(SHOP, 1), container(SHOP, 2)) == container(SHOP, 2)

    async def test_a_later_one_answers_for_names_and_leaves_peers_and_virtual_addresses(self, bench: Bench) -> None:
        near, far = container(SHOP, 1), container(SHOP, 2)
        await self._share(bench, SHOP)
        ours = replace(network(SHOP, 1), virtual=(VirtualAddress(_VIRTUAL, (far,)),))
        await bench.apply(1, Wanted((ours,), (bench.peer(2, (part(SHOP, 2),)),)))
        await bench.restart(1)
        await bench.answer_names(1, [replace(network(SHOP, 1), names=(("db", (_VIRTUAL,)),))])
        assert await bench.lookup(near, "db") == (_VIRTUAL,)
        assert await bench.reaches(near, _VIRTUAL) == far

    async def test_names_are_answered_for_on_a_host_that_has_nothing_yet(self, bench: Bench) -> None:
        ours = replace(network(SHOP, 1), names=(("db", (_VIRTUAL,)),))
        await bench.answer_names(1, [ours])
        await bench.run_container(1, ours, container(SHOP, 1))
        assert await bench.lookup(container(SHOP, 1), "db") == (_VIRTUAL,)

    async def test_a_later_one_keeps_a_peer_for_as_long_as_it_is_unheard(self, bench: Bench) -> None:
        await self._share(bench, SHOP)
        await bench.restart(1)
        await bench.apply(1, Wanted((network(SHOP, 1),), unheard=(part(SHOP, 2),)))
        assert await bench.reaches(container(SHOP, 1), container(SHOP, 2)) == container(SHOP, 2)
        await bench.apply(1, Wanted((network(SHOP, 1),), unheard=(part(SHOP, 3),)))
        assert await bench.reaches(container(SHOP, 1), container(SHOP, 2)) == ""

    async def test_whole_packets_are_carried_to_a_peer_until_it_has_no_tunnel(self, bench: Bench) -> None:
        await self._share(bench, SHOP)
        assert await bench.reaches(container(SHOP, 1), container(SHOP, 2)) == container(SHOP, 2)
        peer = bench.peer(2, (part(SHOP, 2),))
        assert await bench.carried(1, Wanted((network(SHOP, 1),), (peer,))) == {peer.key: 1420}
        await bench.apply(2, Wanted())
        assert await bench.carried(1, Wanted((network(SHOP, 1),), (peer,))) == {peer.key: 0}

    async def test_addresses_that_something_else_has_are_told_from_those_of_private_networks(
        self, bench: Bench
    ) -> None:
        await self._share(bench, SHOP)
        await bench.occupy(1, BLOG)
        found = await bench.taken(1)
        assert Taken(IPv4Network(BLOG)) in found
        assert Taken(IPv4Network(SHOP), network(SHOP, 1).id) in found

    async def test_a_network_that_is_not_wanted_any_more_is_taken_down(self, bench: Bench) -> None:
        await self._share(bench, SHOP)
        await bench.apply(1, Wanted((network(BLOG, 1),)))
        assert await bench.reaches(container(SHOP, 1), container(SHOP, 2)) == ""
        await bench.apply(1, Wanted())
        await bench.apply(1, Wanted())

    async def test_what_makes_no_sense_is_left_out_and_named(self, bench: Bench) -> None:
        await self._share(bench, SHOP)
        bad = replace(network(BLOG, 1), id="x; link delete lo")
        peers = (bench.peer(2, (part(SHOP, 2),)), Peer(b"short", "192.0.2.1:51820", (part(BLOG, 2),)))
        with pytest.raises(NetworkFailed, match=r"'x; link delete lo'.*eight hexadecimal digits.*key has 5 bytes"):
            await bench.apply(1, Wanted((bad, network(SHOP, 1)), peers))
        assert await bench.reaches(container(SHOP, 1), container(SHOP, 2)) == container(SHOP, 2)

    async def _share(self, bench: Bench, addresses: str, names: tuple[tuple[str, tuple[str, ...]], ...] = ()) -> None:
        """Apply the network on both hosts with each other as peers, and start one container on each."""
        for host, other in ((1, 2), (2, 1)):
            ours = replace(network(addresses, host), names=names)
            await bench.apply(host, Wanted((ours,), (bench.peer(other, (part(addresses, other),)),)))
            await bench.run_container(host, ours, container(addresses, host))


class ProbingBench(Bench, Protocol):
    """The fixture for ``ProbingContract``."""

    async def watch_paths(self, host: int, known: Mapping[str, int] | None) -> Mapping[str, int]:
        """Call ``watch_paths`` on the host's network driver."""


class ProbingContract:
    """Additional contract tests for a driver that implements ``ProbingNetwork``."""

    async def test_a_peer_is_probed_without_a_common_network_for_as_long_as_wanted(self, bench: ProbingBench) -> None:
        assert await bench.watch_paths(2, None) == {}
        for host, other in ((1, 2), (2, 1)):
            peer = replace(bench.peer(other, ()), probe_address=f"241.0.0.{other}", is_probed=True)
            await bench.apply(host, Wanted(peers=(peer,), probe_address=f"241.0.0.{host}"))
        assert await bench.watch_paths(2, {}) == {"241.0.0.1": 1420}
        await bench.apply(2, Wanted())
        assert await bench.watch_paths(2, {"241.0.0.1": 1420}) == {}
