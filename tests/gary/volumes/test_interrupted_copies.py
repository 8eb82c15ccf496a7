"""Snapshots and moves continue after a lost connection, with real workers, btrfs and rsync."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import replace
from pathlib import Path

import pytest

from gary.core.io.data_requests import CopyData
from gary.core.io.snapshot_requests import PullSnapshot, RemoveStore
from gary.daemon.replication import snapshot_host
from gary.transfer.base import Interruption, Source
from gary.transfer.ipc import Admit, SnapshotOffer
from gary.transfer.protocol import READ_TIMEOUT_S
from gary.volumes.replication.store_directory import DATA
from tests.gary.transfer import workers
from tests.gary.volumes.hosts import COPY, VOLUME, Host, described, shell
from tests.gary.volumes.replication.stores import STORE, StoreHost
from tests.gary.volumes.test_copying import prepared, until

pytestmark = pytest.mark.long

MB = 10**6


@asynccontextmanager
async def cut_after(source: Source, size_bytes: int) -> AsyncIterator[Source]:
    """Yield a way to ``source`` that resets each connection after it has passed on ``size_bytes``."""

    async def pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, left: int) -> None:
        with closing(writer), suppress(ConnectionError):
            while left and (data := await reader.read(min(left, 2**16))):
                left -= len(data)
                writer.write(data)
                await writer.drain()

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        from_source, to_source = await asyncio.open_connection(source.host, source.ticket.port)
        await asyncio.gather(pump(reader, to_source, 2**40), pump(from_source, writer, size_bytes))

    async with await asyncio.start_server(relay, "127.0.0.1", 0) as server:
        yield replace(source, ticket=replace(source.ticket, port=server.sockets[0].getsockname()[1]))


async def interrupt(holder: StoreHost, pull: PullSnapshot, size_bytes: int = 4 * MB) -> int:
    await holder.open()
    async with cut_after(pull.source, size_bytes) as source:
        result = await holder.ask(replace(pull, source=source))
    assert isinstance(result, Interruption)
    assert result.received_bytes
    return result.received_bytes


async def with_snapshot(home: StoreHost, size_bytes: int = 12 * MB) -> Path:
    data = await home.create_live()
    (data / "table").write_bytes(random.Random(1).randbytes(size_bytes))
    await home.take("1")
    return data


@pytest.mark.parametrize("parent", ["", "0"])
async def test_a_snapshot_continues_after_resets_and_a_restart_of_its_source(
    home: StoreHost, holder: StoreHost, parent: str
) -> None:
    data = await home.create_live()
    await home.take("0")
    await holder.pull(home, "0")
    (data / "table").write_bytes(random.Random(1).randbytes(12 * MB))
    shell(data, "cp --reflink table twin; truncate -s 9M sparse; for n in $(seq 200); do seq $n > $n; done")
    await home.take("1")
    expected = described(data)

    first = await interrupt(holder, await home.offer("1", parent))
    assert await holder.names() == ["0"]
    shell(data, "echo later > table")
    await home.take("2")
    await home.restart()
    await home.open()
    second = await interrupt(holder, await home.offer("1", parent))
    assert second > first + 2 * MB
    before = holder.content.counters["snapshot_received_bytes"]
    total = await holder.pull(home, "1", parent)
    assert holder.content.counters["snapshot_received_bytes"] - before == total - second
    assert described(holder.directory.snapshot("1") / DATA) == expected


async def test_a_connection_that_has_ended_between_two_snapshots_is_replaced(
    home: StoreHost, holder: StoreHost, tmp_path: Path
) -> None:
    await with_snapshot(home, 1)
    await home.take("2")
    tls, worker = workers.credentials(), workers.Host(tmp_path / "worker")
    try:
        for name in "12":
            key = f"{STORE.deployment}/{STORE.group}/{name}/"
            offer = SnapshotOffer(key, home.directory.snapshot(name), None)
            ticket = worker.server.admit(Admit(STORE.deployment, (), False, tls.certificate, tls.key, data=offer))
            await holder.ask(replace(await home.offer(name), source=Source("home", "127.0.0.1", ticket)))
            worker.server.expire(time.monotonic() + READ_TIMEOUT_S + 1)
    finally:
        worker.server.revoke(STORE.deployment, "")
    assert await holder.names() == ["1", "2"]


async def test_a_stream_that_differs_is_not_continued(home: StoreHost, holder: StoreHost, third: StoreHost) -> None:
    await with_snapshot(home)
    other = await with_snapshot(third, 13 * MB)
    await interrupt(holder, await home.offer("1"))
    assert "differs from the part that was received" in await holder.refusal(await third.offer("1"))
    await holder.pull(third, "1")
    assert described(holder.directory.snapshot("1") / DATA) == described(other)


async def test_an_interrupted_snapshot_gives_way_to_a_removal_and_to_another_one(
    home: StoreHost, holder: StoreHost
) -> None:
    await with_snapshot(home)
    await interrupt(holder, await home.offer("1"))
    await holder.ask(RemoveStore(STORE))
    assert not holder.directory.disk.directory.exists()
    await interrupt(holder, await home.offer("1"))
    await home.take("2")
    await holder.pull(home, "2")
    assert await holder.names() == ["2"]
    assert not any(holder.directory.incoming.iterdir())


async def test_an_interrupted_snapshot_expires(
    home: StoreHost, holder: StoreHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_host, "RESUME_S_MAX", 0.1)
    await with_snapshot(home)
    await interrupt(holder, await home.offer("1"))
    await until(lambda: not holder.directory.incoming.exists())
    await holder.pull(home, "1")


async def test_a_move_continues_within_a_file_after_a_reset_and_a_restart(source: Host, target: Host) -> None:
    volume = source.create_volume(VOLUME.name)
    (volume / "table").write_bytes(random.Random(1).randbytes(40 * MB))
    data = await prepared(source, target)
    async with cut_after(await source.offer(data, is_final=False), 30 * MB) as cut:
        assert isinstance(await target.ask(CopyData(COPY, cut, False)), Interruption)
    await target.restart()
    await prepared(source, target)
    await target.pull(source, data, is_final=False)
    assert target.content.counters["data_received_bytes"] < 30 * MB
    await target.pull(source, data, is_final=True)
    await target.switch()
    assert described(target.docker.path(VOLUME.name)) == described(volume)
