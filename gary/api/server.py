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
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from dataclasses import replace
from typing import Protocol

from aiohttp.http_writer import HttpVersion10, HttpVersion11

# Avoid ``aiohttp.web``: it exports the same names, but its command line imports 0.9 MB of argparse and gettext.
from aiohttp.web_app import Application
from aiohttp.web_exceptions import HTTPException, HTTPRequestEntityTooLarge
from aiohttp.web_middlewares import middleware
from aiohttp.web_request import Request
from aiohttp.web_response import Response, StreamResponse, json_response
from aiohttp.web_routedef import RouteDef, route
from aiohttp.web_runner import AppRunner

from gary.api import unix_socket
from gary.api.connections import Connection, Connections, Limits
from gary.api.routes import PATH_FIELDS, REQUIRED, ROUTES, Field, Route
from gary.config import ControlSocket, split_address
from gary.errors import CommandError, ErrorCode, SocketUnusable

BODY_SIZE_BYTES_MAX = 4 * 1024 * 1024
STREAMS_MAX = 64
TUNNELS_MAX = 200
"""Each forwarded connection is a tunnel, and takes two of the agent's file descriptors, of which there may be 1,024."""
FIRST_ITEM_WAIT_S = 0.25
"""How long a stream delays its HTTP status line, so that an immediate error still gets the right status code."""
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


Handler = Callable[[Request], Awaitable[StreamResponse]]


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
        self._commands = commands
        self._control = control
        self._metrics_bind = metrics_bind
        self._limits = limits or Limits()
        self._listener: socket.socket | None = None
        self._runners: list[AppRunner] = []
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
        metrics = _route_to("GET", "/metrics", self._metrics)
        routes = [_route_to(route.method, route.path, self._handler(route)) for route in ROUTES]
        routes.append(_route_to("POST", "/v1/nodes/{node}/courier/{port:[0-9]{1,5}}", self._tunnel))
        await self._serve([*routes, metrics], self._listener, self._limits, ALLOWED_HOSTS)
        if self._metrics_bind:
            listener = _listen_over_tcp(self._metrics_bind)
            # Accept any Host header: Prometheus may use any name for this host, and the metrics are not sensitive.
            await self._serve([metrics], listener, replace(self._limits, connections_max=METRICS_CONNECTIONS_MAX), None)

    async def close(self) -> None:
        """Stop serving, close all connections and remove the socket file."""
        for server, _ in self._servers:
            server.close()
        for runner in self._runners:
            await runner.cleanup()
        for _, connections in self._servers:
            connections.close()
        for relaying in list(self._tunnels):
            relaying.cancel()
            await asyncio.wait({relaying})
        if self._listener is not None:
            self._listener.close()
            unix_socket.remove(self._control)
            self._listener = None
        self._runners.clear()
        self._servers.clear()

    def counters(self) -> Mapping[str, int]:
        """Return the API's metrics: requests by operation, errors by code, limit hits and currently open streams."""
        return self._counters | {"streams_open": self._streams_open}

    async def _serve(
        self, routes: list[RouteDef], listener: socket.socket, limits: Limits, names: frozenset[str] | None
    ) -> None:
        """Serve ``routes`` on ``listener``. ``names`` are the accepted ``Host`` header values; None accepts any."""

        @middleware
        async def admit(request: Request, handler: Handler) -> StreamResponse:
            return await self._answer(request, handler, names)

        application = Application(client_max_size=BODY_SIZE_BYTES_MAX, middlewares=[admit])
        application.add_routes([*routes, _route_to("*", "/{path:.*}", _not_found)])
        # Cancel the handler when its client disconnects. This is what stops a followed log.
        runner = AppRunner(application, handler_cancellation=True, shutdown_timeout=1.0)
        await runner.setup()
        self._runners.append(runner)
        assert runner.server is not None
        connections = Connections(runner.server, limits, self._counters)
        server = await asyncio.get_running_loop().create_server(connections, sock=listener, backlog=unix_socket.BACKLOG)
        self._servers.append((server, connections))

    async def _answer(self, request: Request, handler: Handler, names: frozenset[str] | None) -> StreamResponse:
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
            response = await handler(request)
        except _Refusal as refusal:
            response = self._error(refusal, refusal.status)
        except CommandError as error:
            response = self._error(error)
        except HTTPException as error:
            response = self._error(CommandError(ErrorCode.BAD_REQUEST, error.reason), error.status)
        except ConnectionError:
            raise  # The client disconnected, so no response can be sent.
        except Exception as error:  # noqa: BLE001 - report a bug as an internal error, and keep running
            _log.exception(
                "internal error while handling an API request", extra={"method": request.method, "path": request.path}
            )
            response = self._error(_internal_error(error))
        response.force_close()
        return response

    async def _read_body(self, request: Request) -> None:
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

    async def _metrics(self, _request: Request) -> StreamResponse:
        return Response(body=self._commands.metrics(), headers={"Content-Type": "text/plain; version=0.0.4"})

    async def _tunnel(self, request: Request) -> StreamResponse:
        from gary.api import tunnel  # Imported late, because most agents never relay an upload or a stream.

        self._counters["requests_tunnel"] += 1
        node, port = request.match_info["node"], int(request.match_info["port"])
        if not 0 < port <= 65535:
            raise CommandError(ErrorCode.BAD_REQUEST, f"invalid port {port}: must be between 1 and 65535")
        if (host := self._host_of(node)) is None:
            message = f"cannot open a tunnel to node {node!r}: no live node has that ID"
            raise CommandError(ErrorCode.NOT_FOUND, message, "try again; 'gary nodes' shows which nodes are reachable")
        if self._tunnels_opening + len(self._tunnels) >= TUNNELS_MAX:
            self._counters["tunnels_refused"] += 1
            message = f"the agent is already relaying the maximum of {TUNNELS_MAX} uploads and streams to containers"
            raise CommandError(ErrorCode.UNAVAILABLE, message, "try again when one has ended, or use another node")
        self._tunnels_opening += 1
        try:
            worker = await tunnel.connect(host, port)
        finally:
            self._tunnels_opening -= 1
        with worker:
            relaying = tunnel.start(_connection(request).take_over(), worker.dup())
        self._tunnels.add(relaying)
        relaying.add_done_callback(self._tunnels.remove)
        return Response()  # Never sent: the connection is no longer HTTP.

    def _handler(self, route: Route) -> Handler:
        async def handle(request: Request) -> StreamResponse:
            self._counters[f"requests_{route.op}"] += 1
            args = await _arguments(route, request)
            if route.streams:
                return await self._stream(request, route.op, args)
            return json_response(await self._commands.call(route.op, args))

        return handle

    async def _stream(self, request: Request, op: str, args: Arguments) -> StreamResponse:
        if self._streams_open >= STREAMS_MAX:
            message = f"the agent's API is at its limit of {STREAMS_MAX} open streams"
            raise CommandError(ErrorCode.UNAVAILABLE, message, "stop one of the clients that follow logs or events")
        self._streams_open += 1
        try:
            async with contextlib.aclosing(self._commands.stream(op, args)) as items:
                return await self._send_items(request, items)
        finally:
            self._streams_open -= 1

    async def _send_items(self, request: Request, items: AsyncGenerator[Answer, None]) -> StreamResponse:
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
                item = await first
                while item is not None:
                    await response.write(json.dumps(item).encode() + b"\n")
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


def _connection(request: Request) -> Connection:
    assert isinstance(request.protocol, Connection)
    return request.protocol


def _rejection_reason(request: Request, names: frozenset[str] | None) -> str:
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


def _route_to(method: str, path: str, handler: Handler) -> RouteDef:
    # Otherwise a HEAD request would run the GET route's command and discard the result.
    more = {"allow_head": False} if method == "GET" else {}
    return route(method, path, handler, expect_handler=_defer_continue, **more)


async def _defer_continue(_request: Request) -> None:
    """Disable aiohttp's automatic ``100 Continue``. ``Api._read_body`` sends it after the headers are accepted."""


async def _not_found(request: Request) -> StreamResponse:
    message = f"no such API route: {request.method} {request.path}"
    raise CommandError(ErrorCode.NOT_FOUND, message, "see the API reference for the available routes")


async def _arguments(route: Route, request: Request) -> Arguments:
    """Return the validated path, query and body arguments. Raises one ``CommandError`` that lists all problems."""
    problems: list[str] = []
    path_fields = tuple(field for field in PATH_FIELDS if f"{{{field.name}}}" in route.path)
    arguments = _read_fields(path_fields, dict(request.match_info), "path", problems)
    arguments |= _read_fields(route.query, dict(request.query), "query", problems)
    body = await request.read()
    if body and not route.body:
        problems.append("body: this route does not accept a request body")
    elif route.body:
        arguments |= _read_fields(route.body, _json_object(body), "body", problems)
    if problems:
        raise CommandError(ErrorCode.BAD_REQUEST, f"{route.op}: " + "; ".join(problems))
    return arguments


def _read_fields(fields: tuple[Field, ...], given: Mapping[str, object], where: str, problems: list[str]) -> Arguments:
    names = {field.name for field in fields}
    problems += [f"{where}: unknown argument {name!r}" for name in sorted(given.keys() - names)]
    arguments: Arguments = {}
    for field in fields:
        value = given.get(field.name, field.default)
        if value is REQUIRED:
            problems.append(f"{where}: missing required argument {field.name!r}")
        elif field.name not in given or (value is None and field.default is not REQUIRED):
            arguments[field.name] = field.default
        else:
            try:
                arguments[field.name] = field.read(value)
            except ValueError as error:
                problems.append(f"{where}: {field.name!r} must be {error}")
    return arguments


def _json_object(body: bytes) -> dict[str, object]:
    try:
        value = json.loads(body or b"{}", parse_constant=_reject_constant)
        # Reject lone surrogates such as \ud800, which cannot be encoded as UTF-8.
        json.dumps(value, ensure_ascii=False).encode()
    except (ValueError, RecursionError) as error:
        reason = "arrays or objects are nested too deeply" if isinstance(error, RecursionError) else str(error)
        raise CommandError(ErrorCode.BAD_REQUEST, f"the request body is not valid JSON: {reason}") from error
    if not isinstance(value, dict):
        raise CommandError(ErrorCode.BAD_REQUEST, "the request body must be a JSON object")
    return value


def _reject_constant(name: str) -> object:
    raise ValueError(f"{name} is not a JSON value")


def _internal_error(error: Exception) -> CommandError:
    message = f"internal error in the agent: {type(error).__name__}"
    return CommandError(ErrorCode.INTERNAL, message, "this is a bug in Gary; see the agent's log for details")
