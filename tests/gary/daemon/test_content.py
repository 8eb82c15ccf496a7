"""The daemon's answers about content, with couriers that are processes, and the tunnel to them."""

from __future__ import annotations

import asyncio
import io
import os
import signal
import socket
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from gary.api.server import Api
from gary.config import AgentConfig, ControlSocket, content_ports
from gary.core.content.io_requests import Fetch, Find, IssueTicket, Keep, Presence, Pull
from gary.core.io_requests import IoFailure
from gary.daemon.content import HostContent
from gary.errors import CommandError
from gary.runtime.images import ImageRuntime
from gary.spec import Origin
from gary.transfer.base import Source, Ticket
from gary.transfer.upload import open_tunnel, upload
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
    ticket = await content.answer(IssueTicket(APP, (BLOB,), to_upload))
    assert isinstance(ticket, Ticket)
    return ticket


def engine_with_all() -> Any:
    return AsyncMock(ImageRuntime, engine_url="", has_image=AsyncMock(return_value=True))


def children() -> set[int]:
    return {int(pid) for pid in Path("/proc/thread-self/children").read_text().split()}


async def test_a_blob_is_uploaded_through_an_agent_fetched_and_kept_until_nobody_needs_it(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with node(tmp_path / "1") as first, node(tmp_path / "2") as second, api() as path:
        ticket = await ticket_of(first, to_upload=True)
        sock = await asyncio.to_thread(open_tunnel, path, "member", ticket)
        await asyncio.to_thread(upload, sock, ticket, BLOB, io.BytesIO(DATA), Mock())
        await first.answer(Keep({APP: ()}))  # The deploy that names it is yet to come.
        assert await second.answer(Fetch(APP, BLOB, (Source("first", "127.0.0.1", await ticket_of(first)),))) is None
        assert second.counters["received_bytes"] == len(DATA)
        assert await second.answer(Find(OTHER, BLOB)) == Presence()
        for needed, presence in (((BLOB,), STORED), (None, STORED), ((), Presence())):
            await second.answer(Keep({APP: needed}))
            assert await second.answer(Find(APP, BLOB)) == presence
        await first.answer(Keep({}))
        assert not list((tmp_path / "1/content").iterdir())
    assert not [record for record in caplog.records if record.levelname == "ERROR"]


async def test_a_tunnel_leads_to_couriers_of_live_nodes_alone() -> None:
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


async def test_a_courier_that_dies_fails_its_fetch_and_the_next_goes_on_and_ends_when_idle(tmp_path: Path) -> None:
    first, before = Host(tmp_path / "1"), children()
    question = Fetch(APP, BLOB, (first.source(BLOB),))
    async with node(tmp_path / "2") as second, asyncio.timeout(120):
        with first.halfway(DATA):
            fetch = asyncio.create_task(second.answer(question))
            while await second.answer(Find(APP, BLOB)) != Presence(stored_bytes=len(DATA) // 2):
                await asyncio.wait({fetch}, timeout=0.01)
            (worker,) = children() - before
            os.kill(worker, signal.SIGKILL)
            assert isinstance(await fetch, IoFailure)
        first.holding(DATA)
        assert await second.answer(question) is None
        assert first.counters["sent_bytes"] == len(DATA)
        await asyncio.to_thread(until, lambda: not second.gauges()["couriers"])
    first.server.keep(())
    assert children() <= before


async def test_where_nothing_was_brought_nothing_is_written_started_or_removed(tmp_path: Path) -> None:
    engine = engine_with_all()
    async with node(tmp_path / "1", engine) as content:
        assert await content.answer(Find(APP, Built(b"").image)) == Presence(is_loaded=True)
        await content.answer(Keep({}))
        assert not any(content.counters.values())
    assert not list((tmp_path / "1").iterdir())
    engine.keep_images.assert_not_called()


async def test_the_engine_loses_no_image_while_a_need_is_unknown_or_a_deploy_is_to_name_it(tmp_path: Path) -> None:
    engine, image = engine_with_all(), Built(b"").image
    async with node(tmp_path, engine) as content:
        await content.answer(Pull(APP, image))
        await content.answer(Keep({APP: (), OTHER: None}))
        engine.keep_images.assert_not_called()
        await content.answer(Keep({APP: ()}))
        engine.keep_images.assert_called_with([image])
    async with node(tmp_path, engine) as restarted:
        await restarted.answer(Keep({}))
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
async def test_the_store_lets_go_of_a_loaded_image_if_that_is_public_or_room_is_short(
    tmp_path: Path, origin: Origin, free_mb: int, is_loaded: bool, stays: bool
) -> None:
    built, engine = Built(b"", origin=origin), engine_with_all()
    engine.has_image.return_value = is_loaded
    host = Host(tmp_path / "content").holding(*built.blobs.values())
    async with node(tmp_path, engine, disk_free_mb=free_mb) as content:
        await content.answer(Keep({APP: (built.image,)}))
        assert not content.counters["couriers_started"]
    assert len(host.files()) == (2 if stays else 0)


async def test_a_port_that_is_taken_is_an_error_only_if_it_was_asked_for(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as neighbour:
        port = neighbour.getsockname()[1]
        async with node(tmp_path, content_port=port) as content:
            assert f"cannot listen on TCP port {port}" in str(await content.answer(IssueTicket(APP, (BLOB,))))
        async with node(tmp_path, bind=f"127.0.0.1:{port - 2}", advertise="node.invalid:1") as content:
            assert (await ticket_of(content)).port != port


@pytest.mark.parametrize(
    ("bind", "ports"), [("0.0.0.0:7946", (7948, 0)), ("127.0.0.1:7946", (0,)), ("[::]:65534", (0,))]
)
def test_the_port_follows_those_of_gossip_but_not_on_loopback(bind: str, ports: tuple[int, ...]) -> None:
    assert content_ports(AgentConfig(Path(), bind=bind)) == ports
