"""A scrub finds changed bytes in a real btrfs image, and the store remembers them until the data is replaced."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.io.snapshot_requests import (
    DeleteSnapshots,
    DiscardLiveData,
    ListStores,
    OpenStore,
    RemoveStore,
    ScrubSnapshot,
    StartFromSnapshot,
)
from gary.volumes.replication.snapshots import LIVE, ScrubCursor
from gary.volumes.replication.store_directory import DATA
from gary.volumes.replication.store_disks import MIB
from tests.gary.volumes.hosts import described, shell
from tests.gary.volumes.replication.stores import STORE, StoreHost

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("small_images")]

ROW, NAME = b"an-important-row", b"an-important-name"
FILL = f"(yes | head -c 3M; echo {ROW.decode()}) > table; touch {NAME.decode()}"


async def damaged(host: StoreHost) -> set[str]:
    return set((await host.ask(OpenStore(STORE))).integrity.damaged)


@pytest.fixture
async def copied(home: StoreHost, holder: StoreHost) -> None:
    shell(await home.create_live(), FILL)
    await home.take("1")
    await holder.pull(home, "1")


@pytest.mark.usefixtures("copied")
async def test_a_damaged_copy_stays_marked_until_a_whole_one_replaces_it(home: StoreHost, holder: StoreHost) -> None:
    assert (await holder.scrub("1"))[-1].contents.integrity.verified_at
    described(holder.directory.snapshot("1"))  # The cache now has the intact data.
    await holder.damage(ROW)
    found = (await holder.scrub("1"))[-1]
    assert (found.is_damaged, found.contents.integrity.cause) == (True, "the file data/table is unreadable")
    assert found.contents.read_errors

    await holder.restart()
    await home.take("2")
    await holder.pull(home, "2", "1")
    assert await damaged(holder) >= {"1", "2"}
    await holder.pull(home, "2")
    await holder.ask(DeleteSnapshots(STORE, ("1",)))
    await holder.ask(StartFromSnapshot(STORE, "2"))
    assert not await damaged(holder)
    assert described(holder.directory.live / DATA) == described(home.directory.live / DATA)


@pytest.mark.usefixtures("copied")
async def test_a_damaged_home_sends_increments_and_recovers_without_the_file(
    home: StoreHost, holder: StoreHost
) -> None:
    await home.damage(ROW)
    await home.scrub("1")
    await home.take("2")
    assert await damaged(home) == {"1", "2", LIVE}
    await holder.pull(home, "2", "1")
    assert ROW in (holder.directory.snapshot("2") / DATA / "table").read_bytes()
    (home.directory.live / DATA / "table").unlink()
    await home.take("3")
    await home.scrub("3")
    assert (await home.scrub("1", is_newest=False))[-1].is_damaged
    assert await damaged(home) == {"1", "2"}


@pytest.mark.usefixtures("copied")
async def test_an_image_with_damaged_metadata_is_set_aside_once_nothing_needs_it(
    home: StoreHost, holder: StoreHost
) -> None:
    other = replace(STORE, group="f" * 16)
    directory = await holder.snapshots.open(other)
    directory.begin_live()
    directory.commit_live()
    await holder.damage(NAME)
    assert "unreadable metadata" in (await holder.scrub("1"))[-1].contents.integrity.cause
    assert "other services still have data" in await holder.refusal(await home.offer("1"))
    await holder.ask(DiscardLiveData(other))
    await holder.pull(home, "1")
    assert not await damaged(holder)
    assert not (await holder.scrub("1"))[-1].is_damaged
    [aside] = (each for each in await holder.ask(ListStores()) if each.is_set_aside)
    assert (await holder.ask(OpenStore(STORE))).damaged_images == (aside.store.group,)
    await holder.ask(RemoveStore(aside.store))
    assert {each.store for each in await holder.ask(ListStores())} == {STORE, other}
    assert not (await holder.ask(OpenStore(STORE))).damaged_images
    assert holder.directory.has("1")


@pytest.mark.usefixtures("copied")
async def test_a_read_error_while_the_whole_disk_fails_is_not_recorded_as_damage(holder: StoreHost) -> None:
    await holder.damage(ROW)
    root = holder.directory.disk.root
    shell(root.parent, f"mount -o remount,ro {root}")
    assert "cannot write" in await holder.refusal(ScrubSnapshot(STORE, "1", ScrubCursor(inode=1), 0.0))
    assert not await damaged(holder)


async def test_a_scrub_reads_all_data_in_steps_and_no_holes(home: StoreHost) -> None:
    data = await home.create_live()
    shell(data, "for i in $(seq 20); do yes | head -c 4M > $i; done; truncate -s 1T sparse; fallocate -l 30M empty")
    shell(data, "mkfifo pipe; ln -s 1 link; ln 1 hard; echo small > inline")
    with (data / "20").open():
        (data / "20").unlink()
        await home.take("1")
    steps = await home.scrub("1")
    assert not steps[-1].is_damaged
    assert 76 <= sum(step.read_bytes for step in steps) // MIB <= 80
    assert max(step.read_bytes for step in steps) <= 36 * MIB


async def test_an_unreadable_record_counts_as_never_scrubbed(home: StoreHost) -> None:
    await home.create_live()
    await home.take("1")
    await home.scrub("1")
    (home.directory.disk.directory / f"{STORE.group}.scrub").write_text("[1")
    await home.restart()
    assert not (await home.ask(OpenStore(STORE))).integrity.verified_at
