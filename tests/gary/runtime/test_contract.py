"""Runs the runtime contract against the built-in runtimes: memory, process, and docker on a real engine."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import AsyncIterator
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from gary.cli.demo.cluster import free_ports
from gary.runtime.base import Container
from gary.runtime.docker.runtime import DockerRuntime
from gary.runtime.linux import processes as linux_processes
from gary.runtime.memory import MemoryEngine, MemoryRuntime
from gary.runtime.process import ProcessRuntime, live_processes
from gary.runtime.testing import (
    Bench,
    ExecutionContract,
    FreezingContract,
    ImageContract,
    KeepingContract,
    PauseContract,
    ProgramContract,
    RuntimeContract,
    TimedLogContract,
    UsageContract,
    VolumeContract,
)
from gary.spec import Port, RuntimeName, Service
from tests.engines.engines import IMAGE, Engine


class Clock:
    """A clock that advances on every call, so that no two runs have the same start time."""

    def __init__(self) -> None:
        self.now = 1000.0

    def __call__(self) -> float:
        self.now += 0.001
        return self.now


class TestMemory(RuntimeContract, ProgramContract, ImageContract, PauseContract, FreezingContract, KeepingContract):
    @pytest.fixture
    async def bench(self) -> AsyncIterator[Bench]:
        engine, clock = MemoryEngine(), Clock()
        engine.lose_image("gary.invalid/no-such-image:1")

        async def crash(container: Container) -> None:
            engine.crash(container.id, clock())

        async def set_paused(container: Container, is_paused: bool) -> None:
            engine.set_paused(container.id, is_paused=is_paused)

        service = Service(name="web", image="web:1")
        bench = Bench(lambda: MemoryRuntime(engine, clock), service, crash, set_paused=set_paused)
        yield bench
        await bench.clean()


LISTEN = """
import socket, sys
server = socket.create_server(("", int(sys.argv[1])))
print("ready", flush=True)
server.accept()
"""


class TestProcess(RuntimeContract, ExecutionContract, UsageContract, KeepingContract):
    @pytest.fixture
    async def bench(self, tmp_path: Path) -> AsyncIterator[Bench]:
        async def crash(container: Container) -> None:
            # Wait for the program itself. The first process is the shell that leads its session.
            while len(processes := linux_processes.marked(container.id)) < 2:  # noqa: ASYNC110 - /proc must be polled
                await asyncio.sleep(0.005)
            linux_processes.send(processes[-1], signal.SIGKILL)

        def listener(port: int) -> Service:
            command = (sys.executable, "-c", LISTEN, str(port))
            return Service(name="web", runtime=RuntimeName.PROCESS, command=command)

        [port] = free_ports(1)  # Not an ephemeral port, which a connection of another test could take.
        bench = Bench(
            lambda: ProcessRuntime(tmp_path),
            Service(name="web", runtime=RuntimeName.PROCESS, command=("sleep", "600")),
            crash,
            ports=(Port(port, host=port),),
            fixed_port=port,
            listener=listener,
        )
        yield bench
        await bench.clean()
        assert live_processes(tmp_path) == []
        assert os.listdir(tmp_path) == []  # noqa: PTH208 - names are all that is needed


@pytest.mark.engine
class TestDocker(
    RuntimeContract,
    ExecutionContract,
    ProgramContract,
    ImageContract,
    VolumeContract,
    FreezingContract,
    KeepingContract,
    PauseContract,
    TimedLogContract,
    UsageContract,
):
    @pytest.fixture
    async def bench(self, engine: Engine) -> AsyncIterator[Bench]:
        async def crash(container: Container) -> None:
            engine.ask("POST", f"/containers/{container.id}/kill")

        async def set_paused(container: Container, is_paused: bool) -> None:
            engine.ask("POST", f"/containers/{container.id}/{'pause' if is_paused else 'unpause'}")

        service = Service(name="web", image=IMAGE, command=("sleep", "600"), network_mode="host")
        listener = replace(service, command=("sh", "-c", "echo ready; exec sleep 600"), network_mode="bridge")
        runtime = partial(DockerRuntime, engine.url, proc=engine.proc)
        bench = Bench(runtime, service, crash, listener=lambda port: listener, set_paused=set_paused)
        yield bench
        await bench.clean()
        assert engine.containers(f"gary.deployment={bench.deployment}", running=False) == []

    @pytest.mark.soak  # In the start period, Docker checks only every 5 s.
    async def test_failures_in_the_start_period_do_not_count(self, bench: Bench) -> None:
        await super().test_failures_in_the_start_period_do_not_count(bench)
