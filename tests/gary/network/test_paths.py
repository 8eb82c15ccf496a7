"""Tests the Linux driver's probes, relays and route MTUs on three hosts in namespaces."""

from __future__ import annotations

import socket
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import replace

import pytest

from gary.network.base import Ingress, VirtualAddress, Wanted
from gary.network.testing import SHOP, container, network, part
from tests.gary.network.hosts import PATIENCE_S, Host, hosts

pytestmark = pytest.mark.engine

DATA = bytes(10_000)


def configure(made: list[Host], number: int, via: Mapping[int, int], mtus: Mapping[int, int]) -> None:
    """Route from the host ``number`` to each other host, directly unless ``via`` names a relay."""
    peers, others = [], [other for other in (1, 2, 3) if other != number]
    for other in others:
        targets = [to for to in others if via.get(to, to) == other]
        peer = made[other - 1].peer(*(part(SHOP, to) for to in targets))
        lowered = tuple((part(SHOP, to), mtus[to]) for to in targets if to in mtus)
        peers.append(replace(peer, probe_address=f"241.0.0.{other}", is_probed=True, mtus=lowered))
    ours = replace(network(SHOP, number), ingress=(Ingress(8080, "tcp", 80, (container(SHOP, 3),)),))
    assert made[number - 1].agent.apply(Wanted((ours,), tuple(peers), probe_address=f"241.0.0.{number}")) == ""


def wait_for_sizes(host: Host, second: int, third: int) -> None:
    sizes = None
    while sizes != {"241.0.0.2": second, "241.0.0.3": third}:
        sizes = host.agent.watch_paths(sizes)


def exchange(*ends: socket.socket) -> None:
    for sender, receiver in (ends, ends[::-1]):
        sender.sendall(DATA)
        receiver.settimeout(PATIENCE_S)
        with receiver.makefile("rb") as stream:
            assert stream.read(len(DATA)) == DATA


@pytest.mark.soak
def test_open_connections_and_udp_continue_through_a_relay_with_a_low_path_mtu() -> None:
    with hosts(3) as made, ExitStack() as stack:
        first, second, third = made
        for host in made:
            configure(made, host.number, {}, {})
            host.make_bridge(network(SHOP, host.number))
        near, far = (made[at - 1].run_container(network(SHOP, at), container(SHOP, at)) for at in (1, 3))
        wait_for_sizes(first, 1420, 1420)
        listening = stack.enter_context(far.listen())

        def accept(client: socket.socket) -> tuple[socket.socket, socket.socket]:
            return stack.enter_context(client), stack.enter_context(listening.accept()[0])

        clients = (near, far.address, 80), (second.place, first.place.address, 8080)
        opened = [accept(place.connect(address, port)) for place, address, port in clients]
        rules = f"ip saddr {third.place.address} drop; udp dport 51820 ip length > 1280 drop;"
        chains = (f"chain {hook}s {{ type filter hook {hook} priority 0; {rules} }};" for hook in ("input", "output"))
        first.machine.run(["nft", f"table ip path {{ {' '.join(chains)} }}"])
        wait_for_sizes(first, 1200, 0)

        configure(made, 1, {3: 2}, {2: 1200, 3: 1200})
        configure(made, 3, {1: 2}, {1: 1200})
        fresh = accept(second.place.connect(first.place.address, 8080))
        assert all(end.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) <= 1160 for end in fresh)
        for ends in (*opened, fresh):
            exchange(*ends)
        with near.datagrams() as sender, far.datagrams(9) as receiver:
            for size in (1300, 5000):
                sender.sendto(DATA[:size], (far.address, 9))
                assert receiver.recv(9000) == DATA[:size]

        first.machine.run(["nft", "delete table ip path"])
        wait_for_sizes(first, 1420, 1420)
        configure(made, 1, {}, {})
        configure(made, 3, {}, {})
        assert "1200" not in first.in_router("ip", "route")
        exchange(*opened[0])


def test_a_changed_endpoint_replaces_that_of_an_open_session() -> None:
    with hosts(2) as (first, second):
        for host, other in ((second, first), (first, second)):
            peer = replace(other.peer(), probe_address=f"241.0.0.{other.number}", is_probed=True)
            wanted = Wanted(peers=(peer,), probe_address=f"241.0.0.{host.number}")
            assert host.agent.apply(wanted) == ""
        assert first.agent.watch_paths({}) == {"241.0.0.2": 1420}
        assert second.agent.apply(Wanted()) == ""
        moved = replace(peer, endpoint=f"{second.place.address}:51821")
        assert first.agent.apply(replace(wanted, peers=(moved,))) == ""
        assert moved.endpoint in first.in_router("wg", "show", "gary0", "endpoints")


def test_only_unanswered_connections_leave_a_replica_that_is_removed() -> None:
    ours, virtual = network(SHOP, 1), "10.130.31.250"
    with hosts(1) as (host,):

        def balance(replica: str) -> None:
            assert host.agent.apply(Wanted((replace(ours, virtual=(VirtualAddress(virtual, (replica,)),)),))) == ""

        host.make_bridge(ours)
        client, live, dead = (host.run_container(ours, container(SHOP, 1, number)) for number in range(3))
        dead.ip("route add blackhole 10.130.16.16/28")
        balance(live.address)
        with live.listen() as listening, client.connect(virtual) as opened, listening.accept()[0] as served:
            balance(dead.address)
            exchange(opened, served)
            with client.inside(socket.socket) as waiting:
                waiting.setblocking(False)
                waiting.connect_ex((virtual, 80))
                balance(live.address)
                listening.accept()[0].close()
