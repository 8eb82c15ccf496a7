"""The room that a home's image has for its services, and the room that copies take on a holder."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from gary.core.io.snapshot_requests import OpenStore, TakeSnapshot
from gary.data.sandbox import find_program
from gary.data.store_directory import DATA
from gary.data.store_disks import IMAGE, MIB, free_bytes, sector_bytes
from tests.engines.requirement import require_btrfs
from tests.gary.data.hosts import described, shell, small_disk
from tests.gary.data.stores import STORE, StoreHost, store_host

pytestmark = pytest.mark.long

GIB = 2**30


def image_bytes(host: StoreHost) -> int:
    return (host.directory.disk.directory / IMAGE).stat().st_size


async def test_a_service_can_allocate_2_gib_at_once_and_more_with_a_size(tmp_path: Path) -> None:
    require_btrfs()
    with small_disk(tmp_path / "disk", 40_000, "-T largefile4 -O ^has_journal") as disk:
        async with store_host(disk / "state") as host:
            await host.open()
            await host.ask(OpenStore(STORE))
            assert image_bytes(host) == GIB
            data = await host.create_live()
            for name in ("first", "second"):
                await host.ask(OpenStore(STORE))
                shell(data, f"fallocate -l 2G {name}")
            await host.take("1")
            assert not (await host.ask(OpenStore(STORE, 20 * GIB))).size_error
            assert image_bytes(host) < 23 * GIB
            shell(data, "fallocate -l 16G third")
            assert "replicate.size" in (await host.ask(OpenStore(STORE, 500 * GIB))).size_error
            assert free_bytes(disk) > 3 * GIB


async def test_a_holder_reserves_no_size(holder: StoreHost) -> None:
    await holder.open()
    await holder.ask(OpenStore(STORE, 5 * GIB))
    assert image_bytes(holder) == GIB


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
    shell(data, "yes | head -c 384K > file; for i in $(seq 1030); do cp --reflink file $i; done")
    taken = await home.take("1")
    await holder.open()
    await holder.ask(await home.offer("1", "", taken.size_bytes, taken.shared_bytes))
    assert image_bytes(holder) > GIB


@pytest.mark.usefixtures("small_images")
async def test_where_fallocate_reserves_nothing_the_hosts_free_space_counts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    require_btrfs()
    monkeypatch.setattr(os, "posix_fallocate", lambda file, start, size: os.ftruncate(file, start + size))  # As on ZFS.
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
