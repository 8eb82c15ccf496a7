"""The checks of a host, against a real Docker engine that works, hangs, or cannot run runc."""

import asyncio
import shutil
from pathlib import Path

import pytest

from gary.daemon.host.host_watch import HostWatch
from gary.model.host_faults import HostFault
from gary.runtime.docker.runtime import DockerRuntime
from tests.engines.engines import Engine

pytestmark = pytest.mark.engine


async def canary_error(engine: Engine) -> str:
    runtime = DockerRuntime(engine.url)
    try:
        return await runtime.start_canary("gary-canary-test")
    finally:
        await runtime.close()


def test_the_canary_fails_only_while_runc_does_and_leaves_nothing_behind(engine: Engine) -> None:
    before, runc = (engine.image_names(), engine.containers(running=False)), str(shutil.which("runc"))
    engine.machine.run(["mount", "--bind", "/bin/false", runc])
    try:
        assert asyncio.run(canary_error(engine)).startswith("cannot start a test container: ")
    finally:
        engine.machine.run(["umount", "--lazy", runc])
    assert asyncio.run(canary_error(engine)) == ""
    assert (engine.image_names(), engine.containers(running=False)) == before


def test_a_frozen_engine_is_reported_until_it_answers(engine: Engine, tmp_path: Path) -> None:
    async def watch() -> None:
        runtime, reports = DockerRuntime(engine.url), asyncio.Queue[tuple[HostFault, str]]()
        async with asyncio.timeout(30), asyncio.TaskGroup() as tasks:
            engine.hang()
            try:
                HostWatch(
                    runtime,
                    tmp_path,
                    lambda: False,
                    tasks.create_task,
                    lambda *r: reports.put_nowait(r),
                    ping_s_max=0.2,
                ).check()
                assert await reports.get() == (HostFault.ENGINE_NOT_RESPONDING, "no answer within 0.2 s")
            finally:
                engine.go_on()
            assert await reports.get() == (HostFault.ENGINE_NOT_RESPONDING, "")
        await runtime.close()

    asyncio.run(watch())
