"""Measures a replicated PostgreSQL: write speed, the cost of a round, a planned move, and a failover.

    python -m tests.benchmarks.failover [--scale 57] [--every 60] [--rounds]

The hosts are real engines that share this machine's CPUs and disk. pgbench runs on a fourth host. The default scale
gives 1 GB. Needs root, the prerequisites of the engine tests, and disk space for several times the database.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import math
import os
import re
import shutil
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from tests.benchmarks.measuring import children_cpu_s, cpu_s, resident_mb
from tests.engines.databases import BALANCES, IMAGE, POSTGRESQL
from tests.engines.engines import image_archive
from tests.engines.hosts import Cluster, Host, cluster, in_parallel
from tests.engines.namespaces import address
from tests.engines.requirement import postgresql

TIMEOUT_S = 1800.0
PEAK_S = 15
BYTES_PER_SCALE = 16 * 10**6
DATABASE_SIZE = "SELECT pg_database_size('postgres')"


class Database:
    def __init__(self, hosts: Cluster) -> None:
        self.hosts, self.servers, self.client = hosts, hosts.start_agents(3), hosts.hosts[3]
        self.commits: list[tuple[float, int]] = []
        """The time and the number of each acknowledged row of the table ``marks``."""
        archive = image_archive(*postgresql())
        in_parallel(lambda host: host.engine.import_image(archive, IMAGE), self.servers)

    def deploy(self, **settings: object) -> None:
        service = {
            "image": IMAGE,
            "command": ["sh", "-ec", POSTGRESQL.replace(" -c max_wal_size=128MB", "")],
            "ports": [{"target": 5432, "published": 5432, "mode": "host"}],
            "stop_signal": "SIGINT",
            "stop_grace_period": "60s",
            "volumes": ["data:/data"],
            "x-gary": settings,
        }
        self.hosts.deploy(self.servers[0], {"name": "shop", "services": {"db": service}, "volumes": {"data": {}}})

    def replicate(self, **settings: object) -> None:
        """Turn replication on, and wait for the restart."""
        home = self.home
        (old,) = home.running()
        self.deploy(**settings)
        self.hosts.eventually(lambda: [c for c in home.running() if c.id != old.id], TIMEOUT_S, "it has restarted")

    @property
    def home(self) -> Host:
        return self.hosts.eventually(lambda: next((h for h in self.servers if h.running()), None), TIMEOUT_S, "it runs")

    def command(self, program: str, *arguments: str) -> list[str]:
        servers = ",".join(address(host.number) for host in self.servers if host.is_on)
        url = f"postgresql://nobody@{servers}/postgres?connect_timeout=2&tcp_user_timeout=2000&keepalives_idle=1"
        return self.client.machine.entering([str(Path(postgresql()[0]).with_name(program)), *arguments, url])

    def run(self, program: str, *arguments: str) -> str:
        return subprocess.run(self.command(program, *arguments), capture_output=True, text=True, check=False).stdout

    def query(self, sql: str) -> str:
        return self.hosts.eventually(lambda: self.run("psql", "-Atc", sql).strip(), TIMEOUT_S, "PostgreSQL answers")

    def has_copies(self, count: int = 2, within_s: float = math.inf) -> bool:
        time.sleep(1.0)  # polling interval; a status request asks every member
        (group,) = self.servers[0].agent.ask("/v1/deployments/shop")["replication"]
        return sum(copy["age_s"] is not None and copy["age_s"] < within_s for copy in group["copies"]) == count

    def peak_per_s(self) -> float:
        self.query("CHECKPOINT")
        os.sync()
        return float(re.findall(r"tps = ([\d.]+)", self.run("pgbench", "-n", "-c4", f"-T{PEAK_S}"))[0])

    @contextlib.contextmanager
    def under_load(self) -> Iterator[None]:
        """Run 100 transactions a second, and commit a numbered row four times a second."""
        is_over = threading.Event()

        def transfer() -> None:
            while not is_over.wait(0.05):
                self.run("pgbench", "-n", "-T5", "-R100")

        def mark() -> None:
            for number in itertools.takewhile(lambda _: not is_over.wait(0.25), itertools.count()):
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

    def outcome(self, since: float) -> str:
        """Wait for new commits, check the balances, and describe the longest pause and the loss."""
        count = len(self.commits)
        self.hosts.eventually(lambda: len(self.commits) > count + 4, TIMEOUT_S, "it commits again")
        commits = list(self.commits)
        present = set(map(int, self.query("SELECT number FROM marks").split()))
        _, *balances = self.query(BALANCES).split("|")
        assert len(set(balances)) == 1, balances
        down_s = max(b - a for (a, _), (b, _) in itertools.pairwise(commits) if b > since)
        lost = [at for at, number in commits if number not in present]
        loss = f"the last {lost[-1] - lost[0]:.0f} s lost" if lost else "nothing lost"
        return f"down for {down_s:.1f} s, {loss}; load {os.getloadavg()[0]:.1f}"


def cost(database: Database, for_s: float) -> str:
    """Return each host's traffic, and its agent's CPU time and memory. That leaves out the programs that it runs."""
    hosts = sorted(database.servers, key=lambda host: not host.running())
    before = [(host.bytes_carried(), cpu_s(host.agent.pid)) for host in hosts]
    time.sleep(for_s)  # the measurement itself
    return "; ".join(
        f"{role}: {(host.bytes_carried() - carried) / 1e6:.1f} MB, agent {cpu_s(host.agent.pid) - used_s:.2f} CPU-s "
        f"and {resident_mb(host.agent.pid):.1f} MB RSS"
        for role, host, (carried, used_s) in zip(("home", "holder", "holder"), hosts, before, strict=True)
    )


def process_tree_cpu_s(pid: int) -> float:
    """Return the CPU time of a process, of its children, and of the programs that these have run."""
    children = [
        int(child) for task in Path(f"/proc/{pid}/task").iterdir() for child in (task / "children").read_text().split()
    ]
    return sum(cpu_s(each) + children_cpu_s(each) for each in (pid, *children))


def measure_rounds(hosts: Cluster, scale: int, every_s: int) -> Iterator[str]:
    """Measure rounds with one holder and no lease: what all hosts use in an interval, less what they used before."""
    database = Database(hosts)
    database.deploy()
    database.query("CREATE TABLE IF NOT EXISTS marks (number int)")
    database.run("pgbench", "-iq", "-I", "dtgvp", f"-s{scale}")
    database.query("CHECKPOINT")
    others = [host for host in database.servers if not host.running()]

    def totals() -> tuple[int, float]:
        used_s = sum(process_tree_cpu_s(host.agent.pid) for host in database.servers)
        return sum(host.bytes_carried() for host in others), used_s

    def per_interval(count: int) -> tuple[float, float]:
        before = totals()
        time.sleep(count * every_s)  # the measurement itself
        after = totals()
        return (after[0] - before[0]) / count, (after[1] - before[1]) / count

    def rounds() -> str:
        hosts.eventually(lambda: database.has_copies(1, every_s / 2), TIMEOUT_S, "a round has ended")
        time.sleep(every_s)  # let the round with the earlier writes pass
        size_bytes, used_s = per_interval(2)
        return f"{(size_bytes - plain_bytes) / 1e6:.1f} MB, {used_s - plain_s:.2f} CPU-s"

    plain_bytes, plain_s = per_interval(1)
    yield f"{int(database.query(DATABASE_SIZE)) / 1e6:.0f} MB of tables; {plain_s:.2f} CPU-s an interval without copies"
    database.replicate(replicate={"every": f"{every_s}s", "copies": 1})
    yield f"an idle round: {rounds()}"
    with database.under_load():
        yield f"a round under load: {rounds()}"


def measure(hosts: Cluster, scale: int, every_s: int) -> Iterator[str]:
    database = Database(hosts)
    database.deploy()
    database.query("CREATE TABLE IF NOT EXISTS marks (number int)")
    database.run("pgbench", "-iq", "-I", "dtGvp", f"-s{scale}")
    plain = database.peak_per_s()
    began, first = time.monotonic(), database.home
    database.replicate(replicate={"every": f"{every_s}s"}, partition="failover")
    size_mb = int(database.query(DATABASE_SIZE)) / 1e6
    yield f"turning replication on for {size_mb:.0f} MB of tables: {time.monotonic() - began:.1f} s"
    holders = [host for host in database.servers if host is not first]
    hosts.eventually(database.has_copies, TIMEOUT_S, "the first copies are made")
    replicated = database.peak_per_s()
    yield f"peak rate: {replicated:.0f} a second, {replicated / plain:.0%} of a plain volume's {plain:.0f}"
    with database.under_load():
        time.sleep(every_s)  # let the snapshot with the writes of the peak run pass
        yield f"{every_s} s under load: {cost(database, every_s)}"
        since = time.monotonic()
        first.agent.gary("move", "shop/db", "--to", holders[0].name, timeout_s=TIMEOUT_S)
        moved_at = time.monotonic()
        yield f"move, in {moved_at - since:.1f} s: {database.outcome(since)}"
        # The first snapshot on the new home was taken at its start, so this is shortly before the next one.
        time.sleep(max(0.0, moved_at + 0.85 * every_s - time.monotonic()))
        holders[0].power_off_losing_writes()
        yield f"power loss: {database.outcome(time.monotonic())}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scale", type=int, default=57, help="pgbench's scale")
    parser.add_argument("--every", type=int, default=60, help="seconds between snapshots")
    parser.add_argument("--rounds", action="store_true", help="measure the traffic and CPU time of a round instead")
    options = parser.parse_args()
    needed_bytes = options.scale * BYTES_PER_SCALE * (6 if options.rounds else 15)
    if shutil.disk_usage(tempfile.gettempdir()).free < needed_bytes:
        parser.error(f"this needs {needed_bytes / 1e9:.0f} GB in {tempfile.gettempdir()}")
    with cluster(4) as hosts:
        for line in (measure_rounds if options.rounds else measure)(hosts, options.scale, options.every):
            print(line, flush=True)


if __name__ == "__main__":
    main()
