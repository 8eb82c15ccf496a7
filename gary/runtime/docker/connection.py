"""The connection to a Docker engine: API version negotiation, timeouts, streaming and error translation.

An error response from the engine is raised as ``Refused``. It and all other failures are ``EngineUnavailable``.
"""

from __future__ import annotations

import asyncio
import json
import math
import socket
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import Any, Final, TypeVar

import aiodocker
import aiohttp
from aiodocker.exceptions import DockerError

from gary.docker_client import api_versions
from gary.docker_client.client import REQUEST_S_MAX, EngineError
from gary.docker_client.dialing import tls_context
from gary.runtime.docker import container_config
from gary.runtime.errors import EngineUnavailable
from gary.runtime.volume_links import target_of

NAME: Final = "docker"
CONNECT_S_MAX: Final = 5.0
START_S_MAX: Final = 120.0
"""Timeout for creating or starting a container. With a busy disk or slow DNS, either can take a minute."""
LINE_BYTES_MAX: Final = 1 << 20
"""Maximum length of a line in an event or progress stream. A real engine never sends a longer one."""
_NO_CONNECTION: Final = 900
"""The status code that aiodocker sets on an error if no HTTP response was received."""


T = TypeVar("T")


class Refused(EngineUnavailable):
    """The engine responded with the HTTP error ``status``, and the message ``detail``."""

    _SYMPTOM = "reports an error"

    def __init__(self, status: int, detail: str) -> None:
        super().__init__(NAME, detail)
        self.status = status


class Connection:
    """A connection to a Docker engine that opens on first use. ``learn`` is called with the ``version`` response."""

    def __init__(self, url: str, learn: Callable[[Mapping[str, Any]], None]) -> None:
        self.url = url
        self.is_podman = False
        self.newest_api = 0, 0
        """The engine's own API version, which may be newer than the negotiated one."""
        self._learn = learn
        self._docker: aiodocker.Docker | None = None
        self._connect_lock = asyncio.Lock()

    def forget_version(self) -> None:
        """Renegotiate the API version on the next request, because an engine that went down may have been upgraded."""
        if self._docker is not None:
            self._docker.api_version = "auto"

    async def close(self) -> None:
        docker, self._docker = self._docker, None
        if docker is not None:
            await docker.close()

    @asynccontextmanager
    async def engine(self, limit_s: float) -> AsyncIterator[aiodocker.Docker]:
        """Yield the Docker client. Raises ``EngineUnavailable`` if the block takes longer than ``limit_s`` seconds."""
        with self.translated():
            try:
                async with asyncio.timeout(None if math.isinf(limit_s) else limit_s):
                    yield await self._connected_client()
            except TimeoutError as error:
                raise EngineUnavailable(NAME, f"no answer within {limit_s:g} s") from error

    async def send(self, method: str, path: str, *, limit_s: float = REQUEST_S_MAX, **arguments: Any) -> bytes:
        """Send one request, and return the body of the response. A mapping in ``data`` is sent as JSON."""
        if isinstance(arguments.get("data"), Mapping):
            arguments["data"] = json.dumps(arguments["data"])
        async with self.engine(limit_s) as docker, docker._query(path, method, **arguments) as response:
            return await response.read()

    async def query(self, method: str, path: str, **arguments: Any) -> Any:
        """Like ``send``, but return the JSON of the response, or None if it is empty."""
        with self.translated():
            return json.loads((await self.send(method, path, **arguments)).strip() or "null")

    async def attempt(self, method: str, path: str, *harmless: int, **arguments: Any) -> bool:
        """Like ``send``, but return whether the request succeeded. The ``harmless`` statuses raise no error."""
        try:
            await self.send(method, path, **arguments)
        except Refused as error:
            if error.status not in harmless:
                raise
            return False
        return True

    async def read_container(self, path: str, parse: Callable[[Any], T], *harmless: int, **arguments: Any) -> T | None:
        """Get and parse ``containers/PATH``. Return None if the container is gone, or for a ``harmless`` status."""
        try:
            with self.translated():
                return parse(await self.query("GET", f"containers/{path}", **arguments))
        except Refused as error:
            if error.status not in (404, *harmless):
                raise
            return None

    async def containers(self, limit_s: float = REQUEST_S_MAX, **parameters: object) -> list[dict[str, Any]]:
        """Return the engine's list of containers. Without ``all=True``, it has only the running ones."""
        async with self.engine(limit_s) as docker:
            return [entry._container for entry in await docker.containers.list(**parameters)]

    async def volumes(self, limit_s: float = REQUEST_S_MAX) -> list[dict[str, Any]]:
        """Return the engine's volumes, except the linked ones, which have no data of their own."""
        links = await self.links_among(volumes := await self.all_volumes(limit_s))
        return [volume for volume in volumes if volume["Name"] not in links]

    async def all_volumes(self, limit_s: float = REQUEST_S_MAX) -> list[dict[str, Any]]:
        with self.translated():
            return (await self.query("GET", "volumes", limit_s=limit_s))["Volumes"] or []

    async def links_among(self, volumes: Iterable[Mapping[str, Any]]) -> dict[str, Path]:
        """Return the paths of the linked volumes, by name. See ``gary.runtime.volume_links``."""
        with self.translated():
            named = (volume for volume in volumes if not container_config.is_anonymous(volume["Name"]))
            local = {v["Name"]: v.get("Mountpoint") or "" for v in named if v.get("Driver") == "local"}
        if not local:
            return {}
        return await asyncio.to_thread(lambda: {name: Path(path) for name, path in local.items() if target_of(path)})

    @asynccontextmanager
    async def stream(
        self,
        path: str,
        parameters: Mapping[str, Any],
        method: str = "GET",
        limit_s: float = REQUEST_S_MAX,
        headers: Mapping[str, str] | None = None,
    ) -> AsyncIterator[aiohttp.StreamReader]:
        """Open a streaming response, such as logs or events. The timeout ``limit_s`` covers only the headers."""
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
                raise EngineUnavailable(NAME, f"the engine sent a line longer than {LINE_BYTES_MAX} bytes")
            for line in lines:
                yield line

    async def connect(self) -> None:
        """Connect to the engine and query its version, unless that has already been done."""
        async with self.engine(REQUEST_S_MAX):
            pass

    async def ping(self) -> None:
        """Wait for any answer of the engine. An idle agent does this often, so a local one is asked without aiohttp."""
        if not self.url.startswith("unix://"):
            with suppress(Refused):
                await self.send("GET", "_ping")
            return
        with self.translated(), socket.socket(socket.AF_UNIX) as connection:
            connection.setblocking(False)
            connection.connect(self.url.removeprefix("unix://"))
            connection.send(b"HEAD /_ping HTTP/1.0\r\n\r\n")
            await asyncio.get_running_loop().sock_recv(connection, 4096)

    async def _connected_client(self) -> aiodocker.Docker:
        """Return the Docker client, after creating it and negotiating the API version if necessary."""
        async with self._connect_lock:
            if self._docker is None:
                try:
                    timeout = aiohttp.ClientTimeout(sock_connect=CONNECT_S_MAX)
                    tls = tls_context(self.url)
                    url = self.url if tls is None else f"https://{self.url.partition('://')[2]}"
                    self._docker = aiodocker.Docker(url=url, timeout=timeout, ssl_context=tls)
                except (ValueError, ImportError) as error:
                    raise EngineUnavailable(NAME, f"invalid engine URL {self.url!r}: {error}") from error
                # Remove the default limit of 100 connections. Logs and slow stops would use them up, and the engine
                # would seem to be down.
                self._docker.connector._limit = 0
            if self._docker.api_version == "auto":
                try:
                    described = await self._docker._query_json("version", versioned_api=False)
                except DockerError as error:
                    if error.status == _NO_CONNECTION:
                        raise
                    raise EngineUnavailable(NAME, f"cannot get the engine's version: {error.message}") from error
                version = api_versions.negotiate(described)
                self.is_podman = api_versions.is_podman(described)
                self.newest_api = api_versions.numbers(described["ApiVersion"])
                self._learn(described)
                self._docker.api_version = f"v{version}"
            return self._docker

    @contextmanager
    def translated(self) -> Iterator[None]:
        """Translate the errors of both clients, and those of parsing a response, into ``EngineUnavailable``."""
        try:
            yield
        except DockerError as error:
            if error.status != _NO_CONNECTION:
                raise Refused(error.status, error.message) from error
            raise EngineUnavailable(NAME, error.message) from error
        except EngineError as error:
            if error.status:
                raise Refused(error.status, error.reason) from error
            raise EngineUnavailable(NAME, str(error)) from error
        except aiohttp.ClientPayloadError as error:
            raise EngineUnavailable(NAME, "the connection closed in the middle of a response") from error
        except (aiohttp.ClientError, OSError) as error:
            raise EngineUnavailable(NAME, str(error) or type(error).__name__) from error
        except container_config.MALFORMED as error:
            raise EngineUnavailable(NAME, f"invalid Docker API response ({error!r})") from error
