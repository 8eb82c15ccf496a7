"""The node's event log."""

from __future__ import annotations

from itertools import count

import pytest

from gary.core.clock import Clock
from gary.core.events import EventLog
from gary.core.io.effects import Event, Notify
from gary.model import reasons


@pytest.mark.parametrize(
    ("message", "displayed"),
    [
        (f"failed: {reasons.exited(3)}", "failed: the container exited with code 3"),
        (reasons.waiting_for("the image shop"), "waiting for the image shop"),
        ("node rack1-b is alive", "node rack1-b is alive"),
    ],
)
def test_every_reader_of_an_event_gets_stored_reasons_in_their_displayed_wording(message: str, displayed: str) -> None:
    effects: list[Notify] = []
    received: list[Event] = []
    log = EventLog(Clock(lambda alarms: None, count().__next__), effects.extend)
    log.listeners.append(received.append)

    log.tell("container", message, deployment="shop", slot="web/1")

    event = Event(0.0, "container", displayed, "shop", "web/1")
    assert list(log.past) == received == [event]
    assert effects == [Notify(event)]
