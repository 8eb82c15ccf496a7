"""Supports several agents on one host, as in a local test cluster. They share a Docker engine and its bridges.

Their containers reach each other directly over the bridges, not through the tunnel. Each container must still use its
own agent's router, because remote peers reject its packets if they come from another agent's tunnel.
"""

from __future__ import annotations

import socket
from collections.abc import Sequence
from dataclasses import replace
from ipaddress import ip_address
from typing import Final

from gary.network.base import Peer, Wanted, router_of
from gary.network.ip_ranges import is_within, merged

_RULES: Final = """\
table arp gary {{
}}
flush table arp gary
table arp gary {{
    chain asked {{
        type filter hook input priority filter; policy accept;
        {rule}
    }}
}}
"""


def is_local_peer(peer: Peer) -> bool:
    """Whether the peer's endpoint is an address of this host. The kernel uses such an address as its own source."""
    address = peer.endpoint.rpartition(":")[0].strip("[]")
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect((address, 1))  # A UDP connect sends nothing.
        except OSError:
            return False  # There is no route to the address.
        own: str = probe.getsockname()[0]
        return own == address or ip_address(address).is_loopback  # Debian maps the hostname to 127.0.1.1.


def with_local_peers(wanted: Wanted, neighbours: Sequence[Peer]) -> Wanted:
    """Return ``wanted`` with the subnets of peers on this same host treated as local, and without those peers."""
    if not neighbours:
        return wanted
    subnets = [subnet for peer in neighbours for subnet in peer.subnets]
    networks = []
    for network in wanted.networks:
        theirs = [subnet for subnet in subnets if is_within(subnet, network.addresses)]
        networks.append(replace(network, subnets=(*network.subnets, *theirs)))
    return replace(
        wanted, networks=tuple(networks), peers=tuple(peer for peer in wanted.peers if peer not in neighbours)
    )


def rules(wanted: Wanted, neighbours: Sequence[Peer]) -> str:
    """Return nftables rules that stop this router from answering proxy ARP for the containers of other local agents.

    The router still answers their ARP requests for its own addresses.
    """
    subnets = ", ".join(merged(subnet for peer in neighbours for subnet in peer.subnets))
    own = ", ".join(router_of(network.subnets[0]) for network in wanted.networks)
    rule = f"arp saddr ip {{ {subnets} }} arp daddr ip != {{ {own} }} drop" if subnets else ""
    return _RULES.format(rule=rule)
