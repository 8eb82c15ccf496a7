"""Other agents on this host, as somebody has who tries out Gary. They share its engine, and so the engine's bridges.

Their containers are on the same bridges as those of this agent, and not behind the tunnel. But each container has the
router of its own agent: to peers it would be a stranger if another one passed on what it says.
"""

from __future__ import annotations

import socket
from collections.abc import Sequence
from dataclasses import replace
from ipaddress import IPv4Network, collapse_addresses, ip_address
from typing import Final

from gary.network.base import Peer, Wanted, router_of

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


def is_here(peer: Peer) -> bool:
    """Whether it is reached at an address of this host: to those the kernel speaks from the same address."""
    address = peer.endpoint.rpartition(":")[0].strip("[]")
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as asking:
        try:
            asking.connect((address, 1))  # which sends nothing
        except OSError:
            return False  # no way there
        own: str = asking.getsockname()[0]
        return own == address or ip_address(address).is_loopback  # Debian gives a host's own name 127.0.1.1


def with_neighbours(wanted: Wanted, neighbours: Sequence[Peer]) -> Wanted:
    """The same with what these peers have of each network among this host's own subnets."""
    subnets = [IPv4Network(subnet) for peer in neighbours for subnet in peer.subnets]
    networks = []
    for network in wanted.networks:
        theirs = [str(subnet) for subnet in subnets if subnet.subnet_of(IPv4Network(network.addresses))]
        networks.append(replace(network, subnets=(*network.subnets, *theirs)))
    return Wanted(tuple(networks), tuple(peer for peer in wanted.peers if peer not in neighbours))


def rules(wanted: Wanted, neighbours: Sequence[Peer]) -> str:
    """What ``nft -f`` reads in the router, so that it answers their containers only for itself."""
    theirs = (IPv4Network(subnet) for peer in neighbours for subnet in peer.subnets)
    subnets = ", ".join(str(subnet) for subnet in collapse_addresses(theirs))
    own = ", ".join(router_of(network.subnets[0]) for network in wanted.networks)
    rule = f"arp saddr ip {{ {subnets} }} arp daddr ip != {{ {own} }} drop" if subnets else ""
    return _RULES.format(rule=rule)
