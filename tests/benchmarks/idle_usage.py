"""What every program on some idle hosts uses, except for the containers."""

from __future__ import annotations

import contextlib
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.benchmarks.measuring import children_cpu_s, cpu_s, proportional_mb, resident_mb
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


def idle_usage(hosts: Sequence[Host], duration_s: float) -> dict[tuple[str, str, str], float]:
    """Return the mean per host, by program, measure and unit. CPU time includes child processes that have exited."""

    def used_s(pid: int) -> float:
        return cpu_s(pid) + children_cpu_s(pid)

    before = {pid: used_s(pid) for host in hosts for _, pid in programs(host)}
    begin = time.monotonic()
    time.sleep(duration_s)  # the measurement itself
    passed_s, sums = time.monotonic() - begin, Counter()
    for name, pid in sorted(each for host in hosts for each in programs(host)):
        cpu = 100 * (used_s(pid) - before.get(pid, 0.0)) / passed_s
        values = {("RSS", "MB"): resident_mb(pid), ("PSS", "MB"): proportional_mb(pid), ("CPU", "%"): cpu}
        for program in (TOTAL, name):
            sums.update({(program, *measure): value / len(hosts) for measure, value in values.items()})
    return dict(sums)
