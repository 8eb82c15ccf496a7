"""Tests the process runtime: its records on disk, processes that outlive the agent, and unsupported settings."""

from __future__ import annotations

import asyncio
import json
import logging
import os
import signal
import sys
import threading
import time
from collections.abc import AsyncIterator
from contextlib import aclosing, suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.runtime import health, process_records
from gary.runtime.base import Container, ContainerRuntime, ContainerState, Health
from gary.runtime.errors import EngineUnavailable, StartRefused
from gary.runtime.linux import logfiles, processes
from gary.runtime.linux.host import is_in_container, ports_in
from gary.runtime.process import ProcessRuntime, live_processes
from gary.runtime.process_commands import program_of, signal_number, unsupported_settings
from gary.runtime.testing import PATIENCE_S, Bench, exited, is_found, until, written
from gary.spec import Healthcheck, Mount, MountType, Port, Resources, RuntimeName, Service

SLEEPER = Service(name="web", runtime=RuntimeName.PROCESS, command=("sleep", "600"))


async def _nothing(_: Container) -> None:
    return None


@pytest.fixture
async def bench(tmp_path: Path) -> AsyncIterator[Bench]:
    bench = Bench(lambda: ProcessRuntime(tmp_path), SLEEPER, _nothing)
    yield bench
    await bench.clean()
    assert live_processes(tmp_path) == []


AGENT = """
import asyncio, os, signal, sys
from gary.runtime.base import Labels, StartRequest
from gary.runtime.process import ProcessRuntime
from gary.spec import RuntimeName, Service

async def main():
    service = Service(name="web", runtime=RuntimeName.PROCESS, command=("sh", "-c", "echo $$; exec sleep 600"))
    labels = Labels(sys.argv[2], "web/0", "1", "a", sys.argv[3])
    await ProcessRuntime(sys.argv[1]).start(StartRequest(sys.argv[4], "app", labels, service, "0"))
    os.kill(os.getpid(), signal.SIGKILL)

asyncio.run(main())
"""


async def test_a_container_survives_the_death_of_its_agent(bench: Bench, tmp_path: Path) -> None:
    request = bench.request()
    arguments = (str(tmp_path), bench.deployment, bench.node, request.name)
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    agent = await asyncio.create_subprocess_exec(sys.executable, "-c", AGENT, *arguments, env=environment)
    assert await agent.wait() == -signal.SIGKILL
    runtime = bench.open()
    (found,) = await runtime.containers(bench.node)
    assert found.state is ContainerState.RUNNING
    assert await runtime.start(request) == found
    program = processes.identify(int(await _first_output(runtime, found)))
    assert program is not None
    waiting = asyncio.create_task(until(runtime, bench.node, exited))
    processes.send(program, signal.SIGKILL)
    (ended,) = await waiting
    assert ended.exit_code == 128 + signal.SIGKILL


async def _first_output(runtime: ContainerRuntime, container: Container) -> bytes:
    async with asyncio.timeout(PATIENCE_S), aclosing(runtime.logs(container.id, follow=True, tail=None)) as log:
        return (await anext(log)).data


@pytest.mark.long
async def test_concurrent_starts_yield_to_the_event_loop(bench: Bench) -> None:
    runtime, turns = bench.open(), 0
    starts = asyncio.gather(*(runtime.start(bench.request(index=index)) for index in range(10)))
    while not starts.done():
        await asyncio.sleep(0)
        turns += 1
    assert turns >= 10


async def test_leftover_processes_are_killed_when_the_program_exits(bench: Bench) -> None:
    runtime = bench.open()
    await runtime.start(bench.request(bench.shell("setsid sleep 600 & setsid sleep 601 & exit 0")))
    (ended,) = await until(
        runtime,
        bench.node,
        lambda seen: exited(seen) and not any(processes.marked(container.id) for container in seen),
    )
    assert ended.exit_code == 0


MASTER = """
import ctypes, os, signal, sys

def show_title():
    # As nginx and setproctitle do it: over the arguments and the environment that the kernel shows.
    fields = open("/proc/self/stat").read().rpartition(")")[2].split()
    first, last = int(fields[45]), int(fields[48])
    ctypes.memset(first, ord("w"), last - first)

for _ in range(2):
    if os.fork() == 0:
        show_title()
        print(os.getpid(), flush=True)
        signal.pause()
show_title()
signal.pause()
"""


async def test_workers_that_overwrite_their_environment_exit_with_their_killed_master(bench: Bench) -> None:
    runtime = bench.open()
    service = replace(SLEEPER, command=(sys.executable, "-c", MASTER))
    started = await runtime.start(bench.request(service))
    output = b""
    async with asyncio.timeout(PATIENCE_S), aclosing(runtime.logs(started.id, follow=True, tail=None)) as log:
        while output.count(b"\n") < 2:
            output += (await anext(log)).data
    workers = [worker for word in output.split() if (worker := processes.identify(int(word))) is not None]
    assert len(workers) == 2
    try:
        assert not {*workers} & {*processes.marked(started.id)}
        master = processes.status(workers[0].pid)
        assert master is not None
        os.kill(master.parent, signal.SIGKILL)
        async with asyncio.timeout(PATIENCE_S):
            for worker in workers:
                await processes.wait_for_exit(worker)
        (ended,) = await until(runtime, bench.node, exited)
        assert ended.exit_code == 128 + signal.SIGKILL
    finally:
        for worker in workers:
            processes.send(worker, signal.SIGKILL)


async def test_an_unrelated_session_is_not_mistaken_for_that_of_an_exited_container(
    bench: Bench, tmp_path: Path
) -> None:
    """The session id may be reused, and the leader of the new session may have exited too."""
    first = bench.open()
    started = await first.start(bench.request(bench.shell("exit 0")))
    await until(first, bench.node, exited)
    path = tmp_path / started.id / "process.json"
    async with asyncio.timeout(PATIENCE_S):
        while not json.loads(path.read_bytes())["is_over"]:  # noqa: ASYNC110 - the file must be polled
            await asyncio.sleep(0.01)
    await first.close()
    leader = processes.spawn(["/bin/sh", "-c", "sleep 600 &"], {}, tmp_path / "out", tmp_path / "out")
    await processes.wait_for_exit(leader)
    processes.reap(leader)
    (unrelated,) = processes.Snapshot().in_session(leader)
    try:
        path.write_text(json.dumps({**json.loads(path.read_bytes()), **asdict(leader)}))
        await bench.open().stop(started.id, 0)
        assert processes.is_alive(unrelated)
    finally:
        processes.send(unrelated, signal.SIGKILL)


@pytest.mark.long
async def test_stops_share_their_searches_for_processes_and_a_slow_search_fails_none(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    runtime, searches, scandir = bench.open(), [], os.scandir
    started = [await runtime.start(bench.request(index=index)) for index in range(20)]

    def slow_at_first(path: Any) -> Any:
        if path == Path("/proc"):
            searches.append(path)
            time.sleep(1.1 * (len(searches) == 1))
        return scandir(path)

    monkeypatch.setattr("gary.runtime.process.KILL_S_MAX", 1.0)
    monkeypatch.setattr(os, "scandir", slow_at_first)
    await asyncio.gather(*(runtime.stop(each.id, 0) for each in started))
    assert 0 < len(searches) < len(started)


async def test_killing_the_supervisor_kills_the_program_and_leaves_no_exit_code(bench: Bench) -> None:
    runtime = bench.open()
    started = await runtime.start(bench.request())
    waiting = asyncio.create_task(
        until(runtime, bench.node, lambda seen: exited(seen) and not processes.marked(started.id))
    )
    processes.send(processes.marked(started.id)[0], signal.SIGKILL)
    (ended,) = await waiting
    assert ended.exit_code is None
    assert ended.reason


async def test_a_run_that_was_never_recorded_is_found_by_its_mark(bench: Bench, tmp_path: Path) -> None:
    first = bench.open()
    started = await first.start(bench.request())
    await first.close()
    tmp_path.joinpath(started.id, "process.json").unlink()
    (found,) = await bench.open().containers(bench.node)
    assert (found.id, found.state) == (started.id, ContainerState.RUNNING)


async def test_a_full_disk_is_reported_as_an_unavailable_engine(bench: Bench, tmp_path: Path) -> None:
    first = bench.open()
    started = await first.start(bench.request())
    await first.close()
    tmp_path.joinpath(started.id, "process.json").unlink()
    temporary = tmp_path.joinpath(started.id, ".process.json")
    temporary.symlink_to("/dev/full")
    runtime = bench.open()
    for attempt in (runtime.containers(bench.node), runtime.start(bench.request()), runtime.stop(started.id, 0)):
        with pytest.raises(EngineUnavailable, match="No space left"):
            await attempt
    temporary.unlink()
    assert [container.id for container in await runtime.containers(bench.node)] == [started.id]


@pytest.mark.long
@pytest.mark.parametrize("content", [b"", b"{", b"[]", b"{}", b"\xff\xfe", b'{"format": 99}', b"[" * 10_000])
@pytest.mark.parametrize("file", ["record.json", "process.json"])
async def test_an_unreadable_record_is_set_aside_and_other_containers_are_kept(
    bench: Bench, tmp_path: Path, caplog: pytest.LogCaptureFixture, file: str, content: bytes
) -> None:
    first = bench.open()
    broken = await first.start(bench.request(index=0))
    intact = await first.start(bench.request(index=1))
    await first.close()
    tmp_path.joinpath(broken.id, file).write_bytes(content)
    runtime = bench.open()
    with caplog.at_level(logging.ERROR):
        assert [container.id for container in await runtime.containers(bench.node)] == [intact.id]
    assert "moved it to" in caplog.text
    assert [name for name in os.listdir(tmp_path) if name.startswith(f"set-aside-{broken.id}")]  # noqa: PTH208
    while left := processes.marked(broken.id):
        for process in left:
            processes.send(process, signal.SIGKILL)
            await processes.wait_for_exit(process)
            processes.reap(process)


async def test_a_container_of_a_newer_gary_keeps_running_and_can_be_stopped(bench: Bench, tmp_path: Path) -> None:
    first = bench.open()
    started = await first.start(bench.request())
    await first.close()
    record = tmp_path / started.id / "record.json"
    body = json.loads(record.read_text())
    body["spec"]["services"]["web"] |= {"priority": {"nice": 5}, "restart": {"condition": "at-night"}}
    record.write_text(json.dumps(body))
    runtime = bench.open()
    assert list(await runtime.containers(bench.node)) == [started]
    await runtime.stop(started.id, 1)
    assert list(await runtime.containers(bench.node)) == []


async def test_a_record_keeps_its_form(bench: Bench, tmp_path: Path) -> None:
    """The processes outlive the agent, so every later one must read it."""
    started = await bench.open().start(bench.request())
    body = json.loads((tmp_path / started.id / "record.json").read_text())
    assert body == {
        "format": 1,
        "name": started.name,
        "application": bench.request().application,
        "labels": {name: value for name, value in asdict(started.labels).items() if name != "wiring"},
        "spec": {
            "name": bench.request().application,
            "services": {"web": {"runtime": "process", "command": ["sleep", "600"]}},
        },
    }


async def test_listing_container_ids_changes_nothing_on_disk(bench: Bench, tmp_path: Path) -> None:
    started = await bench.open().start(bench.request())
    for name in ("removed-0a", "unfinished-0b", "set-aside-0c", "0d"):
        tmp_path.joinpath(name).mkdir()
    before = os.listdir(tmp_path)  # noqa: PTH208
    assert process_records.ids(tmp_path) == sorted([started.id, "0d"])
    assert os.listdir(tmp_path) == before  # noqa: PTH208
    assert process_records.ids(tmp_path / "nothing") == []


@pytest.mark.long
async def test_a_clock_that_was_set_back_does_not_delay_a_stop(bench: Bench, tmp_path: Path) -> None:
    first = bench.open()
    started = await first.start(bench.request(bench.shell("exec env -i sleep 600")))
    await first.close()
    path = tmp_path.joinpath(started.id, "process.json")
    path.write_text(json.dumps({**json.loads(path.read_text()), "started_at_s": started.started_at_s + 3600}))
    async with asyncio.timeout(PATIENCE_S):
        await bench.open().stop(started.id, 10)


async def test_a_pid_that_was_used_again_is_not_the_container(bench: Bench, tmp_path: Path) -> None:
    first = bench.open()
    started = await first.start(bench.request())
    await first.close()
    path = tmp_path / started.id / "process.json"
    real = json.loads(path.read_bytes())
    # Another process, which runs and has the recorded pid.
    path.write_text(json.dumps({**real, "pid": os.getpid()}))
    (found,) = await bench.open().containers(bench.node)
    assert found.state is ContainerState.EXITED


async def test_a_process_does_not_see_the_agents_environment(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SECRET_OF_THE_AGENT", "1")
    runtime = bench.open()
    started = await runtime.start(bench.request(bench.shell("env")))
    assert b"SECRET_OF_THE_AGENT" not in (await written(runtime, started))["stdout"]


async def test_a_process_starts_with_default_signal_handling(bench: Bench) -> None:
    runtime = bench.open()
    started = await runtime.start(bench.request(bench.shell("grep SigIgn /proc/self/status")))
    ignored = int((await written(runtime, started))["stdout"].split()[1], 16)
    # The C library reserves signals 32 and 33. Its posix_spawn ignores them, and programs cannot use them.
    assert ignored & ~(1 << 31 | 1 << 32) == 0


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can run a program as another user")
async def test_a_process_runs_as_the_requested_user(bench: Bench) -> None:
    runtime = bench.open()
    started = await runtime.start(bench.request(bench.shell("id -u; id -g"), user="nobody"))
    assert (await written(runtime, started))["stdout"].split() == [b"65534", b"65534"]


@pytest.mark.parametrize(
    ("expected", "changes"),
    [
        ("volumes", {"mounts": (Mount(MountType.TMPFS, "", "/x"),)}),
        ("network_mode", {"network_mode": "none"}),
        ("init", {"init": True}),
        ("read_only", {"read_only": True}),
        ("cap_add", {"cap_add": ("NET_ADMIN",)}),
        ("cap_drop", {"cap_drop": ("CHOWN",)}),
        ("shm_size", {"shm_size_bytes": 1}),
        ("gpus", {"unread": (("gpus", b"\x02"),)}),
        ("a CPU limit", {"resources": Resources(limit_cpus=1)}),
        ("memory", {"resources": Resources(limit_memory_bytes=1)}),
        ("pids", {"resources": Resources(limit_pids=1)}),
        ("ports", {"ports": (Port(80),)}),
        ("ports", {"ports": (Port(80, host=8080),)}),
        ("sctp", {"ports": (Port(80, "sctp", host=80),)}),
        ("a.b", {"environment": (("a.b", "1"),)}),
        ("command", {"command": None}),
        ("working_dir", {"working_dir": "/no/such/directory"}),
        ("user", {"user": "nobody-by-that-name"}),
        ("stop_signal", {"stop_signal": "SIGNONE"}),
    ],
)
def test_container_only_settings_are_refused_by_name(expected: str, changes: dict[str, Any]) -> None:
    if expected == "sctp":
        expected = "tcp and udp"
    with pytest.raises(StartRefused, match=expected):
        program_of(replace(SLEEPER, **changes))


def test_supported_settings_are_accepted() -> None:
    assert unsupported_settings(replace(SLEEPER, ports=(Port(80, host=80),), environment=(("A_1", ""),))) == []


@pytest.mark.parametrize(
    ("text", "number"), [("", 15), ("SIGTERM", 15), ("int", 2), ("9", 9), ("SIGRTMIN+3", signal.SIGRTMIN + 3)]
)
def test_signals_have_names_and_numbers(text: str, number: int) -> None:
    assert signal_number(text) == number


@given(st.text(max_size=12))
def test_any_text_is_a_signal_or_refused(text: str) -> None:
    with suppress(StartRefused):
        assert 0 < signal_number(text) <= signal.SIGRTMAX


@given(st.text(max_size=80))
def test_parsing_any_proc_status_line_never_raises(text: str) -> None:
    processes.parse_status(text)
    assert processes.parse_status(f"1 (a) b) S 7 1 9 {'0 ' * 15}42 0") == processes.ProcessStatus("S", 7, 9, 42)


@given(st.text(max_size=200))
def test_any_socket_table_parses_to_ports(table: str) -> None:
    assert all(port >= 0 for port in ports_in(table))
    line = "0: 0100007F:1F90 00000000:0000 0A"
    assert ports_in(f"header\n{line}\n{line.replace('0A', '01').replace('1F90', '0016')}") == {8080}


def test_a_pid_belongs_to_a_container_only_if_its_cgroup_matches(tmp_path: Path) -> None:
    for pid, cgroup in ((7, b"0::/system.slice/docker-c0ffee.scope\n"), (8, b"0::/user.slice\n")):
        (tmp_path / str(pid)).mkdir()
        (tmp_path / str(pid) / "cgroup").write_bytes(cgroup)
    assert [pid for pid in (0, 7, 8, 9) if is_in_container(pid, "c0ffee", tmp_path)] == [7]


@given(st.lists(st.text("ab", max_size=5), max_size=12), st.integers(0, 14), st.booleans())
def test_the_last_lines_of_a_file_are_its_last_lines(
    tmp_path_factory: pytest.TempPathFactory, lines: list[str], count: int, ends_with_newline: bool
) -> None:
    path = tmp_path_factory.getbasetemp() / "lines"
    text = "\n".join(lines) + ("\n" if ends_with_newline and lines else "")
    path.write_text(text)
    kept = text.splitlines(keepends=True)
    assert path.read_text()[logfiles.last_lines(path, count) :] == "".join(kept[-count:] if count else [])


def test_a_log_that_grows_too_large_loses_its_beginning_and_keeps_its_end(tmp_path: Path) -> None:
    path = tmp_path / "log"
    line = b"x" * 99 + b"\n"
    path.write_bytes(line * 10_000)
    logfiles.trim(path, 256 * 1024)
    assert path.stat().st_blocks * 512 <= 256 * 1024
    first = logfiles.beginning(path)
    assert 0 < first < path.stat().st_size
    assert logfiles.read(path, first).startswith(line)
    assert first % 100 == 0


CHECK = Healthcheck(("CMD", "x"), interval_s=5, retries=3, start_period_s=10, start_interval_s=1)


async def test_a_container_that_never_ran_has_an_empty_log(bench: Bench, tmp_path: Path) -> None:
    """The agent died while it was creating the container."""
    process_records.Records(tmp_path).create(bench.request())
    runtime = bench.open()
    (found,) = await runtime.containers(bench.node)
    for tail in (None, 0, 5):
        assert await written(runtime, found, follow=False, tail=tail) == {"stdout": b"", "stderr": b""}


async def test_a_log_that_is_not_followed_stops_at_its_initial_end(bench: Bench, tmp_path: Path) -> None:
    runtime = bench.open()
    started = await runtime.start(bench.request(bench.shell("echo one; exec sleep 600")))
    await _first_output(runtime, started)
    async with aclosing(runtime.logs(started.id, follow=False, tail=None)) as log:
        async for chunk in log:
            assert chunk.data == b"one\n"
            with tmp_path.joinpath(started.id, "stdout").open("ab") as file:
                file.write(b"more\n")


async def test_a_slow_log_reader_skips_the_truncated_part(bench: Bench, tmp_path: Path) -> None:
    runtime, line = bench.open(), b"x" * 99 + b"\n"
    started = await runtime.start(bench.request(bench.shell("exec sleep 600")))
    path = tmp_path / started.id / "stdout"
    path.write_bytes(line * 10_000)
    async with aclosing(runtime.logs(started.id, follow=False, tail=None)) as log:
        first = await anext(log)
        logfiles.trim(path, 500_000)
        assert (await anext(log)).data == b"\n"
        assert b"log lines are missing here" in (await anext(log)).data
        rest = b"".join([chunk.data async for chunk in log])
    assert first.data.startswith(line)
    assert rest == line * (len(rest) // len(line))
    assert 0 < len(rest) < 500_000


def test_failures_count_in_a_row_and_one_success_is_enough() -> None:
    current = health.HealthState()
    for passed in (False, False, True, False, False):
        current = health.record_check(current, CHECK, passed, age_s=60)
    assert current.health is Health.HEALTHY
    assert health.record_check(current, CHECK, False, age_s=60).health is Health.UNHEALTHY


@given(st.lists(st.tuples(st.booleans(), st.floats(0, 100)), max_size=30))
def test_health_never_goes_back_to_starting_and_fails_only_after_enough_failures(
    checks: list[tuple[bool, float]],
) -> None:
    current, row = health.HealthState(), 0
    for passed, age_s in checks:
        before, current = current, health.record_check(current, CHECK, passed, age_s)
        row = 0 if passed else row + 1
        assert current.health is not Health.STARTING or before.health is Health.STARTING
        assert passed <= (current.health is Health.HEALTHY)
        assert current.health is not Health.UNHEALTHY or row >= CHECK.retries
        assert health.next_check_delay_s(current, CHECK, age_s) in (1, 5)


async def test_closing_stops_no_container_and_leaves_no_task(bench: Bench) -> None:
    runtime = bench.open()
    check = Healthcheck(("CMD", "sleep", "60"), interval_s=0.01)
    await runtime.start(bench.request(healthcheck=check))
    async with asyncio.timeout(PATIENCE_S):
        await runtime.close()
    assert asyncio.all_tasks() == {asyncio.current_task()}
    (found,) = await bench.open().containers(bench.node)
    assert found.state is ContainerState.RUNNING


async def test_a_disk_that_does_not_answer_does_not_stall_the_callers_loop(bench, monkeypatch):
    loop, disk_answers, refresh = asyncio.get_running_loop(), threading.Event(), process_records.Records.refresh

    def blocked_refresh(records):
        loop.call_soon_threadsafe(disk_answers.set)
        assert disk_answers.wait(PATIENCE_S)
        return refresh(records)

    monkeypatch.setattr(process_records.Records, "refresh", blocked_refresh)
    assert await bench.open().containers(None) == []


async def test_the_output_of_a_failed_check_has_no_password(bench: Bench) -> None:
    runtime, check = bench.open(), Healthcheck(("CMD-SHELL", "echo denied for $KEY; false"), interval_s=0.05, retries=1)
    await runtime.start(bench.request(healthcheck=check, environment=(("KEY", "hunter2Xq"),)))
    (container,) = await until(runtime, bench.node, is_found(Health.UNHEALTHY))
    assert container.reason.endswith("denied for ***")
