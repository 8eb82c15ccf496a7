"""Derive the largest packet for each tunnel peer from the MTU of the host's route to it.

WireGuard fragments what does not fit, so the probes pass even where every full packet becomes two.
"""

from __future__ import annotations

import socket
from collections.abc import Sequence
from dataclasses import replace
from ipaddress import ip_address
from typing import Final

from gary.network.base import PATH_MTU_MIN, Peer
from gary.text.host_and_port import split_address

_ROUTE_MTU_OPTIONS: Final = {4: (socket.IPPROTO_IP, 14), 6: (socket.IPPROTO_IPV6, 24)}  # IP_MTU and IPV6_MTU
_OVERHEAD_BYTES: Final = {4: 60, 6: 80}
"""The headers of IP and UDP, and WireGuard's header and tag."""
_PADDING_BYTES: Final = 16
"""WireGuard pads a packet to a multiple of this, but not beyond the MTU of its device."""


def route_limit(endpoint: str, mtu: int) -> int:
    """Return the largest packet, up to the tunnel's ``mtu``, that leaves for ``endpoint`` in one piece."""
    try:
        host, port = split_address(endpoint)
        version = ip_address(host).version
        with socket.socket(socket.AF_INET if version == 4 else socket.AF_INET6, socket.SOCK_DGRAM) as probe:
            probe.connect((host, port))  # For UDP, this only looks up the route.
            room = probe.getsockopt(*_ROUTE_MTU_OPTIONS[version]) - _OVERHEAD_BYTES[version]
    except (OSError, ValueError, OverflowError):  # The tunnel itself reports a peer without an address or a route.
        return mtu
    return mtu if room >= mtu else max(PATH_MTU_MIN, room - room % _PADDING_BYTES)


def with_route_limits(peers: Sequence[Peer], mtu: int) -> tuple[Peer, ...]:
    """Return ``peers``, whose endpoints are resolved, with ``mtus`` that are no larger than their routes allow."""

    def limited(peer: Peer) -> Peer:
        if (limit := route_limit(peer.endpoint, mtu)) == mtu:
            return peer
        probed = dict(peer.mtus)
        return replace(peer, mtus=tuple((subnet, min(limit, probed.get(subnet, limit))) for subnet in peer.subnets))

    return tuple(map(limited, peers))
