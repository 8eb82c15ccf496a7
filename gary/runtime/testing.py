"""Contract tests that check an implementation of ``gary.runtime.base``, for the authors of runtimes.

Subclass ``RuntimeContract``, and the other contracts in this module where they apply, and define
a ``bench`` fixture for each::

    class TestMine(RuntimeContract, ExecutionContract):
        @pytest.fixture
        async def bench(self) -> AsyncIterator[Bench]:
            bench = Bench(connect=lambda: MyRuntime("…"), service=Service(name="web", command=("sleep", "600")))
            yield bench
            await bench.clean()

The tests are asynchronous, and need pytest-asyncio in auto mode. They wait for the runtime's change notifications,
with a timeout of ``PATIENCE_S`` seconds.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field, replace
from typing import Any, Final, Protocol, runtime_checkable

import pytest

from gary.runtime.base import (
    Container,
    ContainerRuntime,
    ContainerState,
    FreezingRuntime,
    Health,
    KeepingRuntime,
    Labels,
    LogChunk,
    LogWindow,
    ProgramRuntime,
    PublishedPort,
    StartRequest,
    TimedLogRuntime,
    UsageRuntime,
    Volume,
    VolumeLabels,
    VolumeRuntime,
    volume_name,
)
from gary.runtime.errors import (
    ContainerMissing,
    ImageMissing,
    NameTaken,
    PortTaken,
    StartRefused,
    VolumeKept,
    VolumeMissing,
)
from gary.spec import Healthcheck, Mount, MountType, Port, Service

PATIENCE_S: Final = 20.0


@runtime_checkable
class RuntimeWithVolumes(ContainerRuntime, VolumeRuntime, Protocol):
    """A container runtime that also supports volumes."""


@dataclass
class Bench:
    """The fixture for the runtime contract tests: how to connect to the engine under test, and what to run on it.

    - ``connect``: creates a new runtime object for the engine.
    - ``service``: a service that runs until it is stopped.
    - ``crash``: makes a container of that service exit with a non-zero code.
    - ``ports``: one port that can be published.
    - ``fixed_port``: a free host port.
    - ``listener`` (for ``ExecutionContract``): returns a service that listens on the given port and then prints
      ``ready``.
    - ``set_paused`` (for ``PauseContract``): pauses or unpauses a container without going through the runtime.
    """

    connect: Callable[[], ContainerRuntime]
    service: Service
    crash: Callable[[Container], Awaitable[None]]
    ports: tuple[Port, ...] = (Port(8080),)
    fixed_port: int = 18080
    listener: Callable[[int], Service] | None = None
    node: str = field(default_factory=lambda: secrets.token_hex(16))
    deployment: str = field(default_factory=lambda: secrets.token_hex(8))
    _opened: list[ContainerRuntime] = field(default_factory=list)
    set_paused: Callable[[Container, bool], Awaitable[None]] | None = None

    def open(self) -> ContainerRuntime:
        runtime = self.connect()
        self._opened.append(runtime)
        return runtime

    def open_with_volumes(self) -> RuntimeWithVolumes:
        """Open a runtime for a volume test, and assert that it supports volumes."""
        runtime = self.open()
        assert isinstance(runtime, RuntimeWithVolumes)
        return runtime

    def request(
        self,
        service: Service | None = None,
        *,
        index: int = 0,
        generation: str = "1",
        fingerprint: str = "a",
        node: str = "",
        **changes: Any,
    ) -> StartRequest:
        """Build a start request for a replica of the test's deployment. ``changes`` override fields of the service."""
        wanted = replace(service or self.service, **changes)
        labels = Labels(self.deployment, f"web/{index}", generation, fingerprint, node or self.node)
        return StartRequest(f"gary-{self.deployment}-{index}", f"app{self.deployment}", labels, wanted, str(index))

    def shell(self, line: str, **changes: Any) -> Service:
        """Return a service that runs ``line`` with ``sh -c``."""
        return replace(self.service, entrypoint=None, command=("sh", "-c", line), **changes)

    async def volumes(self, runtime: VolumeRuntime, *, with_sizes: bool = False) -> Sequence[Volume]:
        """List the volumes that were created for the test's deployment."""
        listed = await runtime.volumes(with_sizes=with_sizes)
        return [volume for volume in listed if volume.labels and volume.labels.deployment == self.deployment]

    async def clean(self) -> None:
        """Remove the test's remaining containers and volumes, and close the runtimes that it opened."""
        last = self.open()
        for container in await last.containers(None):
            if container.labels.deployment == self.deployment:
                await last.stop(container.id, 0)
        if isinstance(last, VolumeRuntime):
            for volume in await self.volumes(last):
                await last.remove_volume(volume.name)
        for runtime in self._opened:
            await runtime.close()


async def until(
    runtime: ContainerRuntime, node: str, is_so: Callable[[Sequence[Container]], bool]
) -> Sequence[Container]:
    """Wait until the predicate ``is_so`` holds for the node's containers, and return them. Fails on a timeout."""
    seen: Sequence[Container] = ()
    try:
        async with asyncio.timeout(PATIENCE_S), aclosing(runtime.changes()) as changes:
            async for _ in changes:
                seen = await runtime.containers(node)
                if is_so(seen):
                    return seen
    except TimeoutError:
        pass  # Reported below, with the last container list.
    raise AssertionError(f"the containers did not reach the expected state within {PATIENCE_S:g} s; last seen: {seen}")


def exited(containers: Sequence[Container]) -> bool:
    return bool(containers) and all(container.state is ContainerState.EXITED for container in containers)


def is_found(health: Health) -> Callable[[Sequence[Container]], bool]:
    return lambda containers: bool(containers) and all(container.health is health for container in containers)


async def written(
    runtime: ContainerRuntime,
    container: Container,
    *,
    follow: bool = True,
    tail: int | None = None,
    since_s: float = 0.0,
) -> dict[str, bytes]:
    """Return the container's log output by stream name. With ``follow``, read until the container exits."""
    chunks: list[LogChunk] = []
    log = runtime.logs(container.id, follow=follow, tail=tail, since_s=since_s)
    async with asyncio.timeout(PATIENCE_S), aclosing(log):
        async for chunk in log:
            chunks.append(chunk)  # noqa: PERF401 - an asynchronous comprehension would not survive a timeout
    return {
        stream: b"".join(chunk.data for chunk in chunks if chunk.stream == stream) for stream in ("stdout", "stderr")
    }


class RuntimeContract:
    """Contract tests that every container runtime must pass."""

    async def test_it_says_what_the_host_has(self, bench: Bench) -> None:
        capacity = await bench.open().capacity()
        assert capacity.cpus > 0
        assert capacity.memory_bytes > 0
        assert capacity.architecture

    async def test_a_started_container_runs_and_is_listed_with_its_labels(self, bench: Bench) -> None:
        runtime, request = bench.open(), bench.request()
        started = await runtime.start(request)
        assert (started.name, started.labels, started.state) == (request.name, request.labels, ContainerState.RUNNING)
        assert started.started_at_s > 0
        assert started.exit_code is None
        assert list(await runtime.containers(bench.node)) == [started]

    async def test_starting_twice_is_starting_once(self, bench: Bench) -> None:
        runtime = bench.open()
        first = await runtime.start(bench.request())
        assert await runtime.start(bench.request()) == first
        assert list(await runtime.containers(bench.node)) == [first]

    async def test_a_created_container_is_there_and_runs_once_it_is_started(self, bench: Bench) -> None:
        runtime = bench.open()
        created = await runtime.create(bench.request(ports=bench.ports))
        assert (created.labels, created.state) == (bench.request().labels, ContainerState.CREATED)
        assert await runtime.create(bench.request(ports=bench.ports)) == created
        assert list(await runtime.containers(bench.node)) == [created]
        started = await runtime.start(bench.request(ports=bench.ports))
        assert (started.id, started.state) == (created.id, ContainerState.RUNNING)
        assert await runtime.create(bench.request(ports=bench.ports)) == started
        assert list(await runtime.containers(bench.node)) == [started]

    async def test_a_container_is_created_while_another_has_its_port(self, bench: Bench) -> None:
        runtime, port = bench.open(), Port(bench.fixed_port, host=bench.fixed_port)
        older = await runtime.start(bench.request(index=0, ports=(port,)))
        created = await runtime.create(bench.request(index=1, ports=(port,)))
        await runtime.stop(older.id, 0)
        assert (await runtime.start(bench.request(index=1, ports=(port,)))).id == created.id

    async def test_a_later_runtime_adopts_the_containers_of_an_earlier_one(self, bench: Bench) -> None:
        earlier = bench.open()
        started = await earlier.start(bench.request())
        await earlier.close()
        later = bench.open()
        assert list(await later.containers(bench.node)) == [started]
        assert await later.start(bench.request()) == started
        await later.stop(started.id, 0)
        assert list(await later.containers(bench.node)) == []

    async def test_a_later_runtime_hears_of_the_end_of_an_adopted_container(self, bench: Bench) -> None:
        earlier = bench.open()
        started = await earlier.start(bench.request())
        await earlier.close()
        later = bench.open()
        await later.containers(bench.node)
        waiting = asyncio.create_task(until(later, bench.node, exited))
        await bench.crash(started)
        assert [container.id for container in await waiting] == [started.id]

    async def test_a_list_has_the_containers_of_one_node_or_of_all(self, bench: Bench) -> None:
        runtime, other = bench.open(), secrets.token_hex(16)
        ours = await runtime.start(bench.request(index=0))
        theirs = await runtime.start(bench.request(index=1, node=other))
        assert list(await runtime.containers(bench.node)) == [ours]
        assert list(await runtime.containers(other)) == [theirs]
        assert {ours, theirs} <= set(await runtime.containers(None))

    async def test_a_list_is_sorted_by_name(self, bench: Bench) -> None:
        runtime = bench.open()
        for index in (2, 0, 1):
            await runtime.start(bench.request(index=index))
        names = [container.name for container in await runtime.containers(bench.node)]
        assert names == [bench.request(index=index).name for index in range(3)]

    async def test_a_container_of_an_older_generation_stays_when_its_service_is_the_same(self, bench: Bench) -> None:
        runtime = bench.open()
        older = await runtime.start(bench.request(generation="1", fingerprint="a"))
        assert await runtime.start(bench.request(generation="2", fingerprint="a")) == older

    async def test_a_container_of_an_older_generation_is_replaced_when_its_service_differs(self, bench: Bench) -> None:
        runtime = bench.open()
        older = await runtime.start(bench.request(generation="1", fingerprint="a"))
        newer = await runtime.start(bench.request(generation="2", fingerprint="b", stop_grace_period_s=0.0))
        assert newer.id != older.id
        assert list(await runtime.containers(bench.node)) == [newer]

    async def test_a_name_that_another_node_has_taken_is_left_alone(self, bench: Bench) -> None:
        runtime, other = bench.open(), secrets.token_hex(16)
        theirs = await runtime.start(bench.request(node=other))
        with pytest.raises(NameTaken, match=theirs.name):
            await runtime.start(bench.request())
        assert list(await runtime.containers(other)) == [theirs]
        assert list(await runtime.containers(bench.node)) == []

    async def test_a_stopped_container_is_gone_and_stopping_it_again_does_no_harm(self, bench: Bench) -> None:
        runtime = bench.open()
        started = await runtime.start(bench.request())
        await asyncio.gather(runtime.stop(started.id, 0), runtime.stop(started.id, 0))
        assert list(await runtime.containers(bench.node)) == []
        await runtime.stop(started.id, 0)
        assert (await runtime.start(bench.request())).state is ContainerState.RUNNING

    async def test_a_container_that_ends_is_seen_to_have_ended(self, bench: Bench) -> None:
        runtime = bench.open()
        started = await runtime.start(bench.request())
        waiting = asyncio.create_task(until(runtime, bench.node, exited))
        await bench.crash(started)
        (ended,) = await waiting
        assert (ended.id, ended.started_at_s) == (started.id, started.started_at_s)
        assert ended.exit_code
        assert ended.finished_at_s >= ended.started_at_s

    async def test_a_container_that_has_ended_is_started_again(self, bench: Bench) -> None:
        runtime = bench.open()
        first = await runtime.start(bench.request())
        waiting = asyncio.create_task(until(runtime, bench.node, exited))
        await bench.crash(first)
        await waiting
        second = await runtime.start(bench.request())
        assert second.state is ContainerState.RUNNING
        assert (second.id, second.started_at_s) != (first.id, first.started_at_s)
        assert list(await runtime.containers(bench.node)) == [second]

    async def test_a_published_port_is_reported(self, bench: Bench) -> None:
        runtime = bench.open()
        started = await runtime.start(bench.request(ports=bench.ports))
        (port,) = started.ports
        assert (port.container_port, port.protocol) == (bench.ports[0].container, "tcp")
        assert 0 < port.host_port < 65536
        assert list(await runtime.containers(bench.node)) == [started]

    async def test_a_fixed_port_is_published_where_it_was_asked_for(self, bench: Bench) -> None:
        port = Port(bench.fixed_port, host=bench.fixed_port)
        started = await bench.open().start(bench.request(ports=(port,)))
        assert started.ports == (PublishedPort(bench.fixed_port, "tcp", "0.0.0.0", bench.fixed_port),)

    async def test_the_log_of_a_container_that_is_not_there_is_an_error(self, bench: Bench) -> None:
        with pytest.raises(ContainerMissing):
            async for _ in bench.open().logs("0" * 16, follow=False, tail=None):
                pass

    async def test_closing_twice_does_no_harm(self, bench: Bench) -> None:
        runtime = bench.open()
        await runtime.containers(bench.node)
        await runtime.close()
        await runtime.close()


class ExecutionContract:
    """Contract tests for a runtime whose containers execute real programs. ``bench.service`` must have a shell."""

    async def test_the_exit_code_is_the_programs(self, bench: Bench) -> None:
        runtime = bench.open()
        await runtime.start(bench.request(bench.shell("exit 7")))
        (ended,) = await until(runtime, bench.node, exited)
        assert ended.exit_code == 7

    async def test_both_streams_of_the_log_are_told_apart(self, bench: Bench) -> None:
        runtime = bench.open()
        started = await runtime.start(bench.request(bench.shell("echo out; echo err >&2")))
        assert await written(runtime, started) == {"stdout": b"out\n", "stderr": b"err\n"}

    async def test_the_log_of_a_container_that_has_ended_is_there(self, bench: Bench) -> None:
        runtime = bench.open()
        started = await runtime.start(bench.request(bench.shell("echo gone")))
        await until(runtime, bench.node, exited)
        assert (await written(runtime, started, follow=False))["stdout"] == b"gone\n"

    async def test_the_tail_of_the_log_is_its_last_lines(self, bench: Bench) -> None:
        runtime = bench.open()
        started = await runtime.start(bench.request(bench.shell("for i in 1 2 3 4 5; do echo $i; done")))
        await until(runtime, bench.node, exited)
        assert (await written(runtime, started, tail=2))["stdout"] == b"4\n5\n"
        assert (await written(runtime, started, tail=0))["stdout"] == b""
        assert (await written(runtime, started, tail=9))["stdout"] == b"1\n2\n3\n4\n5\n"

    async def test_the_log_of_the_last_run_has_nothing_of_those_before(self, bench: Bench) -> None:
        runtime = bench.open()
        service = bench.shell("echo begins; sleep 0.2; echo ends")
        for _ in range(2):
            run = await runtime.start(bench.request(service))
            (ended,) = await until(runtime, bench.node, exited)
            assert ended.id == run.id
        assert (await written(runtime, run, follow=False))["stdout"] == b"begins\nends\n" * 2
        assert (await written(runtime, run, since_s=run.started_at_s))["stdout"] == b"begins\nends\n"
        assert (await written(runtime, run, tail=9, since_s=run.started_at_s))["stdout"] == b"begins\nends\n"

    async def test_a_followed_log_brings_what_is_written_later(self, bench: Bench) -> None:
        runtime = bench.open()
        service = bench.shell("echo first; trap 'echo last; exit 0' TERM; while :; do sleep 0.05; done")
        started = await runtime.start(bench.request(service))
        read: list[bytes] = []
        async with asyncio.timeout(PATIENCE_S), aclosing(runtime.logs(started.id, follow=True, tail=None)) as log:
            async for chunk in log:
                read.append(chunk.data)
                if b"".join(read) == b"first\n":
                    stopping = asyncio.create_task(runtime.stop(started.id, PATIENCE_S))
                if b"".join(read) == b"first\nlast\n":
                    break
        await stopping

    async def test_environment_command_entrypoint_and_directory_are_honoured(self, bench: Bench) -> None:
        runtime = bench.open()
        service = replace(
            bench.service,
            entrypoint=("sh", "-c"),
            command=('pwd; echo "$COLOUR"; echo "$0" "$1"', "a b", "*"),
            environment=(("COLOUR", "dark $blue 'green'"), ("PATH", "/usr/bin:/bin")),
            working_dir="/tmp",
        )
        started = await runtime.start(bench.request(service))
        assert (await written(runtime, started))["stdout"] == b"/tmp\ndark $blue 'green'\na b *\n"

    async def test_a_stopped_program_gets_the_signal_that_it_asked_for(self, bench: Bench) -> None:
        runtime = bench.open()
        line = "trap 'echo usr1; exit 0' USR1; echo ready; while :; do sleep 0.05; done"
        started = await runtime.start(bench.request(bench.shell(line, stop_signal="SIGUSR1")))
        read: list[bytes] = []
        async with asyncio.timeout(PATIENCE_S), aclosing(runtime.logs(started.id, follow=True, tail=None)) as log:
            async for chunk in log:
                read.append(chunk.data)
                if b"".join(read) == b"ready\n":
                    stopping = asyncio.create_task(runtime.stop(started.id, PATIENCE_S))
                if b"".join(read) == b"ready\nusr1\n":
                    break
        await stopping

    async def test_a_program_that_does_not_want_to_end_is_killed_after_its_grace(self, bench: Bench) -> None:
        runtime = bench.open()
        service = bench.shell("trap '' TERM; echo deaf; while :; do sleep 0.05; done")
        started = await runtime.start(bench.request(service))
        async with asyncio.timeout(PATIENCE_S), aclosing(runtime.logs(started.id, follow=True, tail=None)) as log:
            async for _ in log:
                break
        async with asyncio.timeout(PATIENCE_S):
            await runtime.stop(started.id, 1)
        assert list(await runtime.containers(bench.node)) == []

    async def test_a_program_that_is_not_there_is_refused_and_leaves_nothing(self, bench: Bench) -> None:
        runtime = bench.open()
        with pytest.raises(StartRefused, match="no-such-program"):
            await runtime.start(bench.request(entrypoint=None, command=("no-such-program",)))
        assert list(await runtime.containers(bench.node)) == []

    async def test_a_port_that_is_taken_is_refused_and_leaves_nothing(self, bench: Bench) -> None:
        runtime = bench.open()
        port = Port(bench.fixed_port, host=bench.fixed_port)
        assert bench.listener is not None
        first = await runtime.start(bench.request(bench.listener(bench.fixed_port), index=0, ports=(port,)))
        async with asyncio.timeout(PATIENCE_S), aclosing(runtime.logs(first.id, follow=True, tail=None)) as log:
            async for chunk in log:
                if b"ready" in chunk.data:
                    break
        with pytest.raises(PortTaken, match=str(bench.fixed_port)):
            await runtime.start(bench.request(bench.listener(bench.fixed_port), index=1, ports=(port,)))
        assert list(await runtime.containers(bench.node)) == [first]

    async def test_a_check_that_passes_makes_it_healthy(self, bench: Bench) -> None:
        runtime = bench.open()
        check = Healthcheck(("CMD-SHELL", 'test "$COLOUR" = blue'), interval_s=0.1)
        started = await runtime.start(bench.request(healthcheck=check, environment=(("COLOUR", "blue"),)))
        assert started.health is Health.STARTING
        await until(runtime, bench.node, is_found(Health.HEALTHY))

    async def test_checks_that_fail_make_it_unhealthy_and_say_why(self, bench: Bench) -> None:
        runtime = bench.open()
        check = Healthcheck(("CMD", "sh", "-c", "echo no water; exit 1"), interval_s=0.1, retries=2)
        await runtime.start(bench.request(healthcheck=check))
        (container,) = await until(runtime, bench.node, is_found(Health.UNHEALTHY))
        assert container.state is ContainerState.RUNNING
        assert "no water" in container.reason

    async def test_a_check_that_takes_too_long_has_failed(self, bench: Bench) -> None:
        runtime = bench.open()
        check = Healthcheck(("CMD", "sleep", "60"), interval_s=0.1, timeout_s=0.2, retries=1)
        await runtime.start(bench.request(healthcheck=check))
        await until(runtime, bench.node, is_found(Health.UNHEALTHY))

    async def test_failures_in_the_start_period_do_not_count(self, bench: Bench) -> None:
        runtime = bench.open()
        check = Healthcheck(
            ("CMD-SHELL", "test -e /tmp/$MARK || { touch /tmp/$MARK; exit 1; }"),
            interval_s=0.1,
            retries=1,
            start_period_s=60,
        )
        mark = (("MARK", f"gary-test-{secrets.token_hex(8)}"),)
        line = "trap 'rm -f /tmp/$MARK; exit 0' TERM; while :; do sleep 0.05; done"
        started = await runtime.start(bench.request(bench.shell(line), healthcheck=check, environment=mark))
        await until(runtime, bench.node, is_found(Health.HEALTHY))
        await runtime.stop(started.id, PATIENCE_S)

    async def test_the_check_none_is_no_check(self, bench: Bench) -> None:
        started = await bench.open().start(bench.request(healthcheck=Healthcheck(("NONE",))))
        assert started.health is Health.NONE


class PauseContract:
    """Contract tests for a runtime whose containers can be paused externally, as by ``docker pause``."""

    async def test_a_pause_is_reported_and_changes_neither_state_nor_health(self, bench: Bench) -> None:
        assert bench.set_paused is not None
        runtime = bench.open()
        await runtime.start(bench.request(healthcheck=Healthcheck(("CMD", "true"), interval_s=1.0)))
        (before,) = await until(runtime, bench.node, is_found(Health.HEALTHY))
        await bench.set_paused(before, True)
        try:
            (paused,) = await until(runtime, bench.node, lambda found: found[0].is_paused)
        finally:
            await bench.set_paused(before, False)
        assert paused == replace(before, is_paused=True)
        assert list(await bench.open().containers(bench.node)) == [before]


class KeepingContract:
    """Contract tests for a ``KeepingRuntime``."""

    async def test_a_halted_container_stays_and_starts_again(self, bench: Bench) -> None:
        runtime = bench.open()
        started = await runtime.start(bench.request())
        assert isinstance(runtime, KeepingRuntime)
        for grace_s in (1.0, 0.0):
            halted = await runtime.halt(started.id, grace_s)
            (listed,) = await bench.open().containers(bench.node)
            assert halted is not None
            for each in (halted, listed):
                assert (each.id, each.started_at_s) == (started.id, started.started_at_s)
                assert each.state is ContainerState.EXITED
        again = await runtime.start(bench.request())
        assert (again.id, again.state) == (started.id, ContainerState.RUNNING)
        await asyncio.gather(runtime.halt(started.id, 0), runtime.stop(started.id, 0))
        assert not await runtime.containers(bench.node)
        assert await runtime.halt(started.id, 0) is None


class FreezingContract:
    """Contract tests for a ``FreezingRuntime``."""

    async def test_a_container_is_frozen_thawed_and_stopped_while_frozen(self, bench: Bench) -> None:
        runtime = bench.open()
        started = await runtime.start(bench.request())
        assert isinstance(runtime, FreezingRuntime)
        for is_frozen in (False, True, True, False, True):
            assert await runtime.set_frozen(started.id, is_frozen=is_frozen)
            assert list(await bench.open().containers(bench.node)) == [replace(started, is_paused=is_frozen)]
        await runtime.stop(started.id, 1.0)
        assert not await runtime.containers(bench.node)
        assert not await runtime.set_frozen(started.id, is_frozen=True)


class ProgramContract:
    """Contract tests for a ``ProgramRuntime``, which checks container processes without calling its engine."""

    async def test_the_program_of_a_running_container_is_seen_to_live_until_it_ends(self, bench: Bench) -> None:
        runtime = bench.open()
        assert isinstance(runtime, ProgramRuntime)
        created = await runtime.create(bench.request(index=0))
        started = await runtime.start(bench.request(index=1))
        living = await runtime.living()
        assert (created.id in living, started.id in living) == (False, True)
        await bench.crash(started)
        async with asyncio.timeout(PATIENCE_S):
            while started.id in await runtime.living():  # noqa: ASYNC110 - the runtime has no event for this
                await asyncio.sleep(0.01)


class UsageContract:
    """Contract tests for a ``UsageRuntime`` that runs real programs."""

    async def test_usage_counts_all_processes_of_running_containers_only(self, bench: Bench) -> None:
        runtime = bench.open()
        assert isinstance(runtime, UsageRuntime)
        created = await runtime.create(bench.request(index=0))
        # Only a child process works, and holds 8 MB.
        child = "(held=$(printf '%08000000d' 0); while :; do :; done) & wait"
        busy = await runtime.start(bench.request(bench.shell(child), index=1))
        first = (await runtime.usage([busy.id]))[busy.id]
        async with asyncio.timeout(PATIENCE_S):
            while True:
                found = await runtime.usage([created.id, busy.id, "missing"])
                assert list(found) == [busy.id]
                if (last := found[busy.id]).cpu_s > first.cpu_s + 0.05 and last.memory_bytes > 8_000_000:
                    break
                await asyncio.sleep(0.05)
        assert last.at_s > first.at_s
        assert last.pids >= 2
        assert last.memory_bytes < last.memory_limit_bytes


class TimedLogContract:
    """Contract tests for a ``TimedLogRuntime`` that runs real programs."""

    async def test_a_window_selects_lines_before_the_tail_does_and_ends_following(self, bench: Bench) -> None:
        runtime = bench.open()
        assert isinstance(runtime, TimedLogRuntime)
        script = "for n in 1 2 3 4; do echo $n; sleep 0.05; done; exec sleep 600"
        id = (await runtime.start(bench.request(bench.shell(script)))).id

        async def read(window: LogWindow, tail: int | None = None, *, follow: bool = False) -> dict[bytes, int]:
            lines = runtime.timed_logs(id, window, follow=follow, tail=tail)
            return {chunk.data.strip(): chunk.at_ns async for chunk in lines if chunk.data.strip()}

        async with asyncio.timeout(PATIENCE_S):
            while len(times_ns := await read(LogWindow())) < 4:  # noqa: ASYNC110 - the runtime has no event for this
                await asyncio.sleep(0.05)
            middle = LogWindow(times_ns[b"2"] / 1e9 - 0.001, times_ns[b"3"] / 1e9 + 0.001)
            assert list(await read(middle)) == [b"2", b"3"]
            assert list(await read(middle, 1, follow=True)) == [b"3"]
            assert list(await read(LogWindow(middle.until_s, time.time() + 0.2), follow=True)) == [b"4"]


class ImageContract:
    """Contract tests for a runtime that creates containers from images."""

    async def test_an_image_that_is_nowhere_is_missing_in_the_engines_words(self, bench: Bench) -> None:
        runtime, image = bench.open(), "gary.invalid/no-such-image:1"
        with pytest.raises(ImageMissing) as failure:
            await runtime.start(bench.request(image=image))
        assert image in str(failure.value)
        assert failure.value.detail
        assert list(await runtime.containers(bench.node)) == []


ANONYMOUS: Final = Mount(MountType.VOLUME, "", "/data")
NAMED: Final = Mount(MountType.VOLUME, "letters", "/data")


class VolumeContract:
    """Contract tests for a runtime that supports volumes. ``bench.service`` must have a shell."""

    async def test_a_slots_next_container_has_the_anonymous_volumes_of_the_one_that_it_replaces(
        self, bench: Bench
    ) -> None:
        runtime = bench.open()
        older = await runtime.start(_writing(bench, "old"))
        assert await _read(runtime, older) == b""
        successor = _writing(bench, "new", generation="2", fingerprint="b")
        successor = replace(successor, name=f"{successor.name}-b")
        created = await runtime.create(successor)  # while the old container still runs
        await runtime.stop(older.id, 0)
        newer = await runtime.start(successor)
        assert newer.id == created.id
        assert await _read(runtime, newer) == b"old\n"

    async def test_a_container_that_is_removed_leaves_its_anonymous_volumes_to_the_slot(self, bench: Bench) -> None:
        earlier = bench.open()
        first = await earlier.start(_writing(bench, "first"))
        await _read(earlier, first)
        await earlier.stop(first.id, 0)
        later = bench.open()  # as after a restart of the agent
        assert await _read(later, await later.start(_writing(bench, "second"))) == b"first\n"

    async def test_no_other_slot_and_no_other_node_has_a_slots_anonymous_volumes(self, bench: Bench) -> None:
        runtime = bench.open()
        first = await runtime.start(_writing(bench, "first"))
        await _read(runtime, first)
        await runtime.stop(first.id, 0)
        assert await _read(runtime, await runtime.start(_writing(bench, "x", index=1))) == b""
        assert await _read(runtime, await runtime.start(_writing(bench, "x", node=secrets.token_hex(16)))) == b""

    async def test_a_volume_is_listed_with_whose_it_is_and_whether_a_container_has_it(self, bench: Bench) -> None:
        runtime = bench.open_with_volumes()
        request = _writing(bench, "x", NAMED)
        started = await runtime.start(request)
        await _read(runtime, started)
        (volume,) = await bench.volumes(runtime)
        owner = VolumeLabels(bench.deployment, request.labels.slot, bench.node)
        assert (volume.labels, volume.application, volume.target) == (owner, request.application, "/data")
        assert (volume.name, volume.is_anonymous) == (volume_name(request.application, NAMED), False)
        assert (volume.in_use, volume.size_bytes) == (True, None)
        await runtime.stop(started.id, 0)
        (volume,) = await bench.volumes(runtime, with_sizes=True)
        assert not volume.in_use
        assert volume.size_bytes

    async def test_a_volume_is_removed_when_that_is_asked_for_and_no_container_has_it(self, bench: Bench) -> None:
        runtime = bench.open_with_volumes()
        started = await runtime.start(_writing(bench, "x"))
        (volume,) = await bench.volumes(runtime)
        assert (volume.is_anonymous, started.anonymous_volumes) == (True, (volume.name,))
        with pytest.raises(VolumeKept, match=volume.name):
            await runtime.remove_volume(volume.name)
        await runtime.stop(started.id, 0)
        assert [left.name for left in await bench.volumes(runtime)] == [volume.name]
        await asyncio.gather(runtime.remove_volume(volume.name), runtime.remove_volume(volume.name))
        assert await bench.volumes(runtime) == []

    async def test_an_external_volume_is_used_if_it_is_there_and_never_made(self, bench: Bench) -> None:
        runtime = bench.open_with_volumes()
        request = _writing(bench, "theirs", NAMED)
        name = volume_name(request.application, NAMED)
        external = Mount(MountType.VOLUME, "", "/data", external_name=name)
        for attempt in (runtime.create, runtime.start):
            with pytest.raises(VolumeMissing, match=name):
                await attempt(_writing(bench, "ours", external, index=1))
        assert list(await runtime.containers(bench.node)) == []
        assert name not in [volume.name for volume in await runtime.volumes()]
        await _read(runtime, await runtime.start(request))
        assert await _read(runtime, await runtime.start(_writing(bench, "ours", external, index=1))) == b"theirs\n"


def _writing(bench: Bench, word: str, mount: Mount = ANONYMOUS, **changes: Any) -> StartRequest:
    """Build a request for a container that prints a file in its volume, appends ``word`` to it, and keeps running."""
    line = f"touch /data/words; cat /data/words; echo {word} >> /data/words; echo ready; exec sleep 600"
    return bench.request(bench.shell(line, mounts=(mount,)), **changes)


async def _read(runtime: ContainerRuntime, container: Container) -> bytes:
    """Wait for a container from ``_writing`` to print ``ready``, and return what it found in its volume."""
    read = b""
    async with asyncio.timeout(PATIENCE_S), aclosing(runtime.logs(container.id, follow=True, tail=None)) as log:
        async for chunk in log:
            read += chunk.data
            if read.endswith(b"ready\n"):
                break
    return read.removesuffix(b"ready\n")
