"""Routine snapshots free the space that random overwrites leave, and change no data."""

from __future__ import annotations

import os
import random
from pathlib import Path

import pytest

from gary.core.io.snapshot_requests import DeleteSnapshots, TakeSnapshot, WatchStore
from gary.system.filesystem import closing_descriptor
from gary.volumes.replication import ageing, btrfs
from gary.volumes.replication.store_directory import DATA
from tests.gary.volumes.hosts import shell
from tests.gary.volumes.replication.stores import STORE, StoreHost

pytestmark = pytest.mark.long

PAGE, PAGES, PAGES_PER_ROUND, ROUNDS = 8192, 1000, 40, 40


@pytest.fixture(autouse=True)
def small_files_count(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ageing, "WASTE_BYTES_MIN", 0)


def space(subvolume: Path) -> float:
    return sum({piece.address: piece.extent_bytes for piece in btrfs.pieces(subvolume)}.values()) / (PAGES * PAGE)


async def age(home: StoreHost, holder: StoreHost, *, is_routine: bool = True, then: str = "true") -> list[int]:
    """Overwrite half of a file's pages in many rounds, and return the bytes that each round has copied."""
    rng, table, copied = random.Random(1), await home.create_live() / "table", []
    table.write_bytes(expected := bytearray(rng.randbytes(PAGES * PAGE)))
    shell(table.parent, then)
    await home.take("0")
    await holder.pull(home, "0")
    hot = rng.sample(range(PAGES), PAGES * 3 // 4)
    for number in range(1, ROUNDS + 1):
        with table.open("r+b") as file:
            for offset in (page * PAGE for page in rng.sample(hot, PAGES_PER_ROUND)):
                expected[offset : offset + PAGE] = page = rng.randbytes(PAGE)
                os.pwrite(file.fileno(), page, offset)
        await home.ask(TakeSnapshot(STORE, str(number), "", is_routine))
        copied.append(await holder.pull(home, str(number), str(number - 1)))
        await home.ask(DeleteSnapshots(STORE, (str(number - 1),)))
    assert table.read_bytes() == (holder.directory.snapshot(str(ROUNDS)) / DATA / "table").read_bytes() == expected
    return copied


async def test_the_space_stays_low_on_all_hosts_and_a_round_at_most_doubles(home: StoreHost, holder: StoreHost) -> None:
    copied = await age(home, holder)
    assert space(home.directory.live) < 1.3
    assert space(holder.directory.snapshot(str(ROUNDS))) < 1.3
    assert max(copied) < 2.5 * PAGES_PER_ROUND * PAGE
    assert not await home.ask(WatchStore(STORE, str(ROUNDS), 0.0))


async def test_a_snapshot_that_something_waits_for_rewrites_nothing(home: StoreHost, holder: StoreHost) -> None:
    assert max(await age(home, holder, is_routine=False)) < 1.1 * PAGES_PER_ROUND * PAGE
    assert space(home.directory.live) > 1.6


async def test_data_that_a_reflink_shares_is_not_rewritten(home: StoreHost, holder: StoreHost) -> None:
    copied = await age(home, holder, then="cp --reflink table twin; truncate -s 1M twin")
    assert max(copied) < 1.1 * PAGES_PER_ROUND * PAGE


@pytest.mark.parametrize(
    ("flags", "is_rewritten"), [(os.O_RDWR | os.O_DIRECT, False), (os.O_RDONLY | os.O_DIRECT, True), (os.O_RDWR, True)]
)
async def test_nothing_is_rewritten_beside_a_direct_writer(home: StoreHost, flags: int, is_rewritten: bool) -> None:
    data = await home.create_live()
    shell(data, "for n in 4 3; do dd if=/dev/zero of=table bs=1M count=$n conv=notrunc,fsync status=none; done")
    rewrites = ageing.Rewrites(home.directory.live)
    with closing_descriptor(os.open(data / "table", flags)):
        assert bool(rewrites.step(PAGE)) == is_rewritten
