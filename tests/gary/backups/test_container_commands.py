"""A dump or load counts only if its command ran to the end and succeeded. The engine is a small imitation."""

from __future__ import annotations

import asyncio
import json
import socketserver
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socket import MSG_PEEK

import pytest

from gary.backups.container_commands import ContainerCommand
from gary.core.backups.dumps import confidential_values
from gary.core.deployments.documents.state import State
from gary.model.identity import Generation
from gary.spec import Service, Spec
from gary.spec.files import File, FileKind, Payload
from gary.volumes.errors import DataError

SECRET = File(FileKind.SECRET, "key", "/run/secrets/key", payload=Payload.of(b"Secret2\n"))
SPECS = {Generation("", 0, "0"): Spec("shop", (Service("db", environment=(("P", "Variable1"),), files=(SECRET,)),))}


def frame(stream: int, data: bytes) -> bytes:
    return bytes([stream, 0, 0, 0]) + len(data).to_bytes(4) + data


class Sink(bytearray):
    write = bytearray.extend

    async def drain(self) -> None:
        pass


@asynccontextmanager
async def command(output: bytes, code: int, received: Sink | None = None) -> AsyncIterator[ContainerCommand]:
    """Yield a command that reads its input into ``received``, if that is given, prints ``output`` and exits."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        if "POST" in head:
            await reader.readexactly(int(head.split()[-1]))
        if "/start" in head:
            writer.write(b"HTTP/1.1 101 UPGRADED\r\n\r\n")
            if received is not None:
                received.write(await reader.read())
            writer.write(output)
        else:
            body = json.dumps({"Id": "1", "ExitCode": code}).encode()
            writer.write(b"HTTP/1.0 200 OK\r\nApi-Version: 1.41\r\n\r\n" + body)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        url = f"tcp://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        yield ContainerCommand(url, "db", ("tool", "-phunter2"), confidential_values(State(specs=SPECS), "db/1"))


def source(data: bytes) -> asyncio.StreamReader:
    reader = asyncio.StreamReader()
    reader.feed_data(data)
    reader.feed_eof()
    return reader


async def test_a_dump_is_the_standard_output_alone() -> None:
    sink = Sink()
    async with command(frame(1, b"one") + frame(2, b"notice") + frame(1, b"two"), 0) as dump:
        await dump.dump(sink)
    assert sink == b"onetwo"


@pytest.mark.parametrize(
    ("output", "code", "reason"),
    [
        (frame(1, b"half") + frame(2, b"connection lost\n"), 2, "exited with code 2: connection lost"),
        (frame(1, b"half a dump")[:-3], 0, "cut off"),
        (frame(2, b"unknown option -phunter2"), 2, r"unknown option \*\*\*$"),
        (frame(2, b"+ tool Variable1 --key=Secret2"), 2, r"tool \*\*\* --key=\*\*\*$"),
        (frame(2, b"usage"), 0, "printed nothing"),
    ],
)
async def test_a_failed_truncated_or_empty_dump_is_an_error(output: bytes, code: int, reason: str) -> None:
    async with command(output, code) as dump:
        with pytest.raises(DataError, match=reason):
            await dump.dump(Sink())


async def test_a_load_gets_the_whole_dump_and_its_end() -> None:
    received = Sink()
    async with command(frame(1, b"COPY 1"), 0, received) as load:
        await load.load(source(b"rows" * 100_000))
    assert received == b"rows" * 100_000


async def test_a_load_that_fails_or_exits_early_is_an_error() -> None:
    async with command(frame(2, b"syntax error"), 3, Sink()) as load:
        with pytest.raises(DataError, match="code 3: syntax error"):
            await load.load(source(b"rows"))
    async with command(b"", 0) as load:
        with pytest.raises(DataError, match=r"before it had read the whole dump|cut off"):
            await load.load(source(b"rows" * 10_000_000))


async def test_a_load_that_leaves_a_small_dump_unread_in_the_socket_is_an_error(tmp_path: Path) -> None:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.wfile.write(b'HTTP/1.0 200 OK\r\nApi-Version: 1.41\r\n\r\n{"Id": "1", "ExitCode": 0}')

        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            if self.path.endswith("/start"):
                self.wfile.write(b"HTTP/1.1 101 UPGRADED\r\n\r\n")
                self.connection.recv(1, MSG_PEEK)
            else:
                self.do_GET()

    class Server(socketserver.UnixStreamServer):
        shutdown_request = socketserver.TCPServer.close_request  # A shutdown would hide the reset.

    with Server(str(tmp_path / "sock"), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            with pytest.raises(DataError, match="before it had read the whole dump"):
                await ContainerCommand(f"unix://{tmp_path}/sock", "db", ("tool",)).load(source(b"rows"))
        finally:
            server.shutdown()
