"""HTTP requests to an engine: API version negotiation, streaming and error translation."""

from __future__ import annotations

import contextlib
import functools
import http.client
import io
import json
import socket
import ssl
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, cast
from urllib.parse import quote

from gary.docker_client import api_versions
from gary.docker_client.dialing import dial
from gary.text.untrusted_json import parse_json

REQUEST_S_MAX: Final = 30.0
_RESPONSE_BYTES_MAX: Final = 32 << 20
CHUNK_BYTES: Final = 256 << 10
_MESSAGE_CHARACTERS_MAX: Final = 300

Json = Mapping[str, Any]
Body = Iterable[bytes] | Json | None
"""A mapping is sent as JSON, and any other body is streamed as a tar archive."""


class EngineError(Exception):
    """The container engine is unreachable or returned an error.

    ``status`` is the HTTP status of an error response, or 0 without one. ``reason`` is the message in that response.
    """

    def __init__(self, message: str, status: int = 0, reason: str = "") -> None:
        super().__init__(message)
        self.status = status
        self.reason = reason

    @property
    def cause(self) -> str:
        """The system's description of a failed connection, or else the whole message."""
        return getattr(self.__cause__, "strerror", None) or str(self)


@contextlib.contextmanager
def engine_errors() -> Iterator[None]:
    """Convert connection errors and errors from parsing a response to ``EngineError``."""
    try:
        yield
    except (OSError, http.client.HTTPException) as error:
        raise EngineError(
            f"the connection to the container engine failed: {error}; check that the engine is running"
        ) from error
    except (ValueError, LookupError, TypeError, AttributeError) as error:
        raise EngineError(f"invalid container engine address or API response: {error}") from error


class _EngineStoppedReading(Exception):
    """The engine closed the connection during an upload, for example on a full disk. Its response has the cause."""


class _HttpConnection(http.client.HTTPConnection):
    """An HTTP connection over an open socket. It distinguishes socket errors from errors of the request body."""

    auto_open = 0

    def __init__(self, sock: socket.socket) -> None:
        super().__init__("localhost")
        self.sock = sock

    @engine_errors()
    def send(self, data: Any) -> None:
        try:
            super().send(data)
        except (ConnectionError, ssl.SSLEOFError) as error:  # Over TLS, a broken pipe can appear as SSLEOFError.
            raise _EngineStoppedReading from error


class Response:
    """The body of an HTTP response from the engine. Read errors are raised as ``EngineError``."""

    def __init__(self, response: http.client.HTTPResponse) -> None:
        self._response = response

    def read(self, size: int = CHUNK_BYTES, /) -> bytes:
        with engine_errors():
            return self._response.read(size)

    def read_line(self) -> bytes:
        with engine_errors():
            return self._response.readline(_RESPONSE_BYTES_MAX)

    def header(self, name: str) -> str:
        return self._response.getheader(name, "")

    def read_all(self) -> bytes:
        data = b""
        while len(data) < _RESPONSE_BYTES_MAX and (part := self.read()):
            data += part
        return data


class _Unbuffered:
    """Lets ``HTTPResponse`` read the headers from a socket without reading ahead, into the stream that follows them."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock

    def makefile(self, _mode: str) -> io.BufferedReader:
        return io.BufferedReader(self._socket.makefile("rb", buffering=0), buffer_size=1)


class EngineApi:
    """Sends HTTP requests to the Docker or Podman engine at ``url``. It is thread-safe, and raises ``EngineError``."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._connections: set[socket.socket] = set()
        self._is_interrupted = False
        self._cached_get = functools.cache(self._get)

    def forget_version(self) -> None:
        """Clear the cached ``/version`` and ``/info``. A restarted engine may have another version or image store."""
        self._cached_get.cache_clear()

    def interrupt(self) -> None:
        """Shut down all connections to the engine, so that requests in other threads fail. Later ones fail too."""
        self._is_interrupted = True
        for connection in self._connections.copy():
            with contextlib.suppress(OSError):  # Another thread has just closed the socket.
                connection.shutdown(socket.SHUT_RDWR)

    @engine_errors()
    def _api_version(self) -> str:
        return api_versions.negotiate(self._cached_get("/version"))

    def _dial(self) -> contextlib.AbstractContextManager[socket.socket]:
        return dial(self._url)

    def _get(self, target: str) -> Any:
        return self.query("GET", target)

    @property
    def is_podman(self) -> bool:
        return api_versions.is_podman(self._cached_get("/version"))

    def inspect_image(self, name: str) -> Json | None:
        """Return the ``docker inspect`` data of the image with this name or ID, or None if the engine has none."""
        version = self._api_version()
        try:
            return dict(self._get(f"/images/{quote(name, safe='/:@')}/json"))
        except EngineError as error:
            if error.status not in (301, 400, 404):  # The engine returns 301 or 400 for an invalid name.
                raise
        return None if self._api_version() == version else self.inspect_image(name)

    @engine_errors()
    def query(self, method: str, target: str, body: Json | None = None, timeout_s: float = REQUEST_S_MAX) -> Any:
        """Send a request, and return the JSON of the response."""
        return json.loads(self.send(method, target, body, timeout_s))

    def send(self, method: str, target: str, body: Body = None, timeout_s: float | None = REQUEST_S_MAX) -> bytes:
        """Send a request, and return the whole body of the response."""
        with self.stream(method, target, body, timeout_s) as answer:
            return answer.read_all()

    @contextlib.contextmanager
    def stream(
        self, method: str, target: str, body: Body = None, timeout_s: float | None = REQUEST_S_MAX
    ) -> Iterator[Response]:
        """Send a request, and yield the body of the response. Raises ``EngineError`` from status 300 up.

        Exceptions from ``body`` or from the caller's block propagate unchanged.
        """
        with self._start(method, target, body, timeout_s, {}) as connection, contextlib.ExitStack() as stack:
            with engine_errors():
                response = stack.enter_context(connection.getresponse())
            yield self._checked(response)

    @contextlib.contextmanager
    def upgrade(self, target: str, body: Json | None) -> Iterator[socket.socket]:
        """POST a request after whose response the connection carries a process's streams, and yield the socket."""
        headers = {"Connection": "Upgrade", "Upgrade": "tcp"}
        with self._start("POST", target, body, REQUEST_S_MAX, headers) as connection:
            with (
                engine_errors(),
                http.client.HTTPResponse(cast(socket.socket, _Unbuffered(connection.sock))) as response,
            ):
                response.begin()
                self._checked(response)
            yield connection.sock

    @contextlib.contextmanager
    def _start(
        self, method: str, target: str, body: Body, timeout_s: float | None, headers: Mapping[str, str]
    ) -> Iterator[_HttpConnection]:
        target = target if target in ("/version", "/_ping") else f"/v{self._api_version()}{target}"
        with contextlib.ExitStack() as stack:
            with engine_errors():
                sock = stack.enter_context(self._dial())
                self._connections.add(sock)
                stack.callback(self._connections.discard, sock)
                if self._is_interrupted:
                    raise EngineError("the request to the container engine was interrupted")
                sock.settimeout(timeout_s)
                connection = _HttpConnection(sock)
                connection.putrequest(method, target, skip_accept_encoding=True)
            is_chunked = body is not None and not isinstance(body, Mapping)
            if isinstance(body, Mapping):
                text = json.dumps(body).encode()
                headers = {**headers, "Content-Type": "application/json", "Content-Length": str(len(text))}
                body = [text]
            elif is_chunked:
                headers = {**headers, "Content-Type": "application/x-tar", "Transfer-Encoding": "chunked"}
            for name, value in headers.items():
                connection.putheader(name, value)
            with contextlib.suppress(_EngineStoppedReading):
                connection.endheaders(body, encode_chunked=is_chunked)
            yield connection

    def _checked(self, response: http.client.HTTPResponse) -> Response:
        answer = Response(response)
        if response.status == 400:  # The engine also returns 400 for an unsupported API version.
            self.forget_version()
        if response.status >= 300:
            reason = _reason(answer.read()) or f"HTTP status {response.status}"
            message = f"the container engine returned an error: {reason[-_MESSAGE_CHARACTERS_MAX:]}"
            raise EngineError(message, response.status, reason)
        return answer


class ConnectedEngine(EngineApi):
    """Sends all its requests over one open ``connection``, so threads cannot share it."""

    def __init__(self, connection: socket.socket, timeout_s: float) -> None:
        super().__init__("")
        self._connection = connection
        self._timeout_s = timeout_s

    def info(self) -> Json:
        return dict(self._get("/info"))

    def _dial(self) -> contextlib.AbstractContextManager[socket.socket]:
        return contextlib.nullcontext(self._connection)

    def _get(self, target: str) -> Any:
        return self.query("GET", target, timeout_s=self._timeout_s)


def error_message(body: bytes) -> str:
    """Extract the message from an engine's error response, truncated to its last 300 characters."""
    return _reason(body)[-_MESSAGE_CHARACTERS_MAX:]


def _reason(body: bytes) -> str:
    match parse_json(body):
        case {"errorDetail": {"message": message}} | {"error": message} | {"message": message} | {"stream": message}:
            return str(message).strip()
    return body.decode(errors="replace").strip()
