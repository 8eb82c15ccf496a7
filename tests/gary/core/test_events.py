"""The node's event log."""

from __future__ import annotations

from itertools import count

from gary.core.clock import Clock
from gary.core.events import EventLog
from gary.core.io.effects import Event, Notify


def test_every_reader_gets_an_event() -> None:
    effects: list[Notify] = []
    received: list[Event] = []
    log = EventLog(Clock(lambda alarms: None, count().__next__), effects.extend)
    log.listeners.append(received.append)

    log.tell("container", "it has started", deployment="shop", slot="web/1")

    event = Event(0.0, "container", "it has started", "shop", "web/1")
    assert list(log.past) == received == [event]
    assert effects == [Notify(event)]
