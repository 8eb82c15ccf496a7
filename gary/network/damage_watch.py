"""Notices when another program removes or disables a part of the router or of its connections to the host.

Only removals count, and setting up a correct router removes nothing. A repair therefore causes no further repair.
"""

from __future__ import annotations

import asyncio
import struct
from contextlib import suppress
from functools import partial
from typing import Final

from gary.network.base import NetworkSettings
from gary.network.devices import port
from gary.network.firewall.ingress import destination_of
from gary.network.kernel_events import (
    IPV4_ADDRESSES_AND_ROUTES,
    IPV4_SETTINGS,
    LINKS,
    LOST,
    NFTABLES,
    KernelEvents,
    subscribe,
)
from gary.network.namespace import Namespace
from gary.network.netfilter import FAMILY, NETLINK_NETFILTER, attributes

CHECK_S: Final = 2.0
"""The interval of the checks for which the kernel has no announcement: hung processes and a deleted namespace."""
SETTLE_S: Final = 0.5
RETRY_S: Final = 4.0

# linux/rtnetlink.h and linux/netfilter/nf_tables.h
_NEW_LINK: Final = 16
_REMOVALS: Final = frozenset({17, 21, 25, LOST})
"""Of a link, an address and a route."""
_NEW_SETTING: Final = 80
_LINK: Final = struct.Struct("=8xII")
"""A link's flags, and those that have changed."""
_UP: Final = 1
_IS_NEW: Final = 0xFFFFFFFF
_NEW_TABLE: Final = 0x0A00
_TABLE_REMOVALS: Final = frozenset({0x0A02, 0x0A05, 0x0A08})
"""Of a table, a chain and a rule."""
_TABLE_NAME: Final = 1


def is_removal(kind: int, body: bytes) -> bool:
    """Whether a routing message says that something was deleted, or that a link was set down."""
    if kind != _NEW_LINK:
        return kind in _REMOVALS
    flags, changed = _LINK.unpack_from(body)
    return changed != _IS_NEW and bool(changed & ~flags & _UP)


class DamageWatch:
    """Watches the host and the current ``namespace`` from ``start`` until ``close``."""

    def __init__(self, settings: NetworkSettings, namespace: Namespace) -> None:
        self._namespace = namespace
        self._marks = port("", settings.port).encode(), f"{namespace.name}h".encode(), destination_of(settings).packed
        self._tables = {f"{namespace.name}{suffix}\0".encode() for suffix in ("", "-guard")}
        self._subscriptions: list[KernelEvents] = []
        self._changed = asyncio.Event()
        self._removed: set[tuple[int, bytes]] = set()
        """The family and name of each host table with a removal. The agent's own loads create the table again."""
        self._has_removals = False
        self._retry: asyncio.TimerHandle | None = None

    async def start(self) -> None:
        """Raises ``NetworkFailed``."""
        self.close()
        routing = partial(subscribe, LINKS | IPV4_ADDRESSES_AND_ROUTES | IPV4_SETTINGS)
        firewall = partial(subscribe, NFTABLES, NETLINK_NETFILTER)
        router, router_firewall = await self._namespace.inside(lambda: (routing(), firewall()))
        self._subscriptions = [
            KernelEvents(router, self._router_changed),
            KernelEvents(router_firewall, lambda kind, body: self._changed.set()),
            KernelEvents(routing(), self._host_changed),
            KernelEvents(firewall(), self._host_firewall_changed),
        ]
        self._changed.set()

    def close(self) -> None:
        while self._subscriptions:
            self._subscriptions.pop().close()

    async def wait(self) -> bool:
        """Wait for the next check. Return whether there is a removal, or the router's rules or sysctls were written."""
        with suppress(TimeoutError):
            async with asyncio.timeout(CHECK_S if self._subscriptions else None):
                await self._changed.wait()
            await asyncio.sleep(SETTLE_S)
            self._changed.clear()
            return True
        return False

    def retry_soon(self) -> None:
        """Make ``wait`` report a change in a while, because a setup has failed."""
        if self._retry is not None:
            self._retry.cancel()
        self._retry = asyncio.get_running_loop().call_later(RETRY_S, self._changed.set)

    def take_removals(self) -> bool:
        """Return whether something was removed since the last call."""
        found, self._has_removals, self._removed = self._has_removals or bool(self._removed), False, set()
        return found

    def _router_changed(self, kind: int, body: bytes) -> None:
        self._has_removals |= is_removal(kind, body)
        if self._has_removals or kind == _NEW_SETTING:
            self._changed.set()

    def _host_changed(self, kind: int, body: bytes) -> None:
        if is_removal(kind, body) and (kind == LOST or any(mark in body for mark in self._marks)):
            self._has_removals = True
            self._changed.set()

    def _host_firewall_changed(self, kind: int, body: bytes) -> None:
        if kind == LOST:
            self._host_changed(kind, body)
        elif kind == _NEW_TABLE or kind in _TABLE_REMOVALS:
            table = body[0], attributes(body[len(FAMILY) :])[_TABLE_NAME]
            if kind == _NEW_TABLE:
                self._removed.discard(table)
            elif table[1] in self._tables:
                self._removed.add(table)
                self._changed.set()
