"""Tests of how the daemon applies its settings, and of how it survives an internal error in the agent."""

from __future__ import annotations

import asyncio
import importlib
import os
import signal
import socket
import sys
import tempfile
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from gary.cli.demo.cluster import free_ports
from gary.config import AgentConfig
from gary.core.agent import Agent
from gary.core.commands.dispatch import module_of
from gary.core.io.effects import Effect
from gary.core.io.fence_requests import FreezeContainer
from gary.core.io.io_requests import MeasureLogs, RequestIo
from gary.daemon.daemon import Daemon
from gary.model.host_faults import Overload
from gary.network.memory import MemoryNetwork, MemoryWire
from gary.protocol.operations import NODES, Caller
from gary.runtime.linux import processes
from gary.runtime.process import live_processes
from gary.spec import Constraint, Port, RuntimeName, Service, Spec, to_json
from gary.storage.sqlite import SqliteStorage
from gossip.nng import NngTransport
from tests.benchmarks.measuring import resident_mb


@asynccontextmanager
async def daemon(**settings: Any) -> AsyncIterator[Daemon]:
    with tempfile.TemporaryDirectory(prefix="g-") as directory:
        [port] = free_ports(1)
        config = AgentConfig(Path(directory), bind=f"127.0.0.1:{port}", **{"runtimes": ("process",), **settings})
        started = Daemon(config, SqliteStorage(config.state_dir), NngTransport)
        await started.start()
        try:
            yield started
        finally:
            await started.close()
            for process in live_processes(config.processes_dir):
                processes.send(process, signal.SIGKILL)


async def answer(started: Daemon, operation: str, arguments: dict[str, object]) -> Any:
    async with aclosing(started.stream(operation, arguments)) as answers:
        return await anext(answers)


async def slot_after(started: Daemon, service: Service, is_expected: Callable[[Any], bool]) -> Any:
    """Deploy ``service``, wait until its only slot satisfies ``is_expected``, and return that slot."""
    await answer(started, "deploy", {"spec": to_json(Spec("shop", (service,)))})
    async with asyncio.timeout(60):
        while not is_expected(slot := (await answer(started, "status", {"app": "shop"}))["slots"][0]):  # noqa: ASYNC110 - polls like a client
            await asyncio.sleep(0.05)
    return slot


def program(*arguments: str, **more: Any) -> Service:
    command = (sys.executable, "-c", *arguments)
    return Service("web", runtime=RuntimeName.PROCESS, command=command, stop_grace_period_s=0.0, **more)


@pytest.mark.long
async def test_constraints_match_a_node_by_its_configured_name() -> None:
    async with daemon(name="node-2") as started:
        service = program("import signal; signal.pause()", constraints=(Constraint("node.hostname", True, "node-2"),))
        slot = await slot_after(started, service, lambda slot: slot["state"] == "healthy")
        assert slot["node_name"] == "node-2"


async def test_an_unreachable_engine_is_reported_as_an_event() -> None:
    async with daemon(runtimes=("docker",), docker_host="unix:///nowhere") as started, asyncio.timeout(10):
        async with aclosing(started.stream("events", {"follow": True})) as events:
            event = await anext(events)
        assert event["kind"] == "engine"
        assert "cannot reach the docker runtime" in str(event["message"])


@pytest.mark.long
@pytest.mark.parametrize("is_enabled", [False, True])
async def test_metrics_name_an_application_only_with_the_setting(is_enabled: bool) -> None:
    async with daemon(metrics_applications=is_enabled) as started:
        await slot_after(started, program("raise SystemExit(1)"), lambda slot: slot["restarts"] >= 1)
        lines = [line for line in started.metrics().decode().splitlines() if "shop" in line]
    found = {name: float(value) for name, value in map(str.split, lines)}
    assert bool(found) == is_enabled
    if is_enabled:
        assert found['gary_application_restarts_total{application="shop",replica="1",service="web"}'] >= 1
        assert found['gary_application_replicas_wanted{application="shop",service="web"}'] == 1
        assert sum(value for name, value in found.items() if "_verdict" in name) == 1


@pytest.mark.long
async def test_the_configured_network_and_range_are_used_and_dns_counters_become_metrics(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    network = MemoryNetwork(b"", MemoryWire())
    monkeypatch.setattr("gary.daemon.daemon.load_network", {"other": lambda settings: network}.get)
    engine = {"runtimes": ("docker",), "docker_host": "unix:///nowhere"}
    async with daemon(network="other", network_range="172.20.0.0/14", **engine) as started:
        network.questions = {"refused": 3}
        assert b"gary_names_refused_total 3.0" in started.metrics()
        assert "172.20.0.0/14" in repr(await answer(started, "doctor", {}))


LISTENER = "import signal, socket, sys; it = socket.create_server(('127.0.0.1', int(sys.argv[1]))); signal.pause()"


@pytest.mark.long
async def test_a_process_can_be_updated_to_a_port_it_holds_but_not_to_one_that_another_program_holds() -> None:
    async with daemon() as started:
        own_port, foreign_port = free_ports(2)

        def web(*ports: int) -> Service:
            return program(LISTENER, str(own_port), ports=tuple(Port(port, host=port) for port in ports))

        with socket.create_server(("127.0.0.1", foreign_port)):
            first = await slot_after(started, web(), lambda slot: slot["state"] == "healthy")
            kept = await slot_after(started, web(own_port, foreign_port), lambda slot: slot["reason"])
            assert kept["container"] == first["container"]
            assert kept["reason"] == f"still running the old version: host port {foreign_port}/tcp is already in use"
            await slot_after(started, web(own_port), lambda slot: slot["current"] and slot["state"] == "healthy")


@pytest.mark.long
async def test_an_exception_after_one_write_does_not_stop_later_writes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    failed, persisted = asyncio.Event(), Agent.persisted

    def fail_once(agent: Agent, token: int, now: float) -> list[Effect]:
        if failed.is_set():
            return persisted(agent, token, now)
        failed.set()
        raise RuntimeError("an internal error")

    async with daemon() as started, asyncio.timeout(10), asyncio.TaskGroup() as group:
        monkeypatch.setattr(Agent, "persisted", fail_once)
        first, second = (to_json(Spec(name, (program("import signal; signal.pause()"),))) for name in ("one", "two"))
        unanswered = group.create_task(answer(started, "deploy", {"spec": first}))
        await failed.wait()
        await answer(started, "deploy", {"spec": second})
        unanswered.cancel()


@pytest.mark.long
async def test_the_answer_to_a_thaw_does_not_wait_behind_other_inputs(monkeypatch: pytest.MonkeyPatch) -> None:
    async with daemon() as started:
        answered: list[int] = []
        monkeypatch.setattr(Agent, "answered", lambda agent, number, answer, now: answered.append(number) or [])
        await started._handle_io_request(RequestIo(-1, MeasureLogs({})))
        await started._handle_io_request(RequestIo(-2, FreezeContainer("process", "db", is_frozen=False)))
        assert [number for number in answered if number < 0] == [-2]


@pytest.mark.long
async def test_the_events_of_a_removed_application_leave_the_disk() -> None:
    async with daemon() as started, asyncio.timeout(20):
        journals = started._config.state_dir / "journals"
        await slot_after(started, program("import signal; signal.pause()"), lambda slot: slot["state"] == "healthy")
        assert list(journals.glob("[0-9a-f]" * 8 + "*"))
        await answer(started, "remove", {"app": "shop"})
        while list(journals.glob("[0-9a-f]" * 8 + "*")):  # noqa: ASYNC110 - another thread writes the file
            await asyncio.sleep(0.05)


@pytest.mark.long
async def test_freed_memory_is_returned_to_the_system(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gary.daemon.daemon.TRIM_INTERVAL_S", 0.01)
    async with daemon(), asyncio.timeout(10):
        blocks = [bytes([number % 256]) * 50_000 for number in range(1000)]
        before_mb = resident_mb(os.getpid())
        blocks = blocks[::10]  # The rest leaves holes in the heap, which glibc does not return by itself.
        while resident_mb(os.getpid()) > before_mb - 20:  # noqa: ASYNC110 - nothing signals it
            await asyncio.sleep(0.01)


async def test_a_slow_write_is_reported_before_it_ends(monkeypatch):
    is_reported, write, seen = threading.Event(), SqliteStorage.write, []

    def overload_seen(agent, overload, now):
        seen.append(overload)
        is_reported.set()
        return []

    async with daemon() as started:
        monkeypatch.setattr("gary.daemon.daemon.SLOW_WRITE_S", 0.01)
        monkeypatch.setattr(Agent, "overload_seen", overload_seen)
        monkeypatch.setattr(SqliteStorage, "write", lambda *arguments: is_reported.wait(10) and write(*arguments))
        await answer(started, "deploy", {"spec": to_json(Spec("shop", (program("", replicas=0),)))})
    assert Overload.DISK_SATURATED in seen


async def test_the_code_of_a_command_is_not_read_on_the_agents_loop(monkeypatch):
    name, threads = module_of(NODES.handler_for(Caller.SOCKET)), []

    class Finder:
        def find_spec(self, wanted, *_):
            threads.extend([threading.current_thread()] * (wanted == name))

    async with daemon() as started:
        monkeypatch.setattr(name, importlib.import_module(name))  # Later tests get the original module again.
        monkeypatch.delitem(sys.modules, name)
        monkeypatch.setattr(sys, "meta_path", [Finder(), *sys.meta_path])
        await answer(started, NODES.name, {})
    assert {thread is threading.current_thread() for thread in threads} == {False}
