"""Trying what the tunnel carries, with ICMP echoes of several sizes from this host's router to a peer's.

The peer's kernel answers them. They travel as containers' packets do, so they meet the same firewalls and limits.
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
"""What is tried beside the MTU: a packet that any path carries, and what is left of Ethernet in other tunnels."""
_IP_HEADER_BYTES: Final = 20
_HEADER: Final = struct.Struct("!BBH4s")
_REQUEST, _REPLY = 8, 0


async def largest_echo(namespace: Namespace, networks: Sequence[PrivateNetwork], peer: Peer, mtu: int) -> int:
    """The size of the largest packet that came back from the peer; 0: none did. Raises ``NetworkFailed``."""
    theirs = IPv4Network(peer.subnets[0])
    common = next((one for one in networks if theirs.subnet_of(IPv4Network(one.addresses))), None)
    if common is None:
        raise NetworkFailed(f"the peer at {peer.endpoint} has {theirs}, which is in no network of this host")
    sizes, token, largest = [*(size for size in _SIZES_BYTES if size < mtu), mtu], os.urandom(4), 0
    with await namespace.inside(lambda: socket.socket(type=socket.SOCK_RAW, proto=socket.IPPROTO_ICMP)) as asking:
        try:
            asking.setblocking(False)
            asking.bind((router_of(common.subnets[0]), 0))
            asking.connect((router_of(peer.subnets[0]), 0))
            for _ in range(_ROUNDS):
                for size in sizes:
                    if size > largest:
                        asking.send(_request(token, size))
                await asyncio.sleep(_ROUND_S)
                largest = max(largest, _largest_reply(asking, token))
                if largest >= mtu:
                    break
        except OSError as error:
            raise NetworkFailed(f"nothing can be sent to the peer at {peer.endpoint}: {error}") from error
    return largest


def _request(token: bytes, size_bytes: int) -> bytes:
    """An echo request (RFC 792) for an IP packet of that size. The zeros that fill it add nothing to the sum."""
    total = sum(struct.unpack("!4H", _HEADER.pack(_REQUEST, 0, 0, token)))
    return _HEADER.pack(_REQUEST, 0, -total % 0xFFFF, token).ljust(size_bytes - _IP_HEADER_BYTES, b"\0")


def _largest_reply(asking: socket.socket, token: bytes) -> int:
    """Of the packets that wait. No more are read than can have been asked for, whatever the peer sends."""
    largest = 0
    for _ in range(_ROUNDS * (len(_SIZES_BYTES) + 1)):
        try:
            packet = asking.recv(65535)
        except BlockingIOError:
            break
        header = packet[_IP_HEADER_BYTES : _IP_HEADER_BYTES + _HEADER.size]
        if header.endswith(token) and header[0] == _REPLY:
            largest = max(largest, len(packet))
    return largest
