"""Measures how old the copies get under three loads, what they cost the application, and what a power cut loses.

    python -m tests.benchmarks.copies [--against VERSION] [--seconds 40] [--scale 20]

PostgreSQL is replicated with default settings on three small hosts, and pgbench runs on a fourth. The service appends
the time to a file five times a second. The age of a copy is that of the last line in a holder's snapshots, so it does
not depend on what Gary reports. Needs root and the prerequisites of the engine tests.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import re
import signal
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from tests.benchmarks.failover import TIMEOUT_S, Database, process_tree_cpu_s
from tests.engines.databases import BALANCES
from tests.engines.hosts import Cluster, Host, cluster
from tests.engines.namespaces import Process
from tests.engines.releases import PRESENT, Release, released
from tests.engines.small_hosts import FAST_DISK, SLOW_DISK

POLL_S = 0.1
BULK_MB_PER_S = 20
CLOCK = """while sleep 0.2; do
    if [ -e /data/PG_VERSION ]; then read -r now _ < /proc/uptime; echo $$now >> /data/clock; fi
done &"""
BULK_WRITER = f"""for second in $(seq 3600); do
    sleep 1 &
    dd if=/dev/urandom of=/data/bulk-$second bs=1000000 count={BULK_MB_PER_S}
    wait
done"""


class Load(NamedTuple):
    name: str
    pgbench: tuple[str, ...]
    disk: tuple[int, int]
    has_bulk_writer: bool = False


LOADS = (
    Load("pgbench at 150 transactions/s", ("-R150",), FAST_DISK),
    Load("pgbench at its peak", (), FAST_DISK),
    Load(f"{BULK_MB_PER_S} MB/s of random bytes on slow disks", ("-R5",), SLOW_DISK, has_bulk_writer=True),
)


class Copies:
    """The data in the snapshots of ``holders``."""

    def __init__(self, holders: list[Host]) -> None:
        self._mounts = [mount for host in holders for mount in host.replicated_mounts()]
        self._written_at: dict[str, float] = {}

    def age_s(self) -> float:
        """Return the age of the newest data on any holder."""
        for path in (path for mount in self._mounts for path in mount.glob("*/snapshots/[0-9a-f]*")):
            with contextlib.suppress(FileNotFoundError):  # The snapshot has just been deleted.
                for clock in () if path.name in self._written_at else path.glob("data/*/data/clock"):
                    self._written_at[path.name] = max(map(float, re.findall(r"([\d.]+)\n", clock.read_text())))
        return time.clock_gettime(time.CLOCK_BOOTTIME) - max(self._written_at.values())

    def ages_s(self, for_s: float) -> Iterator[float]:
        deadline = time.monotonic() + for_s
        while time.monotonic() < deadline:
            yield self.age_s()
            time.sleep(POLL_S)  # polling interval


def prepare(hosts: Cluster, release: Release, scale: int) -> Database:
    database = Database(hosts, release)
    database.deploy(CLOCK, replicate=True, partition="failover")
    database.query("SELECT 1")
    loading = database.command("pgbench", "-iq", "-I", "dtgvp", f"-s{scale}", timeout_ms=0)
    subprocess.run(loading, capture_output=True, check=True, timeout=TIMEOUT_S)
    database.query("CHECKPOINT")
    for host in database.servers:
        host.disk.sync()
    return database


@contextlib.contextmanager
def applying(load: Load, database: Database, log: Path) -> Iterator[None]:
    """pgbench reports each second to ``log``. The bulk writer ends only with its container."""
    with contextlib.ExitStack() as stack:
        if load.has_bulk_writer:
            (container,) = database.home.running()
            database.home.docker("exec", "--detach", container.id, "sh", "-ec", BULK_WRITER)
        for host in database.servers:
            stack.enter_context(host.throttled(load.disk))
        command = database.command("pgbench", "-n", "-c4", "-T3600", "-P1", *load.pgbench)
        with log.open("wb") as output:
            pgbench = Process(subprocess.Popen(command, stdout=output, stderr=output))
        stack.callback(pgbench.wait, TIMEOUT_S)
        stack.callback(pgbench.send, signal.SIGKILL)
        yield


def speed(home: Host, log: Path, for_s: float) -> str:
    """Describe what the application has achieved. The latency leaves out the time that pgbench was behind its rate."""
    found = re.findall(r"([\d.]+) s, ([\d.]+) tps, lat ([\d.]+) ms(?:.*lag ([\d.]+) ms)?", log.read_text())
    assert found, log.read_text()
    ends_s, rates, latencies_ms, lags_ms = (
        [float(each or 0) for each in column] for column in zip(*found, strict=True)
    )
    counts = [rate * (end - start) for rate, start, end in zip(rates, [0, *ends_s], ends_s, strict=False)]
    latency_ms = statistics.fmean(latencies_ms, counts) - statistics.fmean(lags_ms, counts)
    files = (file for mount in home.replicated_mounts() for file in mount.glob("*/live/data/*/data/bulk-*"))
    bulk_mb = sum(file.stat().st_size for file in files) / 1e6
    bulk = f", {bulk_mb / for_s:.1f} MB/s" if bulk_mb else ""
    return f"{sum(counts) / ends_s[-1]:.0f} transactions/s of {latency_ms:.1f} ms{bulk}"


def measure(database: Database, load: Load, for_s: float) -> Iterator[str]:
    for host in (host for host in database.servers if not host.is_on):
        host.boot()
    database.wait_for_copies(2)
    home = database.home
    copies = Copies([host for host in database.servers if host is not home])
    with tempfile.TemporaryDirectory() as directory, applying(load, database, log := Path(directory, "log")):
        cpu_s, written_bytes = process_tree_cpu_s(home.agent.pid), home.disk.written_bytes()
        ages_s = list(copies.ages_s(for_s))
        cpu_s, written_bytes = process_tree_cpu_s(home.agent.pid) - cpu_s, home.disk.written_bytes() - written_bytes
        yield f"age of the newest copy: median {statistics.median(ages_s):.1f} s, worst {max(ages_s):.1f} s"
        yield f"the application: {speed(home, log, for_s)}"
        yield f"the home: Gary uses {cpu_s / for_s:.0%} of a core, it writes {written_bytes / for_s / 1e6:.0f} MB/s"
        yield f"load average: {os.getloadavg()[0]:.1f}"
        old_s = statistics.quantiles(ages_s)[-1]  # Cut shortly before a copy arrives, when most is lost.
        age_s = next((each for each in copies.ages_s(old_s) if each >= old_s), None) or copies.age_s()
        home.cut()
        cut_at = time.time()
    home.cut_power()
    database.query("CREATE TABLE committed (); DROP TABLE committed")
    yield f"PostgreSQL commits again {time.time() - cut_at:.1f} s after the power cut"
    last_at = float(database.query("SELECT extract(epoch FROM max(mtime)::timestamptz) FROM pgbench_history"))
    _, *balances = database.query(BALANCES).split("|")
    assert len(set(balances)) == 1, balances
    yield f"a power cut at an age of {age_s:.1f} s: the transactions of {cut_at - last_at:.1f} s are lost"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--against", metavar="VERSION", help="also measure this release")
    parser.add_argument("--seconds", type=float, default=40, help="how long each load lasts")
    parser.add_argument("--scale", type=int, default=20, help="pgbench's scale")
    options = parser.parse_args()
    releases = {"this checkout": PRESENT} | ({options.against: released(options.against)} if options.against else {})
    for name, release in releases.items():
        with cluster(4, is_small=True) as hosts:
            database = prepare(hosts, release, options.scale)
            for load in LOADS:
                print(f"{name}, {load.name}", flush=True)
                for line in measure(database, load, options.seconds):
                    print(f"  {line}", flush=True)


if __name__ == "__main__":
    main()
