"""Snapshots travel between real btrfs images, and a stream can only create the snapshot that was asked for."""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import random
import stat
import struct
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, replace
from pathlib import Path

import pytest

from gary.core.io.io_requests import IoFailure
from gary.core.io.snapshot_requests import DeleteSnapshots, OpenStore, PullSnapshot, StartFromSnapshot, WatchStore
from gary.transfer.base import Interruption
from gary.volumes.replication import btrfs
from gary.volumes.replication.read_ahead import read_changes_ahead
from gary.volumes.replication.store_directory import DATA, SnapshotRecord, copy_for_sending, reading
from gary.volumes.replication.store_disks import ImageDisk
from tests.benchmarks.measuring import wait_until
from tests.gary.volumes.hosts import described, shell
from tests.gary.volumes.replication.stores import STORE, StoreHost

pytestmark = pytest.mark.long

MB = 10**6


async def test_increments_work_between_holders_and_back_to_a_former_home(
    home: StoreHost, holder: StoreHost, third: StoreHost
) -> None:
    data = await home.create_live()
    (data / "table").write_bytes(random.Random(1).randbytes(2 * MB))
    shell(data, "ln table link; cp --reflink table twin; mknod null c 1 3; ln -s /etc etc; truncate -s 9M sparse")
    shell(data, "chown 70:71 . table; setfattr -n user.a -v b table; setfacl -m u:5:r twin; setcap cap_kill+p sparse")
    await home.take("1")
    assert 2 * MB < await holder.pull(home, "1") < 3 * MB
    await third.pull(holder, "1")
    shell(data, "echo more >> table")
    await home.take("2")
    assert await third.pull(home, "2", "1") < MB / 10
    assert await holder.pull(third, "2", "1") < MB / 10
    assert described(holder.directory.snapshot("2") / DATA) == described(data)

    await holder.ask(StartFromSnapshot(STORE, "2"))
    shell(holder.directory.live / DATA, "cp --reflink twin clone; rm link")
    await holder.take("3")
    assert await home.pull(holder, "3", "2") < MB / 10
    assert described(home.directory.snapshot("3") / DATA) == described(holder.directory.live / DATA)
    assert (await home.ask(OpenStore(STORE))).snapshots == (await holder.ask(OpenStore(STORE))).snapshots
    assert holder.content.counters["couriers_started"] == 1


def leftovers(host: StoreHost) -> list[str]:
    """List the snapshots and whatever is beside them, apart from an empty ``incoming``."""
    directory = host.directory
    return [
        path.name
        for path in (*filter(Path.is_dir, directory.snapshots.iterdir()), *directory.incoming.glob("*"))
        if path != directory.incoming
    ]


def transactions(host: StoreHost) -> int:
    """Commit the host's image, and return how many commits it has had."""
    btrfs.snapshot(host.directory.snapshots, probe := host.directory.path / "probe", is_read_only=True)
    number = btrfs.subvolume(probe).transaction
    btrfs.delete(probe)
    return number


async def test_a_small_round_takes_three_commits_on_the_home_and_four_on_a_holder(
    home: StoreHost, holder: StoreHost, third: StoreHost
) -> None:
    data = await home.create_live()
    await home.take("0")
    await asyncio.gather(holder.pull(home, "0"), third.pull(home, "0"))
    before = transactions(home), transactions(holder)
    for last, name in itertools.pairwise("012345"):
        shell(data, "date >> log")
        assert await home.ask(WatchStore(STORE, last, 60.0))
        await home.take(name)
        await asyncio.gather(holder.pull(home, name, last), third.pull(home, name, last))
        for host in (home, holder):
            await host.ask(DeleteSnapshots(STORE, (last,)))
    # The second probe takes one, and the kernel commits by itself every 30 s.
    assert transactions(home) - before[0] <= 5 * 3 + 3
    assert transactions(holder) - before[1] <= 5 * 4 + 3
    assert (third.directory.snapshot("5") / DATA / "log").read_text() == (data / "log").read_text()


def client_addresses(pull: PullSnapshot) -> list[str]:
    command = ["ss", "-Htn", "state", "established", "dport", str(pull.source.ticket.port)]
    return [line.split()[2] for line in subprocess.check_output(command, text=True).splitlines()]


async def test_small_snapshots_share_a_connection_and_each_needs_its_ticket(home: StoreHost, holder: StoreHost) -> None:
    data = await home.create_live()
    for name in "123":
        await home.take(name)
    await holder.ask(first := await home.offer("1"))
    (kept,) = client_addresses(first)
    await holder.pull(home, "2", "1")
    assert client_addresses(first) == [kept]
    assert "does not grant access" in await holder.refusal(replace(first, name="3"))
    await holder.pull(home, "3", "2")

    shell(data, "head -c 1M /dev/urandom > file")
    await home.take("4")
    await holder.pull(home, "4", "3")
    assert client_addresses(first) == []


async def test_a_large_snapshot_gets_a_new_connection(home: StoreHost, holder: StoreHost) -> None:
    """The kernel remembers a kept connection's shortest round trip. After a route change, that would slow the copy."""
    data = await home.create_live()
    await home.take("1")
    shell(data, "head -c 1M /dev/urandom > file")
    await home.take("2")
    await holder.ask(first := await home.offer("1"))
    (kept,) = client_addresses(first)
    await holder.ask(await home.offer("2", "1", size_bytes=2**20))
    assert client_addresses(first) == [kept]


async def test_a_snapshot_is_not_sent_directly_while_a_backup_reads_it(home: StoreHost, holder: StoreHost) -> None:
    data = await home.create_live()
    await home.take("1")
    await holder.pull(home, "1")
    shell(data, "head -c 64K /dev/urandom > file")
    await home.take("2")
    with reading(path := home.directory.snapshot("2")):
        await holder.pull(home, "2", "1")
    assert cached_bytes(path / DATA / "file") == 0
    assert (holder.directory.snapshot("2") / DATA / "file").read_bytes() == (data / "file").read_bytes()


async def test_an_increment_that_is_larger_than_expected_arrives_too(
    home: StoreHost, holder: StoreHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gary.daemon.replication.snapshot_host.SMALL_BYTES_MAX", 2**40)
    data = await home.create_live()
    await home.take("1")
    await holder.pull(home, "1")
    shell(data, "head -c 20M /dev/urandom > file")
    await home.take("2")
    await holder.pull(home, "2", "1")
    shell(data, f"cmp file {holder.directory.snapshot('2') / DATA / 'file'}")


def cached_bytes(path: Path) -> int:
    return int(subprocess.check_output(["fincore", "--bytes", "--noheadings", "--output=RES", path]))


async def test_scattered_changes_are_read_ahead_and_arrive_intact(home: StoreHost, holder: StoreHost) -> None:
    data, rng, page = await home.create_live(), random.Random(1), 8192
    (data / "base").mkdir()
    (table := data / "base" / "table").write_bytes(rng.randbytes(1000 * page))
    await home.take("1")
    await holder.pull(home, "1")
    with table.open("r+b") as file:
        for number in rng.sample(range(0, 1000, 2), 100):
            os.pwrite(file.fileno(), rng.randbytes(page), number * page)
    await home.take("2")

    with copy_for_sending(home.directory.snapshot("2")) as path:
        read_changes_ahead(path, home.directory.snapshot("1"))
        wait_until(lambda: cached_bytes(path / DATA / "base" / "table") == 100 * page, 10.0, "the changes are cached")
    await holder.pull(home, "2", "1")
    assert (holder.directory.snapshot("2") / DATA / "base" / "table").read_bytes() == table.read_bytes()


async def test_a_ticket_is_for_one_snapshot_and_a_wrong_parent_changes_nothing(
    home: StoreHost, holder: StoreHost
) -> None:
    for host in (home, holder):
        await host.create_live()
        await host.take("1")
    await home.take("2")
    assert "does not grant access" in await holder.refusal(replace(await home.offer("1"), name="2"))
    assert "cannot receive" in await holder.refusal(await home.offer("2", "1"))
    assert leftovers(holder) == ["1"]
    await holder.pull(home, "2")


async def test_a_snapshot_that_is_being_sent_stays(home: StoreHost) -> None:
    shell(await home.create_live(), "head -c 2M /dev/zero > file")
    await home.take("1")
    with sending(home.directory.snapshot("1")):
        assert (await home.ask(DeleteSnapshots(STORE, ("1",)))).snapshots
    assert not (await home.ask(DeleteSnapshots(STORE, ("1",)))).snapshots


@pytest.mark.parametrize("parent", ["", "a"])
async def test_holders_that_pull_at_once_get_exact_copies(
    home: StoreHost, holder: StoreHost, third: StoreHost, parent: str
) -> None:
    data = await home.create_live()
    await home.take("a")
    await asyncio.gather(holder.pull(home, "a"), third.pull(home, "a"))
    for name in map(str, range(10)):
        # Like InnoDB: small direct writes, which make many extents and leave nothing in the page cache.
        shell(data, "tr -c x x < /dev/zero | dd of=file bs=16k count=1000 iflag=fullblock oflag=direct status=none")
        await home.take(name)
        await asyncio.gather(holder.pull(home, name, parent), third.pull(home, name, parent))
        for each in (holder, third):
            assert not (each.directory.snapshot(name) / DATA / "file").read_bytes().count(0)
            await each.ask(DeleteSnapshots(STORE, (name,)))
        await home.ask(DeleteSnapshots(STORE, (name,)))


async def test_a_copy_for_sending_is_deleted_afterwards_even_if_its_worker_was_killed(home: StoreHost) -> None:
    await home.create_live()
    await home.take("1")
    before = set(home.directory.path.iterdir())
    with copy_for_sending(home.directory.snapshot("1")) as path:
        left_over = path.parent.with_name(f"{path.parent.name}0")
        btrfs.create(left_over)
        btrfs.snapshot(path, left_over / "1", is_read_only=True)
        await home.ask(DeleteSnapshots(STORE, ("1",)))
        assert (path.exists(), left_over.exists()) == (True, False)
    assert set(home.directory.path.iterdir()) == before


@contextmanager
def sending(path: Path) -> Iterator[None]:
    with subprocess.Popen(["btrfs", "-q", "send", path], stdout=subprocess.PIPE) as sender:
        assert sender.stdout is not None
        sender.stdout.read(1)
        yield


def command(number: int, *attributes: tuple[int, bytes]) -> bytes:
    """Encode a command of a send stream, with its CRC-32C."""
    body = b"".join(struct.pack("<HH", kind, len(value)) + value for kind, value in attributes)
    checksum = 0
    for byte in struct.pack("<IHI", len(body), number, 0) + body:
        checksum ^= byte
        for _ in range(8):
            checksum = checksum >> 1 ^ 0x82F63B78 * (checksum & 1)
    return struct.pack("<IHI", len(body), number, checksum) + body


def u64(kind: int, number: int) -> tuple[int, bytes]:
    return kind, struct.pack("<Q", number)


INODE = u64(3, 300)


def file(path: bytes, contents: bytes) -> bytes:
    return command(3, (15, path), INODE) + command(15, (15, path), u64(18, 0), (19, contents))


def stream(*commands: bytes, name: bytes = b"2") -> bytes:
    start = command(1, (15, name), (1, b"u" * 16), u64(2, 1))
    return b"btrfs-stream\0" + struct.pack("<I", 1) + start + b"".join(commands) + command(21)


def record(name: str) -> bytes:
    return file(b"snapshot.json", json.dumps(asdict(SnapshotRecord(name))).encode())


VALID = command(4, (15, b"data"), INODE) + record("2")


async def pull_from(script: str, home: StoreHost, tmp_path: Path) -> PullSnapshot:
    """Offer snapshot 2 from a source whose ``btrfs send`` is the shell ``script``."""
    (tmp_path / "btrfs").write_text(f"#!/bin/sh\nPATH=/usr/bin:/bin\n{script}\n")
    (tmp_path / "btrfs").chmod(0o755)
    return await home.offer("2")


@pytest.fixture
async def faulty(home: StoreHost, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> StoreHost:
    """A source with snapshot 2, whose worker runs the program that ``pull_from`` writes."""
    await home.create_live()
    await home.take("2")
    with monkeypatch.context() as patch:
        patch.setenv("PATH", str(tmp_path), prepend=":")
        await home.offer("2")
    return home


async def test_a_stream_can_only_create_the_named_snapshot(
    faulty: StoreHost, holder: StoreHost, tmp_path: Path
) -> None:
    data = await holder.create_live()
    (data / "secret").write_bytes(b"s" * 4096)
    await holder.take("1")
    own = btrfs.subvolume(holder.directory.snapshot("1"))
    assert own is not None

    def clone(path: bytes) -> bytes:
        source = ((20, own.received_uuid), u64(21, 1), (22, path), u64(23, 0), u64(24, 4096))
        return command(3, (15, b"data/x"), INODE) + command(16, (15, b"data/x"), u64(18, 0), *source)

    device = command(5, (15, b"null"), INODE, u64(5, stat.S_IFCHR), u64(8, os.makedev(1, 3)))
    refused = {
        "truncated": stream(VALID)[:-15],
        "damaged": stream(VALID).replace(b"data", b"date"),
        "another name": stream(VALID, name=b"3"),
        "another record": stream(command(4, (15, b"data"), INODE), record("3")),
        "two snapshots": stream(VALID) + stream(VALID, name=b"3"),
        "nested subvolume": stream(VALID, command(1, (15, b"2/data/inner"), (1, b"v" * 16), u64(2, 1))),
        "data is a link": stream(command(8, (15, b"data"), INODE, (17, b"/etc")), record("2")),
        "writes outside": stream(VALID, file(b"../../../live/data/planted", b"x")),
        "renames a snapshot": stream(VALID, command(9, (15, b"../../1"), (16, b"../../5"))),
        "reads outside": stream(VALID, clone(b"../../live/data/secret")),
        "opens a device": stream(VALID, device, command(15, (15, b"null"), u64(18, 0), (19, b"x"))),
    }
    for fault, contents in refused.items():
        (tmp_path / "stream").write_bytes(contents)
        answer = await holder.io.answer(await pull_from(f"cat {tmp_path}/stream", faulty, tmp_path))
        assert isinstance(answer, IoFailure), fault
        assert leftovers(holder) == ["1"], fault
    assert [path.name for path in data.iterdir()] == ["secret"]

    (tmp_path / "stream").write_bytes(stream(VALID, clone(b"data/secret"), device))
    failing = await pull_from(f"cat {tmp_path}/stream; echo bad block >&2; exit 1", faulty, tmp_path)
    assert "cannot send snapshot 2: bad block" in await holder.refusal(failing)
    await holder.ask(await pull_from(f"cat {tmp_path}/stream", faulty, tmp_path))


@pytest.mark.usefixtures("small_images")
@pytest.mark.parametrize("is_stopped_in_time", [True, False])
async def test_a_pull_makes_room_for_its_size_and_fails_cleanly_without_room(
    home: StoreHost, holder: StoreHost, monkeypatch: pytest.MonkeyPatch, is_stopped_in_time: bool
) -> None:
    if not is_stopped_in_time:
        monkeypatch.setattr(ImageDisk, "reserve_bytes", 0)
    data = await home.create_live()
    home.directory.disk.make_room(300 * MB)
    shell(data, "head -c 300M /dev/urandom > file")
    taken = await home.take("1")
    with monkeypatch.context() as patch:
        patch.setattr("gary.daemon.replication.snapshot_host._GROW_S", 600.0)
        assert "the disk is full" in await holder.refusal(await home.offer("1"))
        assert await holder.names() == []
        await holder.ask(await home.offer("1", size_bytes=taken.size_bytes))


async def test_a_pull_waits_for_a_slow_source_but_not_for_a_silent_one(
    faulty: StoreHost, holder: StoreHost, tmp_path: Path
) -> None:
    silent = await pull_from("kill -STOP $PPID; sleep 8; kill -CONT $PPID", faulty, tmp_path)
    assert await holder.ask(silent) == Interruption("the transfer connection timed out")
    (tmp_path / "stream").write_bytes(stream(VALID))
    await holder.ask(await pull_from(f"sleep 6; cat {tmp_path}/stream", faulty, tmp_path))
