"""Helpers for benchmarks: the CPU time and memory of a process, the choice of cores, and polling."""

from __future__ import annotations

import argparse
import contextlib
import os
import re
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

POLL_INTERVAL_S = 0.01


def add_cores_option(parser: argparse.ArgumentParser) -> None:
    """Add ``--cores``, whose value is the list to pass to ``os.sched_setaffinity``."""
    available = sorted(os.sched_getaffinity(0))

    def cores(text: str) -> list[int]:
        if not 1 <= int(text) <= len(available):
            raise argparse.ArgumentTypeError(f"must be between 1 and {len(available)}")
        return available[: int(text)]

    parser.add_argument("--cores", type=cores, default=available, help="run on this many CPU cores; default: all")


def cpu_s(pid: int) -> float:
    """Return the CPU time of a process's threads from the scheduler. Clock ticks are too coarse for idle processes."""
    tasks = Path(f"/proc/{pid}/task").glob("*/schedstat")
    return sum(int(task.read_text().split()[0]) for task in tasks) / 1e9


def children_cpu_s(pid: int) -> float:
    """Return the CPU time of a process's exited children. The kernel rounds the sum down to clock ticks."""
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[13:15]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def resident_mb(pid: int) -> float:
    """Return a process's resident memory, in units of 10^6 bytes."""
    found = re.search(r"VmRSS:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text())
    return _megabytes(found)


def anonymous_mb(pid: int) -> float:
    """Return the resident memory that no file backs, and that the kernel therefore cannot drop."""
    return _megabytes(re.search(r"RssAnon:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text()))


def proportional_mb(pid: int) -> float:
    """Return a process's PSS, which divides each shared page among its users, in units of 10^6 bytes."""
    found = re.search(r"^Pss:\s+(\d+) kB", Path(f"/proc/{pid}/smaps_rollup").read_text(), re.MULTILINE)
    return _megabytes(found)


def _megabytes(found: re.Match[str] | None) -> float:
    if found is None:
        raise ProcessLookupError("the process has exited")
    return int(found[1]) * 1024 / 1e6


@contextlib.contextmanager
def sampling(sample: Callable[[], object]) -> Iterator[None]:
    """Call ``sample`` ten times a second during the block, and once more after it."""
    is_over = threading.Event()

    def run() -> None:
        while not is_over.wait(0.1):
            sample()

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()
    sample()


def wait_until(condition: Callable[[], bool], timeout_s: float, what: str) -> None:
    """Poll until ``condition`` is true. Raises ``TimeoutError``."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting until {what}")
        time.sleep(POLL_INTERVAL_S)
