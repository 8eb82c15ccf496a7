"""Tests of flow control for a batched response stream, with lost frames and a reader that pauses."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.messaging.messages import Message, More, Response, decode, encode
from gary.core.messaging.rpc import WINDOW, RemoteResponder, Requests
from gary.core.messaging.stream_batches import Item, Packer, unpacked

BATCHES, ITEMS = 50, 3


class Conversation:
    """A response stream that has started. ``room`` is the number of batches that its reader can still accept."""

    def __init__(self) -> None:
        self.room = WINDOW
        self.heard: list[Item] = []
        self._frames: list[Message] = []
        self._timers: list[Callable[[float], None]] = []
        self._left = BATCHES
        self._packer = Packer()
        self._requests = Requests(lambda _, m: self._frames.append(m), lambda: 1, lambda _, f: self._timers.append(f))
        self._requests.ask(
            "n",
            "logs",
            {},
            0.0,
            timeout_s=3.0,
            heard=lambda item, last: self.heard.append(item),
            failed=lambda error: pytest.fail(str(error)),
            room=lambda: self.room,
        )
        self._responder = RemoteResponder(self._frames.append, 1)
        self._responder.is_paced = True
        self._responder.item(self._packer.take())
        self.turn()

    def turn(self, *, is_lost: bool = False) -> None:
        """Send all that the window allows, deliver or drop all frames, and fire the timers."""
        while self._left and not self._responder.is_full:
            self._left -= 1
            for _ in range(ITEMS):
                self._packer.add({"line": ""})
            self._responder.item(self._packer.take())
        if not self._left:
            self._responder.end(self._packer.take())
        frames, self._frames[:] = list(self._frames), []
        for message in () if is_lost else map(decode, map(encode, frames)):
            if isinstance(message, Response):
                self._requests.response("n", message)
            elif isinstance(message, More):
                self._responder.more(message.until)
        timers, self._timers = self._timers, []
        for due in timers:
            due(0.0)

    def finish(self) -> list[Item]:
        self.room = WINDOW
        for _ in range(BATCHES):
            self.turn()
        assert not self._timers, "the response has not finished"
        return [item for item in unpacked(self.heard) if item]


def test_a_reader_that_pauses_is_sent_one_window_and_loses_nothing() -> None:
    conversation = Conversation()
    conversation.room, before = 0, len(conversation.heard)
    for _ in range(20):
        conversation.turn()
    assert len(conversation.heard) - before <= WINDOW
    assert conversation.finish() == [{"line": ""}] * BATCHES * ITEMS


@given(st.lists(st.tuples(st.booleans(), st.sampled_from([0, 1, WINDOW])), max_size=30))
def test_under_any_loss_the_response_finishes_and_each_item_arrives_or_is_counted_as_lost(
    turns: list[tuple[bool, int]],
) -> None:
    conversation = Conversation()
    for is_lost, conversation.room in turns:
        conversation.turn(is_lost=is_lost)
    assert sum(item.get("lost", 1) for item in conversation.finish()) == BATCHES * ITEMS


def test_a_stream_without_batches_is_left_as_it_is() -> None:
    stream: list[Item] = [{"line": "a"}, {"lost": 2}, {"batch": 1, "first": "x"}, {"line": "b"}]
    assert list(unpacked(stream)) == stream
