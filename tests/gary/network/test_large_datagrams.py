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
"""The values of ``IP_MTU_DISCOVER``, which say when a socket sets "don't fragment"."""
SIZES = (1392, 1393, 1472, 1473, 4000, 65507)
"""Sizes around the limits of the tunnel and of an Ethernet frame, and the UDP maximum."""


def test_datagrams_of_every_size_make_the_round_trip() -> None:
    with site() as two_hosts:
        two_hosts.publish(Ingress(5001, "udp", 514, (NEAR,)), Ingress(5002, "udp", 514, (FAR,)))
        two_hosts.shell(  # as Docker publishes a port
            f"iptables -t nat -A PREROUTING -p udp --dport 5003 -j DNAT --to-destination {NEAR}:514\n"
            "iptables -A FORWARD -m conntrack --ctstate DNAT -j ACCEPT"
        )
        inside, outside, host = (
            run_container(two_hosts.entry, container(SHOP, 1, 1)),
            two_hosts.other.place,
            two_hosts.entry.place,
        )
        router = Place(two_hosts.entry.machine.outside(Path("/run/netns/gary")), router_of(part(SHOP, 1)))
        paths = [
            *((inside, two_hosts.near, (address, 514)) for address in (NEAR, TO_NEAR)),
            *((inside, two_hosts.far, (address, 514)) for address in (FAR, TO_FAR)),
            *((client, two_hosts.near, (host.address, 5001)) for client in (outside, host)),
            *((client, two_hosts.far, (host.address, 5002)) for client in (outside, host)),
            (outside, two_hosts.near, (host.address, 5003)),
        ]
        for source, replica, target in paths:
            fitting = 1472 if source is outside else 1392
            for mode in (NEVER, WHERE_IT_FITS, ALWAYS):
                with source.datagrams() as client, replica.datagrams(514) as server:
                    client.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, mode)
                    for size in (size for size in SIZES if mode != ALWAYS or size <= fitting):
                        assert echoes(client, server, target, size), (source.address, target, mode, size)
        with router.datagrams() as name_server, two_hosts.near.datagrams(514) as client_socket:
            for size in SIZES:
                name_server.sendto(bytes(size), (NEAR, 514))
                assert len(client_socket.recv(65535)) == size
        two_hosts.near.ip("link set eth0 mtu 1500")  # as a container from before network_mtu was lowered
        two_hosts.entry.ip("link set port1 mtu 1500")
        with two_hosts.near.datagrams() as client, two_hosts.far.datagrams(514) as server:
            client.connect((FAR, 514))
            client.send(bytes(1472))
            with pytest.raises(OSError, match="Message too long"):
                client.recv(1)
            assert echoes(client, server, (FAR, 514), 1472)
