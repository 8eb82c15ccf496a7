"""Rate limiting per peer, so that repeated small requests cannot cause much work."""

from __future__ import annotations

from collections import defaultdict


class RateLimit:
    """A fixed-window rate limiter: per ``window_s``, allows ``each`` requests from one node and ``all_`` in total."""

    def __init__(self, window_s: float, *, each: int, all_: int) -> None:
        self._window_s = window_s
        self._each = each
        self._all = all_
        self._since = float("-inf")
        self._counts: defaultdict[str, int] = defaultdict(int)
        self._total = 0

    def allows(self, node: str, now: float) -> bool:
        """Whether one more request from ``node`` is within the rate limit. If so, the request is counted."""
        if now >= self._since + self._window_s:
            self._since = now
            self._counts.clear()
            self._total = 0
        if self._counts[node] >= self._each or self._total >= self._all:
            return False
        self._counts[node] += 1
        self._total += 1
        return True
