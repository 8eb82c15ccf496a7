"""What every program on some idle hosts uses, except for the containers."""

from __future__ import annotations

import contextlib
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from tests.benchmarks.measuring import anonymous_mb, children_cpu_s, cpu_s, proportional_mb, resident_mb
from tests.engines.hosts import Host

TOTAL = "all programs"
ENGINE = "the engine"
AGENT = "the agent"


def programs(host: Host) -> Iterator[tuple[str, int]]:
    """Yield the name and PID of each process on ``host``. Containers have their own PID namespaces."""
    first = host.machine.first_pid
    namespace = Path(f"/proc/{first}/ns/pid").stat().st_ino
    for entry in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError, PermissionError):  # It exited, or is hidden.
            if (entry / "ns/pid").stat().st_ino == namespace and (pid := int(entry.name)) != first:
                (entry / "exe").readlink()  # This fails for a zombie.
                name = (entry / "comm").read_text().strip()
                if host.agent.runs and pid == host.agent.pid:
                    yield AGENT, pid
                else:
                    yield ENGINE if name.startswith(("docker", "containerd")) else name, pid


def used_cpu_s(pid: int) -> float:
    """Return the CPU time of a process, including its children that have exited."""
    return cpu_s(pid) + children_cpu_s(pid)


def sum_by_program(hosts: Sequence[Host], measure: Callable[[int], float]) -> Counter[str]:
    """Return the sum of ``measure`` over the processes of each program, and the ``TOTAL``."""
    sums = Counter()
    for name, pid in sorted(each for host in hosts for each in programs(host)):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # It has just exited.
            sums.update(dict.fromkeys((TOTAL, name), measure(pid)))
    return sums


def idle_usage(hosts: Sequence[Host], duration_s: float) -> dict[tuple[str, str, str], float]:
    """Return the mean per host, by program, measure and unit."""
    before, begin = sum_by_program(hosts, used_cpu_s), time.monotonic()
    time.sleep(duration_s)  # the measurement itself
    after, passed_s = sum_by_program(hosts, used_cpu_s), time.monotonic() - begin
    measures = {
        ("RSS", "MB"): sum_by_program(hosts, resident_mb),
        ("PSS", "MB"): sum_by_program(hosts, proportional_mb),
        ("anonymous", "MB"): sum_by_program(hosts, anonymous_mb),
        ("CPU", "%"): {name: 100 * (used_s - before[name]) / passed_s for name, used_s in after.items()},
    }
    return {(name, *measure): sums[name] / len(hosts) for name in after for measure, sums in measures.items()}
