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
from http import HTTPStatus
from typing import Final
from urllib.parse import parse_qs, unquote

from gary.network.cluster_socket.base import Listing
from gary.network.cluster_socket.docker_api import (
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
from gary.network.cluster_socket.request_heads import read_head

CONNECTIONS_MAX: Final = 128
IDLE_S: Final = 60.0
RECENT_S: Final = 10.0
"""Clients list, inspect and then subscribe in separate requests. A change within this time is not lost in between."""
CHECK_CLIENT_S: Final = 5.0
DISCARDED_BYTES_MAX: Final = 1 << 20
DRAIN_S: Final = 2.0
"""How long a replaced server keeps its connections. Their clients see no changes during that time."""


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
        self._accepting = threading.Lock()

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

    def accept(self, listener: socket.socket) -> None:
        """Accept a client, and answer its requests in a new thread. Blocks for ever after ``stop_listening``."""
        with self._accepting:
            connection, _ = listener.accept()
            if self._free.acquire(blocking=False):
                threading.Thread(target=self._handle, args=(connection,), daemon=True).start()
            else:
                self.count("connections_refused")
                connection.close()

    def stop_listening(self) -> None:
        """Leave new clients to a successor."""
        self._accepting.acquire()

    def drain(self) -> None:
        """Wait until the clients have closed their connections, for at most ``DRAIN_S``."""
        deadline = time.monotonic() + DRAIN_S
        for _ in range(CONNECTIONS_MAX):
            self._free.acquire(timeout=max(0, deadline - time.monotonic()))

    def _handle(self, connection: socket.socket) -> None:
        try:
            with connection, suppress(EOFError, ConnectionError, TimeoutError):  # The client has gone, or is idle.
                _Handler(connection, self).run()
        finally:
            self._free.release()


class _Handler:
    """Answers the requests of one connection."""

    def __init__(self, connection: socket.socket, server: HttpServer) -> None:
        self._connection = connection
        self._server = server
        self._method = ""

    def run(self) -> None:
        self._connection.settimeout(IDLE_S)
        with self._connection.makefile("rb") as reader:
            while self._answer_next(reader.readline):
                self._method = ""
        # If the socket closed now, a client that is still sending would report a broken pipe instead of the answer.
        self._connection.shutdown(socket.SHUT_WR)
        left = DISCARDED_BYTES_MAX
        while left > 0 and (discarded := self._connection.recv(1 << 16)):
            left -= len(discarded)

    def _answer_next(self, read_line: Callable[[int], bytes]) -> bool:
        """Answer one request, and return whether another one may follow."""
        try:
            self._method, target, is_last = read_head(read_line)
        except Refusal as refusal:
            self._refuse(refusal.status, str(refusal))
            return False
        if self._method not in ("GET", "HEAD"):
            self._refuse(403, "this socket is read-only (x-gary.docker_socket: cluster)")
            return False
        self._get(target)
        return not is_last

    def _get(self, target: str) -> None:
        path, _, query = target.partition("?")
        segments = [unquote(part) for part in re.sub(r"^/+v[0-9.]+/", "/", path).split("/") if part]
        try:
            parameters = {name: values[0] for name, values in parse_qs(query).items()}
            filters = parse_filters(parameters.get("filters", ""))
            if segments == ["_ping"]:
                self._send(200, b"OK", "text/plain")
            elif segments == ["events"]:
                self._send_events(filters)
            else:
                lists_all = parameters.get("all", "").lower() in ("1", "true")
                self._send(200, json.dumps(self._answer(segments, filters, lists_all=lists_all)).encode())
        except Refusal as refusal:
            self._refuse(refusal.status, str(refusal))

    def _answer(self, path: list[str], filters: Fields, *, lists_all: bool) -> object:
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
        return api.get(path, filters, lists_all=lists_all)

    def _send_events(self, filters: Fields) -> None:
        server = self._server
        with server.changed:
            seen = server.recent if time.monotonic() < server.changed_at + RECENT_S else server.listing
        self._send_head(200, {"Content-Type": "application/json", "Transfer-Encoding": "chunked"})
        while self._method == "GET":
            self._wait(partial(self._has_changed, seen))
            before, seen, now_ns = seen, server.listing, time.time_ns()
            assert seen is not None
            for event in events(before, seen):
                if is_wanted(event, filters):
                    line = json.dumps({**event, "time": now_ns // 10**9, "timeNano": now_ns}).encode() + b"\n"
                    self._connection.sendall(b"%x\r\n%s\r\n" % (len(line), line))

    def _has_changed(self, seen: Listing | None) -> bool:
        return self._server.listing is not seen

    def _wait(self, is_over: Callable[[], bool]) -> None:
        """Wait until ``is_over``. Raises ``ConnectionError`` if the client has disconnected meanwhile."""
        hangup = select.poll()
        hangup.register(self._connection, select.POLLHUP)
        with self._server.changed:
            while not self._server.changed.wait_for(is_over, CHECK_CLIENT_S):
                if hangup.poll(0):
                    raise ConnectionResetError

    def _refuse(self, status: int, message: str) -> None:
        if status != 404:
            self._server.count("requests_refused")
        self._send(status, json.dumps({"message": message}).encode())

    def _send(self, status: int, body: bytes, content_type: str = "application/json") -> None:
        self._send_head(status, {"Content-Type": content_type, "Content-Length": str(len(body))})
        if self._method != "HEAD":
            self._connection.sendall(body)

    def _send_head(self, status: int, headers: dict[str, str]) -> None:
        headers = {"Api-Version": API_VERSION, "Ostype": "linux", **headers}
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        self._connection.sendall(f"HTTP/1.1 {status} {HTTPStatus(status).phrase}\r\n{lines}\r\n".encode())
