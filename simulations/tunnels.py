"""The simulated tunnels between hosts: their faults, and the time that probes need to notice a change."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from gary.network.memory import MemoryNetwork, MemoryWire
from simulations.clock import Clock
from simulations.network import Network

STEP_S: Final = 1.0
DETECTION_S: Final = 5.0
"""How long a path must stay worse before a probe reports it, after the step that first sees it."""

Limit = tuple[Callable[[str, str], bool], int]
"""Selects paths by the addresses of their source and target hosts, and gives the largest packet that they carry."""


class Tunnels(MemoryWire):
    """A ``MemoryWire`` that follows the cuts of ``network``. It sets timers only after a change.

    ``addresses`` has the host address of each network driver.
    """

    def __init__(self, clock: Clock, network: Network) -> None:
        super().__init__()
        self.addresses: dict[MemoryNetwork, str] = {}
        self._clock = clock
        self._network = network
        self._limits: list[Limit] = []
        self._worse_since: dict[tuple[MemoryNetwork, str], float] = {}
        self._is_due = False
        network.on_change = self.changed

    def limit(self, limit: Limit) -> Callable[[], None]:
        """Apply a fault that gossip does not notice, and return a function that removes it."""
        self._limits.append(limit)
        self.changed()

        def remove() -> None:
            self._limits.remove(limit)
            self.changed()

        return remove

    def size_bytes_max(self, source: MemoryNetwork, target: MemoryNetwork) -> int:
        ends = self.addresses[source], self.addresses[target]
        if self._network.blocks(*ends):
            return 0
        return min(
            [super().size_bytes_max(source, target), *(size for affects, size in self._limits if affects(*ends))]
        )

    def changed(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._clock.after(STEP_S, self._probe)

    def _probe(self) -> None:
        now, before, self._worse_since, self._is_due = self._clock.now, self._worse_since, {}, False
        for host in self.hosts.values():
            sizes = dict(host.measured)
            for address, size in host.probe().items():
                since = before.get((host, address), now)
                if size < sizes.get(address, 1) and now < since + DETECTION_S:
                    self._worse_since[host, address] = since
                    self.changed()
                else:
                    sizes[address] = size
            host.report(sizes)
