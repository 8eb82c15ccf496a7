"""Run a dump or load command in a container, like ``docker exec``, and stream its standard output or input."""

from __future__ import annotations

import asyncio
import json
import ssl
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager, suppress
from typing import Any, Final

from gary.data.errors import DataError
from gary.transfer.engine_socket import dial

_STDOUT: Final = 1
_CHUNK_BYTES: Final = 1 << 18
_MESSAGE_BYTES_MAX: Final = 300
_REQUEST_TIMEOUT_S: Final = 30.0
_POLL_S: Final = 0.1
_EXIT_TIMEOUT_S: Final = 30.0

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class ContainerCommand:
    """A command in a running container of the engine at ``url``. Methods raise ``DataError`` unless it succeeds."""

    def __init__(self, url: str, container: str, command: Sequence[str]) -> None:
        self._url = url
        self._container = container
        self._command = command
        self._errors = b""

    async def dump(self, sink: asyncio.StreamWriter) -> None:
        """Write the command's standard output to ``sink``. Errors of ``sink`` are raised unchanged."""
        size_bytes = 0
        async with self._started(has_input=False) as (reader, _):
            async for data in self._output(reader):
                size_bytes += len(data)
                sink.write(data)
                await sink.drain()
        if not size_bytes:
            raise DataError("the command printed nothing")

    async def load(self, source: asyncio.StreamReader) -> None:
        """Write ``source`` to the command's standard input."""

        async def feed() -> None:
            with suppress(ConnectionError):  # The command has exited.
                while data := await source.read(_CHUNK_BYTES):
                    writer.write(data)
                    await writer.drain()
                writer.write_eof()

        async with self._started(has_input=True) as (reader, writer):
            feeding = asyncio.create_task(feed())
            try:
                async for _ in self._output(reader):
                    pass
            finally:
                feeding.cancel()
                await asyncio.wait({feeding})
        if await source.read(1):
            raise DataError("the command exited before it had read the whole dump")

    @asynccontextmanager
    async def _started(self, *, has_input: bool) -> AsyncIterator[Streams]:
        """Start the command, and check its exit code after the block."""
        body = {"Cmd": list(self._command), "AttachStdin": has_input, "AttachStdout": True, "AttachStderr": True}
        id = (await self._call("POST", f"containers/{self._container}/exec", body)).get("Id")
        upgrade = "HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: tcp"
        async with self._request("POST", f"exec/{id}/start", {"Detach": False, "Tty": False}, upgrade) as streams:
            yield streams
        for _ in range(int(_EXIT_TIMEOUT_S / _POLL_S)):
            state = await self._call("GET", f"exec/{id}/json", None)
            if not state.get("Running") and (code := state.get("ExitCode")) is not None:
                break
            await asyncio.sleep(_POLL_S)
        else:
            raise DataError("the command's output ended, but the command did not")
        if code:
            said = " ".join(self._errors.decode(errors="replace").split())
            raise DataError(f"the command exited with code {code}" + (f": {said}" if said else ""))

    async def _output(self, reader: asyncio.StreamReader) -> AsyncIterator[bytes]:
        """Yield the standard output, and keep the end of standard error. Each frame has a header of 8 bytes."""
        try:
            while first := await reader.read(1):
                size_bytes = int.from_bytes((await reader.readexactly(7))[3:])
                data = await reader.readexactly(size_bytes)
                if first[0] == _STDOUT:
                    yield data
                else:
                    self._errors = (self._errors + data)[-_MESSAGE_BYTES_MAX:]
        except (OSError, asyncio.IncompleteReadError) as error:
            said = " ".join(self._errors.decode(errors="replace").split())
            raise DataError(f"the command's output was cut off{': ' if said else ''}{said}") from error

    async def _call(self, method: str, path: str, body: object) -> dict[str, Any]:
        async with self._request(method, path, body, "HTTP/1.0") as (reader, _):
            try:
                return dict(json.loads(await asyncio.wait_for(reader.read(), _REQUEST_TIMEOUT_S)))
            except (OSError, ValueError, TypeError) as error:
                raise DataError("the container engine sent no valid response") from error

    @asynccontextmanager
    async def _request(self, method: str, path: str, body: object, version: str) -> AsyncIterator[Streams]:
        """Send a request, and yield the connection after the head of a successful response."""
        content = b"" if body is None else json.dumps(body).encode()
        head = f"{method} /{path} {version}\r\nHost: docker\r\nContent-Type: application/json\r\n"
        with ExitStack() as stack:
            try:
                async with asyncio.timeout(_REQUEST_TIMEOUT_S):
                    connection = await asyncio.to_thread(stack.enter_context, dial(self._url))
                    if isinstance(connection, ssl.SSLSocket):  # TLS cannot signal the end of the input.
                        raise DataError("dump and load commands need a container engine without TLS")
                    reader, writer = await asyncio.open_connection(sock=connection.dup(), limit=_CHUNK_BYTES)
                    stack.callback(writer.transport.abort)
                    writer.write(f"{head}Content-Length: {len(content)}\r\n\r\n".encode() + content)
                    status = int((await reader.readuntil(b"\r\n\r\n"))[9:12])
                    if status >= 300:
                        said = (await reader.read(_MESSAGE_BYTES_MAX)).decode(errors="replace").strip()
                        raise DataError(f"the container engine refused the command: {said}")
            except (OSError, ValueError, asyncio.IncompleteReadError) as error:
                raise DataError(f"cannot reach the container engine: {error or 'no response'}") from error
            yield reader, writer
