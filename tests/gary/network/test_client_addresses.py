"""A server in a private network sees its client's own address, also on the same host."""

from __future__ import annotations

import contextlib
import select
import socket
from dataclasses import replace
from pathlib import Path

import pytest

from gary.network.base import Client, VirtualAddress, Wanted, router_of
from gary.network.testing import BLOG, SHOP, container, network, part
from tests.engines.releases import PREVIOUS, REPOSITORY, released
from tests.gary.network.hosts import PATIENCE_S, Place
from tests.gary.network.published import FAR, NEAR, TO_FAR, TO_NEAR, Site, run_container, site

pytestmark = pytest.mark.engine

CLIENT, ROUTER = container(SHOP, 1, 1), router_of(part(SHOP, 1))
Connection = tuple[socket.socket, socket.socket]


def connect(stack: contextlib.ExitStack, client: Place, server: Place, address: str, port: int = 80) -> Connection:
    """Connect to ``address`` and ``port``, which lead to port 80 of ``server``. Return both ends."""
    with server.listen() as listening:
        asking = stack.enter_context(client.connect(address, port))
        served = stack.enter_context(listening.accept()[0])
    served.settimeout(PATIENCE_S)
    return asking, served


def carries(connection: Connection) -> bool:
    """Whether data passes in both directions. The server sends first."""
    asking, served = connection
    served.sendall(b"ping")
    asking.sendall(asking.recv(4))
    return served.recv(4) == b"ping"


def sources(client: Place, server: Place, address: str) -> set[str]:
    """Return the addresses that ``server`` sees for a TCP connection and for a fragmented datagram to ``address``."""
    with contextlib.ExitStack() as stack, client.datagrams() as asking, server.datagrams(514) as served:
        connection = connect(stack, client, server, address)
        assert carries(connection)
        asking.sendto(bytes(4000), (address, 514))
        data, sender = served.recvfrom(4000)
        served.sendto(data, sender)
        assert asking.recvfrom(4000) == (bytes(4000), (address, 514))
        return {connection[1].getpeername()[0], sender[0]}


def restart_agent(place: Site, installed: Path) -> None:
    place.entry.agent.stop()
    place.entry.agent.start(installed=installed)
    place.publish()


def filter_bridges(place: Site, setting: int) -> None:
    place.shell(f"modprobe -q br_netfilter || true; sysctl net.bridge.bridge-nf-call-iptables={setting}")


@pytest.mark.parametrize("bridge_filter", [1, 0])
def test_a_server_sees_the_clients_address_on_every_path(bridge_filter: int) -> None:
    with site() as place:
        filter_bridges(place, bridge_filter)
        host, to_blog = place.entry, "10.130.47.250"
        virtual = VirtualAddress(TO_NEAR, (NEAR,)), VirtualAddress(TO_FAR, (FAR,))
        shop = replace(network(SHOP, 1), virtual=virtual)
        blog = replace(network(BLOG, 1), virtual=(VirtualAddress(to_blog, (container(BLOG, 1),)),))
        assert host.agent.apply(Wanted((shop, blog), (place.other.peer(part(SHOP, 2)),))) == ""
        host.make_bridge(blog)
        client = run_container(host, CLIENT)
        writer, reader = (host.run_container(blog, container(BLOG, 1, number)) for number in range(2))

        for server, address in ((place.near, NEAR), (place.near, TO_NEAR), (place.far, FAR), (place.far, TO_FAR)):
            assert sources(client, server, address) == {CLIENT}, address
        assert sources(reader, writer, to_blog) == {reader.address}
        assert sources(place.near, place.near, TO_NEAR) == {TO_NEAR}, "it reaches itself at its virtual address"
        gateway = Place(Path(f"/proc/{host.machine.first_pid}/ns/net"), "10.130.16.16")
        assert sources(gateway, place.near, NEAR) == {gateway.address}
        assert sources(gateway, place.near, TO_NEAR) == {ROUTER}

        with client.datagrams() as asking, place.near.datagrams(514) as served:
            for address in (TO_NEAR, NEAR) * 2:  # One port talks to both addresses of the server.
                asking.sendto(b"ping", (address, 514))
                served.sendto(*served.recvfrom(4))
                assert asking.recvfrom(4) == (b"ping", (address, 514))


@pytest.mark.soak
def test_a_container_reaches_a_neighbours_published_port_without_dockers_proxy() -> None:
    with site() as place, contextlib.ExitStack() as stack:
        filter_bridges(place, 1)
        place.shell(f"iptables -t nat -A PREROUTING -p tcp --dport 8080 -j DNAT --to-destination {NEAR}:80")
        client = run_container(place.entry, CLIENT)
        assert carries(connect(stack, client, place.near, place.entry.place.address, 8080))


@pytest.mark.soak
def test_after_a_flush_of_the_hosts_firewall_new_connections_work_and_open_ones_wait_for_the_repair() -> None:
    with site() as place, contextlib.ExitStack() as stack:
        place.publish()
        client = run_container(place.entry, CLIENT)
        asking, served = connect(stack, client, place.near, TO_NEAR)
        direct = connect(stack, client, place.near, NEAR)

        place.shell("nft flush ruleset")
        asking.sendall(b"held")
        assert not select.select([served], [], [], 0.3)[0], "a reply would reach the client from the wrong address"
        meanwhile = connect(stack, client, place.near, TO_NEAR)
        assert carries(meanwhile)
        assert carries(direct)

        place.publish()
        assert served.recv(4) == b"held"
        assert all(map(carries, ((asking, served), direct, meanwhile)))
        assert sources(client, place.near, TO_NEAR) == {CLIENT}


@pytest.mark.soak
@pytest.mark.upgrade
def test_connections_on_one_host_survive_an_upgrade_from_the_last_release_and_the_way_back() -> None:
    with site() as place, contextlib.ExitStack() as stack:
        former = released(PREVIOUS).directory
        assert place.entry.agent.apply(Wanted()) == ""
        client, connections = run_container(place.entry, CLIENT), []
        for installed in (former, REPOSITORY, former, REPOSITORY):
            restart_agent(place, installed)
            assert all(map(carries, connections))
            assert sources(client, place.near, TO_NEAR) == {CLIENT}
            assert sources(client, place.near, NEAR) == {CLIENT}
            connections += [connect(stack, client, place.near, address) for address in (TO_NEAR, NEAR)]


@pytest.mark.soak
def test_a_kernel_without_bridge_rules_still_balances_connections_but_isolates_no_preview() -> None:
    with site() as place:
        assert place.entry.agent.apply(Wanted()) == ""
        place.shell("""
            mkdir /run/programs; cp "$(which nft)" /run/programs/nft
            cat >/run/programs/refusing <<'END'
#!/bin/sh
[ "$1" = -f ] || exec /run/programs/nft "$@"
sed 's/table bridge/table unsupported/' | /run/programs/nft "$@"
END
            chmod +x /run/programs/refusing; mount --bind /run/programs/refusing "$(which nft)"
        """)
        place.publish()
        assert sources(run_container(place.entry, CLIENT), place.near, TO_NEAR) == {ROUTER}
        with_preview = replace(network(SHOP, 1), clients=(Client(CLIENT),), enclosures=((CLIENT,),))
        assert "cannot isolate previews" in place.entry.agent.apply(Wanted((with_preview,)))
        assert place.entry.agent.apply(Wanted()) == ""
