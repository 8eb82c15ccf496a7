"""The connection to a Docker engine: time limits, raw streams, and what it means when it fails.

A ``DockerError`` that passes through here carries the engine's own words. All else becomes ``EngineUnavailable``.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from typing import Any, Final

import aiodocker
import aiohttp
from aiodocker.exceptions import DockerError

from gary.runtime import docker_api as api
from gary.runtime.errors import EngineUnavailable
from gary.transfer import api_versions
from gary.transfer.engine import EngineError
from gary.transfer.engine_socket import tls_context

NAME: Final = "docker"
CONNECT_S_MAX: Final = 5.0
REQUEST_S_MAX: Final = 30.0
LINE_BYTES_MAX: Final = 1 << 20
"""Of an event or a line of progress; an engine that sends a longer one is not an engine."""
_NO_CONNECTION: Final = 900
"""The status that aiodocker gives an error when there was no answer to have a status."""


class Connection:
    """Made at its first use. ``learn`` is told what the engine says of its version."""

    def __init__(self, url: str, learn: Callable[[Mapping[str, Any]], None]) -> None:
        self._url = url
        self._learn = learn
        self._docker: aiodocker.Docker | None = None
        self._greeting = asyncio.Lock()

    def forget_version(self) -> None:
        """The engine has gone, and what comes back may be another version of it."""
        if self._docker is not None:
            self._docker.api_version = "auto"

    async def close(self) -> None:
        docker, self._docker = self._docker, None
        if docker is not None:
            await docker.close()

    @asynccontextmanager
    async def engine(self, limit_s: float) -> AsyncIterator[aiodocker.Docker]:
        """The client, for as long as ``limit_s``."""
        with self.translated():
            try:
                async with asyncio.timeout(None if math.isinf(limit_s) else limit_s):
                    yield await self._greeted()
            except TimeoutError as error:
                raise EngineUnavailable(NAME, f"no answer within {limit_s:g} s") from error

    @asynccontextmanager
    async def stream(
        self,
        path: str,
        parameters: Mapping[str, Any],
        method: str = "GET",
        limit_s: float = REQUEST_S_MAX,
        headers: Mapping[str, str] | None = None,
    ) -> AsyncIterator[aiohttp.StreamReader]:
        """An answer that has no end yet; ``limit_s`` is for its beginning."""
        async with AsyncExitStack() as stack:
            async with self.engine(limit_s) as docker:
                endless = aiohttp.ClientTimeout(sock_connect=CONNECT_S_MAX)
                query = docker._query(path, method, params=dict(parameters), headers=headers, timeout=endless)
                response = await stack.enter_async_context(query)
                stack.callback(response.close)
            yield response.content

    async def read(self, content: aiohttp.StreamReader) -> bytes:
        with self.translated():
            return await content.readany()

    async def lines(self, content: aiohttp.StreamReader) -> AsyncIterator[bytes]:
        rest = b""
        while data := await self.read(content):
            *lines, rest = (rest + data).split(b"\n")
            if len(rest) > LINE_BYTES_MAX:
                raise EngineUnavailable(NAME, "it sends a line without end")
            for line in lines:
                yield line

    async def greet(self) -> None:
        """Learn what kind of engine it is."""
        async with self.engine(REQUEST_S_MAX):
            pass

    async def _greeted(self) -> aiodocker.Docker:
        """The client, once the engine has said which API it speaks."""
        async with self._greeting:
            if self._docker is None:
                try:
                    timeout = aiohttp.ClientTimeout(sock_connect=CONNECT_S_MAX)
                    tls = tls_context(self._url)
                    url = self._url if tls is None else f"https://{self._url.partition('://')[2]}"
                    self._docker = aiodocker.Docker(url=url, timeout=timeout, ssl_context=tls)
                except (ValueError, ImportError) as error:
                    raise EngineUnavailable(NAME, f"{self._url!r} is no address of an engine: {error}") from error
                # By default 100. Logs and slow stops would soon have them all, and the engine would seem to be away.
                self._docker.connector._limit = 0
            if self._docker.api_version == "auto":
                try:
                    described = await self._docker._query_json("version", versioned_api=False)
                except DockerError as error:
                    if error.status == _NO_CONNECTION:
                        raise
                    raise EngineUnavailable(NAME, f"it does not tell its version: {error.message}") from error
                version = api_versions.negotiate(described)
                self._learn(described)
                self._docker.api_version = f"v{version}"
            return self._docker

    @contextmanager
    def translated(self) -> Iterator[None]:
        try:
            yield
        except DockerError as error:
            if error.status != _NO_CONNECTION:
                raise
            raise EngineUnavailable(NAME, error.message) from error
        except aiohttp.ClientPayloadError as error:
            raise EngineUnavailable(NAME, "it broke off in the middle of an answer") from error
        except (aiohttp.ClientError, OSError, EngineError) as error:
            raise EngineUnavailable(NAME, str(error) or type(error).__name__) from error
        except api.MALFORMED as error:
            raise EngineUnavailable(NAME, f"what answers does not speak the engine API ({error!r})") from error
