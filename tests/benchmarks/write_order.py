"""Measures what the mount options that keep the order of writes cost.

    python -m tests.benchmarks.write_order [--seconds 9] [--repeats 3]

Each load runs in a new store, with and without the options in turn. Every 3 s a snapshot is taken, copied for sending
and deleted, as on a home. Nothing is sent. The CPU time is that of the whole machine, which should be idle otherwise.
"""

from __future__ import annotations

import argparse
import itertools
import os
import re
import statistics
import subprocess
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from gary.config import AgentConfig
from gary.core.replication.home.snapshot_schedule import INTERVAL_S
from gary.volumes.replication import btrfs
from gary.volumes.replication.snapshots import Store
from gary.volumes.replication.store_directory import DATA, StoreDirectory, copy_for_sending
from gary.volumes.replication.stores import Stores

Figures = dict[str, float]
Load = Callable[[float], Figures]
STORE = Store("a", "shop", "b", "db/1")
OPTIONS = {"without": "noflushoncommit,max_inline=2048", "with": "flushoncommit,max_inline=0"}
BLOCK = os.urandom(2**20)


@contextmanager
def postgres(data: Path) -> Iterator[Load]:
    programs = max(Path("/usr/lib/postgresql").glob("*/bin"))

    def run(program: str, *arguments: str) -> str:
        command, env = [programs / program, *arguments], {"PGDATA": "db", "PGHOST": f"@gary-{os.getpid()}"}
        return subprocess.check_output(command, user="nobody", cwd=data, env=env, text=True, stderr=subprocess.STDOUT)

    def load(seconds: float) -> Figures:
        found = re.search(r"tps = ([\d.]+)", run("pgbench", "-c4", f"-T{seconds:.0f}", "postgres"))
        assert found is not None
        return {"transactions/s": float(found[1])}

    data.chmod(0o777)
    run("initdb", "--no-sync", "--auth=trust")
    run("pg_ctl", "start", "-l", "log", "-o", f"-h '' -k @gary-{os.getpid()}")
    try:
        run("pgbench", "-i", "-s5", "postgres")
        yield load
    finally:
        run("pg_ctl", "stop", "-m", "immediate")


@contextmanager
def bulk(data: Path) -> Iterator[Load]:
    """Overwrite 200 MB again and again without syncing, at up to 100 MB/s, while another file is synced."""

    def write(file: int, seconds: float) -> float:
        began = time.monotonic()
        for number in itertools.takewhile(lambda _: time.monotonic() < began + seconds, itertools.count()):
            os.pwrite(file, BLOCK, number % 200 * len(BLOCK))
            time.sleep(max(0.0, began + number / 100 - time.monotonic()))
        return number / seconds

    def load(seconds: float) -> Figures:
        with (data / "bulk").open("wb") as large, (data / "log").open("wb", 0) as log, ThreadPoolExecutor() as pool:
            writing, times_ms = pool.submit(write, large.fileno(), seconds), []
            while not writing.done():
                began = time.monotonic()
                log.write(BLOCK[:8192])
                os.fsync(log)
                times_ms.append((time.monotonic() - began) * 1000)
                time.sleep(0.01)
        return {"MB/s": writing.result(), "fsync, ms": statistics.median(times_ms), "longest fsync, ms": max(times_ms)}

    yield load


@contextmanager
def small_files(data: Path) -> Iterator[Load]:
    """Replace 5,000 files of 1 KB again and again without syncing, as fast as possible."""

    def load(seconds: float) -> Figures:
        until, times_ms = time.monotonic() + seconds, list[float]()
        while (began := time.monotonic()) < until:
            (data / "new").write_bytes(BLOCK[:1000])
            (data / "new").rename(data / str(len(times_ms) % 5000))
            times_ms.append((time.monotonic() - began) * 1000)
        return {"files/s": len(times_ms) / seconds, "longest file, ms": max(times_ms)}

    yield load


def take_snapshots(directory: StoreDirectory, is_over: threading.Event) -> float:
    """Return the median time of a snapshot."""
    times_s = []
    for number in itertools.takewhile(lambda _: not is_over.wait(INTERVAL_S - 0.5), itertools.count(1)):
        began = time.monotonic()
        directory.commit_snapshot(directory.begin_snapshot(str(number), ""))
        times_s.append(time.monotonic() - began)
        with copy_for_sending(directory.snapshot(str(number))):
            directory.delete((str(number - 1),))
    return statistics.median(times_s)


def counters(directory: StoreDirectory) -> tuple[float, float]:
    """Return the megabytes written to the image, and the machine's CPU seconds."""
    sectors = Path("/sys/block", btrfs.device(directory.path).path.name, "stat").read_text().split()[6]
    user, nice, system = map(int, Path("/proc/stat").read_text().split()[1:4])
    return int(sectors) * 512 / 1e6, (user + nice + system) / os.sysconf("SC_CLK_TCK")


def measure(prepare: Callable[[Path], AbstractContextManager[Load]], options: str, seconds: float) -> Figures:
    with tempfile.TemporaryDirectory() as state, ThreadPoolExecutor() as pool:
        stores, is_over = Stores(AgentConfig(Path(state))), threading.Event()
        directory = stores.open(STORE)
        try:
            subprocess.run(["mount", "-o", f"remount,{options}", directory.disk.root], check=True)
            directory.begin_live()
            directory.commit_live()
            # Only root can enter a store, so the loads use a bind mount, as containers do.
            with bound(directory.live / DATA) as data, prepare(data) as load:
                btrfs.commit(data)
                before, snapshots = counters(directory), pool.submit(take_snapshots, directory, is_over)
                try:
                    figures = load(seconds)
                finally:
                    is_over.set()
                figures["snapshot, ms"] = snapshots.result() * 1000
                written_mb, cpu_s = (new - old for new, old in zip(counters(directory), before, strict=True))
        finally:
            stores.unmount(STORE)
    return {**figures, "disk writes, MB/s": written_mb / seconds, "CPU, % of a core": 100 * cpu_s / seconds}


@contextmanager
def bound(path: Path) -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as target:
        subprocess.run(["mount", "--bind", path, target], check=True)
        try:
            yield Path(target)
        finally:
            subprocess.run(["umount", "--lazy", target], check=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=9)
    parser.add_argument("--repeats", type=int, default=3)
    arguments = parser.parse_args()
    for prepare in (postgres, bulk, small_files):
        results: dict[tuple[str, str], list[float]] = defaultdict(list)
        for _, (name, options) in itertools.product(range(arguments.repeats), OPTIONS.items()):
            for figure, value in measure(prepare, options, arguments.seconds).items():
                results[figure, name].append(value)
        for (figure, name), values in sorted(results.items()):
            print(
                f"{prepare.__name__:12}{figure:20}{name:8}", " / ".join(f"{v:.1f}" for v in sorted(values)), flush=True
            )


if __name__ == "__main__":
    main()
