"""Exponential backoff. Callers keep their own delay or failure count, and add jitter if they need it."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Backoff:
    """Delays that start at ``first_s`` and grow by ``factor`` with each failure, up to ``max_s``."""

    first_s: float
    max_s: float
    factor: float = 2.0

    def after(self, delay_s: float) -> float:
        """Return the delay that follows ``delay_s``. The first delay follows 0."""
        return min(self.max_s, max(self.first_s, self.factor * delay_s))

    def nth(self, failures: int) -> float:
        """Return the delay after that many consecutive failures, or 0 after none."""
        delay_s = 0.0
        while failures > 0 and delay_s < self.max_s:
            delay_s, failures = self.after(delay_s), failures - 1
        return delay_s
