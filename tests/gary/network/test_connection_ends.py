"""Which ends of connections count as gone, and the packets that probe the opposite ends."""

import asyncio
import socket
import struct
from dataclasses import replace
from ipaddress import IPv4Address

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.network.base import NetworkFailed, Peer, Standing, Wanted, gateway_of, router_of
from gary.network.connections.connection_ends import Ends, Verdict
from gary.network.connections.connection_watch import ConnectionWatch
from gary.network.connections.conntrack import Direction
from gary.network.connections.tcp_probes import Probe
from gary.network.namespace import Namespace
from gary.network.testing import SHOP, container, network, part

FAR = IPv4Address(container(SHOP, 2))
standings = st.sampled_from([None, *Standing])


def ends(standing: Standing | None, *, is_lost: bool = False, is_awaited: bool = True) -> Ends:
    peer = Peer(bytes(32), "192.0.2.1:1", (part(SHOP, 2),), is_lost, is_awaited=is_lost and is_awaited)
    return Ends(Wanted((replace(network(SHOP, 1), containers=((str(FAR), standing),) * bool(standing)),), (peer,)), ())


@given(st.sampled_from([Standing.HEALTHY, Standing.EXPECTED]), st.booleans(), st.booleans())
def test_routers_gateways_and_containers_without_a_replacement_keep_their_connections(standing, is_lost, answers):
    for address in (FAR, router_of(part(SHOP, 2)), gateway_of(part(SHOP, 1))):
        verdict = ends(standing, is_lost=is_lost).verdict(IPv4Address(address), answers=answers)
        assert verdict is (Verdict.PRESENT if answers else Verdict.AWAITED)


@given(standings)
def test_a_client_on_a_lost_host_is_gone_only_after_the_wait(standing):
    assert ends(standing, is_lost=True).verdict(FAR, answers=False) is not Verdict.GONE
    assert ends(standing, is_lost=True, is_awaited=False).verdict(FAR, answers=False) is Verdict.GONE


@given(standings, standings)
def test_a_change_of_a_container_concerns_only_it_and_a_returning_peer_concerns_all(before, after):
    is_only_claimed = (before, after) == (None, Standing.EXPECTED)
    assert ends(after).changes_since(ends(before)) == (set() if before is after or is_only_claimed else {FAR})
    assert ends(after).changes_since(ends(before, is_lost=True)) is None


class UnreadableNamespace(Namespace):
    reads = 0

    async def inside(self, function):
        self.reads += 1
        raise NetworkFailed("there is no such namespace")


@pytest.mark.parametrize(
    ("was_empty", "standing", "reads"), [(True, "expected", 0), (True, "healthy", 1), (False, "expected", 1)]
)
def test_connections_are_listed_at_the_start_of_an_agent_but_not_for_a_new_application(was_empty, standing, reads):
    shop = Wanted((replace(network(SHOP, 1), containers=((str(FAR), Standing(standing)),)),))
    namespace = UnreadableNamespace("unused")

    async def apply() -> None:
        watch = ConnectionWatch(namespace)
        for wanted in (Wanted(), shop) if was_empty else (shop,):
            watch.follow(wanted, ())
        await asyncio.sleep(0)

    asyncio.run(apply())
    assert namespace.reads == reads


@given(st.ip_addresses(), st.integers(0, 65535), st.integers(0, 65535), st.booleans())
def test_a_probe_has_a_valid_checksum(ip, source_port, target_port, is_client):
    packet = Probe(Direction(socket.IPPROTO_TCP, ip, source_port, ip, target_port), is_client).packet
    words = struct.iter_unpack("!H", 2 * ip.packed + b"\0\x06\0\x14" + packet[-20:])
    assert sum(word for (word,) in words) % 0xFFFF == 0
