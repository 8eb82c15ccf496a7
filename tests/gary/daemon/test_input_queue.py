"""The daemon handles a backlog of inputs and of starts in turns, and corrects outdated container lists."""

from __future__ import annotations

import asyncio
import time
from functools import partial
from types import SimpleNamespace

from gary.daemon.containers.listings import Listings
from gary.daemon.containers.start_limiter import StartLimiter
from gary.daemon.input_queue import INPUTS_MAX, SIZE_BYTES_MAX, TURN_S, InputQueue


async def drained(queue):
    done = asyncio.Event()
    queue.put(done.set)
    await asyncio.wait_for(done.wait(), 10)


async def test_other_callbacks_run_between_slow_inputs_which_keep_their_order():
    loop, seen = asyncio.get_running_loop(), []
    queue = InputQueue(loop)

    def slow(number):
        loop.call_soon(seen.append, "probe")
        time.sleep(TURN_S)
        seen.append(number)

    for number in range(3):
        queue.put(partial(slow, number))
    await drained(queue)
    assert seen == [0, "probe", 1, "probe", 2, "probe"]


async def test_a_chain_of_callbacks_does_not_wait_for_a_turn_at_each_step():
    queue, turns = InputQueue(asyncio.get_running_loop()), []
    for _ in range(20):
        queue.put(lambda: turns.append(time.sleep(TURN_S)))
    for _ in range(20):
        await asyncio.sleep(0)
    queue.close()
    assert len(turns) < 10


async def test_a_full_queue_runs_its_oldest_inputs_at_once_and_drops_none():
    queue, seen = InputQueue(asyncio.get_running_loop()), []
    for number in range(INPUTS_MAX + 2):
        queue.put(partial(seen.append, number))
    assert (seen, queue.overflows) == ([0, 1], 2)
    queue.put(partial(seen.append, "large"), SIZE_BYTES_MAX + 1)
    assert seen == [*range(INPUTS_MAX + 2), "large"]


async def test_an_input_that_raises_is_reported_and_does_not_stop_the_others():
    loop, errors = asyncio.get_running_loop(), []
    loop.set_exception_handler(lambda _, context: errors.append(context["exception"]))
    queue = InputQueue(loop)
    queue.put(lambda: 1 / 0)
    await drained(queue)
    assert [type(error) for error in errors] == [ZeroDivisionError]


def test_a_listing_includes_only_the_operations_that_finished_while_it_ran():
    listings = Listings()
    kept, stopped, earlier = (SimpleNamespace(id=id) for id in ("kept", "stopped", "earlier"))
    created, started = (SimpleNamespace(id="new", state=state) for state in ("created", "running"))
    listings.record("earlier", earlier)
    with listings.during() as corrected:
        listings.record("stopped", None)
        listings.record("new", started)
    assert corrected([kept, stopped, created]) == [kept, started]


async def test_a_start_waits_for_an_earlier_one_to_end():
    limiter, seen = StartLimiter(1), []

    async def start(name):
        async with limiter.turn():
            seen.append(f"{name} begins")
            await asyncio.sleep(0)
            seen.append(f"{name} ends")

    await asyncio.gather(start("a"), start("b"))
    assert seen == ["a begins", "a ends", "b begins", "b ends"]


async def test_a_start_that_hangs_does_not_block_the_next():
    limiter, started = StartLimiter(1, slow_start_s=0.01), False
    async with asyncio.timeout(10), limiter.turn(), limiter.turn():
        started = True
    assert started
