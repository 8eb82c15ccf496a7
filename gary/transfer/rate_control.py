"""Decide how fast a transfer may send, so that it yields to other traffic on its path. No IO.

As in LEDBAT (RFC 6817), the round trip beyond its minimum, the *base*, is the time that packets wait in a queue, and
the sender keeps that at a target. Its *window*, the bytes that it has under way, is what the path delivers to it in the
base time plus the target. The rates on a link add up to its capacity, so any number of transfers make the same queue.

As in LEDBAT++, transfers slow down regularly. The queue then empties, and one that began behind the others finds the
true base. The wall clock sets those times, so that they are the same on all hosts.

The target is a quarter of the base, within ``TARGET_S_MIN`` and ``TARGET_S_MAX``.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final

TARGET_S_MIN: Final = 0.01
"""Below this, a queue cannot be told from a busy host."""
TARGET_S_MAX: Final = 0.06
LAN_S: Final = 0.002
"""A transfer with a shorter round trip begins without a limit."""
WINDOW_BYTES_MIN: Final = 2**15
"""What a host's transfers may have under way together, however busy the path is."""
TICK_S: Final = 0.025
"""How often to apply ``limit_per_s``."""
STEP_S_MIN: Final = 0.1
SLOWDOWN_EVERY_S: Final = 5.0
SLOWDOWN_S: Final = 0.2
_SLOWDOWN_FACTOR: Final = 0.25
_GROWTH_MAX: Final = 2
_UNUSED_FACTOR_MAX: Final = 3
"""How far a window may exceed its use. Programs send in bursts that are faster than their average."""
_FAIRNESS_BYTES: Final = 2**12
"""What a host's transfers add to their windows, whatever their rates. That makes the rates converge."""


@dataclass(frozen=True, slots=True)
class Path:
    """A connection's smoothed round trip and its minimum. ``transfers``: how many this host is sending, at least 1."""

    round_trip_s: float
    base_s: float
    transfers: int = 1

    @property
    def target_s(self) -> float:
        return min(max(self.base_s / 4, TARGET_S_MIN), TARGET_S_MAX)

    @property
    def queue_s(self) -> float:
        return self.round_trip_s - self.base_s

    @property
    def step_s(self) -> float:
        """How long to measure before the next ``next_window``."""
        return max(self.round_trip_s, STEP_S_MIN)


@dataclass(frozen=True, slots=True)
class Window:
    size_bytes: float
    has_queue: bool = False


def first_window(path: Path) -> Window:
    return Window(math.inf if path.base_s < LAN_S else WINDOW_BYTES_MIN / path.transfers)


def next_window(window: Window, path: Path, delivered_per_s: float) -> Window:
    """Return the window after a step in which the peer has received ``delivered_per_s``."""
    before, wanted_s = window.size_bytes, path.base_s + path.target_s
    fitting = delivered_per_s * wanted_s + _FAIRNESS_BYTES / path.transfers
    has_queue = path.queue_s > path.target_s / 4
    if path.queue_s > path.target_s:
        after = min(before, fitting)
    elif has_queue:
        after = max(before, min(before * _GROWTH_MAX, fitting))
    else:
        growth = wanted_s / max(path.round_trip_s, wanted_s / _GROWTH_MAX)
        after = max(before, min(before * growth, fitting * _UNUSED_FACTOR_MAX))
    return Window(max(after, WINDOW_BYTES_MIN / path.transfers), has_queue)


def limit_per_s(window: Window, path: Path, under_way_bytes: int, wall_s: float) -> float:
    """Return the rate that brings ``under_way_bytes`` to the window, at the Unix time ``wall_s``."""
    if math.isinf(size_bytes := window.size_bytes):
        return math.inf
    if window.has_queue and wall_s % SLOWDOWN_EVERY_S < SLOWDOWN_S:
        size_bytes *= _SLOWDOWN_FACTOR
    steady = size_bytes / max(path.round_trip_s, path.base_s + path.target_s)
    correction = (size_bytes - under_way_bytes) / max(path.round_trip_s, 2 * TICK_S)
    return max(steady + correction, steady / 2)
