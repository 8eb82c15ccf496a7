"""The room that a home's image has for its services, and the room that copies take on a holder."""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from gary.core.io.io_requests import IoFailure
from gary.core.io.snapshot_requests import (
    CheckStore,
    CloseStore,
    DeleteSnapshots,
    OpenStore,
    StartFromSnapshot,
    TakeSnapshot,
)
from gary.daemon.replication import disk_image_growth, disk_image_shrinking
from gary.volumes import paths
from gary.volumes.replication import btrfs, disk_image_file
from gary.volumes.replication.snapshots import IMAGE_BYTES_MIN, WriteCheck
from gary.volumes.replication.store_directory import DATA
from gary.volumes.replication.store_disks import IMAGE, MIB, free_bytes, sector_bytes
from gary.volumes.sandbox import find_program
from tests.benchmarks.measuring import wait_until
from tests.engines.disks import FAIL_A_COMMIT, fill, write_metadata_until_it_fails
from tests.engines.requirement import require_btrfs
from tests.gary.volumes.hosts import described, shell, small_disk
from tests.gary.volumes.replication.stores import STORE, StoreHost, store_host

pytestmark = pytest.mark.long

GIB = 2**30


def image_bytes(host: StoreHost) -> int:
    """Return the space that the image takes on the host's disk."""
    return (host.directory.disk.directory / IMAGE).stat().st_blocks * 512 // MIB * MIB


@asynccontextmanager
async def host_with_disk(tmp_path: Path, size_mb: int) -> AsyncIterator[tuple[StoreHost, Path]]:
    require_btrfs()
    with small_disk(tmp_path / "disk", size_mb, "-T largefile4 -O ^has_journal") as disk:
        async with store_host(disk / "state") as host:
            yield host, disk


async def until(condition: Callable[[], bool]) -> None:
    await asyncio.to_thread(wait_until, condition, 60.0, "the image has its size")


async def test_a_service_can_allocate_2_gib_at_once_and_more_with_a_size(tmp_path: Path) -> None:
    async with host_with_disk(tmp_path, 40_000) as (host, disk):
        data = await host.create_live()
        await host.ask(OpenStore(STORE))
        assert image_bytes(host) == IMAGE_BYTES_MIN
        for name in ("first", "second"):
            shell(data, f"fallocate -l 2G {name}")
            await host.ask(OpenStore(STORE))
        assert 4 * GIB < image_bytes(host) < 6 * GIB
        await host.take("1")
        assert not (await host.ask(OpenStore(STORE, 20 * GIB))).size_error
        assert 21 * GIB <= image_bytes(host) < 23 * GIB
        shell(data, "fallocate -l 16G third")
        assert "replicate.size" in (await host.ask(OpenStore(STORE, 500 * GIB))).size_error
        assert free_bytes(disk) > 10 * GIB


async def test_ten_applications_share_their_headroom(tmp_path: Path) -> None:
    async with host_with_disk(tmp_path, 6000) as (host, disk):
        stores, free_before = [replace(STORE, deployment=str(number)) for number in range(10)], free_bytes(disk)
        for store in stores:
            directory = await host.snapshots.open(store)
            directory.begin_live()
            directory.commit_live()
            await host.ask(TakeSnapshot(store, "1", ""))
        assert free_before - free_bytes(disk) < 2.7e9
        shell(directory.live / DATA, "fallocate -l 2G large")
        await host.ask(OpenStore(stores[-1]))
        first = await host.ask(OpenStore(stores[0]))
        assert free_bytes(Path(first.path)) < free_bytes(disk) + IMAGE_BYTES_MIN < 1.5 * GIB


async def test_copies_and_reservations_leave_the_last_tenth_of_a_disk(tmp_path: Path, home: StoreHost) -> None:
    await home.create_live()
    await home.take("1")
    async with host_with_disk(tmp_path, 4000) as (host, disk):
        await host.open()
        shell(disk, f"fallocate -l {free_bytes(disk) - 600 * MIB} filler")
        assert "last tenth" in await host.refusal(OpenStore(replace(STORE, deployment="other")))
        assert "last tenth" in await host.refusal(await home.offer("1", size_bytes=500 * MIB))
        assert free_bytes(disk) >= shutil.disk_usage(disk).total // 10


async def test_on_a_full_host_a_service_gets_no_space_left_and_not_a_read_only_image(tmp_path: Path) -> None:
    async with host_with_disk(tmp_path, 4000) as (host, disk):
        data = await host.create_live()
        await host.ask(OpenStore(STORE))
        fill(disk / "filler")
        await host.ask(OpenStore(STORE))
        shell(data, "LC_ALL=C cat /dev/zero 2>&1 > large | grep -q 'No space left'; sync -f .; rm large; sync -f .")
        (disk / "filler").unlink()
        assert not (await host.ask(OpenStore(STORE))).write_error
        shell(data, "fallocate -l 2G large")


@pytest.mark.parametrize("first_mb", [20, 400], ids=["within the reservation", "beyond it"])
async def test_a_chunk_for_which_the_host_has_no_room_gives_no_space_left(tmp_path: Path, first_mb: int) -> None:
    async with host_with_disk(tmp_path, 4000) as (host, disk):
        data = await host.create_live()
        await host.take("1")
        fill(disk / "filler")
        shell(data, f"fallocate -l {first_mb}M first")
        assert (await host.ask(OpenStore(STORE))).is_full
        shell(data, "LC_ALL=C dd if=/dev/zero of=second bs=1M oflag=sync 2>&1 | grep -q 'No space left'")
        assert await host.ask(CheckStore(STORE)) == WriteCheck()
        await host.ask(TakeSnapshot(STORE, "2", "", may_use_reserve=True))
        (disk / "filler").unlink()
        host.directory.disk.follow_space()
        assert image_bytes(host) < (first_mb + 400) * MIB
        shell(data, "fallocate -l 2G large")


def fail_a_commit(data: Path) -> None:
    shell(data, FAIL_A_COMMIT)
    with pytest.raises(OSError, match="Input/output error"):
        btrfs.subvolume(data.parent)


@pytest.mark.parametrize("fail", [write_metadata_until_it_fails, fail_a_commit])
async def test_an_image_that_a_full_host_has_made_read_only_waits_for_space_with_its_writes(tmp_path, fail) -> None:
    async with host_with_disk(tmp_path, 4000) as (host, disk):
        data = await host.create_live()
        await host.take("1")
        shell(data, "echo synced > last; sync last")
        fill(disk / "filler")
        fail(data)
        assert host.directory.disk.is_read_only
        message = f"the disk that holds {host.directory.disk.directory} is full; free up space"
        for _ in range(2):
            opened = await host.io.answer(OpenStore(STORE))
            assert ("Input/output error" in opened.reason) if isinstance(opened, IoFailure) else opened.is_full
            assert await host.ask(CheckStore(STORE)) == WriteCheck(space_error=message)
            await host.restart()
        await host.io.answer(OpenStore(STORE))
        (disk / "filler").unlink()
        assert await host.ask(CheckStore(STORE)) == WriteCheck(needs_remount=True, space_error=message)
        await host.ask(CloseStore(STORE))
        assert not (await host.ask(OpenStore(STORE))).write_error
        assert (data / "last").read_text() == "synced\n"
        await host.take("2")


async def test_the_tail_follows_the_hosts_free_space_without_a_request(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk_image_growth, "EVERY_S", 0.1)
    async with host_with_disk(tmp_path, 4000) as (host, disk):
        data = await host.create_live()
        await host.ask(OpenStore(STORE))
        fill(disk / "filler")
        await until(lambda: btrfs.device(data).size_bytes <= image_bytes(host))
        (disk / "filler").unlink()
        await until(lambda: free_bytes(data) > 2 * GIB)
        await host.restart()


async def test_an_image_gives_back_the_space_of_deleted_data(
    tmp_path: Path, holder: StoreHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk_image_shrinking, "EVERY_S", 0.2)
    async with host_with_disk(tmp_path, 20_000) as (host, _):
        data = await host.create_live()
        for name in ("first", "second"):
            await host.ask(OpenStore(STORE))
            shell(data, f"fallocate -l 2G {name}")
        shell(data, "head -c 30M /dev/urandom > last; sha256sum last > sums")  # It is at the end of the image.
        await host.take("1")
        assert image_bytes(host) > 4 * GIB
        shell(data, "rm first second")
        await host.take("2")
        await holder.pull(host, "2")
        await host.ask(DeleteSnapshots(STORE, ("1",)))
        host.directory.disk.wait_for_freed_space()
        await until(lambda: btrfs.commit(data) or image_bytes(host) < 1.2 * GIB)
        await host.restart()
        # A closed host does not wait for the step of shrinking that it has begun.
        shell(host.directory.disk.directory, "timeout 60 sh -c 'until umount groups; do sleep 0.2; done'")
        shell(host.directory.disk.directory, f"btrfs check {IMAGE} > /dev/null 2>&1")
        await host.ask(OpenStore(STORE))
        await host.take("3")
        assert await holder.pull(host, "3", "2") < MIB
        for each in (host, holder):
            shell(each.directory.snapshot("3") / DATA, "sha256sum --quiet -c sums")
        shell(data, "fallocate -l 2G again")


async def test_a_large_image_of_an_older_release_shrinks_while_its_files_are_open(
    home: StoreHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk_image_shrinking, "EVERY_S", 0.2)
    data = await home.create_live()
    await home.restart()
    grow = f"fallocate -l 4G {IMAGE}; losetup -c $(findmnt -nvo SOURCE groups); btrfs -q filesystem resize max groups"
    shell(home.directory.disk.directory, grow)
    with (data / "log").open("w", buffering=1) as log:
        log.write("before\n")
        await home.open()
        await until(lambda: image_bytes(home) == IMAGE_BYTES_MIN)
        log.write("after\n")
    await home.take("1")
    assert (home.directory.snapshot("1") / DATA / "log").read_text() == "before\nafter\n"


async def test_a_holder_reserves_no_size(holder: StoreHost) -> None:
    await holder.open()
    await holder.ask(OpenStore(STORE, 5 * GIB))
    assert image_bytes(holder) == IMAGE_BYTES_MIN


async def test_copies_are_compressed_and_live_data_is_not(home: StoreHost, holder: StoreHost) -> None:
    shell(await home.create_live(), "yes | head -c 20M > file")
    await home.take("1")
    await holder.pull(home, "1")
    assert not any(piece.is_plain for piece in btrfs.pieces(holder.directory.snapshot("1")) if piece.size_bytes > 4096)
    await holder.ask(StartFromSnapshot(STORE, "1"))
    shell(holder.directory.live / DATA, "yes | head -c 1M > file; sync file")
    assert all(piece.is_plain for piece in btrfs.pieces(holder.directory.live))
    assert "flushoncommit" in paths.mount_of(holder.directory.path)[1]


@pytest.mark.usefixtures("small_images")
@pytest.mark.parametrize("change", ["fallocate -p -o 4096 -l 4096 sparse", "fallocate -o 4G -l 100M sparse"])
async def test_holes_stay_holes_in_an_increment(home: StoreHost, holder: StoreHost, change: str) -> None:
    data = await home.create_live()
    shell(data, "yes | head -c 8192 > sparse; truncate -s 4095M sparse; echo end >> sparse")
    await home.take("1")
    await holder.pull(home, "1")
    shell(data, change)
    await home.take("2")
    assert await holder.pull(home, "2", "1") < 2000
    copy = holder.directory.snapshot("2") / DATA / "sparse"
    assert copy.stat().st_size == (data / "sparse").stat().st_size
    assert copy.stat().st_blocks * 512 < MIB
    shell(data, f"cmp -n 1M sparse {copy}; cmp -i 4094M sparse {copy}")


@pytest.mark.usefixtures("small_images")
async def test_a_holder_with_old_programs_gets_the_first_stream_version(
    home: StoreHost, holder: StoreHost, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = await home.create_live()
    shell(data, "yes | head -c 4M > file")
    await home.take("1")
    await home.offer("1")
    script = f'[ "$1" = --version ] && echo btrfs-progs v5.16.2 || exec {find_program("btrfs")} "$@"'
    (tmp_path / "btrfs").write_text(f"#!/bin/sh\n{script}\n")
    (tmp_path / "btrfs").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    await holder.pull(home, "1")
    shell(data, "fallocate -p -l 3M file")
    await home.take("2")
    await holder.pull(home, "2", "1")
    copy = holder.directory.snapshot("2") / DATA
    assert described(copy) == described(data)
    assert (copy / "file").stat().st_blocks * 512 == 4 * MIB


@pytest.mark.usefixtures("small_images")
async def test_reflinks_count_once(home: StoreHost, holder: StoreHost) -> None:
    data = await home.create_live()
    shell(data, "yes | head -c 20M > file; for i in $(seq 20); do cp --reflink file a$i; done")
    first = await home.take("1")
    shell(data, "for i in $(seq 20); do cp --reflink file b$i; done")
    second = await home.take("2")
    assert [each.size_bytes // MIB for each in (first, second)] == [20, 20]
    assert (second.written_bytes - first.written_bytes) // MIB <= 20
    assert first.shared_bytes == 400 * MIB
    await holder.open()
    await holder.ask(await home.offer("2", "", second.size_bytes, second.shared_bytes))
    assert image_bytes(holder) == 256 * MIB


async def test_a_holder_grows_for_reflinks_that_arrive_as_data(home: StoreHost, holder: StoreHost) -> None:
    data = await home.create_live()
    # Linux sends no clones of an extent with more than 1,024 references.
    shell(data, "head -c 384K /dev/urandom > file; for i in $(seq 1030); do cp --reflink file $i; done")
    taken = await home.take("1")
    await holder.open()
    await holder.ask(await home.offer("1", "", taken.size_bytes, taken.shared_bytes))
    assert image_bytes(holder) > 400 * MIB


@pytest.mark.usefixtures("small_images")
async def test_where_fallocate_reserves_nothing_the_hosts_free_space_counts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    require_btrfs()
    monkeypatch.setattr(os, "posix_fallocate", lambda file, start, size: os.ftruncate(file, start + size))  # As on ZFS.
    monkeypatch.setattr(disk_image_file, "fallocate", lambda *_: None)
    with small_disk(tmp_path / "disk", 400) as disk:
        async with store_host(disk / "state") as host:
            await host.create_live()
            await host.take("1")
            shell(disk, f"fallocate -l {free_bytes(disk) - 30 * MIB} filler")
            assert (await host.ask(OpenStore(STORE))).is_short_of_space
            assert "is full" in await host.refusal(TakeSnapshot(STORE, "2", ""))
            (disk / "filler").unlink()
            await host.take("2")


@pytest.mark.parametrize(
    ("release", "page_kib", "sector_kib"),
    [("6.1.0-rpi7-rpi-2712", 16, 4), ("5.15.0-91-generic-64k", 64, 4), ("5.15.0", 16, 16), ("5.10.0-28-amd64", 4, 4)],
)
def test_sectors_have_4_kib_wherever_the_kernel_allows(release: str, page_kib: int, sector_kib: int) -> None:
    assert sector_bytes(release, page_kib * 1024) == sector_kib * 1024
