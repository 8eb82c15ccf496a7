"""Probes the tunnel to each peer periodically, and reports when a result changes."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Final

from gary.network.base import Wanted
from gary.network.mtu_probe import Pinger
from gary.network.namespace import Namespace

INTERVAL_S: Final = 4.0
"""The time between probes. With the retries, a fault is detected within 6.5 s. A shorter time costs more idle CPU."""


class PathWatch:
    """The periodic probes of one router. See ``ProbingNetwork``."""

    def __init__(self, namespace: Namespace, mtu: int) -> None:
        self._namespace = namespace
        self._mtu = mtu
        self._sizes: Mapping[str, int] = {}
        self._targets: frozenset[str] = frozenset()
        self._has_changed = asyncio.Event()
        self._is_due = asyncio.Event()
        self._running: tuple[Pinger, asyncio.Task[None]] | None = None

    async def probe(self, wanted: Wanted) -> None:
        """Probe the peers of ``wanted`` from now on. It must already be applied. Raises ``NetworkFailed``."""
        before, self._targets = self._targets, frozenset(peer.probe_address for peer in wanted.peers if peer.is_probed)
        self._set_sizes(self._sizes)
        if not self._targets:
            self.close()
        elif self._running is None:
            pinger = await self._namespace.inside(lambda: Pinger(wanted.probe_address, self._mtu))
            self._running = pinger, asyncio.create_task(self._run(pinger))
        elif self._targets - before:
            self._is_due.set()

    async def changed(self, known: Mapping[str, int] | None) -> Mapping[str, int]:
        while self._sizes == known:
            self._has_changed.clear()
            await self._has_changed.wait()
        return self._sizes

    def close(self) -> None:
        """Stop probing until the next call of ``probe``."""
        if self._running is not None:
            (pinger, task), self._running = self._running, None
            task.cancel()
            pinger.close()

    async def _run(self, pinger: Pinger) -> None:
        sizes: Mapping[str, int] = {}
        while True:
            self._is_due.clear()
            timer = asyncio.get_running_loop().call_later(INTERVAL_S, self._is_due.set)
            before, sizes = sizes, await pinger.measure({to: self._sizes.get(to, self._mtu) for to in self._targets})
            # A new peer gets a second try, because WireGuard repeats a lost handshake only after 5 s.
            self._set_sizes({to: size for to, size in sizes.items() if size or to in before})
            await self._is_due.wait()
            timer.cancel()

    def _set_sizes(self, sizes: Mapping[str, int]) -> None:
        current = {address: size for address, size in sizes.items() if address in self._targets}
        if current != self._sizes:
            self._sizes = current
            self._has_changed.set()
