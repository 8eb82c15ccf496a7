"""Tests of the runner for coroutines in the core."""

from __future__ import annotations

import gc
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.io.io_requests import InspectDisk, IoFailure
from gary.core.messaging.messages import Cancel
from gary.core.messaging.rpc import OPEN_MAX, TooManyRequests
from gary.core.tasks import Cancelled, Future, TaskFailed, TimedOut
from gary.protocol import operations as ops
from tests.gary.core.task_host import TaskHost


def test_a_task_is_resumed_by_the_answer_to_each_of_its_effects():
    host = TaskHost()

    async def work():
        await host.tasks.sleep(2.0)
        return await host.tasks.io(InspectDisk()), await host.tasks.call("peer", ops.CLOCK, {}, 1.0)

    task = host.tasks.start(work())
    host.wait(1.9)
    assert not host.asked
    host.wait(0.1)
    host.questions.answered(host.asked[0].number, "disk")
    host.respond("peer", host.sent[0], {"at": 1})
    assert task.result() == ("disk", {"at": 1})
    assert not host.tasks.running


def test_a_failed_io_request_raises_its_reason():
    host = TaskHost()
    future = host.tasks.io(InspectDisk())
    host.questions.answered(host.asked[0].number, IoFailure("no disk"))
    with pytest.raises(TaskFailed, match="no disk"):
        future.result()


def test_a_request_to_this_node_sends_nothing():
    host = TaskHost()
    assert host.tasks.call("here", ops.CLOCK, {}, 1.0).result() == {"ran": "clock"}
    assert not host.sent


def test_a_stream_passes_on_its_items_and_returns_the_last():
    host, items = TaskHost(), []
    future = host.tasks.stream("peer", ops.LOCAL_EVENTS, {}, 1.0, items.append)
    for sequence in range(3):
        host.respond("peer", host.sent[0], {"n": sequence}, sequence, last=sequence == 2)
    assert (items, future.result()) == ([{"n": 0}, {"n": 1}], {"n": 2})


def test_a_request_beyond_the_limit_fails_at_once():
    host = TaskHost()
    futures = [host.tasks.call("peer", ops.CLOCK, {}, 1.0) for _ in range(OPEN_MAX + 1)]
    assert [type(future.error) for future in futures if future.is_done] == [TooManyRequests]


def test_cancelling_a_task_stops_its_children_timers_and_requests_and_runs_its_cleanup():
    host, steps = TaskHost(), []

    async def child(name, wait):
        try:
            await wait
            steps.append(f"{name} continued")
        except Exception:  # noqa: BLE001
            steps.append(f"{name} caught the cancellation")
        finally:
            steps.append(name)

    waits = {"timer": host.tasks.sleep(1.0), "request": host.tasks.call("peer", ops.CLOCK, {}, 5.0)}
    children = host.tasks.all_of({name: child(name, wait) for name, wait in waits.items()})
    task = host.tasks.start(child("parent", host.tasks.timeout(children, 9.0)))
    task.cancel("the client has left")
    host.wait(10.0)
    assert steps == ["timer", "request", "parent"]
    assert host.sent[1:] == [Cancel(host.sent[0].id)]
    assert (type(task.error), str(task.error), host.tasks.running) == (Cancelled, "the client has left", set())


def test_a_cancelled_task_cannot_wait_again():
    host = TaskHost()

    async def work():
        try:
            await host.tasks.sleep(1.0)
        except Cancelled:
            await host.tasks.sleep(1.0)

    task = host.tasks.start(work())
    task.cancel()
    assert isinstance(task.error, Cancelled)


def test_a_task_that_is_cancelled_while_it_runs_ends_at_its_next_wait():
    host = TaskHost()

    async def work():
        await host.tasks.sleep(1.0)
        task.cancel()
        await host.tasks.sleep(1.0)

    task = host.tasks.start(work())
    host.wait(1.0)
    assert isinstance(task.error, Cancelled)


def test_shielded_work_outlasts_a_timeout():
    host = TaskHost()
    work = host.tasks.sleep(2.0)
    future = host.tasks.timeout(host.tasks.shield(work), 1.0)
    host.wait(2.0)
    assert (type(future.error), work.result()) == (TimedOut, 2.0)


@given(st.lists(st.tuples(st.integers(0, 5), st.booleans()), max_size=6))
def test_all_of_returns_every_result_in_order_or_ends_with_the_first_failure(plans):
    host = TaskHost()

    async def work(index, delay_s, fails):
        if delay_s:
            await host.tasks.sleep(delay_s)
        if fails:
            raise TaskFailed(str(index))
        return index

    task = host.tasks.start(host.tasks.all_of({index: work(index, *plan) for index, plan in enumerate(plans)}))
    failures = sorted((delay_s, index) for index, (delay_s, fails) in enumerate(plans) if fails)
    host.wait(failures[0][0] if failures else 5)
    if failures:
        assert str(task.error) == str(failures[0][1])
    else:
        assert list(task.result().items()) == [(index, index) for index in range(len(plans))]
    assert not host.tasks.running


@pytest.mark.parametrize("is_awaited", [True, False])
def test_a_bug_in_a_task_is_raised_to_the_input_even_if_nothing_waits_for_it(is_awaited):
    host = TaskHost()

    async def buggy():
        await host.tasks.sleep(1.0)
        raise KeyError

    async def parent():
        await host.tasks.shield(buggy())

    task = host.tasks.start(parent())
    if not is_awaited:
        task.cancel()
    with pytest.raises(KeyError):
        host.wait(1.0)


def test_results_that_are_ready_do_not_deepen_the_stack():
    host, ready = TaskHost(), Future()
    ready.set(1)

    async def work():
        return sum([await host.tasks.shield(ready) for _ in range(sys.getrecursionlimit())])

    assert host.tasks.start(work()).result() == sys.getrecursionlimit()


@pytest.mark.long
def test_collecting_a_crashed_agent_resumes_none_of_its_tasks(monkeypatch):
    resumed, errors = [], []
    monkeypatch.setattr(sys, "unraisablehook", errors.append)

    async def child(host):
        try:
            await host.tasks.sleep(1.0)
        except Cancelled:
            resumed.append(True)

    async def parent(host, children):
        try:
            await host.tasks.sleep(1.0)
        finally:
            for each in children:
                each.cancel()

    def crash():
        host = TaskHost()
        children = [host.tasks.start(child(host))]
        host.tasks.start(parent(host, children))
        children.append(host.tasks.start(child(host)))

    crash()
    gc.collect()
    assert (resumed, errors) == ([], [])
