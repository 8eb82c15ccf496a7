"""Calls that hang take a bounded number of threads, hold up only their own group, and do not prevent an exit."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading
from types import SimpleNamespace

import pytest

from gary.core.io.io_requests import InspectDisk, ListVolumes
from gary.daemon.work_threads import THREADS_PER_GROUP, WorkThreads
from tests.gary.daemon.handlers import handlers_with


async def test_requests_that_hang_leave_other_requests_their_threads_and_go_on_later():
    asyncio.get_running_loop().set_default_executor(WorkThreads())
    is_back, before = threading.Event(), set(threading.enumerate())
    resources = SimpleNamespace(
        inspect_disk=lambda request: asyncio.to_thread(is_back.wait),
        list_volumes=lambda request: asyncio.to_thread(str, "listed"),
    )
    handlers = handlers_with(resources=resources)
    hanging = asyncio.gather(*(handlers.answer(InspectDisk()) for _ in range(100)))
    try:
        await asyncio.sleep(0)
        assert len(set(threading.enumerate()) - before) == THREADS_PER_GROUP
        async with asyncio.timeout(30):
            assert await handlers.answer(ListVolumes(with_sizes=False)) == "listed"
            assert await asyncio.to_thread(str, "own work") == "own work"
    finally:
        is_back.set()
    assert await hanging == [True] * 100


def test_the_caller_gets_the_error_of_its_call():
    with pytest.raises(ZeroDivisionError):
        WorkThreads().submit(divmod, 1, 0).result(30)


def test_a_shutdown_waits_for_a_call_that_ends():
    threads = WorkThreads()
    result = threads.submit(threading.Event().wait, 0.05)
    threads.shutdown()
    assert result.done()


def test_a_process_exits_although_a_call_hangs():
    program = """
import asyncio, threading
from gary.daemon.work_threads import WorkThreads
async def main():
    (loop := asyncio.get_running_loop()).set_default_executor(WorkThreads(exit_wait_s=0.01))
    started = threading.Event()
    loop.run_in_executor(None, lambda: (started.set(), threading.Event().wait()))
    started.wait()
asyncio.run(main())
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)
