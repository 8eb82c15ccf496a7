"""Detects changes to the host's firewall, such as a reload of firewalld or ufw.

nftables, and therefore iptables-nft, announces each change over netlink. iptables-legacy does not. On a host that uses
it, the size of its filter table is polled every two seconds, which costs one system call.
"""

from __future__ import annotations

import asyncio
import errno
import socket
import struct
from contextlib import suppress
from typing import Final

from gary.network.forwarding import has_legacy_filter
from gary.network.netfilter import NETLINK_NETFILTER
from gary.syscalls import getsockopt

_POLL_S: Final = 2.0
_SIZE_BYTES: Final = 65536

# linux/netlink.h, linux/netfilter/nfnetlink.h and linux/netfilter/nf_tables.h
_NFTABLES_GROUP: Final = 1 << 6
_HEADER: Final = struct.Struct("=IH10xB")
"""A message's size and type, and the family of its table."""
_BRIDGE_FAMILY: Final = 7
"""Changes in this family are ignored too. Fences use it, and rewrite their rules every few seconds."""
_IGNORED: Final = frozenset({0x0A0C, 0x0A0E, 0x0A0F})
"""The nftables events to ignore: added or deleted set elements (frequent with ban lists) and transaction ends."""

# linux/netfilter_ipv4/ip_tables.h
_GET_INFO: Final = 64
_FILTER_INFO: Final = b"filter".ljust(84, b"\0")


class FirewallWatch:
    """A watcher for changes to the host's firewall rules, active until ``close``. Raises ``OSError``."""

    def __init__(self) -> None:
        self._changed = asyncio.Event()
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, NETLINK_NETFILTER)
        self._socket.bind((0, _NFTABLES_GROUP))
        asyncio.get_running_loop().add_reader(self._socket, self._read)
        self._legacy = b""

    def note_legacy_table(self) -> None:
        """Snapshot the iptables-legacy filter table as the baseline for changes, and poll the table if it exists."""
        was_polled, self._legacy = bool(self._legacy), _legacy_layout() if has_legacy_filter() else b""
        if self._legacy and not was_polled:
            self._changed.set()  # ``changed`` may be waiting without a timeout

    async def changed(self) -> None:
        """Wait until the firewall has changed since this method last returned."""
        while not self._changed.is_set():
            with suppress(TimeoutError):
                async with asyncio.timeout(_POLL_S if self._legacy else None):
                    await self._changed.wait()
            if self._legacy and self._legacy != _legacy_layout():
                break
        self._changed.clear()

    def close(self) -> None:
        asyncio.get_running_loop().remove_reader(self._socket)
        self._socket.close()

    def _read(self) -> None:
        try:
            if _has_rule_changes(self._socket.recv(_SIZE_BYTES)):
                self._changed.set()
        except OSError as error:
            if error.errno != errno.ENOBUFS:
                raise
            self._changed.set()  # messages were lost


def _has_rule_changes(messages: bytes) -> bool:
    offset = 0
    while offset < len(messages):
        size, kind, family = _HEADER.unpack_from(messages, offset)
        if kind not in _IGNORED and family != _BRIDGE_FAMILY:
            return True
        offset += (size + 3) & ~3
    return False


def _legacy_layout() -> bytes:
    """Return the chain offsets and rule count of the iptables-legacy filter table, as a cheap way to detect changes."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as kernel:
        return getsockopt(kernel.fileno(), socket.IPPROTO_IP, _GET_INFO, _FILTER_INFO)
