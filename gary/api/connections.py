"""Timeouts and resource limits for API connections, on top of aiohttp's protocol class.

A connection carries one request. Anything that the client sends after it is discarded, which rules out request
smuggling and pipelining. A client has a timeout for sending its headers, for sending its body and for reading the
response. If it exceeds one, it gets an error and is disconnected. aiohttp's size limits and the connection's buffer
bound the memory per client, and the number of connections is limited too.
"""

from __future__ import annotations

import asyncio
import json
import logging
import socket
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from http import HTTPStatus
from typing import cast

from aiohttp.http_exceptions import LineTooLong
from aiohttp.web_protocol import RequestHandler
from aiohttp.web_request import BaseRequest
from aiohttp.web_response import Response, StreamResponse, json_response
from aiohttp.web_server import Server

from gary.model.errors import CommandError, ErrorCode

LINE_SIZE_BYTES_MAX = 8190
HEADERS_MAX = 64

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Limits:
    """The timeouts and the connection limit of one API listener.

    - ``head_s``: the time from connecting to the end of the request headers.
    - ``body_s``: the time from the end of the headers to the end of the body.
    - ``reader_s``: the time that the client has to read all buffered response data.
    - ``close_timeout_s``: the time that a rejected client has to read the error.
    - ``connections_max``: the number of concurrent connections. The same number may additionally be closing.
    - ``tunnels_max``: the number of uploads and streams to containers. Each takes two of the agent's file descriptors,
      of which there may be 1,024.
    """

    head_s: float = 10.0
    body_s: float = 30.0
    reader_s: float = 30.0
    close_timeout_s: float = 2.0
    connections_max: int = 128
    tunnels_max: int = 200


class Connections:
    """The asyncio protocol factory of one listener, which tracks its connections. ``counters`` counts limit hits."""

    def __init__(self, server: Server, limits: Limits, counters: Counter[str]) -> None:
        self.server = server
        self.limits = limits
        self.counters = counters
        self.admitted: set[Connection] = set()
        self.leaving: set[Connection] = set()

    def __call__(self) -> Connection:
        return Connection(self)

    def close(self) -> None:
        """Abort all remaining connections."""
        for connection in [*self.admitted, *self.leaving]:
            connection.abort()


class Connection(RequestHandler):
    """One API client's connection, with timeouts for the request and for reading the response.

    The request handler calls ``on_headers_received`` and then ``on_body_received``. A handler that streams a response
    sets ``slow_reader_error``, which is sent if the client reads too slowly.
    """

    __slots__ = ("_connections", "_deadline", "_is_discarding", "_socket_transport", "slow_reader_error")

    def __init__(self, connections: Connections) -> None:
        super().__init__(
            connections.server,
            loop=asyncio.get_running_loop(),
            keepalive_timeout=0,
            logger=_log,
            access_log=None,  # type: ignore[arg-type]  # None disables aiohttp's access log.
            max_line_size=LINE_SIZE_BYTES_MAX,
            max_field_size=LINE_SIZE_BYTES_MAX,
            max_headers=HEADERS_MAX,
            lingering_time=connections.limits.close_timeout_s,
            auto_decompress=False,
        )
        self._connections = connections
        self._deadline: asyncio.TimerHandle | None = None
        self._is_discarding = False
        self.slow_reader_error = b""

    # Called by the request handler

    def on_headers_received(self) -> None:
        """Cancel the header timeout, because the headers have arrived. The handler enforces the body timeout."""
        self._set_timeout(None)

    def on_body_received(self) -> None:
        """Mark the request as completely received, and discard any further data from the client."""
        self._is_discarding = True
        if not self._socket_transport.is_reading():
            self._socket_transport.resume_reading()  # Keep reading, to notice when the client disconnects.

    def take_over(self) -> socket.socket:
        """Stop handling HTTP and return the socket, which no longer counts as a connection. The caller closes it."""
        sock = cast(socket.socket, self._socket_transport.get_extra_info("socket").dup())
        self.abort()
        return sock

    # Called by the event loop

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket_transport = cast(asyncio.Transport, transport)
        # With a limit of 0, any unsent byte pauses writing, so the buffer is empty once a response has been written.
        self._socket_transport.set_write_buffer_limits(high=0)
        if len(self._connections.admitted) < self._connections.limits.connections_max:
            self._connections.admitted.add(self)
            self._set_timeout(self._connections.limits.head_s, self._on_header_timeout)
            super().connection_made(transport)
        else:
            message = f"the agent's API is at its limit of {self._connections.limits.connections_max} connections"
            error = CommandError(ErrorCode.UNAVAILABLE, message, "stop one of the clients that follow logs or events")
            self._connections.counters["connections_refused"] += 1
            self._disconnect(
                _error_response(HTTPStatus.SERVICE_UNAVAILABLE, error), self._connections.limits.close_timeout_s
            )

    def data_received(self, data: bytes) -> None:
        if not self._is_discarding:
            super().data_received(data)

    def pause_writing(self) -> None:
        super().pause_writing()
        if self in self._connections.admitted:
            self._set_timeout(self._connections.limits.reader_s, self._on_reader_timeout)

    def resume_writing(self) -> None:
        super().resume_writing()
        if self in self._connections.admitted:
            self._set_timeout(None)

    def connection_lost(self, exc: BaseException | None) -> None:
        self._set_timeout(None)
        self._connections.admitted.discard(self)
        self._connections.leaving.discard(self)
        super().connection_lost(exc)

    def handle_error(
        self,
        request: BaseRequest,
        status: int = HTTPStatus.INTERNAL_SERVER_ERROR,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> StreamResponse:
        """Return a JSON error for a malformed request. aiohttp's default would echo the input and flood the log."""
        self.on_headers_received()
        if status == HTTPStatus.INTERNAL_SERVER_ERROR:
            return super().handle_error(request, status, exc, message)
        self._connections.counters["requests_malformed"] += 1
        reason = (message or "").strip().partition("\n")[0].rstrip(":")
        if isinstance(exc, LineTooLong):
            reason = f"the request line or a header is longer than {LINE_SIZE_BYTES_MAX} bytes"
        if isinstance(exc, LineTooLong) or reason.startswith("Too many headers"):
            status = HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE
        error = CommandError(ErrorCode.BAD_REQUEST, f"invalid HTTP request: {reason}")
        response: Response = json_response(error.to_json(), status=status)
        response.force_close()
        return response

    # Timeouts and disconnection

    def abort(self) -> None:
        self._socket_transport.abort()

    def _set_timeout(self, delay_s: float | None, on_timeout: Callable[[], None] = lambda: None) -> None:
        """Replace the connection's timer with one that calls ``on_timeout`` after ``delay_s``. None only cancels it."""
        if self._deadline is not None:
            self._deadline.cancel()
        loop = asyncio.get_running_loop()
        self._deadline = None if delay_s is None else loop.call_later(delay_s, on_timeout)

    def _on_header_timeout(self) -> None:
        self._connections.counters["requests_late"] += 1
        error = CommandError(
            ErrorCode.BAD_REQUEST,
            f"timed out after {self._connections.limits.head_s:g} s waiting for the HTTP request headers",
        )
        self._disconnect(_error_response(HTTPStatus.REQUEST_TIMEOUT, error), self._connections.limits.close_timeout_s)

    def _on_reader_timeout(self) -> None:
        self._connections.counters["readers_too_slow"] += 1
        self._disconnect(self.slow_reader_error, self._connections.limits.reader_s if self.slow_reader_error else 0.0)

    def _disconnect(self, final_bytes: bytes, close_timeout_s: float) -> None:
        """Cancel the request and send ``final_bytes``. Close when the client does, or after ``close_timeout_s``."""
        self._connections.admitted.discard(self)
        if len(self._connections.leaving) >= self._connections.limits.connections_max:
            close_timeout_s = 0.0
        self._connections.leaving.add(self)
        self._is_discarding = True
        self.transport = None  # Keeps aiohttp from closing the socket before the message is sent.
        super().connection_lost(ConnectionResetError("the agent disconnected the API client"))
        self._socket_transport.write(final_bytes)
        self._socket_transport.write_eof()
        self._set_timeout(close_timeout_s, self._socket_transport.abort)


def _error_response(status: HTTPStatus, error: CommandError) -> bytes:
    """Encode ``error`` as a complete HTTP response, for a client whose request has not been received."""
    body = json.dumps(error.to_json()).encode()
    head = (
        f"HTTP/1.1 {status.value} {status.phrase}",
        "Content-Type: application/json; charset=utf-8",
        f"Content-Length: {len(body)}",
        "Connection: close",
    )
    return "\r\n".join((*head, "", "")).encode() + body
