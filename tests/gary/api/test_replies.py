"""Tests of the reply queue for a client: it is bounded, keeps the order, and reports dropped items."""

from __future__ import annotations

import asyncio

from gary.api.replies import ITEM_BYTES, Replies
from gary.core.io.effects import Reply

TEN_ITEMS_BYTES = 10 * (ITEM_BYTES + 10)


def _line(number: int) -> Reply:
    return Reply(7, {"line": f"{number:010}"}, last=False)


async def _all(replies: Replies) -> list[object]:
    """Read up to the last reply, and return the line numbers and the notices of dropped lines."""
    found: list[object] = []
    while not (reply := await replies.get()).last:
        found.append(int(str(reply.item["line"])) if "line" in reply.item else reply.item)
    return found


async def test_replies_that_fit_arrive_in_order() -> None:
    replies = Replies(7, TEN_ITEMS_BYTES)
    for number in range(9):
        replies.put(_line(number))
    replies.put(Reply(7))
    assert await _all(replies) == list(range(9))


async def test_on_overflow_the_newest_replies_are_kept_and_the_gap_is_reported() -> None:
    replies = Replies(7, TEN_ITEMS_BYTES)
    for number in range(1000):
        replies.put(_line(number))
    replies.put(Reply(7))
    first, *rest = await _all(replies)
    assert first == {"lost": 1000 - len(rest)}
    assert rest == list(range(1000 - len(rest), 1000))
    assert len(rest) in (9, 10)


async def test_an_oversized_item_is_dropped_but_the_last_reply_never_is() -> None:
    replies = Replies(7, TEN_ITEMS_BYTES)
    replies.put(Reply(7, {"line": "x" * TEN_ITEMS_BYTES}, last=False))
    replies.put(Reply(7, {"line": "y" * TEN_ITEMS_BYTES}))
    assert await replies.get() == Reply(7, {"lost": 1}, last=False)
    assert (await replies.get()).last


async def test_a_producer_waits_until_half_of_the_queue_is_read() -> None:
    replies = Replies(7, TEN_ITEMS_BYTES)
    await replies.wait_until_not_full()
    for number in range(10):
        replies.put(_line(number))
    producers = [asyncio.create_task(replies.wait_until_not_full()) for _ in range(2)]
    for _ in range(4):
        await replies.get()
        await asyncio.sleep(0)
        assert not any(task.done() for task in producers)
    await replies.get()
    await asyncio.gather(*producers)


async def test_a_reader_waits_for_the_next_reply() -> None:
    replies = Replies(7)
    reading = asyncio.create_task(replies.get())
    await asyncio.sleep(0)
    replies.put(_line(1))
    assert await reading == _line(1)
