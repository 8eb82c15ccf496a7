"""Probes the tunnel to each peer periodically, and reports when a result changes."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Mapping
from typing import Final

from gary.network.base import Peer, Wanted
from gary.network.namespace import Namespace
from gary.network.tunnel.mtu_probe import Pinger

INTERVAL_S: Final = 4.5
"""The time between probes. With the retries, a fault is detected within 7 s. A shorter time costs more idle CPU."""
RETRY_S: Final = 0.5
RETRYING_S: Final = 30.0
"""For this long after a path has stopped answering, probes follow each other after ``RETRY_S``. Most gaps are short."""
HANDSHAKE_S: Final = 6.0
"""How long a new peer may take to answer for the first time. WireGuard repeats a lost handshake after 5 s."""


class PathWatch:
    """The periodic probes of one router. See ``ProbingNetwork``."""

    def __init__(self, namespace: Namespace, mtu: int) -> None:
        self._namespace = namespace
        self._mtu = mtu
        self._sizes: Mapping[str, int] = {}
        self._targets: Mapping[str, float] = {}
        """The addresses to probe, each with the time from which it must answer."""
        self._has_changed = asyncio.Event()
        self._is_due = asyncio.Event()
        self._running: tuple[Pinger, asyncio.Task[None]] | None = None

    async def probe(self, wanted: Wanted) -> None:
        """Probe the peers of ``wanted`` from now on. It must already be applied. Raises ``NetworkFailed``."""
        before, probed = self._targets, (peer.probe_address for peer in wanted.peers if peer.is_probed)
        self._targets = {address: before.get(address, time.monotonic() + HANDSHAKE_S) for address in probed}
        self._set_sizes(self._sizes)
        if not self._targets:
            self.close()
        elif self._running is None:
            pinger = await self._namespace.inside(lambda: Pinger(wanted.probe_address, self._mtu))
            self._running = pinger, asyncio.create_task(self._run(pinger))
        elif self._targets.keys() - before.keys():
            self._is_due.set()

    def trusts(self, peer: Peer) -> bool:
        """Whether ``peer`` answers, or is new and still has time for that."""
        return bool(self._sizes.get(peer.probe_address, peer.probe_address in self._targets))

    @property
    def silent(self) -> frozenset[str]:
        """The probed addresses that have failed to answer."""
        return frozenset(address for address, size in self._sizes.items() if not size)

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
        failed_at = -math.inf
        while True:
            self._is_due.clear()
            targets = self._targets
            sizes = await pinger.measure({to: self._sizes.get(to, self._mtu) for to in targets})
            now = time.monotonic()
            if any(self._sizes.get(to) and not size for to, size in sizes.items()):
                failed_at = now
            self._set_sizes({to: size for to, size in sizes.items() if size or to in self._sizes or now > targets[to]})
            # Hosts with synchronized clocks probe together, so each wakes up once and both ends see a fault together.
            is_retrying = now < failed_at + RETRYING_S and not all(sizes.values())
            pause_s = RETRY_S if is_retrying else -time.time() % INTERVAL_S
            timer = asyncio.get_running_loop().call_later(pause_s, self._is_due.set)
            await self._is_due.wait()
            timer.cancel()

    def _set_sizes(self, sizes: Mapping[str, int]) -> None:
        current = {address: size for address, size in sizes.items() if address in self._targets}
        if current != self._sizes:
            self._sizes = current
            self._has_changed.set()
