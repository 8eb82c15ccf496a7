"""Compares ``gary move`` with plain rsync, and measures the downtime of a database and the agents' memory.

    python -m tests.benchmarks.moves [--rate 1gbit] [database large many]

The hosts are real engines that share this machine's CPUs and disk. ``--rate`` limits each host's outgoing bandwidth.
Plain rsync pulls from an rsync daemon, then makes an ``--ignore-times`` pass. It does not encrypt, compress or flush.
Needs root, the prerequisites of the engine tests, and 35 GB of disk space.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import os
import random
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from tests.benchmarks.measuring import resident_mb, sampling, wait_until
from tests.engines.applications import application
from tests.engines.databases import Databases, databases
from tests.engines.hosts import Cluster, Host, cluster
from tests.engines.namespaces import address

TIMEOUT_S = 3600.0
SCALE = 57
"""pgbench's scale for 1 GB, including the write-ahead log."""


def volume_of(host: Host) -> Path:
    (name,) = host.engine.volumes()
    return Path(host.engine.ask("GET", f"/volumes/{name}")["Mountpoint"])


def seconds(work: Callable[[], object]) -> float:
    os.sync()
    began = time.perf_counter()
    work()
    return time.perf_counter() - began


def by_rsync(source: Host, target: Host) -> float:
    with tempfile.TemporaryDirectory() as directory, Path(directory, "log").open("wb") as log:
        settings = Path(directory, "rsyncd.conf")
        settings.write_text(f"uid = 0\ngid = 0\nreverse lookup = no\n[data]\npath = {volume_of(source)}\n")
        daemon = source.machine.spawn(["rsync", "--daemon", "--no-detach", f"--config={settings}"], log)
        wait_until(lambda: ":873" in source.machine.run(["ss", "-ltn"]), TIMEOUT_S, "rsync is listening")
        pull = f"rsync -aHAXS --numeric-ids --delete {address(source.number)}::data {directory}/copy"
        # A running database makes rsync exit with 23 or 24.
        script = "; ".join(f"{pull} {option} || [ $? -ge 23 -a $? -le 24 ]" for option in ("", "--ignore-times"))
        taken = seconds(lambda: target.machine.run(["sh", "-ec", script], timeout_s=TIMEOUT_S))
        daemon.send(signal.SIGKILL)
        daemon.wait(TIMEOUT_S)
    return taken


def by_gary(source: Host, target: Host, service: str, plain_s: float | None = None) -> str:
    before = {host: resident_mb(host.agent.pid) for host in (source, target)}
    highest, load = dict(before), os.getloadavg()[0]
    with sampling(lambda: highest.update({host: max(mb, resident_mb(host.agent.pid)) for host, mb in highest.items()})):
        taken = seconds(lambda: source.agent.gary("move", f"shop/{service}", "--to", target.name, timeout_s=TIMEOUT_S))
    compared = "" if plain_s is None else f", {taken / plain_s:.2f} times plain rsync's {plain_s:.1f} s"
    grown = " and ".join(f"{highest[host] - before[host]:+.1f} MB" for host in (source, target))
    return f"{taken:.1f} s{compared}; agents {grown}; load {load:.1f} before and {os.getloadavg()[0]:.1f} after"


def note_answer(shop: Databases, client: Host, times: list[float]) -> None:
    command = client.machine.entering([shop.program("pg_isready"), "--quiet", "--dbname", shop.url])
    if subprocess.run(command, check=False).returncode == 0:
        times.append(time.monotonic())


def database(hosts: Cluster) -> Iterator[str]:
    source, target, client = hosts.hosts
    with databases(hosts, SCALE) as shop:
        # Otherwise autovacuum rewrites the whole new table at some time, during only one of the two measurements.
        settling = ("-c", "VACUUM ANALYZE", "-c", "CHECKPOINT")
        client.machine.run([shop.program("psql"), *settling, shop.url], timeout_s=TIMEOUT_S)
        size_mb = sum(path.stat().st_size for path in volume_of(source).rglob("*")) / 1e6
        with shop.under_load(per_s=100):
            shop.check(source)
            plain_s, answered_at = by_rsync(source, target), [time.monotonic()]
            with sampling(lambda: note_answer(shop, client, answered_at)):
                result = by_gary(source, target, "db", plain_s)
                shop.check(target)
    down_s = max(later - earlier for earlier, later in itertools.pairwise(answered_at))
    yield f"PostgreSQL with {size_mb:.0f} MB at 100 transactions a second: down for {down_s:.1f} s; moved in {result}"


def idle_service(hosts: Cluster) -> tuple[Host, Host]:
    """Deploy a service with a volume, and move it once, so that the agents have loaded the code for moves."""
    both = hosts.start_agents(2)
    hosts.deploy(both[0], application(1, volumes=("data:/data",)))
    (first,), (second,) = ([host for host in both if bool(host.running()) is runs] for runs in (True, False))
    print(f"an empty volume: {by_gary(first, second, 'web')}", flush=True)
    return second, first


def large(hosts: Cluster) -> Iterator[str]:
    source, target = idle_service(hosts)
    content = random.Random(1).randbytes(10**8)
    for number in range(100):
        (volume_of(source) / str(number)).write_bytes(content)
    plain_s = by_rsync(source, target)
    yield f"10 GB in 100 files: {by_gary(source, target, 'web', plain_s)}"


def many(hosts: Cluster) -> Iterator[str]:
    source, target = idle_service(hosts)
    for directory in map(volume_of(source).joinpath, map(str, range(500))):
        directory.mkdir()
        for number in range(1000):
            (directory / str(number)).write_bytes(b"%0100d" % number)
    plain_s = by_rsync(source, target)
    yield f"500,000 files of 100 bytes: {by_gary(source, target, 'web', plain_s)}"


PARTS = {part.__name__: part for part in (database, large, many)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", default=list(PARTS), help=", ".join(PARTS))
    parser.add_argument("--rate", help="bandwidth limit in tc's syntax, such as 1gbit")
    options = parser.parse_args()
    for name in options.parts:
        with cluster(3) as hosts, contextlib.ExitStack() as links:
            for host in hosts.hosts if options.rate else ():
                links.enter_context(host.sending_at(options.rate))
            for line in PARTS[name](hosts):
                print(line, flush=True)


if __name__ == "__main__":
    main()
