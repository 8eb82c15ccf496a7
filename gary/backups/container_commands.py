"""Run a dump, load or check command in a container, like ``docker exec``, and stream its standard output or input."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from typing import Final

from gary.docker_client.client import EngineError
from gary.docker_client.containers import Attachment, ContainerApi, Exec
from gary.docker_client.dialing import tls_context
from gary.docker_client.frames import STDOUT
from gary.docker_client.threads import EngineThreads
from gary.runtime.redaction import Confidential
from gary.volumes.errors import DataError

_CHUNK_BYTES: Final = 1 << 20
_ERROR_BYTES_MAX: Final = 1 << 14
_MESSAGE_CHARACTERS_MAX: Final = 300
_CHECK_BYTES_MAX: Final = 4096
_EXIT_TIMEOUT_S: Final = 30.0


class ContainerCommand:
    """A command in a running container of the engine at ``url``. Methods raise ``DataError`` unless it succeeds.

    Errors show neither the ``confidential`` values, nor the arguments unless the command ``is_public``.
    """

    def __init__(
        self,
        url: str,
        container: str,
        command: Sequence[str],
        confidential: Sequence[str] = (),
        *,
        is_public: bool = False,
    ) -> None:
        self._url = url
        self._container = container
        self._command = command
        self._confidential = Confidential.of([] if is_public else [command], confidential)
        self._errors = b""
        self._first_output = b""
        self._output_bytes = 0

    async def dump(self, sink: asyncio.StreamWriter) -> None:
        """Write the command's standard output to ``sink``. Errors of ``sink`` are raised unchanged."""
        await self._run(None, sink)
        if not self._output_bytes:
            raise DataError("the command printed nothing")

    async def load(self, source: asyncio.StreamReader) -> None:
        """Write ``source`` to the command's standard input."""
        attachment = await self._run(source, None)
        if attachment.has_unread_input or await source.read(1):
            raise DataError("the command exited before it had read the whole dump")

    async def check(self) -> str:
        """Return the start of the command's standard output."""
        await self._run(None, None)
        return self._first_output[:_CHECK_BYTES_MAX].decode(errors="replace")

    async def output(self) -> str:
        """Return all of the command's standard output, which must be short."""
        await self._run(None, None)
        if self._output_bytes > len(self._first_output):
            raise DataError("the command printed too much")
        return self._first_output.decode(errors="replace")

    async def _run(self, source: asyncio.StreamReader | None, sink: asyncio.StreamWriter | None) -> Attachment:
        """Run the command, check its exit code, and return its closed streams."""
        if tls_context(self._url) is not None:  # TLS cannot signal the end of the input.
            raise DataError("dump, load and check commands need a container engine without TLS")
        self._errors, self._output_bytes = b"", 0
        engine = ContainerApi(self._url, self._container)
        threads = EngineThreads(engine, 2)  # One for the input and one for the output.
        streams = {"AttachStdin": source is not None, "AttachStdout": True, "AttachStderr": True}
        with ExitStack() as stack:
            try:
                command = await threads.run(Exec, engine, {"Cmd": list(self._command), **streams})
                attachment: Attachment = await threads.run(stack.enter_context, command.start())
                feeding = asyncio.create_task(_feed(threads, attachment, source))
                try:
                    output = attachment.output()
                    while data := await threads.run(self._read, output):
                        self._first_output = self._first_output or bytes(data)
                        self._output_bytes += len(data)
                        if sink is not None:
                            sink.write(data)
                            await sink.drain()
                finally:
                    attachment.socket.shut_down()
                    feeding.cancel()
                    await asyncio.wait({feeding})
                code = await threads.run(command.exit_code, _EXIT_TIMEOUT_S)
            except EngineError as error:
                cause = self._confidential.removed_from(str(error))
                raise DataError(f"cannot run the command: {cause}") from error
            finally:
                await threads.join()
        if code is None:
            raise DataError("the command's output ended, but the command did not")
        if code:
            raise self._failure(f"the command exited with code {code}")
        return attachment

    def _read(self, output: Iterator[tuple[int, bytes]]) -> bytearray:
        """Return a chunk of standard output, which is empty at its end. Keep the end of standard error."""
        chunk = bytearray()
        try:
            for stream, data in output:
                if stream == STDOUT:
                    chunk += data
                else:
                    self._errors = (self._errors + data)[-_ERROR_BYTES_MAX:]
                if len(chunk) >= _CHUNK_BYTES:  # Waking the event loop for each small piece would slow a dump down.
                    break
        except EngineError as error:
            raise self._failure("the command's output was cut off") from error
        return chunk

    def _failure(self, message: str) -> DataError:
        errors = self._confidential.removed_from(self._errors.decode(errors="replace"))
        said = " ".join(errors.split())[-_MESSAGE_CHARACTERS_MAX:]
        return DataError(f"{message}: {said}" if said else message)


async def _feed(threads: EngineThreads, attachment: Attachment, source: asyncio.StreamReader | None) -> None:
    if source is not None:
        with suppress(OSError):  # The command has exited.
            while data := await source.read(_CHUNK_BYTES):
                await threads.run(attachment.socket.send, data)
            attachment.end_input()
