"""Tests that write callbacks run in order and only after the data is on disk, even when writes fail."""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable

from hypothesis import given
from hypothesis import strategies as st

from gary.core.io.effects import Persist
from gary.core.storage.write_queue import WriteQueue
from gary.model.errors import StorageFailed
from gary.storage.base import PutRecord, Table
from gary.storage.memory import MemoryStorage


def record(number: int) -> PutRecord:
    return PutRecord(Table.DEPLOYMENT, f"{number:03}", b"")


def new_queue() -> tuple[WriteQueue, list[Persist]]:
    """Return a write queue and the list that collects its ``Persist`` effects."""
    numbers, requested = itertools.count(1), list[Persist]()
    return WriteQueue(lambda: next(numbers), requested.extend), requested


def test_a_callback_runs_only_after_its_write_is_durable() -> None:
    (queue, requested), completed = new_queue(), list[float]()
    queue.add([record(1)], completed.append)
    assert ([persist.writes for persist in requested], completed, len(queue)) == ([(record(1),)], [], 1)
    assert queue.persisted(requested[0].token, 7.0)
    assert (completed, len(queue)) == ([7.0], 0)
    assert not queue.persisted(requested[0].token, 8.0)
    assert completed == [7.0]


def test_writes_added_during_a_write_are_batched_into_the_next_one() -> None:
    (queue, requested), completed = new_queue(), list[str]()
    for number, name in enumerate(["first", "second", "third"]):
        queue.add([record(number)], lambda now, name=name: completed.append(name))  # type: ignore[misc]
    assert [persist.writes for persist in requested] == [(record(0),)]
    assert queue.persisted(requested[0].token, 1.0)
    assert [persist.writes for persist in requested[1:]] == [(record(1), record(2))]
    assert completed == ["first"]
    assert queue.persisted(requested[1].token, 2.0)
    assert completed == ["first", "second", "third"]


def test_nothing_overtakes_a_write_that_failed() -> None:
    (queue, requested), completed = new_queue(), list[str]()
    queue.add([record(1)], lambda now: completed.append("first"))
    assert queue.persist_failed("disk full")
    assert queue.failure == "disk full"
    queue.add([record(2)], lambda now: completed.append("second"))
    assert len(requested) == 1
    queue.retry()
    assert requested[1].writes == (record(1), record(2))
    assert not queue.persisted(requested[0].token, 1.0)
    assert completed == []
    assert queue.persisted(requested[1].token, 2.0)
    assert completed == ["first", "second"]
    assert queue.failure == ""


def test_a_repeated_failure_reason_is_reported_once() -> None:
    queue, _ = new_queue()
    queue.add([record(1)], lambda now: None)
    assert [queue.persist_failed(reason) for reason in ("full", "full", "gone")] == [True, False, True]


def test_a_callback_may_add_another_write() -> None:
    queue, requested = new_queue()
    queue.add([record(1)], lambda now: queue.add([record(2)], lambda at: None))
    queue.persisted(requested[0].token, 0.0)
    assert requested[1].writes == (record(2),)
    assert len(queue) == 1


def test_a_cancelled_write_is_not_retried() -> None:
    queue, requested = new_queue()
    queue.add([record(1), record(2)], lambda now: None)
    queue.persist_failed("disk full")
    queue.cancel(record(1))
    queue.retry()
    assert requested[1].writes == (record(2),)


@given(st.randoms(use_true_random=False), st.floats(0.0, 0.8))
def test_callbacks_run_in_order_and_after_their_write_is_durable_on_any_disk(
    rng: random.Random, failure_rate: float
) -> None:
    (queue, underway), storage, completed = new_queue(), MemoryStorage(), list[int]()

    def callback_for(number: int) -> Callable[[float], None]:
        def on_durable(now: float) -> None:
            assert f"{number:03}" in storage.load().records[Table.DEPLOYMENT]
            completed.append(number)

        return on_durable

    def work() -> None:
        """Complete or fail one write, and assert that the disk holds a gapless prefix of all writes."""
        persist = underway.pop(0)
        try:
            if rng.random() < failure_rate:
                raise StorageFailed("disk full")
            storage.write(persist.writes)
        except StorageFailed as failure:
            assert queue.holds(persist.token)
            queue.persist_failed(failure.reason)
        else:
            queue.persisted(persist.token, 0.0)
        durable = list(storage.load().records[Table.DEPLOYMENT])
        assert durable == [f"{number:03}" for number in range(len(durable))]

    for number in range(20):
        queue.add([record(number)], callback_for(number))
        while underway and rng.random() < 0.5:
            work()
        if rng.random() < 0.3:
            queue.retry()
    failure_rate = 0.0
    while len(queue):
        queue.retry()
        work()
    assert completed == list(range(20))
