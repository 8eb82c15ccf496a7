"""Whether live data on real btrfs differs from its snapshot."""

from __future__ import annotations

import asyncio
import mmap
import os
from dataclasses import replace

import pytest

from gary.core.io.snapshot_requests import CheckStore, DeleteSnapshots, StartFromSnapshot, WatchStore
from gary.volumes.replication.store_directory import DATA
from tests.gary.volumes.hosts import shell
from tests.gary.volumes.replication.stores import STORE, StoreHost

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("small_images")]

CHANGES = (
    "echo more >> file",
    "dd if=/dev/urandom of=file bs=4096 count=1 conv=notrunc oflag=direct status=none",
    "dd if=/dev/urandom of=nocow bs=4096 count=1 conv=notrunc status=none",
    "chmod 600 file",
    "setfattr -n user.a -v b file",
    "mv many/1 many/one",
    "rm -r many",
)


async def has_changed(host: StoreHost, name: str, duration_s: float = 0.0) -> bool:
    return await host.ask(WatchStore(STORE, name, duration_s))


async def test_every_kind_of_unsynced_change_counts_and_nothing_else(home: StoreHost, holder: StoreHost) -> None:
    data = await home.create_live()
    shell(data, "touch nocow; chattr +C nocow; head -c 65536 /dev/urandom | tee nocow > file")
    shell(data, "mkdir many; cd many; seq 500 | xargs touch")
    await home.take("0")
    await holder.pull(home, "0")
    for number, change in enumerate(CHANGES):
        shell(data, "cat file nocow > /dev/null; ls -R . > /dev/null")
        await home.ask(CheckStore(STORE))
        assert not await has_changed(home, str(number)), change
        shell(data, change)
        assert await has_changed(home, str(number)), change
        await home.take(str(number + 1))
        await holder.pull(home, str(number + 1), str(number))
        await home.ask(DeleteSnapshots(STORE, (str(number),)))
    await home.restart()
    assert not await has_changed(home, str(len(CHANGES)))
    shell(data, f"diff -r . {holder.directory.snapshot(str(len(CHANGES))) / DATA}")


async def test_a_watch_ends_at_a_write_to_a_page_that_was_mapped_before_the_snapshot(home: StoreHost) -> None:
    data = await home.create_live()
    (data / "file").write_bytes(os.urandom(8192))
    with (data / "file").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        mapped[:3] = b"one"
        await home.take("1")
        watch = asyncio.ensure_future(has_changed(home, "1", 600.0))
        assert not await has_changed(home, "1")
        assert not watch.done()
        mapped[:3] = b"two"
        assert await watch


async def test_data_that_has_replaced_the_live_data_counts_as_changed(home: StoreHost) -> None:
    data = await home.create_live()
    shell(data, "seq 500 | xargs touch")
    await home.take("1")
    (data / "file").write_text("later")
    await home.take("2")
    await home.ask(StartFromSnapshot(STORE, "1"))
    assert await has_changed(home, "2")


async def test_the_writes_of_another_store_in_the_image_are_no_change(home: StoreHost) -> None:
    await home.create_live()
    await home.take("1")
    other = await home.snapshots.open(replace(STORE, group="f" * 16))
    (other.begin_live() / DATA / "file").write_text("not synced")
    assert not await has_changed(home, "1", 0.1)
