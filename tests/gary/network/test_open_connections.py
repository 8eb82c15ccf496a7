"""Idle connections in real namespaces: they survive while their server may return, and are reset once it cannot."""

from __future__ import annotations

import contextlib
import select
import socket
import time
from collections.abc import Iterator, Mapping
from dataclasses import replace
from ipaddress import IPv4Address

import pytest

from gary.core.io.fence_requests import CloseFence
from gary.network.base import Standing, VirtualAddress, Wanted
from gary.network.connections.connection_watch import PROBING_ROUNDS, ROUND_S
from gary.network.connections.conntrack import delete_flows
from gary.network.netfilter import FAMILY, REQUEST_ALL, attribute, request
from gary.network.testing import SHOP, network, part
from tests.gary.network.hosts import PATIENCE_S
from tests.gary.network.published import FAR, NEAR, TO_FAR, TO_NEAR, WEB, Site, run_container, site
from tests.gary.network.test_fence import LONG_S, NEIGHBOUR, Connection, all_carry, connected, renew

pytestmark = [pytest.mark.engine, pytest.mark.soak]

PROBED_S = ROUND_S * (PROBING_ROUNDS[0] + 1)
Paths = Mapping[str, Connection]


def apply(place: Site, near: Standing | None, *, is_awaited: bool = False) -> None:
    """Tell both hosts the standing of the server ``NEAR``."""
    standings = {FAR: Standing.HEALTHY, NEIGHBOUR: Standing.HEALTHY} | ({NEAR: near} if near else {})
    virtual = VirtualAddress(TO_NEAR, (NEAR,)), VirtualAddress(TO_FAR, (FAR,))
    for host, other in ((place.entry, place.other), (place.other, place.entry)):
        ours = replace(network(SHOP, host.number), ingress=WEB, virtual=virtual, containers=tuple(standings.items()))
        peer = replace(other.peer(part(SHOP, other.number)), is_lost=is_awaited, is_awaited=is_awaited)
        assert host.agent.apply(Wanted((ours,), (peer,))) == ""


@pytest.fixture
def place() -> Iterator[Site]:
    with site() as made:
        yield made


@pytest.fixture
def paths(place: Site) -> Iterator[Paths]:
    apply(place, Standing.HEALTHY)
    place.shell(  # as Docker publishes a port
        f"iptables -t nat -A PREROUTING -p tcp --dport 8090 -j DNAT --to {NEAR}:80; "
        "iptables -A FORWARD -m conntrack --ctstate DNAT -j ACCEPT"
    )
    neighbour, home, other = run_container(place.entry, NEIGHBOUR), place.entry.place, place.other.place
    ways = {
        "same host": (neighbour, NEAR, 80),
        "same host, virtual IP": (neighbour, TO_NEAR, 80),
        "other host": (place.far, NEAR, 80),
        "other host, virtual IP": (place.far, TO_NEAR, 80),
        "process of the host": (home, NEAR, 80),
        "ingress port": (other, home.address, 8080),
        "ingress port on localhost": (home, "127.0.0.1", 8080),
        "ingress port of the other host": (home, other.address, 8080),
        "host port": (other, home.address, 8090),
    }
    with contextlib.ExitStack() as stack:
        yield {name: connected(stack, client, place.near, *to) for name, (client, *to) in ways.items()}


def hanging(paths: Paths, wait_s: float = PATIENCE_S) -> set[str]:
    """Return the paths whose clients get no reset. They send nothing."""
    waiting, deadline = {ends.client: name for name, ends in paths.items()}, time.monotonic() + wait_s
    while waiting and (ready := select.select(list(waiting), [], [], max(0, deadline - time.monotonic()))[0]):
        for client in ready:
            with pytest.raises(ConnectionResetError):
                client.recv(1)
            del waiting[client]
    return set(waiting.values())


def fence(place: Site) -> None:
    renew(place.entry.agent, LONG_S)
    assert place.entry.agent.ask(CloseFence("shop/db")) == ""


def test_clients_wait_for_a_fenced_server_until_it_is_replaced(place: Site, paths: Paths) -> None:
    fence(place)
    apply(place, Standing.EXPECTED)
    assert hanging(paths, PROBED_S) == set(paths)
    renew(place.entry.agent, LONG_S)
    apply(place, Standing.HEALTHY)
    assert hanging(paths, PROBED_S) == set(paths)
    assert all_carry(paths)
    fence(place)
    apply(place, Standing.REPLACED)
    assert hanging(paths) == set()


def short_lived(place: Site) -> list[str]:
    """Return the established connections that a host or a router would forget after less than a day of silence."""
    listings = [
        run(["cat", "/proc/net/nf_conntrack"])
        for host in (place.entry, place.other)
        for run in (host.machine.run, lambda command, host=host: host.in_router(*command))
    ]
    entries = [line.split() for listing in listings for line in listing.splitlines() if "ESTABLISHED" in line]
    assert entries
    # Without NAT, the next packet restores a forgotten entry.
    translated = (each for each in entries if (each[6][4:], each[7][4:]) != (each[11][4:], each[10][4:]))
    return [" ".join(each) for each in translated if int(each[4]) < 86_400]


@pytest.mark.parametrize("checked", ["all by its host", "the server", "all by the other host"])
def test_probes_do_not_make_the_kernel_forget_idle_connections(place: Site, paths: Paths, checked: str) -> None:
    if checked == "the server":
        apply(place, Standing.EXPECTED)
    else:
        agent = (place.entry if checked == "all by its host" else place.other).agent
        agent.kill()
        agent.start()
    apply(place, Standing.HEALTHY)
    assert hanging(paths, ROUND_S * (PROBING_ROUNDS[-1] + 2)) == set(paths)
    assert short_lived(place) == []
    assert all_carry(paths)


def test_a_server_that_answers_drains_until_a_new_agent_learns_that_it_is_replaced(place: Site, paths: Paths) -> None:
    apply(place, None)
    assert hanging(paths, PROBED_S) == set(paths)
    for host in (place.entry, place.other):
        host.agent.kill()
        host.agent.start()
    apply(place, Standing.REPLACED)
    assert hanging(paths) == set()


def test_clients_are_reset_when_their_server_has_restarted_without_a_fin(place: Site, paths: Paths) -> None:
    apply(place, Standing.EXPECTED)
    for ends in paths.values():
        ends.server.setsockopt(socket.IPPROTO_TCP, 19, 1)  # With TCP_REPAIR, closing sends nothing.
        ends.server.close()
    apply(place, Standing.HEALTHY)
    assert hanging(paths) == set()


def test_clients_are_reset_when_the_engine_has_removed_a_fenced_server(place: Site, paths: Paths) -> None:
    paths = {name: ends for name, ends in paths.items() if "ingress" not in name}
    fence(place)
    apply(place, Standing.EXPECTED)
    assert hanging(paths, PROBED_S) == set(paths)
    place.near.ip("link delete eth0")
    place.shell("iptables -t nat -F PREROUTING")
    place.entry.place.inside(lambda: delete_flows([0]))
    apply(place, None)
    assert hanging(paths) == set()


def test_the_flows_of_many_removed_replicas_are_deleted_and_no_others(place: Site) -> None:
    marks, host = [int(IPv4Address(f"10.200.{number}.2")) for number in range(1, 7)], place.entry.place
    rules = (f"udp dport {port} ct mark set {mark}" for port, mark in enumerate(marks[:3], 9001))
    chain = f"chain out {{ type filter hook output priority 0; {'; '.join(rules)}; }}"
    place.shell(f"nft 'table ip marking {{ {chain}; }}'")

    def send_and_delete() -> set[int]:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
            for port in range(9001, 9005):
                client.sendto(b"", ("127.0.0.1", port))
        delete_flows([marks[0], *marks[2:]])
        flows = b"".join(request(0x0101, REQUEST_ALL, FAMILY))
        return {port for port in range(9001, 9005) if attribute(3, port.to_bytes(2)) in flows}

    assert host.inside(send_and_delete) == {9002, 9004}


def test_only_new_connections_to_an_awaited_host_are_refused(place: Site, paths: Paths) -> None:
    with place.near.listen():
        apply(place, Standing.EXPECTED, is_awaited=True)
        with pytest.raises(ConnectionRefusedError):
            place.far.connect(NEAR)
    assert hanging(paths, PROBED_S) == set(paths)
    assert all_carry(paths)
