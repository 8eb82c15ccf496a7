"""Measures what replication costs small disks: space, writes, CPU time, synced writes and ageing.

    python -m tests.benchmarks.disks [--against VERSION] [--seconds 60] [CASE ...]

Each of three hosts has its own ext4 disk of 25 GB, and the figures are from that disk, beneath the images. Daily
figures are extrapolated. Needs root and the prerequisites of the engine tests.

PostgreSQL is measured once its tables are fragmented. Its writes vary with its checkpoints, which are five minutes
apart, so give it an hour: ``--seconds 3600 --no-plain postgresql``.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import random
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from rich.console import Console
from rich.table import Table

from gary.core.io.snapshot_requests import DeleteSnapshots, TakeSnapshot
from gary.volumes.replication import btrfs
from tests.benchmarks.failover import TIMEOUT_S, Database, process_tree_cpu_s
from tests.engines.databases import IMAGE
from tests.engines.engines import image_archive
from tests.engines.hosts import Cluster, Host, cluster, in_parallel
from tests.engines.releases import PRESENT, Release, released
from tests.gary.volumes.hosts import shell, small_disk
from tests.gary.volumes.replication.stores import STORE, store_host

Figures = Iterator[tuple[str, str]]
REPLICATED = {"replicate": True, "partition": "failover"}
WARM_UP_S = 20.0
"""Long enough for the first copies."""
PAGE_BYTES, PAGES, PAGES_PER_ROUND, ROUNDS = 8192, 12_800, 60, (700, 5000)
SCALE, AGEING_TRANSACTIONS = 57, 20_000
"""0.9 GB of tables. The transactions overwrite nine in ten of their pages, as half an hour of the load would."""
TEN_UPDATES = f"""UPDATE pgbench_accounts SET abalance = abalance
    WHERE aid = ANY (ARRAY(SELECT ceil(random() * {SCALE * 100_000})::int FROM generate_series(1, 10)))"""
SYNCS = 500
WRITERS = {
    "a log of one line a second": "while sleep 1; do date >> /data/log; done",
    "SQLite, one commit a second": """{
        echo 'CREATE TABLE IF NOT EXISTS log (line);'
        while sleep 1; do echo 'INSERT INTO log VALUES (datetime());'; done
    } | sqlite3 -bail /data/log.db""",
}


def application(name: str, script: str, settings: object) -> dict[str, object]:
    service = {"image": IMAGE, "command": ["sh", "-ec", script], "volumes": ["data:/data"], "x-gary": settings}
    return {"name": name, "services": {"db": {**service, "stop_signal": "SIGKILL"}}, "volumes": {"data": {}}}


def start(hosts: Cluster, release: Release) -> list[Host]:
    servers, archive = hosts.start_agents(3, release=release), image_archive("sqlite3")
    in_parallel(lambda host: host.engine.import_image(archive, IMAGE), servers)
    return servers


def space(hosts: Cluster, release: Release, settings: object, for_s: float) -> Figures:
    servers = start(hosts, release)
    before = [host.disk.used_bytes() for host in servers]
    for number in range(10):
        hosts.deploy(servers[0], application(f"app-{number}", "echo hello > /data/file; exec sleep 1d", settings))
    time.sleep(WARM_UP_S)
    used_bytes = max(host.disk.used_bytes() - then for host, then in zip(servers, before, strict=True))
    yield "ten applications with six bytes each: GB on the fullest host", f"{used_bytes / 1e9:.1f}"


def usage(name: str, servers: list[Host], for_s: float) -> Figures:
    """Yield the figures of the home and of the busier holder."""
    (home,) = (host for host in servers if host.running())
    in_parallel(lambda host: host.disk.sync(), servers)
    before = [(host.disk.written_bytes(), process_tree_cpu_s(host.agent.pid)) for host in servers]
    time.sleep(for_s)  # the measurement itself
    after = [(host.disk.written_bytes(), process_tree_cpu_s(host.agent.pid)) for host in servers]
    for index, (unit, factor) in enumerate((("GB written a day", 86400 / 1e9), ("CPU, % of a core", 100))):
        rates = {
            host: (b[index] - a[index]) / for_s * factor for host, a, b in zip(servers, before, after, strict=True)
        }
        own = rates.pop(home)
        yield f"{name}: {unit}, home / holder", f"{own:.1f} / {max(rates.values()):.1f}"


def writer(name: str) -> Callable[[Cluster, Release, object, float], Figures]:
    def measure(hosts: Cluster, release: Release, settings: object, for_s: float) -> Figures:
        servers = start(hosts, release)
        hosts.deploy(servers[0], application("shop", WRITERS[name], settings))
        time.sleep(WARM_UP_S)
        yield from usage(name, servers, for_s)

    return measure


def postgresql(hosts: Cluster, release: Release, settings: dict[str, object], for_s: float) -> Figures:
    database = Database(hosts, release)
    database.deploy(**settings)
    database.query("CREATE TABLE IF NOT EXISTS marks (number int)")
    pgbench = partial(database.command, "pgbench", timeout_ms=0)
    run = partial(subprocess.run, capture_output=True, text=True, check=True, timeout=TIMEOUT_S)
    run(pgbench("-iq", "-I", "dtGvp", f"-s{SCALE}"))
    # At a higher rate, neighbouring pages would reach the disk together, and the files would be less fragmented.
    run(pgbench("-n", "-f-", "-R100", f"-t{AGEING_TRANSACTIONS}"), input=TEN_UPDATES)
    database.query("CHECKPOINT")
    with database.under_load():
        if settings:
            database.wait_for_copies(2)
        yield from usage("PostgreSQL at 100 transactions/s", database.servers, for_s)


CASES = {"space": space, **dict(zip(("log", "sqlite"), map(writer, WRITERS), strict=True)), "postgresql": postgresql}


async def ageing(*, is_routine: bool) -> list[tuple[str, str]]:
    """Overwrite random pages of a file of 100 MiB. A tenth of them never change, as in a real database."""
    rng, figures, worst = random.Random(1), [], 0.0
    hot = rng.sample(range(PAGES), PAGES * 9 // 10)
    with tempfile.TemporaryDirectory() as directory:
        async with store_host(Path(directory)) as home:
            (table := await home.create_live() / "table").write_bytes(rng.randbytes(PAGES * PAGE_BYTES))
            with table.open("r+b") as file:
                for number in range(1, max(ROUNDS) + 1):
                    for page in rng.sample(hot, PAGES_PER_ROUND):
                        os.pwrite(file.fileno(), rng.randbytes(PAGE_BYTES), page * PAGE_BYTES)
                    taken = await home.ask(TakeSnapshot(STORE, str(number), "", is_routine))
                    await home.ask(DeleteSnapshots(STORE, (str(number - 1),)))
                    if number % 50 == 0:
                        extents = {each.address: each.extent_bytes for each in btrfs.pieces(home.directory.live)}
                        worst = max(worst, share := sum(extents.values()) / (PAGES * PAGE_BYTES))
                    if number in ROUNDS:
                        figures.append((f"a randomly overwritten file after {number} rounds: space", f"{share:.2f}"))
    (last,) = (each for each in taken.snapshots if each.name == str(number))
    return [*figures, ("its greatest space", f"{worst:.2f}"), ("GB to copy", f"{last.written_bytes / 1e9:.2f}")]


def synced_writes() -> dict[str, str]:
    """Return the writes to the disk for one page and an ``fdatasync``, by where the file is."""

    def writes(disk: Path, directory: Path) -> str:
        device = Path(subprocess.check_output(["findmnt", "-nvo", "SOURCE", disk], text=True).strip())
        statistics = Path("/sys/block", device.name, "stat")
        (directory / "file").write_bytes(bytes(SYNCS * 4096))
        shell(directory, f"sync -f .; sync -f {disk}")
        before = statistics.read_text().split()
        with (directory / "file").open("r+b") as file:
            for page in range(SYNCS):
                os.pwrite(file.fileno(), os.urandom(4096), page * 4096)
                os.fdatasync(file.fileno())
        # A flush also counts as a write without data.
        count, flushes = ((int(statistics.read_text().split()[at]) - int(before[at])) / SYNCS for at in (4, 15))
        return f"{count - flushes:.1f} writes, {flushes:.1f} flushes"

    async def in_store(disk: Path, replication_dir: Path | None) -> str:
        async with store_host(disk / "state") as host:
            await host.restart(replication_dir=replication_dir)
            return writes(disk, await host.create_live())

    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        ext4, native = stack.enter_context(small_disk(Path(directory, "ext4"), 2000)), Path(directory, "btrfs")
        native.mkdir()
        shell(native, "truncate -s 2G ../image; mkfs.btrfs -q ../image > /dev/null; mount -o loop,noatime ../image .")
        stack.callback(shell, native.parent, f"umount --lazy {native}")
        return {
            "a plain volume on ext4": writes(ext4, ext4),
            "an image on ext4": asyncio.run(in_store(ext4, None)),
            "replication_dir on btrfs": asyncio.run(in_store(native, native / "replication")),
        }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    names = [*CASES, "ageing", "sync"]
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"measure only these of: {', '.join(names)}")
    parser.add_argument("--against", metavar="VERSION", help="also measure this release")
    parser.add_argument("--seconds", type=float, default=60, help="how long to measure writes and CPU time")
    parser.add_argument("--no-plain", action="store_true", help="measure no plain volume")
    options = parser.parse_args()
    if unknown := set(options.cases).difference(names):
        parser.error(f"invalid case {min(unknown)!r}: expected one of {', '.join(names)}")
    chosen, progress, rows = options.cases or names, Console(stderr=True), dict[str, dict[str, str]]()
    columns = {} if options.no_plain else {"plain volume": (PRESENT, {})}
    columns |= {options.against: (released(options.against), REPLICATED)} if options.against else {}
    columns["this checkout"] = PRESENT, REPLICATED

    def note(column: str, figures: Figures) -> None:
        for row, value in figures:
            rows.setdefault(row, {})[column] = value
            progress.print(f"{column}: {row}: {value}", soft_wrap=True)

    for case in filter(CASES.__contains__, chosen):
        for column, (release, settings) in columns.items():
            with cluster(4 if case == "postgresql" else 3, has_disks=True) as hosts:
                note(column, CASES[case](hosts, release, settings, options.seconds))
    if "ageing" in chosen:  # The other column takes the same snapshots, but does not defragment.
        for column in filter(None, (options.against, "this checkout")):
            note(column, iter(asyncio.run(ageing(is_routine=column != options.against))))
    if "sync" in chosen:
        note("this checkout", ((f"a synced page in {place}", value) for place, value in synced_writes().items()))
    table = Table("measurement", *columns)
    for row, values in rows.items():
        table.add_row(row, *(values.get(column, "") for column in columns))
    Console(width=140).print(table)


if __name__ == "__main__":
    main()
