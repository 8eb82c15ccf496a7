"""The process runtime: runs services as plain host processes, without an image or a container engine.

Each "container" is one state directory (see ``records``) and one process session. The session leader is a shell that
runs the program and records its exit code. The agent can therefore crash or be upgraded, and then adopt the container
from the directory and ``/proc``. Under systemd, the agent's unit needs ``KillMode=process``.

The processes are not isolated: they share the host's files, network and users. A service with settings that need a real
container is rejected with an error that names them.
"""

from __future__ import annotations

import asyncio
import logging
import os
import platform
import signal
import time
from collections.abc import AsyncGenerator, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Final

from gary.runtime import health
from gary.runtime.base import (
    Capacity,
    Container,
    ContainerState,
    Health,
    LogChunk,
    PublishedPort,
    StartRequest,
    Usage,
    health_check_failed,
)
from gary.runtime.errors import ContainerMissing, EngineUnavailable, NameTaken, PortTaken, StartRefused, StopFailed
from gary.runtime.linux import logfiles
from gary.runtime.linux import processes as linux_processes
from gary.runtime.linux.host import listening_ports, memory_bytes
from gary.runtime.loop_thread import OwnLoop, on_own_loop, streams_on_own_loop
from gary.runtime.process_commands import Program, check_ports, program_of, signal_number
from gary.runtime.process_records import CorruptRecordError, Record, Records, Run
from gary.runtime.redaction import Confidential
from gary.spec import SpecError

_log = logging.getLogger(__name__)

LOG_BYTES_MAX: Final = 10 * 1024 * 1024
"""Disk limit for each log stream of a container. Older output is discarded, but only while an agent is running."""
LOG_TRIM_INTERVAL_S: Final = 10.0
_TRUNCATION_NOTICE: Final = LogChunk(
    "stderr", b"gary: some log lines are missing here: the log was truncated before they were read\n"
)
FOLLOW_INTERVAL_S: Final = 0.2
KILL_S_MAX: Final = 10.0
"""How long to wait for killed processes to exit. A process that takes longer is stuck in the kernel."""
STARTUP_S_MAX: Final = 1.0
"""The longest time that the supervising shell is expected to need to start a container's program."""
REAP_S_MAX: Final = 1.0
"""How long ``close`` waits for killed health check processes to exit."""
CHECK_OUTPUT_BYTES_MAX: Final = 4096


class ProcessRuntime(OwnLoop):
    """A ``ContainerRuntime`` that runs plain processes and keeps their state under ``directory``.

    Only one runtime at a time may modify a directory. Others may read it.
    """

    def __init__(self, directory: str | Path) -> None:
        self._records = Records(Path(directory).absolute())
        self._monitors: dict[str, asyncio.Task[None]] = {}
        self._leaders: dict[str, int] = {}
        """The pid of each running container's main process."""
        self._settled: set[str] = set()
        self._stops: dict[str, asyncio.Task[None]] = {}
        self._stepping = asyncio.Lock()
        self._scanning = asyncio.Lock()
        self._scanned: tuple[int, linux_processes.Snapshot] | None = None
        """The last scan of the host's processes, and when it began on the clock of ``time.monotonic_ns``."""
        self._reapers: set[asyncio.Task[None]] = set()
        self._trimming: asyncio.Task[None] | None = None
        self._listeners: list[asyncio.Event] = []
        self._is_closed = False

    @property
    def name(self) -> str:
        return "process"

    @on_own_loop
    async def capacity(self) -> Capacity:
        """Return the host's resources and used ports.

        ``ports_in_use`` omits ports on which a container listens without declaring them, so its replacement can use
        them.
        """
        live = [
            (record, run)
            for record, run in self._refresh()
            if run is not None and linux_processes.is_alive(run.process)
        ]
        declared = {port.host for record, _ in live for port in record.service.ports}
        try:
            undeclared = await asyncio.to_thread(linux_processes.ports_of, [run.process for _, run in live]) - declared
            return Capacity(
                cpus=float(len(os.sched_getaffinity(0))),
                memory_bytes=memory_bytes(),
                architecture=platform.machine(),
                ports_in_use=listening_ports() - undeclared,
            )
        except (OSError, ValueError) as error:
            raise EngineUnavailable(self.name, f"cannot read the host's resources: {error}") from error

    @on_own_loop
    async def containers(self, node: str | None) -> Sequence[Container]:
        seen = self._refresh()
        return [_container(record, run) for record, run in seen if node is None or record.labels.node == node]

    @on_own_loop
    async def create(self, request: StartRequest) -> Container:
        return await self._ensure(request, runs=False)

    @on_own_loop
    async def start(self, request: StartRequest) -> Container:
        return await self._ensure(request, runs=True)

    async def _ensure(self, request: StartRequest, *, runs: bool) -> Container:
        program = program_of(request.service)
        while True:
            await self._yield_to_loop()
            present = next(iter(self._refresh(lambda record: record.name == request.name)), None)
            if present is None:
                record = self._create(request)
                if not runs:
                    self._changed()
                    return _container(record, None)
                try:
                    return self._run(record, program)
                except (PortTaken, StartRefused):
                    self._records.remove(record)
                    raise
            record, run = present
            if not request.labels.owns(record.labels):
                raise NameTaken(request.name)
            if record.id in self._stops:
                await asyncio.wait([self._stops[record.id]])
            elif not request.labels.satisfied_by(record.labels):
                await self.stop(record.id, request.service.stop_grace_period_s)
            elif not runs or (run is not None and linux_processes.is_alive(run.process)):
                return _container(record, run)
            elif record.id in self._monitors:
                # The monitor kills the previous run's leftover processes.
                await asyncio.wait([self._monitors[record.id]])
            else:
                return self._run(record, program)

    @on_own_loop
    async def stop(self, container_id: str, grace_s: float) -> None:
        while await self._end(container_id, grace_s, keeps=False):
            pass  # It has waited for a ``halt``.

    @on_own_loop
    async def halt(self, container_id: str, grace_s: float) -> Container | None:
        return await self._end(container_id, grace_s, keeps=True)

    async def _end(self, container_id: str, grace_s: float, *, keeps: bool) -> Container | None:
        """Stop a container, or wait for the stop that is in progress. Return the container if it still exists."""

        def find() -> tuple[Record, Run | None] | None:
            return next(iter(self._refresh(lambda record: record.id == container_id)), None)

        stop = self._stops.get(container_id)
        if stop is None:
            if (present := find()) is None:
                return None
            stop = asyncio.create_task(self._stop(*present, grace_s, keeps=keeps))
            self._stops[container_id] = stop
            stop.add_done_callback(lambda done: self._stopped(container_id, done))
        await asyncio.wait([stop])
        if stop.cancelled():
            raise StopFailed("the runtime was closed")
        stop.result()
        return (present := find()) and _container(*present)

    @streams_on_own_loop
    async def logs(
        self, container_id: str, *, follow: bool, tail: int | None, since_s: float = 0.0
    ) -> AsyncGenerator[LogChunk, None]:
        """Yield the container's log. ``tail`` counts stdout and stderr separately, since their order is unknown."""
        record = self._records_by_id().get(container_id)
        if record is None:
            raise ContainerMissing(container_id)
        files = {"stdout": record.stdout, "stderr": record.stderr}
        run = _last_run(record) if since_s else None
        begins = dict(zip(files, run.begins if run is not None else (0, 0), strict=True))
        offsets = {
            stream: begins[stream] if tail is None else max(begins[stream], logfiles.last_lines(path, tail))
            for stream, path in files.items()
        }
        while True:
            # Check before reading, so that this pass reads all output written before the exit.
            is_over = not follow or not _is_running(record)
            for stream, path in files.items():
                # Leave newer output for the next pass, because a container may write faster than the caller reads.
                end = logfiles.size_bytes(path)
                if end < offsets[stream]:
                    offsets[stream] = 0  # The file was emptied because it grew too large.
                    yield _TRUNCATION_NOTICE
                while (at := logfiles.beginning(path, offsets[stream])) < end and (data := logfiles.read(path, at)):
                    if 0 < offsets[stream] < at:
                        yield LogChunk(stream, b"\n")  # End the partial line, whose rest was discarded.
                        yield _TRUNCATION_NOTICE
                    offsets[stream] = at + len(data)
                    yield LogChunk(stream, data)
            if is_over:
                return
            await asyncio.sleep(FOLLOW_INTERVAL_S)

    async def main_processes(self, container_ids: Collection[str] | None = None) -> Mapping[str, int]:
        return {id: pid for id, pid in self._leaders.copy().items() if container_ids is None or id in container_ids}

    @on_own_loop
    async def usage(self, container_ids: Collection[str]) -> Mapping[str, Usage]:
        seen = self._refresh(lambda record: record.id in container_ids)
        leaders = {record.id: run.process for record, run in seen if run and linux_processes.is_alive(run.process)}
        try:
            limit_bytes = memory_bytes()
            found = await asyncio.to_thread(linux_processes.usage_by_container, leaders)
        except (OSError, ValueError) as error:
            raise EngineUnavailable(self.name, f"cannot read the usage of processes: {error}") from error
        return {
            id: Usage(
                at_s=time.monotonic(),
                cpu_s=sum(process.cpu_s for process in processes),
                memory_bytes=sum(process.memory_bytes for process in processes),
                memory_limit_bytes=limit_bytes,
                pids=sum(process.threads for process in processes),
            )
            for id, processes in found.items()
        }

    @streams_on_own_loop
    async def changes(self) -> AsyncGenerator[None, None]:
        changed = asyncio.Event()
        self._listeners.append(changed)
        try:
            self._refresh()
            while not self._is_closed:
                yield None
                await changed.wait()
                changed.clear()
        finally:
            self._listeners.remove(changed)
        raise EngineUnavailable(self.name, "the runtime was closed")

    @on_own_loop
    async def close(self) -> None:
        self._is_closed = True
        tasks = [*self._monitors.values(), *self._stops.values()]
        if self._trimming is not None:
            tasks.append(self._trimming)
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)
        if self._reapers:
            _, hanging = await asyncio.wait(self._reapers, timeout=REAP_S_MAX)
            for reaper in hanging:
                reaper.cancel()
        self._changed()

    # Reading state

    @contextmanager
    def _translated(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise EngineUnavailable(self.name, f"cannot access the runtime's state directory: {error}") from error

    def _records_by_id(self) -> dict[str, Record]:
        with self._translated():
            return dict(self._records.refresh())

    def _refresh(self, is_wanted: Callable[[Record], bool] = lambda _: True) -> list[tuple[Record, Run | None]]:
        """Return the containers that match ``is_wanted`` with their latest runs, and start monitoring those runs."""
        found: list[tuple[Record, Run | None]] = []
        records = self._records_by_id()
        for record in filter(is_wanted, records.values()):
            with self._translated():
                try:
                    run = record.run() or _recover_run(record)
                except CorruptRecordError as error:
                    self._records.set_aside(record.id, str(error))
                    continue
            found.append((record, run))
            if run is not None and not (run.is_over or record.id in self._settled or self._is_closed):
                self._watch(record, run)
        self._settled &= records.keys()
        if found and self._trimming is None and not self._is_closed:
            self._trimming = asyncio.create_task(self._trim())
        return found

    def _changed(self) -> None:
        for listener in self._listeners:
            listener.set()

    # Starting and stopping

    async def _yield_to_loop(self) -> None:
        """Let other tasks run between blocking container operations, which take milliseconds and come in bursts."""
        async with self._stepping:
            await asyncio.sleep(0)

    def _create(self, request: StartRequest) -> Record:
        try:
            record = self._records.create(request)
        except SpecError as error:
            raise StartRefused(f"cannot store the service's spec: {error}") from error
        except OSError as error:
            raise StartRefused(f"cannot write the container's state directory: {error}") from error
        return record

    def _run(self, record: Record, program: Program) -> Container:
        """Start a created or exited container. Raises ``PortTaken`` or ``StartRefused``."""
        check_ports(record.service)
        argv, environment = program.supervised(record.id, record.exit, signal_number(record.service.stop_signal))
        begins = logfiles.size_bytes(record.stdout), logfiles.size_bytes(record.stderr)
        try:
            record.clear_run()
            process = linux_processes.spawn(argv, environment, record.stdout, record.stderr)
        except (OSError, ValueError) as error:
            raise StartRefused(f"cannot spawn the process: {error}") from error
        run = Run(process, time.time(), begins)
        try:
            record.save_run(run)
        except OSError as error:
            linux_processes.send_to_group(process, signal.SIGKILL)
            self._reap_later(process)
            raise StartRefused(f"cannot write the container's state directory: {error}") from error
        self._settled.discard(record.id)
        self._watch(record, run)
        self._changed()
        return _container(record, run)

    async def _stop(self, record: Record, run: Run | None, grace_s: float, *, keeps: bool) -> None:
        await self._yield_to_loop()
        if run is not None:
            if grace_s > 0:
                await self._wait_for_program(record, run)
                linux_processes.send_to_group(run.process, signal_number(record.service.stop_signal))
                try:
                    async with asyncio.timeout(grace_s):
                        await linux_processes.wait_for_exit(run.process)
                except TimeoutError:
                    _log.info("container %s did not exit within %g s; killing it", record.name, grace_s)
            linux_processes.send_to_group(run.process, signal.SIGKILL)
        try:
            await self._kill_leftovers(record, run)
            monitor = self._monitors.get(record.id)
            if monitor is not None:
                await asyncio.wait([monitor])
            await self._yield_to_loop()
            if not keeps:
                self._records.remove(record)
        except TimeoutError as error:
            raise StopFailed(f"its processes are still running {KILL_S_MAX:g} s after SIGKILL") from error
        except OSError as error:
            raise StopFailed(f"cannot remove the container's state directory: {error}") from error
        self._changed()

    async def _wait_for_program(self, record: Record, run: Run) -> None:
        """Wait until the supervising shell has started the program, because an earlier stop signal would be lost."""
        leader = linux_processes.command_line(run.process)
        while linux_processes.age_s(run.process) < STARTUP_S_MAX and linux_processes.is_alive(run.process):
            marked = (await self._scan()).marked(record.id)
            if any(linux_processes.command_line(process) not in (b"", leader) for process in marked):
                return
            await asyncio.sleep(STARTUP_S_MAX / 100)

    def _stopped(self, container_id: str, stop: asyncio.Task[None]) -> None:
        self._stops.pop(container_id, None)
        if not stop.cancelled():
            stop.exception()  # Mark the exception as retrieved, because no caller may be waiting any more.

    async def _kill_leftovers(self, record: Record, run: Run | None) -> None:
        """Kill all remaining processes of a container run and wait for them to exit. Raises ``TimeoutError``."""
        deadline = None
        while left := _processes(await self._scan(), record, run):
            if _last_run(record) != run:
                return  # Another runtime restarted the container, so these processes may belong to the new run.
            for process in left:
                linux_processes.send(process, signal.SIGKILL)
            deadline = deadline or asyncio.get_running_loop().time() + KILL_S_MAX
            async with asyncio.timeout_at(deadline):
                for process in left:
                    await _wait_and_reap(process)

    async def _scan(self) -> linux_processes.Snapshot:
        """Return a scan that began after this call. Containers that stop together share it, because it is slow."""
        asked_ns = time.monotonic_ns()
        async with self._scanning:
            if self._scanned is None or self._scanned[0] <= asked_ns:
                self._scanned = time.monotonic_ns(), await asyncio.to_thread(linux_processes.Snapshot)
            return self._scanned[1]

    # Monitoring

    def _watch(self, record: Record, run: Run) -> None:
        if record.id not in self._monitors:
            monitor = asyncio.create_task(self._monitor(record, run))
            self._monitors[record.id] = monitor
            self._leaders[record.id] = run.process.pid
            monitor.add_done_callback(lambda _: self._monitors.pop(record.id, None))

    async def _monitor(self, record: Record, run: Run) -> None:
        """Run health checks until the container exits, then kill its leftover processes and record that the run is
        over.
        """
        checks = asyncio.create_task(self._run_health_checks(record, run))
        try:
            await linux_processes.wait_for_exit(run.process)
        finally:
            self._leaders.pop(record.id, None)
            checks.cancel()
            await asyncio.wait([checks])
        linux_processes.reap(run.process)
        try:
            await self._kill_leftovers(record, run)
            if _last_run(record) == run:
                record.save_run(replace(run, is_over=True))
        except TimeoutError:
            _log.warning("leftover processes of container %s did not exit after SIGKILL", record.name)
        except OSError as error:
            _log.warning("cannot record the exit of container %s: %s", record.name, error)
        self._settled.add(record.id)
        self._changed()

    async def _run_health_checks(self, record: Record, run: Run) -> None:
        check = record.service.healthcheck
        if check is None or not health.is_checked(check):
            return
        findings = health.HealthState(record.health())
        while True:
            await asyncio.sleep(health.next_check_delay_s(findings, check, linux_processes.age_s(run.process)))
            try:
                passed = await self._check_passes(record, check.test, check.timeout_s)
                before, findings = (
                    findings,
                    health.record_check(findings, check, passed, linux_processes.age_s(run.process)),
                )
                if findings.health is not before.health:
                    record.found(findings.health)
                    self._changed()
            except (OSError, StartRefused) as error:
                _log.warning("cannot run the health check of container %s: %s", record.name, error)

    async def _check_passes(self, record: Record, test: tuple[str, ...], timeout_s: float) -> bool:
        argv, environment = program_of(record.service).check(test, record.id)
        record.check_output.unlink(missing_ok=True)
        process = linux_processes.spawn(argv, environment, record.check_output, record.check_output)
        try:
            async with asyncio.timeout(timeout_s or None):
                await linux_processes.wait_for_exit(process)
        except TimeoutError:
            record.check_output.write_text(f"the health check timed out after {timeout_s:g} s")
            return False
        else:
            return linux_processes.reap(process) == 0
        finally:
            linux_processes.send_to_group(process, signal.SIGKILL)
            self._reap_later(process)

    def _reap_later(self, process: linux_processes.Identity) -> None:
        """Reap a child process now, or in the background once it exits, so that it does not remain a zombie."""
        if linux_processes.status(process.pid) is None or linux_processes.reap(process) is not None:
            return
        reaper = asyncio.create_task(_wait_and_reap(process))
        self._reapers.add(reaper)
        reaper.add_done_callback(self._reapers.discard)

    async def _trim(self) -> None:
        while True:
            await asyncio.sleep(LOG_TRIM_INTERVAL_S)
            try:
                for record in self._records_by_id().values():
                    for path in (record.stdout, record.stderr):
                        logfiles.trim(path, LOG_BYTES_MAX)
            except (OSError, EngineUnavailable) as error:
                _log.warning("cannot truncate container logs: %s", error)


def live_processes(directory: Path) -> list[linux_processes.Identity]:
    """Return the live processes of all containers under ``directory``, for a caller that has to kill them all."""
    records = Records(directory.absolute()).refresh().values()
    scanned = linux_processes.Snapshot()
    return [process for record in records for process in _processes(scanned, record, _last_run(record))]


def _processes(scanned: linux_processes.Snapshot, record: Record, run: Run | None) -> list[linux_processes.Identity]:
    """Return all live processes of a container, oldest first.

    The session of a finished run is not searched, because its id may have been reused by an unrelated session.
    """
    in_session = [] if run is None or run.is_over else scanned.in_session(run.process)
    return sorted({*scanned.marked(record.id), *in_session}, key=linux_processes.age_order)


async def _wait_and_reap(process: linux_processes.Identity) -> None:
    await linux_processes.wait_for_exit(process)
    linux_processes.reap(process)


def _last_run(record: Record) -> Run | None:
    try:
        return record.run()
    except CorruptRecordError:
        return None  # The next scan renames the corrupt directory.


def _is_running(record: Record) -> bool:
    run = _last_run(record)
    return run is not None and linux_processes.is_alive(run.process)


def _recover_run(record: Record) -> Run | None:
    """Find and record the run of a container whose agent crashed after starting it but before recording it."""
    for process in linux_processes.marked(record.id):
        found = linux_processes.status(process.pid)
        if found is not None and found.session == process.pid:
            run = Run(process, record.path.stat().st_mtime)
            record.save_run(run)
            return run
    return None


def _container(record: Record, run: Run | None) -> Container:
    state, code, finished_at_s, reason = ContainerState.CREATED, None, 0.0, ""
    found = Health.NONE
    if run is not None and linux_processes.is_alive(run.process):
        state = ContainerState.RUNNING
        if health.is_checked(record.service.healthcheck):
            found = record.health()
        if found is Health.UNHEALTHY:
            output = logfiles.read(record.check_output, 0)[-CHECK_OUTPUT_BYTES_MAX:].decode(errors="replace")
            output = Confidential.of_service(record.service).removed_from(output)
            reason = health_check_failed(output.strip()[-health.OUTPUT_CHARACTERS_MAX :])
    elif run is not None:
        state = ContainerState.EXITED
        ending = record.exit_code()
        if ending is None:
            reason = (
                "no exit code was recorded: the process was killed together with its supervisor, or the host rebooted"
            )
        else:
            code, finished_at_s = ending
    return Container(
        id=record.id,
        name=record.name,
        labels=record.labels,
        state=state,
        health=found,
        exit_code=code,
        reason=reason,
        started_at_s=run.started_at_s if run is not None else 0.0,
        finished_at_s=finished_at_s,
        ports=tuple(
            PublishedPort(port.container, port.protocol, port.host_ip or "0.0.0.0", port.container)
            for port in record.service.ports
        ),
    )
