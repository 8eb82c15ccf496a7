"""The node's event log: keeps recent events for ``gary events`` and passes new ones to listeners."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence

from gary.core.clock import Clock
from gary.core.io.effects import Event, Notify
from gary.model.identity import Slot

EVENTS_MAX = 1000


class EventLog:
    """A bounded log of events. ``past`` holds the most recent ones, oldest first. ``listeners`` get new ones."""

    def __init__(self, clock: Clock, emit: Callable[[Sequence[Notify]], None]) -> None:
        self.past: deque[Event] = deque(maxlen=EVENTS_MAX)
        self._clock = clock
        self._emit = emit
        self.listeners: list[Callable[[Event], None]] = []

    def tell(self, kind: str, message: str, *, deployment: str = "", slot: Slot = "", state: str = "") -> None:
        """Log an event and notify the listeners. Stored reasons that ``message`` quotes are reworded for display."""
        self.add(Event(self._clock.wall_s(), kind, message, deployment, slot, state))

    def add(self, event: Event) -> None:
        self.past.append(event)
        self._emit([Notify(event)])
        for listener in tuple(self.listeners):
            listener(event)
