"""UDP datagrams of every size arrive at the first attempt, on every path."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

from gary.network.base import Ingress, router_of
from gary.network.testing import SHOP, container, part
from tests.gary.network.hosts import Place
from tests.gary.network.published import FAR, NEAR, TO_FAR, TO_NEAR, echoes, run_container, site

pytestmark = pytest.mark.engine

IP_MTU_DISCOVER = 10
NEVER, WHERE_IT_FITS, ALWAYS = 0, 1, 2
"""When a socket sets "don't fragment"."""
SIZES = (1392, 1393, 1472, 1473, 4000, 65507)
"""Around what fits into the tunnel and into an Ethernet frame, and the largest."""


def test_datagrams_of_every_size_get_there_and_back() -> None:
    with site() as made:
        made.publish(Ingress(5001, "udp", 514, (NEAR,)), Ingress(5002, "udp", 514, (FAR,)))
        made.shell(  # as Docker publishes a port
            f"iptables -t nat -A PREROUTING -p udp --dport 5003 -j DNAT --to-destination {NEAR}:514\n"
            "iptables -A FORWARD -m conntrack --ctstate DNAT -j ACCEPT"
        )
        inside, outside, host = run_container(made.entry, container(SHOP, 1, 1)), made.other.place, made.entry.place
        router = Place(made.entry.machine.outside(Path("/run/netns/gary")), router_of(part(SHOP, 1)))
        paths = [
            *((inside, made.near, (address, 514)) for address in (NEAR, TO_NEAR)),
            *((inside, made.far, (address, 514)) for address in (FAR, TO_FAR)),
            *((client, made.near, (host.address, 5001)) for client in (outside, host)),
            *((client, made.far, (host.address, 5002)) for client in (outside, host)),
            (outside, made.near, (host.address, 5003)),
        ]
        for source, replica, target in paths:
            fitting = 1472 if source is outside else 1392
            for mode in (NEVER, WHERE_IT_FITS, ALWAYS):
                with source.datagrams() as client, replica.datagrams(514) as server:
                    client.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, mode)
                    for size in (size for size in SIZES if mode != ALWAYS or size <= fitting):
                        assert echoes(client, server, target, size), (source.address, target, mode, size)
        with router.datagrams() as name_server, made.near.datagrams(514) as asking:
            for size in SIZES:
                name_server.sendto(bytes(size), (NEAR, 514))
                assert len(asking.recv(65535)) == size
        made.near.ip("link set eth0 mtu 1500")  # as a container from before network_mtu was lowered
        made.entry.ip("link set port1 mtu 1500")
        with made.near.datagrams() as client, made.far.datagrams(514) as server:
            client.connect((FAR, 514))
            client.send(bytes(1472))
            with pytest.raises(OSError, match="Message too long"):
                client.recv(1)
            assert echoes(client, server, (FAR, 514), 1472)
