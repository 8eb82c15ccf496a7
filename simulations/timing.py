"""Latencies of a simulated host's disk and container engine."""

from __future__ import annotations

import random
from dataclasses import dataclass, field

from simulations.units import Span


@dataclass(slots=True)
class Timing:
    """Draws disk and engine latencies uniformly from the configured ranges.

    ``pull_s`` applies once per image. With probability ``stalls``, a write takes ``stall_s`` longer. ``write_factor``
    multiplies the write time, and ``engine_late_s`` is added to every engine operation.
    """

    rng: random.Random
    write_s: Span = (0.002, 0.002)
    stalls: float = 0.0
    stall_s: float = 0.0
    pull_s: Span = (0.0, 0.0)
    start_s: Span = (0.1, 0.1)
    stop_s: Span = (0.1, 0.1)
    write_factor: float = 1.0
    engine_late_s: float = 0.0
    _pulled: set[str] = field(default_factory=set)

    def write(self) -> float:
        """Return the duration of the next disk write."""
        stall_s = self.stall_s if self.stalls and self.rng.random() < self.stalls else 0.0
        return self._drawn(self.write_s) * self.write_factor + stall_s

    def create(self, image: str | None) -> float:
        """Return the time to create a container, including the first pull of ``image``. None means no pull."""
        if image is None:
            return self.engine_late_s
        pull_s = 0.0 if image in self._pulled else self._drawn(self.pull_s)
        self._pulled.add(image)
        return pull_s + self.engine_late_s

    def start(self, image: str | None) -> float:
        """Return the time to create and start a container."""
        return self.create(image) + self._drawn(self.start_s)

    def stop(self) -> float:
        return self._drawn(self.stop_s) + self.engine_late_s

    def _drawn(self, span: Span) -> float:
        low, high = span
        return low if low == high else self.rng.uniform(low, high)
