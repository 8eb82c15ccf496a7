"""Docker thaws a frozen container when it shuts down. A suspended one still cannot write."""

import asyncio
from dataclasses import replace

import pytest

from gary.runtime.base import Labels, StartRequest
from gary.runtime.docker.runtime import DockerRuntime
from gary.spec import Service
from tests.engines.engines import IMAGE, Engine

pytestmark = pytest.mark.engine

WRITER = "(while :; do echo child; sleep 0.02; done) & trap 'echo stopping; sleep 0.3; exit' TERM; wait"
SERVICE = Service("db", image=IMAGE, command=("sh", "-c", WRITER), network_mode="none", stop_grace_period_s=1.0)


async def test_only_a_suspended_container_writes_nothing_when_its_engine_stops(engine: Engine) -> None:
    runtime, ids = DockerRuntime(engine.url, proc=engine.proc), {}

    async def outputs() -> dict[str, bytes]:
        return {
            name: b"".join([chunk.data async for chunk in runtime.logs(id, follow=False, tail=None)])
            for name, id in ids.items()
        }

    try:
        for name in ("frozen", "suspended", "resumed"):
            labels = Labels("suspension", f"{name}/1", "1", "f", "node")
            request = StartRequest(f"suspension-{name}", "shop", labels, replace(SERVICE, name=name), "1")
            ids[name] = (await runtime.start(request)).id
        while not all((await outputs()).values()):  # noqa: ASYNC110 - the logs must be polled
            await asyncio.sleep(0.05)
        for name, id in ids.items():
            assert await runtime.set_frozen(id, is_frozen=True)
            for is_suspended in {"frozen": (), "suspended": (True,), "resumed": (True, False)}[name]:
                assert await runtime.set_suspended(id, is_suspended=is_suspended)
        await asyncio.sleep(0.5)  # The engine copies the last lines to the log.
        before = await outputs()
        await asyncio.to_thread(engine.restart)
        await asyncio.to_thread(engine.wait_until_it_answers)
        later = {name: set(output.removeprefix(before[name]).split()) for name, output in (await outputs()).items()}
        assert later == {"frozen": {b"child", b"stopping"}, "resumed": {b"child", b"stopping"}, "suspended": set()}
    finally:
        for id in ids.values():
            await runtime.stop(id, 0)
        await runtime.close()
