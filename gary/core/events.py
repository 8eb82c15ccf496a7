"""Where the node's components log what happens. Each event goes to a journal, the agent's log and any listeners."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence

from gary.core.clock import Clock
from gary.core.io.effects import Event, Notify
from gary.model.identity import Slot

EVENTS_MAX = 1000


class EventLog:
    """``record`` files an event in its journal. ``past``: the latest events since the agent started, oldest first.

    Only ``past`` has those about a deployment that this node is no member of, because they stay off its disk (rule 2).
    """

    def __init__(self, clock: Clock, emit: Callable[[Sequence[Notify]], None], record: Callable[[Event], None]) -> None:
        self.past: deque[Event] = deque(maxlen=EVENTS_MAX)
        self.written_before_s = self.running_at_s = 0.0
        """The Unix times at which the previous agent logged its last event, and at which it surely still ran."""
        self._clock = clock
        self._emit = emit
        self._record = record
        self.listeners: list[Callable[[Event], None]] = []

    def tell(self, kind: str, message: str, *, deployment: str = "", slot: Slot = "", is_common: bool = False) -> None:
        self.add(Event(self._clock.wall_s(), kind, message, deployment, slot, is_common=is_common))

    def add(self, event: Event) -> None:
        self.past.append(event)
        self._record(event)
        self._emit([Notify(event)])
        for listener in tuple(self.listeners):
            listener(event)
