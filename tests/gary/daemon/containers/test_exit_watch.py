"""The watch for containers that exit while their engine does not answer."""

import asyncio
import json
from collections.abc import Collection
from dataclasses import dataclass, field

import pytest

from gary.daemon.containers.exit_watch import ExitWatch
from gary.runtime.docker.container_config import event_of


@dataclass
class Processes:
    running: set[str] = field(default_factory=set)

    async def living(self) -> Collection[str]:
        return self.running


async def test_an_exit_is_reported_while_the_engine_is_awaited_and_withdrawn_once_it_is_listed() -> None:
    processes, reports = Processes({"web", "db"}), asyncio.Queue[frozenset[str]]()
    watch = ExitWatch(processes, reports.put_nowait)
    task = asyncio.create_task(watch.run())
    await watch.check()
    processes.running = {"db"}
    watch.await_engine()
    assert await asyncio.wait_for(reports.get(), 30.0) == {"web"}
    await watch.listed([])
    assert reports.get_nowait() == frozenset()
    task.cancel()


async def test_an_exit_soon_after_a_start_is_reported_although_the_engine_is_not_awaited() -> None:
    processes, reports = Processes({"web"}), asyncio.Queue[frozenset[str]]()
    watch = ExitWatch(processes, reports.put_nowait)
    task = asyncio.create_task(watch.run())
    watch.started()
    await watch.check()
    processes.running = set()
    assert await asyncio.wait_for(reports.get(), 30.0) == {"web"}
    task.cancel()


@pytest.mark.parametrize(
    ("signal", "has_ended"), [("15", True), ("3", True), ("1", False), ("9", False), (None, False)]
)
def test_only_a_signal_that_stops_a_server_ends_its_container(signal: str | None, has_ended: bool) -> None:
    line = json.dumps({"Action": "kill", "Actor": {"ID": "web", "Attributes": {"signal": signal}}})
    assert event_of(line.encode()).ended is has_ended
