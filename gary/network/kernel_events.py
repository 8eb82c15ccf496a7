"""Subscribes to the kernel's netlink announcements about devices, addresses, routes and firewall rules."""

from __future__ import annotations

import asyncio
import errno
import socket
import struct
from collections.abc import Callable
from typing import Final

# linux/rtnetlink.h and linux/netfilter/nfnetlink.h
LINKS: Final = 0x1
IPV4_ADDRESSES_AND_ROUTES: Final = 0x50
IPV6_ADDRESSES_AND_ROUTES: Final = 0x500
ADDRESSES: Final = 0x110
IPV4_SETTINGS: Final = 1 << 23
IPV6_SETTINGS: Final = 1 << 24
NFTABLES: Final = 1 << 6
LOST: Final = 4
"""The type (NLMSG_OVERRUN) of an empty message that stands for all that did not fit into the socket's buffer."""

_HEADER: Final = struct.Struct("=IH10x")
_SIZE_BYTES: Final = 65536
_READS_MAX: Final = 64


def subscribe(groups: int, protocol: int = socket.NETLINK_ROUTE) -> socket.socket:
    """Return a socket for the announcements of the calling thread's network namespace. Raises ``OSError``."""
    subscription = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, protocol)
    try:
        subscription.bind((0, groups))
    except OSError:
        subscription.close()
        raise
    return subscription


class KernelEvents:
    """Calls ``received`` with the type and the body of each message on ``subscription``, until ``close``.

    The socket must be non-blocking, and ``received`` must not close it.
    """

    def __init__(self, subscription: socket.socket, received: Callable[[int, bytes], None]) -> None:
        self._socket, self._received = subscription, received
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(subscription, self._read)

    def close(self) -> None:
        self._loop.remove_reader(self._socket)
        self._socket.close()

    def _read(self) -> None:
        """Each new container causes dozens of announcements, so one turn of the loop takes all that are waiting."""
        for _ in range(_READS_MAX):
            try:
                messages = self._socket.recv(_SIZE_BYTES)
            except BlockingIOError:
                return
            except OSError as error:
                if error.errno != errno.ENOBUFS:
                    raise
                self._received(LOST, b"")
                return
            offset = 0
            while offset < len(messages):
                size, kind = _HEADER.unpack_from(messages, offset)
                self._received(kind, messages[offset + _HEADER.size : offset + size])
                offset += (size + 3) & ~3
