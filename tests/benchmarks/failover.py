"""Measures a PostgreSQL that is replicated with default settings: its speed, the cost of copies, a move, and failovers.

    python -m tests.benchmarks.failover [--scale 57] [--against VERSION] [--large | --peak-only]

The hosts are real engines that share this machine's CPUs and disk. pgbench runs on a fourth host. The default scale
gives 1 GB. Needs root, the prerequisites of the engine tests, and disk space for several times the database.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import os
import random
import re
import shutil
import statistics
import subprocess
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

from gary.volumes.replication import btrfs
from tests.benchmarks.measuring import children_cpu_s, cpu_s
from tests.engines.databases import BALANCES, IMAGE, POSTGRESQL
from tests.engines.engines import image_archive
from tests.engines.hosts import Cluster, Host, cluster, in_parallel
from tests.engines.namespaces import address
from tests.engines.releases import PRESENT, Release, released
from tests.engines.requirement import postgresql

TIMEOUT_S = 1800.0
PEAK_S = 60
"""The longest time between two snapshots. A shorter run could end before the cost of copying its writes."""
REPETITIONS = 3
SETTLED_AGE_S = 10
BYTES_PER_SCALE = 16 * 10**6
DATABASE_SIZE = "SELECT pg_database_size('postgres')"


class Database:
    def __init__(self, hosts: Cluster, release: Release, mark_interval_s: float = 0.25) -> None:
        self._mark_interval_s = mark_interval_s
        self.hosts, self.servers, self.client = hosts, hosts.start_agents(3, release=release), hosts.hosts[3]
        self.commits: list[tuple[float, int]] = []
        """The time and the number of each acknowledged row of the table ``marks``."""
        archive = image_archive(*postgresql())
        in_parallel(lambda host: host.engine.import_image(archive, IMAGE), self.servers)

    def deploy(self, prelude: str = "", **settings: object) -> None:
        self.hosts.deploy(self.servers[0], self.file(prelude, **settings))

    def file(self, prelude: str = "", **settings: object) -> dict[str, object]:
        """``prelude``: shell commands that run before PostgreSQL."""
        service = {
            "image": IMAGE,
            "command": ["sh", "-ec", prelude + POSTGRESQL.replace(" -c max_wal_size=128MB", "")],
            "ports": [{"target": 5432, "published": 5432, "mode": "host"}],
            "stop_signal": "SIGINT",
            "stop_grace_period": "60s",
            "volumes": ["data:/data"],
            "x-gary": settings,
        }
        return {"name": "shop", "services": {"db": service}, "volumes": {"data": {}}}

    def replicate(self, **settings: object) -> None:
        """Turn replication on, and wait for the restart."""
        home = self.home
        (old,) = home.running()
        self.deploy(**settings)
        self.hosts.eventually(lambda: [c for c in home.running() if c.id != old.id], TIMEOUT_S, "it has restarted")

    @property
    def home(self) -> Host:
        return self.hosts.eventually(lambda: next((h for h in self.servers if h.running()), None), TIMEOUT_S, "it runs")

    def command(self, program: str, *arguments: str, timeout_ms: int = 2000) -> list[str]:
        servers = ",".join(address(host.number) for host in self.servers if host.is_on)
        # A client that awaits an answer checks its timeout only at each keepalive, by default every 75 s.
        timeouts = f"connect_timeout=2&tcp_user_timeout={timeout_ms}&keepalives_idle=1&keepalives_interval=1"
        url = f"postgresql://nobody@{servers}/postgres?{timeouts}"
        return self.client.machine.entering([str(Path(postgresql()[0]).with_name(program)), *arguments, url])

    def run(self, program: str, *arguments: str) -> str:
        return subprocess.run(self.command(program, *arguments), capture_output=True, text=True, check=False).stdout

    def query(self, sql: str) -> str:
        return self.hosts.eventually(lambda: self.run("psql", "-Atc", sql).strip(), TIMEOUT_S, "PostgreSQL answers")

    def wait_for_copies(self, count: int) -> None:
        """Wait until the holders have had a recent copy twice, so that no round with earlier writes is left."""

        def have_copies(since: float) -> bool:
            time.sleep(1.0)  # polling interval; a status request asks every member
            (group,) = self.home.agent.ask("/v1/deployments/shop")["replication"]
            within_s = min(SETTLED_AGE_S, time.monotonic() - since)
            return sum(copy["age_s"] is not None and copy["age_s"] < within_s for copy in group["copies"]) == count

        for _ in range(2):
            self.hosts.eventually(partial(have_copies, time.monotonic()), TIMEOUT_S, "the copies are recent")

    def peak_per_s(self) -> float:
        self.query("CHECKPOINT")
        os.sync()
        return float(re.findall(r"tps = ([\d.]+)", self.run("pgbench", "-n", "-c4", f"-T{PEAK_S}"))[0])

    @contextlib.contextmanager
    def under_load(self) -> Iterator[None]:
        """Run 100 transactions a second, and commit a numbered row at each ``mark_interval_s``."""
        is_over = threading.Event()

        def transfer() -> None:
            while not is_over.wait(0.05):
                self.run("pgbench", "-n", "-T5", "-R100")

        def mark() -> None:
            for number in itertools.takewhile(lambda _: not is_over.wait(self._mark_interval_s), itertools.count()):
                if self.run("psql", "-Atc", f"INSERT INTO marks VALUES ({number})"):
                    self.commits.append((time.monotonic(), number))

        threads = [threading.Thread(target=work) for work in (transfer, mark)]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            is_over.set()
            for thread in threads:
                thread.join()

    def outcome(self, since: float) -> tuple[float, float]:
        """Wait for new commits, and check the balances. Return the longest pause, and the seconds of lost writes."""
        count = len(self.commits)
        self.hosts.eventually(lambda: len(self.commits) > count + 4, TIMEOUT_S, "it commits again")
        commits, self.commits = list(self.commits), []
        present = set(map(int, self.query("SELECT number FROM marks").split()))
        _, *balances = self.query(BALANCES).split("|")
        assert len(set(balances)) == 1, balances
        down_s = max(b - a for (a, _), (b, _) in itertools.pairwise(commits) if b > since)
        lost = [at for at, number in commits if number not in present]
        return down_s, lost[-1] - max(at for at, _ in commits if at < lost[0]) if lost else 0.0


def process_tree_cpu_s(pid: int) -> float:
    """Return the CPU time of a process, of its children, and of the programs that these have run."""
    children = [
        int(child) for task in Path(f"/proc/{pid}/task").iterdir() for child in (task / "children").read_text().split()
    ]
    used_s = cpu_s(pid) + children_cpu_s(pid)
    for child in children:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # It has just exited.
            used_s += total_cpu_s(child) + children_cpu_s(child)
    return used_s


def total_cpu_s(pid: int) -> float:
    """Unlike ``cpu_s``, this includes the threads that have ended."""
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def kernel_cpu_s() -> Counter[int]:
    """Return the CPU time of each of the kernel's threads, which all hosts share. Idle ones exit after minutes."""
    used_s = Counter()
    for pid in map(int, Path("/proc/2/task/2/children").read_text().split()):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # It has just exited.
            used_s[pid] = cpu_s(pid)
    return used_s


def usage(database: Database, for_s: float) -> dict[str, float]:
    """Return what Gary's programs use on the home and on the busier holder."""
    home, kernel_before = database.home, kernel_cpu_s()
    others = [host for host in database.servers if host is not home]

    def totals() -> dict[str, list[float]]:
        return {
            "CPU of the home, %": [100 * process_tree_cpu_s(home.agent.pid)],
            "CPU of a holder, %": [100 * process_tree_cpu_s(host.agent.pid) for host in others],
            "CPU of the kernel's threads, all hosts, %": [100 * (kernel_cpu_s() - kernel_before).total()],
            "traffic of a holder, MB/s": [host.bytes_carried() / 1e6 for host in others],
            "writes to the home's image, MB/s": [written_mb(home)],
            "writes to a holder's image, MB/s": [written_mb(host) for host in others],
        }

    before = totals()
    time.sleep(for_s)  # the measurement itself
    return {key: max(b - a for a, b in zip(before[key], after, strict=True)) / for_s for key, after in totals().items()}


def written_mb(host: Host) -> float:
    devices = (btrfs.device(mount).path.name for mount in host.replicated_mounts())
    return sum(int(Path("/sys/block", name, "stat").read_text().split()[6]) * 512 / 1e6 for name in devices)


def spread(values: Sequence[float]) -> str:
    return " / ".join(f"{value:.4g}" for value in (min(values), statistics.median(values), max(values)))


def measure(hosts: Cluster, release: Release, scale: int, *, is_large: bool, is_peak_only: bool) -> Iterator[str]:
    """``is_large`` saves disk space: there is one holder, and no plain volume to compare with."""
    database, copies = Database(hosts, release), 1 if is_large else 2
    settings = {"replicate": {"copies": copies}, "partition": "failover"}
    window_s = 20 if release is PRESENT else 60  # Released versions take a snapshot every minute.
    database.deploy(**(settings if is_large else {}))
    database.query("CREATE TABLE IF NOT EXISTS marks (number int)")
    # The client's rows arrive frozen, so the vacuum does not write them again while a snapshot keeps the old ones.
    loading = database.command("pgbench", "-iq", "-I", "dtgvp" if is_large else "dtGvp", f"-s{scale}", timeout_ms=0)
    loaded = subprocess.run(loading, capture_output=True, text=True, check=False)
    assert loaded.returncode == 0, loaded.stderr[-2000:]
    yield f"{int(database.query(DATABASE_SIZE)) / 1e6:.0f} MB of tables"
    if not is_large:
        plain = [database.peak_per_s() for _ in range(REPETITIONS)]
        yield f"peak rate on a plain volume: {spread(plain)}"
        with database.under_load():
            yield from (f"not replicated, {key}: {value:.3g}" for key, value in usage(database, 10).items() if value)
        began = time.monotonic()
        database.replicate(**settings)
        database.query(DATABASE_SIZE)
        yield f"turning replication on: {time.monotonic() - began:.1f} s"
        database.wait_for_copies(copies)
        peaks = [database.peak_per_s() for _ in range(REPETITIONS)]
        yield f"peak rate: {spread(peaks)}, {statistics.median(peaks) / statistics.median(plain):.0%} of plain"
    if is_peak_only:
        return
    database.query("TRUNCATE marks; CHECKPOINT")
    with database.under_load():
        database.wait_for_copies(copies)
        usages = [usage(database, window_s) for _ in range(REPETITIONS)]
        yield from (f"{key}: {spread([each[key] for each in usages])}" for key in usages[0])
        if not is_large:
            since, home = time.monotonic(), database.home
            target = next(host for host in database.servers if host is not home)
            home.agent.gary("move", "shop/db", "--to", target.name, timeout_s=TIMEOUT_S)
            yield "move: down for {:.1f} s, {:.1f} s lost".format(*database.outcome(since))
        outcomes = []
        for _ in range(REPETITIONS):
            database.wait_for_copies(copies)
            time.sleep(5 + random.uniform(0, window_s - 5))  # Any moment between two snapshots.
            home = database.home
            home.power_off_losing_writes()
            outcomes.append(database.outcome(time.monotonic()))
            home.boot()
        yield f"power loss: down for {spread([down_s for down_s, _ in outcomes])} s"
        yield f"power loss: {spread([lost_s for _, lost_s in outcomes])} s of writes lost"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scale", type=int, default=57, help="pgbench's scale")
    parser.add_argument("--against", metavar="VERSION", help="also measure this release")
    cases = parser.add_mutually_exclusive_group()
    cases.add_argument("--peak-only", action="store_true", help="stop after the peak rates")
    cases.add_argument("--large", action="store_true", help="need less disk space, and measure no peak rate or move")
    options = parser.parse_args()
    needed_bytes = options.scale * BYTES_PER_SCALE * (7 if options.large else 15)
    if shutil.disk_usage(tempfile.gettempdir()).free < needed_bytes:
        parser.error(f"this needs {needed_bytes / 1e9:.0f} GB in {tempfile.gettempdir()}")
    releases = {"this checkout": PRESENT} | ({options.against: released(options.against)} if options.against else {})
    for name, release in releases.items():
        print(f"{name}; triples are the minimum / median / maximum", flush=True)
        with cluster(4) as hosts:
            for line in measure(hosts, release, options.scale, is_large=options.large, is_peak_only=options.peak_only):
                print(f"  {line}", flush=True)


if __name__ == "__main__":
    main()
