"""The simulator's virtual clock: a queue of scheduled events that run in a deterministic order."""

from __future__ import annotations

from bisect import insort_left
from collections.abc import Callable
from heapq import heappop, heappush
from operator import itemgetter
from typing import Any, Final

SLOTS_PER_S: Final = 1000
"""The number of time buckets per second. The events of a bucket are sorted only when the clock reaches it."""

_Event = tuple[Any, ...]
"""A scheduled event: its time (negated, so that the next event sorts last), the callback, and its arguments."""
_negated: Final = itemgetter(0)


class Clock:
    """A virtual clock that jumps from one event to the next. Simultaneous events run in the order they were scheduled.

    Thousands of agents have tens of thousands of timers, most of them far in the future. A single heap would be slow,
    so only imminent events are kept sorted and the rest wait in time buckets (a calendar queue; Brown, 1988).
    """

    def __init__(self) -> None:
        self.now = 0.0
        # The events of bucket ``_slot`` and earlier buckets, sorted.
        self._near: list[_Event] = []
        self._slot = 0
        # The events of later buckets in scheduling order, and a heap of those buckets' numbers.
        self._far: dict[int, list[_Event]] = {}
        self._slots: list[int] = []

    def after(self, delay_s: float, action: Callable[..., None], *arguments: Any) -> None:
        """Schedule ``action(*arguments)`` after ``delay_s`` seconds. A negative delay counts as zero."""
        at = self.now + delay_s if delay_s > 0.0 else self.now
        slot = int(at * SLOTS_PER_S)
        if slot <= self._slot:
            # Insert to the left of simultaneous events, so that the ones scheduled earlier run first.
            insort_left(self._near, (-at, action, *arguments), key=_negated)
            return
        events = self._far.get(slot)
        if events is None:
            events = self._far[slot] = []
            heappush(self._slots, slot)
        events.append((-at, action, *arguments))

    def run_until(self, at: float) -> None:
        """Run all events that are due by the time ``at``, and advance the clock to ``at``."""
        last = int(at * SLOTS_PER_S)
        while True:
            near = self._near
            if near:
                event = near[-1]
                negated: float = event[0]
                if negated < -at:
                    break
                near.pop()
                self.now = -negated
                event[1](*event[2:])
            elif self._slots and self._slots[0] <= last:
                self._slot = heappop(self._slots)
                self._near = self._far.pop(self._slot)
                # The sort is stable, so among simultaneous events the first one scheduled ends up last and runs first.
                self._near.reverse()
                self._near.sort(key=_negated)
            else:
                break
        self.now = at
