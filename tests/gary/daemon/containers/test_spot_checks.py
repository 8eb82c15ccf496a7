"""On a host with many containers, spot checks replace most routine listings."""

import asyncio
from types import SimpleNamespace

import pytest

from gary.daemon.containers.engine_watch import EngineWatch
from gary.runtime.base import ContainerState
from gary.runtime.errors import EngineUnavailable


class Engine:
    def __init__(self) -> None:
        self.running = {str(number) for number in range(10)}
        self.requests, self.events = asyncio.Queue[str](), asyncio.Queue[None]()
        self.is_broken = False
        self.watch = EngineWatch("docker", self, lambda take: None)

    async def capacity(self):
        return None

    async def changes(self):
        yield
        while True:
            yield await self.events.get()

    async def living(self):
        return self.running

    async def containers(self, node):
        self.requests.put_nowait("all")
        return [SimpleNamespace(id=id, state=ContainerState.RUNNING) for id in self.running]

    async def list_newest(self):
        self.requests.put_nowait("one")
        if self.is_broken:
            raise EngineUnavailable("docker", "no answer")

    async def refreshed(self, *, is_routine: bool = True) -> str:
        self.watch.refresh(("node",), is_routine=is_routine)
        return await asyncio.wait_for(self.requests.get(), 30)


@pytest.fixture
async def engine():
    engine = Engine()
    tasks = [asyncio.create_task(loop) for loop in engine.watch.loops()]
    assert await engine.refreshed() == "all"
    yield engine
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)


async def test_unchanged_containers_are_still_listed_now_and_then(engine: Engine) -> None:
    assert [await engine.refreshed() for _ in range(4)] == ["one", "one", "all", "one"]


async def test_any_sign_of_a_change_leads_to_a_listing(engine: Engine) -> None:
    assert await engine.refreshed(is_routine=False) == "all"
    engine.events.put_nowait(None)
    assert await engine.requests.get() == "all"
    with engine.watch.operation():
        pass
    assert await engine.refreshed() == "all"
    engine.running.pop()
    assert await engine.refreshed() == "all"


async def test_an_engine_that_fails_a_spot_check_is_down(engine: Engine) -> None:
    engine.is_broken = True
    assert await engine.refreshed() == "one"
    async with asyncio.timeout(30):
        while not engine.watch.is_down():  # noqa: ASYNC110 - the watch exposes no event
            await asyncio.sleep(0)
