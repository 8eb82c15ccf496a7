"""Stores on real btrfs images: what they keep after a crash, how they grow, and what they refuse."""

from __future__ import annotations

import asyncio
import subprocess
import threading
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from gary.core.io.snapshot_requests import (
    CheckStore,
    CloseStore,
    DeleteSnapshots,
    DiscardLiveData,
    ListStores,
    OfferSnapshot,
    OpenStore,
    RemoveStore,
    StartFromSnapshot,
    TakeSnapshot,
)
from gary.daemon.host import slow_checks
from gary.daemon.replication import snapshot_host
from gary.volumes.errors import DataError
from gary.volumes.replication import btrfs
from gary.volumes.replication.snapshots import WriteCheck
from gary.volumes.replication.store_directory import DATA
from gary.volumes.replication.store_disks import IMAGE, MIB, free_bytes
from tests.engines.disks import fill
from tests.engines.loop_devices import losing_writes
from tests.engines.requirement import require_btrfs
from tests.gary.volumes.hosts import shell, small_disk
from tests.gary.volumes.replication.stores import STORE, StoreHost, store_host

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("small_images")]


@pytest.fixture
async def cramped(tmp_path: Path) -> AsyncIterator[StoreHost]:
    """A host whose disk has room for the smallest image, but not for growing it."""
    require_btrfs()
    with small_disk(tmp_path / "disk", 400) as disk:
        async with store_host(disk / "state") as made:
            await made.restart(disk_free_mb=free_bytes(disk) // 10**6 - 271)
            yield made


def image_of(host: StoreHost) -> Path:
    return host.config.stores_dir / STORE.deployment / IMAGE


def loop_devices(image: Path) -> list[str]:
    return subprocess.check_output(["losetup", "-nO", "DIO,AUTOCLEAR", "-j", image], text=True).split()


async def test_a_power_loss_keeps_what_was_answered_and_nothing_unfinished(home: StoreHost) -> None:
    data = await home.create_live()
    (data / "file").write_text("one")
    taken = await home.take("1")
    home.directory.begin_snapshot("2", "unfinished")
    home.directory.begin_live(home.directory.snapshot("1"))
    (data / "unsynced").write_text("lost")
    with losing_writes([home.directory.disk.root]):
        shell(home.config.state_dir, f"umount --lazy {home.directory.disk.root}")
    await home.restart()
    assert [(found.store, found.is_mounted) for found in await home.ask(ListStores())] == [(STORE, False)]

    assert (await home.ask(OpenStore(STORE))).snapshots == (taken,)
    assert [path.name for path in data.iterdir()] == ["file"]
    assert (home.directory.snapshot("1") / DATA / "file").read_text() == "one"
    assert not home.directory.snapshot("2").exists()
    assert sorted(path.name for path in home.directory.path.iterdir()) == ["live", "snapshots"]
    [listed] = await home.ask(ListStores())
    assert (listed.has_live_data, listed.snapshots, listed.image_bytes) == (True, (taken,), 256 * MIB)


async def test_live_data_is_replaced_and_discarded_and_the_last_store_removes_the_image(home: StoreHost) -> None:
    data, other = await home.create_live(), replace(STORE, group="f" * 16)
    await home.ask(OpenStore(other))
    await home.take("1")
    (data / "later").touch()
    await home.take("1")
    assert "is not in" in await home.refusal(StartFromSnapshot(STORE, "2"))
    assert "invalid snapshot name" in await home.refusal(DeleteSnapshots(STORE, ("../live",)))
    await home.ask(StartFromSnapshot(STORE, "1"))
    assert not any(data.iterdir())
    assert not (await home.ask(DiscardLiveData(STORE))).has_live_data
    assert "has snapshots or live data" in await home.refusal(RemoveStore(STORE))
    await home.ask(DeleteSnapshots(STORE, ("1", "2")))
    await home.ask(RemoveStore(STORE))
    assert image_of(home).exists()
    for _ in range(2):
        await home.ask(RemoveStore(other))
    assert "is not in" in await home.refusal(OfferSnapshot(STORE, "1", "", "holder"))
    assert not any(home.config.stores_dir.iterdir())


async def test_a_nested_subvolume_stops_snapshots_and_is_not_deleted(home: StoreHost) -> None:
    data = await home.create_live()
    await home.take("1")
    btrfs.create(data / "inner")
    for request in (TakeSnapshot(STORE, "2", ""), StartFromSnapshot(STORE, "1"), DiscardLiveData(STORE)):
        assert "contains the btrfs subvolume inner" in await home.refusal(request)
    assert await home.names() == ["1"]
    assert (data / "inner").exists()


async def test_an_image_stays_allocated_and_private_and_grows_with_its_data(home: StoreHost) -> None:
    data = await home.create_live()
    shell(data, "fallocate -l 100M first")
    await home.ask(OpenStore(STORE))
    assert image_of(home).stat().st_size == 256 * MIB
    shell(data, "fallocate -l 80M second; sync -f .")
    assert not (await home.ask(OpenStore(STORE))).is_short_of_space
    assert btrfs.device(data).size_bytes > 300 * MIB
    shell(data, "rm first; sync -f .; fstrim . || true")
    status = image_of(home).stat()
    assert status.st_blocks * 512 >= status.st_size
    assert loop_devices(image_of(home)) == ["1", "1"]
    assert not (status.st_mode | image_of(home).parent.stat().st_mode) & 0o077


async def test_sizes_follow_the_changes(home: StoreHost) -> None:
    data = await home.create_live()
    shell(data, "head -c 20M /dev/zero > table")
    first, idle = await home.take("1"), await home.take("2")
    shell(data, "dd if=/dev/zero of=table bs=1M count=1 seek=3 conv=notrunc status=none")
    changed = await home.take("3")
    shell(data, "head -c 10M /dev/zero > more")
    grown = await home.take("4")
    assert [snapshot.size_bytes // MIB for snapshot in (first, idle, changed, grown)] == [20, 20, 20, 30]
    assert [snapshot.written_bytes // MIB for snapshot in (first, idle, changed, grown)] == [20, 20, 21, 31]


async def test_the_size_follows_a_deletion(home: StoreHost) -> None:
    data = await home.create_live()
    shell(data, "head -c 20M /dev/zero > table")
    await home.take("1")
    (data / "table").unlink()
    for number in range(2, 40):  # On a busy machine, a slow measurement delays the next one.
        if (size_bytes := (await home.take(str(number))).size_bytes) < MIB:
            break
        await asyncio.sleep(0.25)
    assert size_bytes < MIB


async def test_an_image_grows_when_metadata_could_not(home: StoreHost) -> None:
    data = await home.create_live()
    shell(data, "for i in $(seq 230); do fallocate -l 1M $i || break; done; sync -f .; rm *[1-9]; sync -f .")
    assert free_bytes(data) > 150 * MIB
    assert btrfs.device(data).unallocated_bytes < 16 * MIB
    await home.ask(OpenStore(STORE))
    assert btrfs.device(data).unallocated_bytes > 32 * MIB


async def test_on_a_full_host_the_service_comes_first_and_deleted_snapshots_make_room(cramped: StoreHost) -> None:
    data = await cramped.create_live()
    shell(data, "head -c 100M /dev/zero > old")
    await cramped.take("1")
    shell(data, "rm old; head -c 90M /dev/zero > new; sync -f .")
    assert (await cramped.ask(OpenStore(STORE))).is_short_of_space
    assert "is full" in await cramped.refusal(TakeSnapshot(STORE, "2", ""))
    assert free_bytes(cramped.config.state_dir) >= cramped.config.disk_free_mb * 10**6
    shell(cramped.config.state_dir, "cat /dev/zero > filler || true")
    shell(data, "head -c 20M /dev/zero > more; sync more")

    contents = await cramped.ask(DeleteSnapshots(STORE, ("1",)))
    assert (contents.is_short_of_space, contents.write_error) == (False, "")
    await cramped.take("2")
    with pytest.raises(DataError, match="MB more are needed"):
        cramped.directory.disk.make_room(200 * MIB)


async def test_a_full_image_that_cannot_grow_is_unwritable_until_space_is_freed(cramped: StoreHost) -> None:
    data = await cramped.create_live()
    shell(data, "cat /dev/zero > filler || sync -f .")
    assert "is full" in (await cramped.ask(OpenStore(STORE))).write_error
    assert await cramped.ask(CheckStore(STORE)) == WriteCheck()
    shell(data, "rm filler; sync -f .")
    assert not (await cramped.ask(OpenStore(STORE))).write_error


async def test_a_full_image_can_send_its_last_writes(cramped: StoreHost, holder: StoreHost) -> None:
    data = await cramped.create_live()
    await cramped.take("1")
    shell(data, "echo last > row")
    for name in ("2", "3"):
        fill(data / "filler")
        assert (await cramped.ask(TakeSnapshot(STORE, name, "", may_use_reserve=True))).is_full
    await holder.pull(cramped, "3")
    assert (holder.directory.snapshot("3") / "data/row").read_text() == "last\n"


async def test_a_new_snapshot_frees_what_a_service_has_deleted_from_a_full_image(cramped: StoreHost) -> None:
    data = await cramped.create_live()
    shell(data, "fallocate -l 50M old")
    await cramped.take("1")
    fill(data / "new")
    assert not (await cramped.ask(OpenStore(STORE))).pins_space
    shell(data, "rm old")
    await cramped.restart()
    assert (await cramped.ask(OpenStore(STORE))).pins_space
    assert not (await cramped.ask(TakeSnapshot(STORE, "2", "", may_use_reserve=True))).pins_space
    assert not (await cramped.ask(DeleteSnapshots(STORE, ("1",)))).is_full


async def test_no_image_is_created_without_room(cramped: StoreHost) -> None:
    await cramped.restart(disk_free_mb=200)
    assert "lower the setting disk_free_mb" in await cramped.refusal(OpenStore(STORE))
    await cramped.ask(RemoveStore(STORE))
    assert not any(cramped.config.stores_dir.iterdir())


async def test_a_read_only_image_is_reported_and_a_missing_one_is_empty(home: StoreHost) -> None:
    await home.create_live()
    await home.take("1")
    root = home.directory.disk.root
    shell(root.parent, f"mount -o remount,ro {root}")
    await home.restart()
    assert "read-only" in (await home.ask(OpenStore(STORE))).write_error
    shell(root.parent, f"umount {root}; rm {IMAGE}")
    contents = await home.ask(OpenStore(STORE))
    assert (contents.has_live_data, contents.snapshots, contents.write_error) == (False, (), "")


async def test_an_image_that_has_turned_read_only_works_again_after_a_remount(home: StoreHost) -> None:
    await home.create_live()
    await home.take("1")
    assert await home.ask(CheckStore(STORE)) == WriteCheck()
    root = home.directory.disk.root
    shell(root.parent, f"mount -o remount,ro {root}")
    assert (await home.ask(CheckStore(STORE))).needs_remount

    await home.ask(CloseStore(STORE))
    contents = await home.ask(OpenStore(STORE))
    assert (contents.has_live_data, len(contents.snapshots), contents.write_error) == (True, 1, "")
    assert await home.ask(CheckStore(STORE)) == WriteCheck()


async def test_a_slow_check_on_the_hosts_own_btrfs_passes_while_other_writes_finish(
    home: StoreHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    await home.restart(replication_dir=await home.create_live() / "replicated")
    data, written = await home.create_live(), threading.Event()
    monkeypatch.setattr(slow_checks, "STEP_S", 0.01)
    monkeypatch.setattr(snapshot_host, "write_error", lambda *_, **__: "" if written.wait(10) else "it hangs")
    check = asyncio.create_task(home.ask(CheckStore(STORE)))
    while not check.done():
        await asyncio.to_thread(shell, data, "echo more >> file; sync file")
    written.set()
    assert check.result() == WriteCheck()


async def test_a_directory_on_btrfs_needs_no_image(home: StoreHost, holder: StoreHost) -> None:
    for host in (home, holder):
        await host.restart(replication_dir=await host.create_live() / "replicated")
    data = await home.create_live()
    shell(data, "head -c 1M /dev/urandom > file")
    await home.take("1")
    await holder.pull(home, "1")
    shell(data, "cp --reflink file twin")
    await home.take("2")
    assert await holder.pull(home, "2", "1") < MIB / 10
    assert (holder.directory.snapshot("2") / DATA / "twin").read_bytes() == (data / "file").read_bytes()
    assert not image_of(home).exists()


async def test_a_state_directory_on_btrfs_gets_an_image_that_is_written_in_place(home: StoreHost) -> None:
    disk = await home.create_live()
    home.directory.disk.make_room(400 * MIB)
    async with store_host(disk / "state") as inner:
        await inner.open()
        shell(disk, f"lsattr -l {image_of(inner)} | grep -q No_COW")
