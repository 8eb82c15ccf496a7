"""Detects changes to the host's firewall, such as a reload of firewalld or ufw.

nftables, and therefore iptables-nft, announces each change over netlink. iptables-legacy does not. On a host that uses
it, the size of its filter table is polled every two seconds, which costs one system call.
"""

from __future__ import annotations

import asyncio
import re
import socket
from contextlib import suppress
from typing import Final

from gary.network.firewall.forwarding import has_legacy_filter
from gary.network.kernel_events import NFTABLES, KernelEvents, subscribe
from gary.network.netfilter import FAMILY, NETLINK_NETFILTER, attributes
from gary.system.syscalls import getsockopt

_POLL_S: Final = 2.0

# linux/netlink.h, linux/netfilter/nfnetlink.h and linux/netfilter/nf_tables.h
_BRIDGE_FAMILY: Final = b"\x07"
"""Changes in this family are ignored too. Fences use it, and rewrite their rules every few seconds."""
_IGNORED: Final = frozenset({0x0A0C, 0x0A0E, 0x0A0F})
"""The nftables events to ignore: added or deleted set elements (frequent with ban lists) and transaction ends."""
_NEW_RULE: Final = 0x0A06
_TABLE_NAME: Final = 1
_GUARD_TABLE: Final = re.compile(rb"gary(-\d+)?-guard\0")
"""Ignored as well. The agent rewrites it for each new network, and ``damage_watch`` looks after it."""

# linux/netfilter_ipv4/ip_tables.h
_GET_INFO: Final = 64
_FILTER_INFO: Final = b"filter".ljust(84, b"\0")


class FirewallWatch:
    """A watcher for changes to the host's firewall rules, active until ``close``. Raises ``OSError``."""

    def __init__(self) -> None:
        self._changed = asyncio.Event()
        self._events = KernelEvents(subscribe(NFTABLES, NETLINK_NETFILTER), self._received)
        self._legacy = b""
        self._has_only_new_rules = True

    def note_legacy_table(self) -> None:
        """Snapshot the iptables-legacy filter table as the baseline for changes, and poll the table if it exists."""
        was_polled, self._legacy = bool(self._legacy), _legacy_layout() if has_legacy_filter() else b""
        if self._legacy and not was_polled:
            self.wake()  # ``changed`` may be waiting without a timeout

    async def changed(self) -> None:
        """Wait until the firewall has changed since this method last returned."""
        while not self._changed.is_set():
            with suppress(TimeoutError):
                async with asyncio.timeout(_POLL_S if self._legacy else None):
                    await self._changed.wait()
            if self._legacy and self._legacy != _legacy_layout():
                self.wake()
        self._changed.clear()

    def forget_changes(self) -> bool:
        """Make ``changed`` wait for a later change, because the caller is about to read the rules.

        Return whether all changes since the last call have only added rules to existing chains.
        """
        self._changed.clear()
        has_only_new_rules, self._has_only_new_rules = self._has_only_new_rules, True
        return has_only_new_rules and not self._legacy

    def wake(self) -> None:
        """Make ``changed`` return, as if anything may have changed."""
        self._has_only_new_rules = False
        self._changed.set()

    def close(self) -> None:
        self._events.close()

    def _received(self, kind: int, body: bytes) -> None:
        if kind in _IGNORED or body.startswith(_BRIDGE_FAMILY):
            return
        if not _GUARD_TABLE.fullmatch(attributes(body[len(FAMILY) :]).get(_TABLE_NAME, b"")):
            self._has_only_new_rules &= kind == _NEW_RULE
            self._changed.set()


def _legacy_layout() -> bytes:
    """Return the chain offsets and rule count of the iptables-legacy filter table, as a cheap way to detect changes."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as kernel:
        return getsockopt(kernel.fileno(), socket.IPPROTO_IP, _GET_INFO, _FILTER_INFO)
