"""Snapshots travel between this machine's kernel and Debian 12's Linux 6.1, which runs in QEMU."""

from __future__ import annotations

import asyncio
import random
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from gary.cli.demo.cluster import free_ports
from gary.core.io.snapshot_requests import DeleteSnapshots, PullSnapshot, StartFromSnapshot
from tests.engines import mariadb
from tests.engines.requirement import require_packages
from tests.gary.network.guest import DEBIAN_12, EMULATED, MACHINE, PACKAGES, SHARED, Ports, run_in_guest
from tests.gary.volumes.hosts import shell
from tests.gary.volumes.replication import guest_mariadb, guest_store
from tests.gary.volumes.replication.guest_store import GuestStore, change_live_data, describe, open_store
from tests.gary.volumes.replication.stores import STORE, StoreHost

TIMEOUT_S = 3600.0
pytestmark = [*EMULATED, pytest.mark.timeout(TIMEOUT_S)]

MB = 10**6


def through(pull: PullSnapshot, host: str, port: int) -> PullSnapshot:
    return replace(pull, source=replace(pull.source, host=host, ticket=replace(pull.source.ticket, port=port)))


async def exchange(home: StoreHost, third: StoreHost, guest: GuestStore, ports: Ports) -> None:
    async def to_guest(name: str, parent: str = "") -> int:
        pull = through(await home.offer(name, parent), MACHINE, ports.machine)
        pulled = await guest.call(StoreHost.ask, pull)
        assert await guest.call(describe, name) == await describe(home, name)
        return int(pulled.transferred_bytes)

    async def from_guest(target: StoreHost, name: str, parent: str = "") -> int:
        await target.open()
        pulled = await target.ask(through(await guest.call(StoreHost.offer, name, parent), "127.0.0.1", ports.to_guest))
        assert await guest.call(describe, name) == await describe(target, name)
        return int(pulled.transferred_bytes)

    await guest.call(open_store)
    data = await home.create_live()
    # Linux 6.1 sends the last extent of a cloned file as data, unless the file ends at a block boundary.
    (data / "table").write_bytes(random.Random(1).randbytes(2**21))
    shell(data, "ln table link; cp --reflink table twin; ln -s /etc etc; truncate -s 9M sparse")
    shell(data, "chown 70:71 . table; setfattr -n user.a -v b table; setfacl -m u:5:r twin")
    await home.take("1")
    assert await to_guest("1") > 2 * MB
    shell(data, "echo more >> table")
    await home.take("2")
    assert await to_guest("2", "1") < MB / 10

    await guest.call(StoreHost.ask, StartFromSnapshot(STORE, "2"))
    for name, parent, script in (("3", "2", "cp --reflink twin clone; rm link"), ("4", "3", "echo last >> clone")):
        await guest.call(change_live_data, script)
        await guest.call(StoreHost.take, name)
        assert await from_guest(home, name, parent) < MB / 10
    assert await from_guest(third, "4") > 2 * MB

    await home.ask(StartFromSnapshot(STORE, "4"))
    await change_live_data(home, "mv clone renamed")
    await home.take("5")
    assert await to_guest("5", "4") < MB / 10
    await guest.call(StoreHost.ask, DeleteSnapshots(STORE, ("1", "2", "3")))
    assert await guest.call(StoreHost.names) == ["4", "5"]

    await guest.call(
        change_live_data, "echo an-important-row >> table; yes | head -c 8K > holes; truncate -s 99M holes"
    )
    await guest.call(StoreHost.take, "6")
    await from_guest(third, "6", "4")
    await guest.call(change_live_data, "fallocate -p -o 4096 -l 4096 holes")
    await guest.call(StoreHost.take, "7")
    assert await from_guest(third, "7", "6") < 2000
    assert (third.directory.snapshot("7") / "data/holes").stat().st_blocks * 512 < MB

    assert not (await guest.call(StoreHost.scrub, "7"))[-1].is_damaged
    for marker, cause in ((b"an-important-row", "the file data/table"), (b"renamed", "metadata")):
        await guest.call(StoreHost.damage, marker)
        contents = (await guest.call(StoreHost.scrub, "7"))[-1].contents
        assert (cause in contents.integrity.cause, contents.read_errors > 0) == (True, True)


async def test_snapshots_and_increments_travel_to_linux_6_1_and_back(
    home: StoreHost, third: StoreHost, tmp_path: Path
) -> None:
    require_packages(*PACKAGES)
    own, forwarded = free_ports(2)
    ports, shared = Ports(own, guest_store.PORT, forwarded), tmp_path / "shared"
    shared.mkdir()
    await home.restart(content_port=ports.machine)
    command = [sys.executable, "-m", guest_store.__name__, str(SHARED)]
    running = asyncio.create_task(asyncio.to_thread(run_in_guest, DEBIAN_12, command, {}, shared, TIMEOUT_S, ports))
    guest = GuestStore(shared, lambda: not running.done())
    try:
        await exchange(home, third, guest, ports)
    finally:
        guest.finish()
        outcome = await running
        assert outcome.exit_code == 0, outcome.console
    assert outcome.release.startswith("6.1.")


def test_the_files_of_mariadb_are_not_rewritten_on_linux_6_1(tmp_path: Path) -> None:
    require_packages(*PACKAGES)
    mariadb.mariadb_layer()
    command = [sys.executable, "-m", guest_mariadb.__name__, str(mariadb.UNPACKED)]
    outcome = run_in_guest(DEBIAN_12, command, {}, tmp_path, TIMEOUT_S)
    assert outcome.exit_code == 0, outcome.console
    assert "rewritten: 0 bytes" in outcome.console
