"""The agent notices an overload, and protects itself but not its children."""

import asyncio
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from gary import docker_client
from gary.daemon.containers import memory_watch
from gary.daemon.host import host_watch, slow_checks
from gary.daemon.loop_stalls import LoopStalls
from gary.model.host_faults import HostFault, Overload
from gary.runtime.docker.runtime import DockerRuntime
from gary.runtime.linux.host_memory import MemoryPressure, available_now, host_memory, memory_pressure
from gary.volumes.replication.snapshots import WriteCheck

CHILDREN = """
import asyncio, subprocess
from pathlib import Path
from gary.system.child_processes import start_module
from gary.daemon.own_memory import OwnMemory
from gary.runtime.process_commands import program_of
from gary.spec import Service

async def start(**options):
    await (await start_module("unused", wrapper=("sh", "-c", " ".join(show)), **options)).wait()

OwnMemory(), OwnMemory()
show = ("cat", "/proc/self/oom_score_adj")
asyncio.run(start(is_protected=True))
asyncio.run(start())
program = program_of(Service("web", command=show))
subprocess.run(program.supervised("id", Path("/dev/null"), 15)[0])
subprocess.run(program.check(("CMD", *show), "id")[0])
"""


def test_only_a_protected_child_inherits_the_agents_oom_score():
    command = ["choom", "--adjust=1000", "--", sys.executable, "-c", CHILDREN]
    assert subprocess.check_output(command, text=True).split() == ["500", "1000", "1000", "1000"]


def test_a_stall_counts_once_for_all_timers_that_it_delays():
    stalls = LoopStalls(lambda: None)
    for due_at, now in ((1.0, 1.2), (2.0, 9.0), (3.0, 9.001), (10.0, 11.5)):
        stalls.note_timer(due_at, now)
    assert stalls.counters | stalls.gauges == {"stalls": 2, "stalled_ms": 8500, "longest_stall_ms": 7000}


@pytest.mark.parametrize(
    ("available_kb", "kills", "reclaims", "is_exhausted"),
    [(500, 1, 1, True), (10, 0, 0, True), (500, 1, 0, False), (500, 0, 9, False)],
    ids=("a kill", "thrashing", "a container's own limit", "a full page cache"),
)
def test_the_host_is_out_of_memory_only_if_its_own_memory_ran_out(
    tmp_path, available_kb, kills, reclaims, is_exhausted
):
    def sample(available_kb, kills, reclaims):
        (tmp_path / "meminfo").write_text(f"MemTotal: 1000 kB\nMemAvailable: {available_kb} kB\nSwapFree: 0 kB\n")
        (tmp_path / "vmstat").write_text(f"allocstall_normal 4\nallocstall_movable {reclaims}\noom_kill {kills}\n")
        return memory_pressure(host_memory(tmp_path, tmp_path), tmp_path, tmp_path)

    assert sample(available_kb, kills, reclaims).is_exhausted_since(sample(500, 0, 0)) == is_exhausted


@pytest.mark.parametrize(
    ("late_s", "available_share", "reclaims", "found"),
    [(0.3, 0.1, 1, [Overload.OUT_OF_MEMORY]), (0.1, 0.1, 1, []), (0.3, 0.5, 1, []), (0.3, 0.1, 0, [])],
    ids=("thrashing", "a full host that keeps up", "a full page cache", "a busy CPU"),
)
async def test_a_late_timer_reveals_thrashing_before_the_first_kill(
    monkeypatch, tmp_path, late_s, available_share, reclaims, found
):
    pressures = iter((MemoryPressure(0.5, 0, 0), MemoryPressure(available_share, 0, reclaims)))
    monkeypatch.setattr(memory_watch, "memory_pressure", lambda host: next(pressures))
    watch = memory_watch.MemoryWatch({"docker": DockerRuntime(f"unix://{tmp_path}/unused.sock")})
    samples, overloads = asyncio.Queue(), []
    async with asyncio.timeout(30), asyncio.TaskGroup() as tasks:
        running = tasks.create_task(watch.run(samples.put_nowait, overloads.append))
        await samples.get()
        LoopStalls(watch.note_delay).note_timer(0.0, late_s)
        if not found:
            watch.check()
        await samples.get()
        running.cancel()
    assert overloads == found


@pytest.mark.parametrize(
    ("available_kb", "expected"),
    [([800, 700, 600, 500, 350], [False] * 4 + [True]), ([50, 45, 45, 60, 55], [False] * 5)],
    ids=("a leak", "a full host at rest"),
)
async def test_a_steady_fall_is_noticed_seconds_before_the_memory_is_gone(
    monkeypatch, tmp_path, available_kb, expected
):
    meminfo, found = tmp_path / "meminfo", []
    meminfo.write_text("MemTotal: 1000 kB\nMemAvailable: 900 kB\nSwapFree: 0 kB\n")
    monkeypatch.setattr(memory_watch, "host_memory", lambda: host_memory(tmp_path, tmp_path))
    monkeypatch.setattr(memory_watch, "available_now", lambda host: available_now(host, tmp_path))
    watch = memory_watch.MemoryWatch({"docker": DockerRuntime(f"unix://{tmp_path}/unused.sock")})
    samples = asyncio.Queue()
    async with asyncio.timeout(30), asyncio.TaskGroup() as tasks:
        running = tasks.create_task(watch.run(samples.put_nowait, found.append))
        await samples.get()
        for second, size_kb in enumerate(available_kb):
            meminfo.write_text(f"MemTotal: 1000 kB\nMemAvailable: {size_kb} kB\nSwapFree: 0 kB\n")
            found.append(watch.is_falling(second))
        running.cancel()
    assert found == expected


@pytest.mark.parametrize(("inside", "is_checked"), [("containers", True), ("containerd/daemon", False)])
async def test_the_disk_of_the_systems_containerd_is_checked_if_docker_uses_it(
    monkeypatch, tmp_path, inside, is_checked
):
    (tmp_path / inside).mkdir(parents=True)
    monkeypatch.setattr(docker_client, "SYSTEM_CONTAINERD", other_disk := Path("/dev/shm"))
    monkeypatch.setattr(host_watch, "write_error", lambda directory: "it is full" * (directory == other_disk))
    runtime, reports = SimpleNamespace(data_root=str(tmp_path)), []
    async with asyncio.timeout(30), asyncio.TaskGroup() as tasks:
        watch = host_watch.HostWatch(runtime, tmp_path, lambda: True, tasks.create_task, lambda *r: reports.append(r))
        for _ in range(host_watch.ROUNDS_PER_WRITE):
            watch.check()
    assert reports == [(HostFault.DATA_UNWRITABLE, "it is full")] * is_checked


async def test_a_waiting_write_check_passes_only_while_the_device_makes_progress(monkeypatch):
    monkeypatch.setattr(slow_checks, "STEP_S", 0.001)
    write, counts = asyncio.Future(), [1, 2, 2, 2, 2]
    writes = [write]

    async def written_bytes(store):
        if len(counts) == 1:
            write.set_result(WriteCheck("IO error"))
        return counts.pop(0)

    checks = slow_checks.SlowChecks(lambda store: writes.pop(), written_bytes)
    assert [await checks.result("db"), await checks.result("db")] == [WriteCheck(), WriteCheck("IO error")]


async def test_a_burst_of_stops_shares_one_measurement_but_a_late_timer_does_not_wait_for_it(monkeypatch, tmp_path):
    runtime, samples = DockerRuntime(f"unix://{tmp_path}/unused.sock"), asyncio.Queue()
    watch = memory_watch.MemoryWatch({"docker": runtime})

    async def many_containers(ids):
        return {str(number): 1 for number in range(10_000)}

    monkeypatch.setattr(runtime, "main_processes", many_containers)
    monkeypatch.setattr(memory_watch, "used_by_container", lambda pids: {})
    async with asyncio.timeout(30), asyncio.TaskGroup() as tasks:
        running = tasks.create_task(watch.run(samples.put_nowait, [].append))
        await samples.get()
        for _ in range(5):
            watch.note_stop()
            await asyncio.sleep(0.02)
        assert samples.empty()
        watch.note_delay()
        await samples.get()
        monkeypatch.setattr(memory_watch, "PAUSE_PER_CONTAINER_S", 0.0)
        watch.check()
        await samples.get()
        watch.note_stop()
        await samples.get()
        running.cancel()
