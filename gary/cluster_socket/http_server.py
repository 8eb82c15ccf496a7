"""Serve Docker's API over HTTP from the latest listing, with a thread for each connection.

A client takes an error or an empty list to mean that no container exists, and drops its routes. So a request waits
until the first listing has arrived.
"""

from __future__ import annotations

import json
import re
import select
import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from http.server import BaseHTTPRequestHandler
from typing import Any, Final, cast
from urllib.parse import parse_qs, unquote

from gary.cluster_socket.base import Listing
from gary.cluster_socket.docker_api import (
    API_VERSION,
    VERSION,
    DockerApi,
    Fields,
    Json,
    Refusal,
    events,
    is_wanted,
    parse_filters,
)

CONNECTIONS_MAX: Final = 128
IDLE_S: Final = 60.0
RECENT_S: Final = 10.0
"""Clients list, inspect and then subscribe in separate requests. A change within this time is not lost in between."""
CHECK_CLIENT_S: Final = 5.0
DISCARDED_BYTES_MAX: Final = 1 << 20


class HttpServer:
    """``count`` is called with the name of a counter for each refused request and connection."""

    def __init__(self, count: Callable[[str], None]) -> None:
        self.count = count
        self.changed = threading.Condition()
        self.listing: Listing | None = None
        self.recent: Listing | None = None
        """The listing before the last change."""
        self.changed_at = 0.0
        self.api: DockerApi | None = None
        self.removed: dict[str, tuple[float, Json]] = {}
        """The containers that were listed until recently, with the time at which to forget each."""
        self._free = threading.Semaphore(CONNECTIONS_MAX)

    def update(self, listing: Listing) -> None:
        if listing == self.listing:
            return
        api, now = DockerApi(listing), time.monotonic()
        before = {} if self.api is None else self.api.inspected
        removed = {name: entry for name, entry in self.removed.items() if entry[0] > now}
        removed |= {name: (now + RECENT_S, before[name]) for name in before.keys() - api.inspected.keys()}
        with self.changed:
            self.recent, self.listing, self.changed_at = self.listing, listing, now
            self.api, self.removed = api, removed
            self.changed.notify_all()

    def serve(self, connection: socket.socket) -> None:
        """Answer the requests on ``connection`` in a new thread, and close it."""
        if self._free.acquire(blocking=False):
            threading.Thread(target=self._handle, args=(connection,), daemon=True).start()
        else:
            self.count("connections_refused")
            connection.close()

    def _handle(self, connection: socket.socket) -> None:
        try:
            with connection, suppress(ConnectionError, TimeoutError):  # The client has gone, or reads nothing.
                _Handler(connection, ("", 0), cast(Any, self))
        finally:
            self._free.release()


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    timeout = IDLE_S

    @property
    def _server(self) -> HttpServer:
        return cast(HttpServer, self.server)

    def do_GET(self) -> None:
        path, _, query = self.path.partition("?")
        segments = [unquote(part) for part in re.sub(r"^/v[0-9.]+/", "/", path).split("/") if part]
        try:
            filters = parse_filters(parse_qs(query).get("filters", [""])[0])
            if segments == ["_ping"]:
                self._send(200, b"OK", "text/plain")
            elif segments == ["events"]:
                self._send_events(filters)
            else:
                self._send(200, json.dumps(self._answer(segments, filters)).encode())
        except Refusal as refusal:
            self._refuse(refusal.status, str(refusal))

    def do_HEAD(self) -> None:
        self.do_GET()

    def _answer(self, path: list[str], filters: Fields) -> object:
        server = self._server
        if path == ["version"]:
            return VERSION
        self._wait(lambda: server.api is not None)
        with server.changed:
            api, removed = server.api, server.removed
        assert api is not None
        match path:
            case ["containers", name, "json"] if name in removed and name not in api.inspected:
                until, details = removed[name]
                if time.monotonic() < until:
                    return details
        return api.get(path, filters)

    def _send_events(self, filters: Fields) -> None:
        server = self._server
        with server.changed:
            seen = server.recent if time.monotonic() < server.changed_at + RECENT_S else server.listing
        self._send_head(200, {"Content-Type": "application/json", "Transfer-Encoding": "chunked"})
        while self.command == "GET":
            self._wait(partial(self._has_changed, seen))
            before, seen, now_ns = seen, server.listing, time.time_ns()
            assert seen is not None
            for event in events(before, seen):
                if is_wanted(event, filters):
                    line = json.dumps({**event, "time": now_ns // 10**9, "timeNano": now_ns}).encode() + b"\n"
                    self.wfile.write(b"%x\r\n%s\r\n" % (len(line), line))

    def _has_changed(self, seen: Listing | None) -> bool:
        return self._server.listing is not seen

    def _wait(self, is_over: Callable[[], bool]) -> None:
        """Wait until ``is_over``. Raises ``ConnectionError`` if the client has disconnected meanwhile."""
        hangup = select.poll()
        hangup.register(self.connection, select.POLLHUP)
        with self._server.changed:
            while not self._server.changed.wait_for(is_over, CHECK_CLIENT_S):
                if hangup.poll(0):
                    raise ConnectionResetError

    def send_error(self, code: int, message: str | None = None, explain: str | None = None) -> None:
        """Refuse a malformed request, or one whose method has no handler here."""
        self.close_connection = True  # Its body is unread.
        if code == 501:
            self._refuse(403, "this socket is read-only (x-gary.docker_socket: cluster)")
        else:
            self._refuse(code, "invalid HTTP request")
        # If the socket closed now, a client that is still sending would report a broken pipe instead of the refusal.
        self.connection.shutdown(socket.SHUT_WR)
        left = DISCARDED_BYTES_MAX
        while left > 0 and (discarded := self.connection.recv(1 << 16)):
            left -= len(discarded)

    def _refuse(self, status: int, message: str) -> None:
        if status != 404:
            self._server.count("requests_refused")
        self._send(status, json.dumps({"message": message}).encode())

    def _send(self, status: int, body: bytes, content_type: str = "application/json") -> None:
        self._send_head(status, {"Content-Type": content_type, "Content-Length": str(len(body))})
        if self.command != "HEAD":
            self.wfile.write(body)

    def _send_head(self, status: int, headers: dict[str, str]) -> None:
        self.send_response_only(status)
        for name, value in {"Api-Version": API_VERSION, "Ostype": "linux", **headers}.items():
            self.send_header(name, value)
        self.end_headers()

    def log_message(self, format: str, *args: Any) -> None:
        """Log nothing, so that a client cannot fill the memory. The counters show refusals."""
