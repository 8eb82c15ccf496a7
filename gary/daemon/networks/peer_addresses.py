"""Resolve and cache the IP addresses of peers that advertise a host name. The WireGuard tunnel needs addresses."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace

from gary.daemon.host.host_diagnostics import resolved
from gary.network.base import Peer

FIRST_WAIT_S = 5.0
LATER_WAIT_S = 0.1
"""How long to wait for DNS when all names were looked up before. Short, because network updates wait meanwhile."""


class Endpoints:
    """A DNS cache for peer endpoints. A peer keeps its last IP address while DNS is slow or down.

    ``resolve`` has the contract of ``inspection.resolved``.
    """

    def __init__(self, resolve: Callable[[str], Awaitable[str]] = resolved) -> None:
        self._resolve = resolve
        self._known: dict[str, str] = {}
        self._lookups: dict[str, asyncio.Task[None]] = {}

    async def refresh(self, peers: Sequence[Peer]) -> None:
        """Look up the host names of ``peers`` concurrently, and forget all other peers.

        Waits only for a limited time. A lookup that finishes later still updates the cache.
        """
        has_new = any(peer.endpoint not in self._known for peer in peers)
        self._known = {peer.endpoint: self._known.get(peer.endpoint, peer.endpoint) for peer in peers}
        for endpoint in sorted(self._known.keys() - self._lookups.keys()):
            self._lookups[endpoint] = asyncio.create_task(self._look_up(endpoint))
        if self._lookups:
            await asyncio.wait(self._lookups.values(), timeout=FIRST_WAIT_S if has_new else LATER_WAIT_S)

    def of(self, peers: Sequence[Peer]) -> tuple[Peer, ...]:
        """Return ``peers`` with IP addresses in place of host names. Unresolved names are kept for error messages."""
        return tuple(replace(peer, endpoint=self._known.get(peer.endpoint, peer.endpoint)) for peer in peers)

    async def _look_up(self, endpoint: str) -> None:
        found = await self._resolve(endpoint)
        del self._lookups[endpoint]
        if found != endpoint:
            self._known[endpoint] = found
