"""Measures the tunnel's path MTU by sending pings of several sizes from this host's router to its peers' routers.

The peer's kernel replies. The pings take the same path as container traffic, through the same firewalls and limits.
A measurement counts rounds, not seconds, so an agent that is short of CPU time only takes longer.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import struct
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
from typing import Final

from gary.network.base import PROBE_SIZES_BYTES, NetworkFailed, Peer, Wanted, router_of
from gary.network.ip_ranges import is_within
from gary.network.namespace import Namespace

_log = logging.getLogger(__name__)

_ROUNDS: Final = 10
_ROUND_S: Final = 0.25
_FULL_SIZE_COPIES: Final = 3
"""How many full-size pings a retry sends, so that packet loss is not mistaken for a low MTU."""
_READS_MAX: Final = 4096
_IP_HEADER_BYTES: Final = 20
_HEADER: Final = struct.Struct("!BBH4s")
_REQUEST, _REPLY = 8, 0
_SOL_RAW, _ICMP_FILTER = 255, 1  # raw(7)


class Pinger:
    """Pings from the address ``source``. Create it inside the router's namespace. Raises ``OSError``."""

    def __init__(self, source: str, mtu: int) -> None:
        self._mtu = mtu
        self._sizes = (mtu, *(size for size in PROBE_SIZES_BYTES if size < mtu))
        self._token = os.urandom(4)
        # An ICMP echo request (RFC 792). Zero padding does not change the checksum.
        total = sum(struct.unpack("!4H", _HEADER.pack(_REQUEST, 0, 0, self._token)))
        self._request = _HEADER.pack(_REQUEST, 0, -total % 0xFFFF, self._token)
        self._socket = socket.socket(type=socket.SOCK_RAW, proto=socket.IPPROTO_ICMP)
        try:
            self._socket.setblocking(False)
            self._socket.setsockopt(_SOL_RAW, _ICMP_FILTER, ~(1 << _REPLY))
            for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
                self._socket.setsockopt(socket.SOL_SOCKET, option, 4 << 20)
            self._socket.bind((source, 0))
        except OSError:
            self._socket.close()
            raise

    def close(self) -> None:
        self._socket.close()

    async def measure(self, expected: Mapping[str, int]) -> dict[str, int]:
        """Return the size of the largest ping that each address in ``expected`` answers, or 0.

        A path that still carries its expected size takes one round, which is a single ping if that size is the MTU.
        """
        largest = dict.fromkeys(expected, 0)
        for address, size in self._replies():
            if expected.get(address, self._mtu) < size:  # The reply to a larger ping came after its round.
                largest[address] = max(largest[address], size)
        pings = [(address, size) for address, known in expected.items() for size in self._sizes if size >= known]
        for _ in range(_ROUNDS):
            for address, size in pings:
                self._send(address, size)
            await asyncio.sleep(_ROUND_S)
            for address, size in self._replies():
                if address in largest:
                    largest[address] = max(largest[address], size)
            changed = [address for address, size in largest.items() if size not in (expected[address], self._mtu)]
            if not changed:
                break
            sizes = (*[self._mtu] * _FULL_SIZE_COPIES, *self._sizes[1:])
            pings = [(address, size) for size in sizes for address in changed if size > largest[address]]
        return largest

    async def answering(self, addresses: Iterable[str], wait_s: float) -> set[str]:
        """Ping each address once, and return those that have answered after ``wait_s``."""
        for address in addresses:
            self._send(address, self._mtu)
        await asyncio.sleep(wait_s)
        return {address for address, _ in self._replies()}

    def _send(self, address: str, size_bytes: int) -> None:
        try:
            self._socket.sendto(self._request.ljust(size_bytes - _IP_HEADER_BYTES, b"\0"), (address, 0))
        except OSError as error:  # The ping counts as lost, as a container's packet would be.
            _log.debug("cannot ping %s: %s", address, error)

    def _replies(self) -> Iterator[tuple[str, int]]:
        """Yield the sender and size of each queued reply. Reads a bounded number of packets, in case a peer floods."""
        for _ in range(_READS_MAX):
            try:
                packet, (sender, _) = self._socket.recvfrom(self._mtu)
            except BlockingIOError:
                return
            if packet[_IP_HEADER_BYTES:][: _HEADER.size].endswith(self._token) and len(packet) in self._sizes:
                yield sender, len(packet)


async def largest_echo(namespace: Namespace, wanted: Wanted, peer: Peer, mtu: int) -> int:
    """Measure the direct path to one peer. Raises ``NetworkFailed``."""
    source, target = (wanted.probe_address, peer.probe_address) if peer.is_probed else _routers(wanted, peer)
    with closing(await namespace.inside(lambda: Pinger(source, mtu))) as pinger:
        return (await pinger.measure({target: mtu}))[target]


def _routers(wanted: Wanted, peer: Peer) -> tuple[str, str]:
    """Return the addresses of this host's router and the peer's in a common network. Every Gary version has these."""
    for theirs in peer.subnets:
        for network in wanted.networks:
            if is_within(theirs, network.addresses):
                return router_of(network.subnets[0]), router_of(theirs)
    raise NetworkFailed(f"cannot probe the peer at {peer.endpoint}: it is not in any network of this host")
