"""The agent's API server: HTTP with JSON on a Unix socket.

This layer validates arguments, calls ``Commands`` and sends the response. It makes no decisions. Responses and errors
are JSON. A stream has one JSON object per line, and an error during a stream is its last line.

Requests from web pages are refused, even through a proxy in front of the socket. Such a request has an ``Origin`` or
``Sec-Fetch-Site`` header or, after DNS rebinding, an unexpected ``Host`` header.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import re
import socket
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Protocol

from aiohttp.abc import AbstractStreamWriter
from aiohttp.http_parser import RawRequestMessage
from aiohttp.http_writer import HttpVersion10, HttpVersion11
from aiohttp.streams import StreamReader

# Avoid ``aiohttp.web``: it exports the same names, but its application, router and command line take 2 MB.
from aiohttp.web_exceptions import HTTPRequestEntityTooLarge
from aiohttp.web_protocol import RequestHandler
from aiohttp.web_request import BaseRequest
from aiohttp.web_response import Response, StreamResponse, json_response
from aiohttp.web_server import Server

from gary.api import unix_socket
from gary.api.connections import Connection, Connections, Limits
from gary.api.old_cli import check_cli
from gary.config import ControlSocket
from gary.core.messaging.stream_batches import Unpacker
from gary.model.errors import CommandError, ErrorCode, SocketUnusable
from gary.protocol.arguments import read_fields
from gary.protocol.operations import OPERATIONS, Operation, Trait
from gary.text.host_and_port import split_address

if TYPE_CHECKING:
    from gary.transfer.pacer import Pacer

ARGUMENTS_MAX = 64
"""More than any operation has. Parsing a body that is full of arguments would take tens of megabytes."""
_ARGUMENT_NAME = re.compile(r'\s*+[{,]\s*+"(?:[^"\\]++|\\.)*+"\s*+:\s*+')
BODY_SIZE_BYTES_MAX = 4 * 1024 * 1024
STREAMS_MAX = 64
FIRST_ITEM_WAIT_S = 0.25
"""How long a stream delays its HTTP status line, so that an immediate error still gets the right status code."""
SHUTDOWN_TIMEOUT_S = 1.0
METRICS_CONNECTIONS_MAX = 16
ALLOWED_HOSTS = frozenset({"", "gary", "localhost"})
"""The ``Host`` header values that are accepted on the Unix socket."""

STATUS = {
    ErrorCode.BAD_REQUEST: 400,
    ErrorCode.NOT_FOUND: 404,
    ErrorCode.NAME_TAKEN: 409,
    ErrorCode.CONFLICT: 409,
    ErrorCode.ELSEWHERE: 421,
    ErrorCode.REFUSED: 422,
    ErrorCode.INTERNAL: 500,
    ErrorCode.UNAVAILABLE: 503,
    ErrorCode.TIMEOUT: 504,
}

_log = logging.getLogger(__name__)

Arguments = dict[str, object]
Answer = Mapping[str, object]


class Commands(Protocol):
    """The agent operations that the API server calls. Failures that a user can act on raise ``CommandError``.

    If the client disconnects, the call is cancelled, but the command may still be executed.
    """

    async def call(self, op: str, args: Arguments) -> Answer:
        """Run the operation ``op`` and return its single result."""

    def stream(self, op: str, args: Arguments) -> AsyncGenerator[Answer, None]:
        """Run the operation ``op`` and yield its results until it finishes or the generator is closed."""

    def metrics(self) -> bytes:
        """Return the agent's metrics in the Prometheus text format."""


PathValues = Mapping[str, str]
Handler = Callable[[BaseRequest, PathValues], Awaitable[StreamResponse]]
Endpoint = tuple[str, str, Handler]
"""A method, a path with ``{name}`` for each variable segment, and their handler."""


class _Refusal(CommandError):
    """An error for a request that is rejected at the HTTP level. ``status`` is the HTTP status code to return."""

    def __init__(self, status: int, message: str, hint: str = "") -> None:
        super().__init__(ErrorCode.REFUSED if status == 403 else ErrorCode.BAD_REQUEST, message, hint)
        self.status = status


class Api:
    """Serves the HTTP API on the Unix socket ``control``, and ``/metrics`` on TCP if ``metrics_bind`` is set.

    ``metrics_bind`` is ``host:port``. ``host_of`` returns the host of a live node, given its ID. Tunnels can
    connect only to transfer workers on those hosts.
    """

    def __init__(
        self,
        commands: Commands,
        control: ControlSocket,
        metrics_bind: str = "",
        limits: Limits | None = None,
        host_of: Callable[[str], str | None] = lambda _node: None,
    ) -> None:
        self._host_of = host_of
        self._tunnels_opening = 0
        self._tunnels: set[asyncio.Task[None]] = set()
        self._pacer: Pacer | None = None
        self._commands = commands
        self._control = control
        self._metrics_bind = metrics_bind
        self._limits = limits or Limits()
        self._listener: socket.socket | None = None
        self._servers: list[tuple[asyncio.Server, Connections]] = []
        self._streams_open = 0
        self._counters: Counter[str] = Counter()

    def open(self) -> None:
        """Create the Unix socket. Clients that connect wait until ``start`` is called. Raises ``SocketUnusable``."""
        self._listener = unix_socket.listen(self._control)

    async def start(self) -> None:
        """Start serving requests. Raises ``SocketUnusable`` if the socket or the metrics address cannot be bound."""
        if self._listener is None:
            self.open()
        assert self._listener is not None
        metrics = ("GET", "/metrics", self._metrics)
        tunnel = ("POST", "/v1/nodes/{node}/courier/{port}", self._tunnel)
        commands = [(each.method, each.path, partial(self._command, each)) for each in OPERATIONS.values() if each.path]
        await self._serve([*commands, tunnel, metrics], self._listener, self._limits, ALLOWED_HOSTS)
        if self._metrics_bind:
            listener = _listen_over_tcp(self._metrics_bind)
            # Accept any Host header: Prometheus may use any name for this host, and the metrics are not sensitive.
            await self._serve([metrics], listener, replace(self._limits, connections_max=METRICS_CONNECTIONS_MAX), None)

    async def close(self) -> None:
        """Stop serving, close all connections and remove the socket file."""
        for server, _ in self._servers:
            server.close()
        await asyncio.sleep(0)  # Let the requests that have arrived begin, so that their connections are not idle.
        for _, connections in self._servers:
            connections.server.pre_shutdown()
            await connections.server.shutdown(SHUTDOWN_TIMEOUT_S)
            connections.close()
        for relaying in list(self._tunnels):
            relaying.cancel()
            await asyncio.wait({relaying})
        if self._listener is not None:
            self._listener.close()
            unix_socket.remove(self._control)
            self._listener = None
        self._servers.clear()

    def counters(self) -> Mapping[str, int]:
        """Return the API's metrics: requests by operation, errors by code, limit hits and currently open streams."""
        return self._counters | {"streams_open": self._streams_open}

    async def _serve(
        self, endpoints: Sequence[Endpoint], listener: socket.socket, limits: Limits, names: frozenset[str] | None
    ) -> None:
        """Serve ``endpoints`` on ``listener``. ``names`` are the accepted ``Host`` header values; None accepts any."""
        # Cancel the handler when its client disconnects. This is what stops a followed log.
        http = Server(partial(self._answer, endpoints, names), request_factory=_new_request, handler_cancellation=True)
        connections = Connections(http, limits, self._counters)
        server = await asyncio.get_running_loop().create_server(connections, sock=listener, backlog=unix_socket.BACKLOG)
        self._servers.append((server, connections))

    async def _answer(
        self, endpoints: Sequence[Endpoint], names: frozenset[str] | None, request: BaseRequest
    ) -> StreamResponse:
        connection = _connection(request)
        connection.on_headers_received()
        try:
            if request.version not in (HttpVersion10, HttpVersion11):
                raise _Refusal(400, "unsupported HTTP version: expected HTTP/1.1 or HTTP/1.0")
            if reason := _rejection_reason(request, names):
                self._counters["requests_foreign"] += 1
                raise _Refusal(403, reason, "use the gary CLI or curl, with the host name localhost")
            await self._read_body(request)
            connection.on_body_received()
            check_cli(request.path, request.headers)
            response = await _route(endpoints, request)
        except _Refusal as refusal:
            response = self._error(refusal, refusal.status)
        except CommandError as error:
            response = self._error(error)
        except ConnectionError:
            raise  # The client disconnected, so no response can be sent.
        except Exception as error:  # noqa: BLE001 - report a bug as an internal error, and keep running
            _log.exception(
                "internal error while handling an API request", extra={"method": request.method, "path": request.path}
            )
            response = self._error(_internal_error(error))
        response.force_close()
        return response

    async def _read_body(self, request: BaseRequest) -> None:
        """Read the complete request body, enforcing the timeout and size limit. Raises ``_Refusal``."""
        expected = request.headers.get("Expect", "")
        if expected and expected.lower() != "100-continue":
            raise _Refusal(417, "unsupported Expect header: only 100-continue is supported")
        try:
            async with asyncio.timeout(self._limits.body_s):
                if expected:
                    await request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
                    request.writer.output_size = 0  # Otherwise aiohttp assumes that the response has begun.
                await request.read()
        except TimeoutError:
            self._counters["requests_late"] += 1
            raise _Refusal(408, f"timed out after {self._limits.body_s:g} s waiting for the request body") from None
        except HTTPRequestEntityTooLarge:
            raise _Refusal(413, f"the request body is larger than the limit of {BODY_SIZE_BYTES_MAX} bytes") from None

    def _error(self, error: CommandError, status: int | None = None) -> Response:
        self._counters[f"errors_{error.code}"] += 1
        return json_response(error.to_json(), status=status or STATUS[error.code])

    async def _metrics(self, _request: BaseRequest, _values: PathValues) -> StreamResponse:
        return Response(body=self._commands.metrics(), headers={"Content-Type": "text/plain; version=0.0.4"})

    async def _tunnel(self, request: BaseRequest, values: PathValues) -> StreamResponse:
        from gary.api import tunnel  # Imported late, because most agents never relay an upload or a stream.
        from gary.transfer.pacer import Pacer

        if not re.fullmatch("[0-9]{1,5}", values["port"]):
            raise _no_such_route(request)
        self._counters["requests_tunnel"] += 1
        node, port = values["node"], int(values["port"])
        if not 0 < port <= 65535:
            raise CommandError(ErrorCode.BAD_REQUEST, f"invalid port {port}: must be between 1 and 65535")
        if (host := self._host_of(node)) is None:
            message = f"cannot open a tunnel to node {node!r}: no live node has that ID"
            raise CommandError(ErrorCode.NOT_FOUND, message, "try again; 'gary nodes' shows which nodes are reachable")
        if self._tunnels_opening + len(self._tunnels) >= (most := self._limits.tunnels_max):
            self._counters["tunnels_refused"] += 1
            message = f"the agent is already relaying the maximum of {most} uploads and streams to containers"
            raise CommandError(ErrorCode.UNAVAILABLE, message, "try again when one has ended, or use another node")
        self._tunnels_opening += 1
        try:
            worker = await tunnel.connect(host, port)
        finally:
            self._tunnels_opening -= 1
        with worker:
            self._pacer = self._pacer or Pacer()
            relaying = tunnel.start(_connection(request).take_over(), worker.dup(), self._pacer)
        self._tunnels.add(relaying)
        relaying.add_done_callback(self._tunnels.remove)
        return Response()  # Never sent: the connection is no longer HTTP.

    async def _command(self, operation: Operation, request: BaseRequest, values: PathValues) -> StreamResponse:
        self._counters[f"requests_{operation.name}"] += 1
        args = await _arguments(operation, request, values)
        if Trait.STREAMS in operation.traits:
            return await self._stream(request, operation.name, args)
        return json_response(await self._commands.call(operation.name, args))

    async def _stream(self, request: BaseRequest, op: str, args: Arguments) -> StreamResponse:
        if self._streams_open >= STREAMS_MAX:
            message = f"the agent's API is at its limit of {STREAMS_MAX} open streams"
            raise CommandError(ErrorCode.UNAVAILABLE, message, "stop one of the clients that follow logs or events")
        self._streams_open += 1
        try:
            async with contextlib.aclosing(self._commands.stream(op, args)) as items:
                return await self._send_items(request, items)
        finally:
            self._streams_open -= 1

    async def _send_items(self, request: BaseRequest, items: AsyncGenerator[Answer, None]) -> StreamResponse:
        first = asyncio.ensure_future(anext(items, None))
        try:
            await asyncio.wait({first}, timeout=FIRST_ITEM_WAIT_S)
            if first.done() and (error := first.exception()) is not None:
                raise error
            response = StreamResponse(headers={"Content-Type": "application/x-ndjson"})
            response.force_close()
            await response.prepare(request)
            _connection(request).slow_reader_error = self._slow_reader_error(
                is_chunked=request.version >= HttpVersion11
            )
            try:
                item, unpacker = await first, Unpacker()
                while item is not None:
                    await response.write(_json_lines([*unpacker.items_in(item)]))
                    item = await anext(items, None)
            except CommandError as failed:
                await response.write(json.dumps(failed.to_json()).encode() + b"\n")
            except ConnectionError:
                raise
            except Exception as failed:  # noqa: BLE001 - report a bug as an internal error, and keep running
                _log.exception("internal error while streaming an API response", extra={"path": request.path})
                await response.write(json.dumps(_internal_error(failed).to_json()).encode() + b"\n")
            await response.write_eof()
            return response
        finally:
            if not first.done():
                first.cancel()
                await asyncio.wait({first})

    def _slow_reader_error(self, *, is_chunked: bool) -> bytes:
        """Return the error line that closes a stream whose client reads too slowly, with the final chunk if chunked."""
        message = (
            "the agent closed the stream: the client did not read the pending output within "
            f"{self._limits.reader_s:g} s"
        )
        error = CommandError(ErrorCode.TIMEOUT, message, "read the output faster, or request less of it")
        line = json.dumps(error.to_json()).encode() + b"\n"
        return b"%x\r\n%b\r\n0\r\n\r\n" % (len(line), line) if is_chunked else line


def _listen_over_tcp(address: str) -> socket.socket:
    host, port = split_address(address)
    try:
        return socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
    except OSError as error:
        raise SocketUnusable(f"cannot serve metrics on {address}: {error.strerror or error}") from error


def _json_lines(items: Sequence[Answer]) -> bytes:
    """Encode one item, or the flat items of a batch. Starting the encoder for each would take three times as long."""
    if len(items) < 2:
        return b"".join(json.dumps(item).encode() + b"\n" for item in items)
    listed = json.dumps(items, separators=(",\t", ": "))  # JSON escapes a tab in a string.
    return listed[1:-1].replace("},\t{", "}\n{").replace("\t", " ").encode() + b"\n"


def _connection(request: BaseRequest) -> Connection:
    assert isinstance(request.protocol, Connection)
    return request.protocol


def _rejection_reason(request: BaseRequest, names: frozenset[str] | None) -> str:
    """Return why the request looks like it comes from a web page, or an empty string if it is acceptable.

    ``names`` are the accepted ``Host`` header values; None accepts any.
    """
    headers = request.headers
    if "Origin" in headers:
        return "requests from web pages are not allowed: the request has an Origin header"
    if headers.get("Sec-Fetch-Site", "none") not in ("none", "same-origin"):
        return (
            "requests from web pages are not allowed: the Sec-Fetch-Site header shows that another site sent the "
            "request"
        )
    hosts = headers.getall("Host", [])
    if len(hosts) > 1 or not request.raw_path.startswith("/"):
        return "ambiguous request host: expected at most one Host header and a path that begins with /"
    host = re.sub(r":\d*$", "", hosts[0].lower() if hosts else "")
    if names is not None and host not in names:
        return f"invalid Host header {host!r}: expected {' or '.join(sorted(filter(None, names)))}"
    return ""


def _new_request(
    message: RawRequestMessage,
    payload: StreamReader,
    protocol: RequestHandler,
    writer: AbstractStreamWriter,
    task: asyncio.Task[None],
) -> BaseRequest:
    return BaseRequest(message, payload, protocol, writer, task, task.get_loop(), client_max_size=BODY_SIZE_BYTES_MAX)


async def _route(endpoints: Sequence[Endpoint], request: BaseRequest) -> StreamResponse:
    """Pass ``request`` to the handler of its method and path. Raises ``CommandError`` if there is none."""
    # ``path_safe`` is decoded except for ``%2F`` and ``%25``, so that an encoded slash does not end a segment.
    segments = request.rel_url.path_safe.split("/")
    for method, path, handler in endpoints:
        if method == request.method and (values := _path_values(path.split("/"), segments)) is not None:
            return await handler(request, values)
    raise _no_such_route(request)


def _path_values(pattern: Sequence[str], segments: Sequence[str]) -> PathValues | None:
    """Return the decoded value of each ``{name}`` in ``pattern``, or None if ``segments`` do not match it."""
    if len(pattern) != len(segments):
        return None
    values = {}
    for expected, segment in zip(pattern, segments, strict=True):
        if expected.startswith("{") and re.fullmatch("[^{}]+", segment):
            values[expected.strip("{}")] = segment.replace("%2F", "/").replace("%25", "%")
        elif expected.startswith("{") or segment != expected:
            return None
    return values


def _no_such_route(request: BaseRequest) -> CommandError:
    message = f"no such API route: {request.method} {request.path}"
    return CommandError(ErrorCode.NOT_FOUND, message, "see the API reference for the available routes")


async def _arguments(operation: Operation, request: BaseRequest, values: PathValues) -> Arguments:
    """Return the parsed path, query and body arguments. Raises one ``CommandError`` that lists all problems."""
    body, takes_body = await request.read(), bool(operation.fields_in("body"))
    parts = {"path": values, "query": dict(request.query), "body": _json_object(body) if takes_body else {}}
    arguments, problems = Arguments(), []
    for part, given in parts.items():
        valid, invalid = read_fields(operation.fields_in(part), given)
        unknown = sorted(given.keys() - {field.name for field in operation.fields_in(part)})
        problems += [
            f"{part}: {problem}" for problem in (*(f"unknown argument {name[:64]!r}" for name in unknown), *invalid)
        ]
        arguments |= valid
    if body and not takes_body:
        problems.append("body: this route does not accept a request body")
    if problems:
        raise CommandError(ErrorCode.BAD_REQUEST, f"{operation.name}: " + "; ".join(problems))
    return arguments


def _json_object(body: bytes) -> dict[str, object]:
    try:
        _check_number_of_arguments(body.decode(errors="replace"))
        value = json.loads(body or b"{}", parse_constant=_reject_constant)
        # Reject lone surrogates such as \ud800, which cannot be encoded as UTF-8.
        json.dumps(value, ensure_ascii=False).encode()
    except (ValueError, RecursionError) as error:
        reason = "arrays or objects are nested too deeply" if isinstance(error, RecursionError) else str(error)
        raise CommandError(ErrorCode.BAD_REQUEST, f"the request body is not valid JSON: {reason}") from error
    if not isinstance(value, dict):
        raise CommandError(ErrorCode.BAD_REQUEST, "the request body must be a JSON object")
    return value


def _check_number_of_arguments(body: str) -> None:
    """Skip one argument after another, and keep none. Raises ``CommandError``, or the errors of ``json``."""
    position, decoder = 0, json.JSONDecoder()
    for _ in range(ARGUMENTS_MAX + 1):
        if (name := _ARGUMENT_NAME.match(body, position)) is None:
            return
        position = decoder.raw_decode(body, name.end())[1]
    message = f"invalid request body: it has more than {ARGUMENTS_MAX} arguments"
    raise CommandError(ErrorCode.BAD_REQUEST, message, "see the API reference for the arguments of this route")


def _reject_constant(name: str) -> object:
    raise ValueError(f"{name} is not a JSON value")


def _internal_error(error: Exception) -> CommandError:
    message = f"internal error in the agent: {type(error).__name__}"
    return CommandError(ErrorCode.INTERNAL, message, "this is a bug in Gary; see the agent's log for details")
