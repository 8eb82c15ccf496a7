"""Tests of how the daemon stores and transfers images and blobs, with real transfer workers and the upload tunnel."""

from __future__ import annotations

import asyncio
import io
import os
import signal
import socket
import tempfile
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, closing
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from gary.api.connections import Limits
from gary.api.server import Api
from gary.config import AgentConfig, ControlSocket, content_ports
from gary.core.images.io_requests import Fetch, Find, IssueTicket, Keep, Presence, Pull, RevokeTickets
from gary.core.io.io_requests import IoFailure
from gary.daemon.images.content import HostContent
from gary.model.errors import CommandError
from gary.runtime.images import ImageHolder, ImageRuntime
from gary.spec import Origin
from gary.transfer.base import Blob, Source, Ticket
from gary.transfer.images.blob_store import digest_of
from gary.transfer.images.upload import upload
from gary.transfer.protocol import GREETING
from gary.transfer.tunnel import open_tunnel
from tests.gary.transfer.workers import APP, BLOB, DATA, OTHER, Built, Host, credentials, until

STORED = Presence(is_stored=True, stored_bytes=len(DATA))


@asynccontextmanager
async def node(state_dir: Path, engine: Any = None, **settings: Any) -> AsyncIterator[HostContent]:
    await asyncio.to_thread(state_dir.mkdir, exist_ok=True)
    config = replace(AgentConfig(state_dir, bind="127.0.0.1:1", disk_free_mb=0), **settings)
    content = HostContent(config, {"docker": engine} if engine else {}, credentials())
    try:
        yield content
    finally:
        await content.close()


@asynccontextmanager
async def api() -> AsyncIterator[Path]:
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "agent.sock")
        served = Api(Mock(), ControlSocket(path), host_of={"member": "127.0.0.1"}.get)
        await served.start()
        try:
            yield path
        finally:
            await served.close()


async def ticket_of(content: HostContent, *, to_upload: bool = False) -> Ticket:
    ticket = await content.issue_ticket(IssueTicket(APP, (BLOB,), to_upload))
    assert isinstance(ticket, Ticket)
    return ticket


def engine_with_all_images() -> Any:
    return AsyncMock(ImageRuntime, engine_url="", has_image=AsyncMock(return_value=True))


def children() -> set[int]:
    return {int(pid) for pid in Path("/proc/thread-self/children").read_text().split()}


async def test_a_blob_is_uploaded_through_an_agent_fetched_and_kept_until_it_is_unused(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with node(tmp_path / "1") as first, node(tmp_path / "2") as second, api() as path:
        ticket = await ticket_of(first, to_upload=True)
        sock = await asyncio.to_thread(open_tunnel, path, "member", ticket)
        await asyncio.to_thread(upload, sock, ticket, BLOB, io.BytesIO(DATA), Mock())
        await first.keep(Keep({APP: ()}))  # The deploy that refers to the blob has not arrived yet.
        assert await second.fetch(Fetch(APP, BLOB, (Source("first", "127.0.0.1", await ticket_of(first)),))) is None
        assert second.counters["received_bytes"] == len(DATA)
        assert await second.find(Find(OTHER, BLOB)) == Presence()
        for needed, presence in (((BLOB,), STORED), (None, STORED), ((), Presence())):
            await second.keep(Keep({APP: needed}))
            assert await second.find(Find(APP, BLOB)) == presence
        await first.keep(Keep({}))
        assert not list((tmp_path / "1/content").iterdir())
    assert not [record for record in caplog.records if record.levelname == "ERROR"]


async def test_an_earlier_upload_shrinks_in_the_background_and_still_counts_as_stored(tmp_path: Path) -> None:
    store, newer = Host(tmp_path / "content").holding(DATA, DATA + b"x").store, DATA + b"x"
    async with node(tmp_path) as content:
        await content.keep(Keep({APP: (Blob(digest_of(newer), len(newer)), BLOB)}, earlier={APP: frozenset({BLOB})}))
        await asyncio.to_thread(until, lambda: not store.path(APP, BLOB.digest).exists())
        assert await content.find(Find(APP, BLOB)) == STORED


@pytest.mark.long
async def test_a_revoked_ticket_is_refused_by_the_worker_process(tmp_path: Path) -> None:
    Host(tmp_path / "content").holding(DATA)
    async with node(tmp_path) as first, node(tmp_path / "2") as second:
        kept, revoked = await ticket_of(first), await first.issue_ticket(IssueTicket(APP, (BLOB,), owner="expelled"))
        assert isinstance(revoked, Ticket)
        await first.revoke_tickets(RevokeTickets(APP, "expelled"))
        assert "ticket is unknown" in str(await second.fetch(Fetch(APP, BLOB, (Source("1", "127.0.0.1", revoked),))))
        assert await second.fetch(Fetch(APP, BLOB, (Source("1", "127.0.0.1", kept),))) is None


async def test_a_tunnel_only_reaches_live_transfer_workers() -> None:
    def greet(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"220 another program is ready\r\n")
        writer.close()

    async with api() as path, await asyncio.start_server(greet, "127.0.0.1", 0) as other:
        with socket.socket() as unused:
            unused.bind(("127.0.0.1", 0))
            closed = unused.getsockname()[1]
            for name, port, reason in (
                ("stranger", closed, "no live node"),
                ("member", 70000, "invalid port 70000"),
                ("member", closed, f"TCP port {closed} "),
                ("member", other.sockets[0].getsockname()[1], "a program other than Gary"),
            ):
                with pytest.raises(CommandError, match=reason):
                    await asyncio.to_thread(open_tunnel, path, name, Ticket(port, "", ""))


@pytest.mark.long
async def test_tunnels_have_their_own_limit_and_do_not_use_up_the_apis_connections() -> None:
    async def greet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            writer.write(GREETING)
            await reader.read()

    assert Limits().connections_max < Limits().tunnels_max
    async with await asyncio.start_server(greet, "127.0.0.1", 0) as worker, api() as path:
        ticket = Ticket(worker.sockets[0].getsockname()[1], "", "")
        with ExitStack() as tunnels:
            for _ in range(Limits().tunnels_max):
                tunnels.enter_context(await asyncio.to_thread(open_tunnel, path, "member", ticket))
            with pytest.raises(CommandError, match=f"maximum of {Limits().tunnels_max} uploads and streams"):
                await asyncio.to_thread(open_tunnel, path, "member", ticket)


@pytest.mark.long
async def test_a_killed_worker_fails_its_fetch_and_the_next_worker_resumes_and_exits_when_idle(tmp_path: Path) -> None:
    first, before = Host(tmp_path / "1"), children()
    request = Fetch(APP, BLOB, (first.source(BLOB),))
    async with node(tmp_path / "2") as second, asyncio.timeout(120):
        with first.halfway(DATA):
            fetch = asyncio.create_task(second.fetch(request))
            while await second.find(Find(APP, BLOB)) != Presence(stored_bytes=len(DATA) // 2):
                await asyncio.wait({fetch}, timeout=0.01)
            (worker,) = children() - before
            os.kill(worker, signal.SIGKILL)
            assert isinstance(await fetch, IoFailure)
        first.holding(DATA)
        assert await second.fetch(request) is None
        assert first.counters["sent_bytes"] == len(DATA)
        await asyncio.to_thread(until, lambda: not second.gauges()["couriers"])
    first.server.keep(())
    assert children() <= before


async def test_a_node_without_transfers_writes_starts_and_removes_nothing(tmp_path: Path) -> None:
    engine = engine_with_all_images()
    async with node(tmp_path / "1", engine) as content:
        assert await content.find(Find(APP, Built(b"").image)) == Presence(is_loaded=True)
        await content.keep(Keep({}))
        assert not any(content.counters.values())
    assert not list((tmp_path / "1").iterdir())
    engine.keep_images.assert_not_called()


async def test_tags_are_released_only_when_an_image_is_dropped_or_a_cleanup_repeats(tmp_path: Path) -> None:
    engine, first, second = AsyncMock(ImageHolder), Built(b"1").image, Built(b"2").image
    async with node(tmp_path, engine) as content:
        for needed, calls in (
            ({APP: (first,)}, 1),
            ({APP: (first,), OTHER: (first, second)}, 1),
            ({OTHER: (first, second)}, 1),
            ({OTHER: (second,)}, 2),
            ({OTHER: (second,)}, 3),
            ({OTHER: None}, 3),
            ({APP: (second,)}, 4),
        ):
            await content.keep(Keep(needed))
            assert engine.release_images.call_count == calls, needed


async def test_no_image_is_removed_while_needs_are_unknown_or_its_deploy_is_pending(tmp_path: Path) -> None:
    engine, image = engine_with_all_images(), Built(b"").image
    async with node(tmp_path, engine) as content:
        await content.pull(Pull(APP, image))
        await content.keep(Keep({APP: (), OTHER: None}))
        engine.keep_images.assert_not_called()
        await content.keep(Keep({APP: ()}))
        engine.keep_images.assert_called_with([image])
    async with node(tmp_path, engine) as restarted:
        await restarted.keep(Keep({}))
        engine.keep_images.assert_called_with([])


@pytest.mark.parametrize(
    ("origin", "free_mb", "is_loaded", "stays"),
    [
        (Origin.PUBLIC, 0, True, False),
        (Origin.LOCAL, 0, True, True),
        (Origin.LOCAL, 2**40, True, False),
        (Origin.LOCAL, 2**40, False, True),
    ],
)
async def test_the_store_drops_a_loaded_image_if_it_is_public_or_disk_space_is_low(
    tmp_path: Path, origin: Origin, free_mb: int, is_loaded: bool, stays: bool
) -> None:
    built, engine = Built(b"", origin=origin), engine_with_all_images()
    engine.has_image.return_value = is_loaded
    host = Host(tmp_path / "content").holding(*built.blobs.values())
    async with node(tmp_path, engine, disk_free_mb=free_mb) as content:
        await content.keep(Keep({APP: (built.image,)}))
        assert not content.counters["couriers_started"]
    assert len(host.files()) == (2 if stays else 0)


@pytest.mark.long
async def test_a_port_in_use_is_an_error_only_if_it_was_configured(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as neighbour:
        port = neighbour.getsockname()[1]
        async with node(tmp_path, content_port=port) as content:
            assert f"cannot listen on TCP port {port}" in str(await content.issue_ticket(IssueTicket(APP, (BLOB,))))
        async with node(tmp_path, bind=f"127.0.0.1:{port - 2}", advertise="node.invalid:1") as content:
            assert (await ticket_of(content)).port != port


@pytest.mark.parametrize(
    ("bind", "ports"), [("0.0.0.0:7946", (7948, 0)), ("127.0.0.1:7946", (0,)), ("[::]:65534", (0,))]
)
def test_the_content_port_follows_the_gossip_ports_except_on_loopback(bind: str, ports: tuple[int, ...]) -> None:
    assert content_ports(AgentConfig(Path(), bind=bind)) == ports
