"""Measure how long the agent's loop stands still, by how late its timers fire. That needs no further wake-up."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable

DELAY_S = 0.25
STALL_S = 1.0
"""A peer that waits this long for the answer to a probe begins to suspect the node."""

_log = logging.getLogger("gary")


class LoopStalls:
    """``delayed`` is called after each timer that is at least ``DELAY_S`` late."""

    def __init__(self, delayed: Callable[[], None]) -> None:
        self._delayed = delayed
        self.counters = {"stalls": 0, "stalled_ms": 0}
        self.gauges = {"longest_stall_ms": 0}
        self._fired_at = -math.inf

    def note_timer(self, due_at: float, now: float) -> None:
        """All timers that were due during a stall fire after it, and it counts only for the first."""
        late_ms, self._fired_at = round(1000 * (now - max(due_at, self._fired_at))), now
        self.gauges["longest_stall_ms"] = max(self.gauges["longest_stall_ms"], late_ms)
        if late_ms >= 1000 * DELAY_S:
            self._delayed()
        if late_ms >= 1000 * STALL_S:
            self.counters["stalls"] += 1
            self.counters["stalled_ms"] += late_ms
            _log.warning("the agent was stalled; its host is overloaded or was paused", extra={"stalled_ms": late_ms})
