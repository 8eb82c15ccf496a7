"""Measures the tunnel's path MTU by sending pings of several sizes from this host's router to a peer's router.

The peer's kernel replies. The pings take the same path as container traffic, through the same firewalls and limits.
"""

from __future__ import annotations

import asyncio
import os
import socket
import struct
from collections.abc import Sequence
from ipaddress import IPv4Network
from typing import Final

from gary.network.base import MTU_MIN, NetworkFailed, Peer, PrivateNetwork, router_of
from gary.network.namespace import Namespace

_ROUNDS: Final = 14
_ROUND_S: Final = 0.25
_SIZES_BYTES: Final = (100, *range(MTU_MIN, 1421, 20))
"""Ping sizes to try below the configured MTU: one that fits any path, and the typical MTUs of nested tunnels."""
_IP_HEADER_BYTES: Final = 20
_HEADER: Final = struct.Struct("!BBH4s")
_REQUEST, _REPLY = 8, 0


async def largest_echo(namespace: Namespace, networks: Sequence[PrivateNetwork], peer: Peer, mtu: int) -> int:
    """Ping the peer with several packet sizes. Return the largest that got a reply, or 0. Raises ``NetworkFailed``."""
    theirs = IPv4Network(peer.subnets[0])
    common = next((net for net in networks if theirs.subnet_of(IPv4Network(net.addresses))), None)
    if common is None:
        raise NetworkFailed(
            f"cannot probe the peer at {peer.endpoint}: its subnet {theirs} is not in any network of this host"
        )
    sizes, token, largest = [*(size for size in _SIZES_BYTES if size < mtu), mtu], os.urandom(4), 0
    with await namespace.inside(lambda: socket.socket(type=socket.SOCK_RAW, proto=socket.IPPROTO_ICMP)) as icmp:
        try:
            icmp.setblocking(False)
            icmp.bind((router_of(common.subnets[0]), 0))
            icmp.connect((router_of(peer.subnets[0]), 0))
            for _ in range(_ROUNDS):
                for size in sizes:
                    if size > largest:
                        icmp.send(_request(token, size))
                await asyncio.sleep(_ROUND_S)
                largest = max(largest, _largest_reply(icmp, token))
                if largest >= mtu:
                    break
        except OSError as error:
            raise NetworkFailed(f"cannot ping the peer at {peer.endpoint}: {error}") from error
    return largest


def _request(token: bytes, size_bytes: int) -> bytes:
    """Build an ICMP echo request (RFC 792) for an IP packet of this size. Zero padding does not change the checksum."""
    total = sum(struct.unpack("!4H", _HEADER.pack(_REQUEST, 0, 0, token)))
    return _HEADER.pack(_REQUEST, 0, -total % 0xFFFF, token).ljust(size_bytes - _IP_HEADER_BYTES, b"\0")


def _largest_reply(icmp: socket.socket, token: bytes) -> int:
    """Return the size of the largest queued ping reply. Reads a bounded number of packets, in case the peer floods."""
    largest = 0
    for _ in range(_ROUNDS * (len(_SIZES_BYTES) + 1)):
        try:
            packet = icmp.recv(65535)
        except BlockingIOError:
            break
        header = packet[_IP_HEADER_BYTES : _IP_HEADER_BYTES + _HEADER.size]
        if header.endswith(token) and header[0] == _REPLY:
            largest = max(largest, len(packet))
    return largest
