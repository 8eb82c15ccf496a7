"""Serves DNS over UDP and TCP. Every wait has a timeout and every client a limit, so no client blocks another."""

from __future__ import annotations

import socket
from collections.abc import Callable, Generator
from functools import partial

from gary.network.dns.base import PORT
from gary.network.dns.container_sockets import ContainerSockets
from gary.network.dns.forwarder import forward
from gary.network.dns.loop import NEVER, READ, Loop, Task, Wait, receive_message, send_message, within
from gary.network.dns.resolver import Names
from gary.network.dns.wire_format import QUERY_SIZE_BYTES_MAX, SERVFAIL, BadQuery, Query

CLIENT_LOAD_MAX = 1024
"""How many forwarded queries one client may have in flight. Docker has the same limit."""
CONNECTION_LOAD = 4
"""A TCP connection counts as this many queries, because it can hold a large response."""
_LOAD_MAX = 4 * CLIENT_LOAD_MAX
_IDLE_TIMEOUT_S = 10.0
_BATCH_SIZE = 64
"""How many UDP queries are read before the event loop runs other tasks."""


class Server:
    """A DNS server for UDP and TCP that answers from ``names``, which can be replaced at any time.

    ``count`` is called with a name from ``COUNTERS`` to increment that counter.
    """

    def __init__(
        self,
        loop: Loop,
        udp: socket.socket,
        tcp: socket.socket,
        names: Names,
        count: Callable[[str], None],
        upstream_port: int = PORT,
    ) -> None:
        self.names = names
        self._loop, self._udp, self._tcp, self._count = loop, udp, tcp, count
        self._upstream_port = upstream_port
        self._containers = ContainerSockets()
        self._loads: dict[str, int] = {}
        self._load = 0
        self._listeners = self._read_datagrams(), self._accept_connections()
        self._is_listening = True
        for task in self._listeners:
            loop.start(task)

    def stop_listening(self) -> None:
        """Stop reading new DNS queries, and leave them for the next server. Queries in flight are still answered."""
        self._is_listening = False
        for task in self._listeners:
            self._loop.cancel(task)

    def _read_datagrams(self) -> Task:
        while True:
            yield {self._udp.fileno(): READ}, NEVER
            for _ in range(_BATCH_SIZE):
                try:
                    message, client = self._udp.recvfrom(QUERY_SIZE_BYTES_MAX + 1)
                except BlockingIOError:
                    break
                answer = self._answer(message, client[0], is_tcp=False)
                if isinstance(answer, bytes):
                    self._send_datagram(answer, client)
                else:
                    self._start_limited(self._forward_datagram(*answer, client), client[0], 1)

    def _forward_datagram(self, query: Query, servers: list[str], client: tuple[str, int]) -> Task:
        self._send_datagram((yield from self._forward(query, servers, client[0])), client)

    def _send_datagram(self, response: bytes, client: tuple[str, int]) -> None:
        try:
            if response:
                self._udp.sendto(response, client)
        except OSError:  # The client's network is gone, or the send buffer is full.
            self._count("dropped")

    def _accept_connections(self) -> Task:
        while True:
            yield {self._tcp.fileno(): READ}, NEVER
            try:
                connection, (client, _) = self._tcp.accept()
            except OSError:  # The client has left, or there is no free descriptor.
                self._count("dropped")
                continue
            if not self._start_limited(self._serve_connection(connection, client), client, CONNECTION_LOAD):
                connection.close()

    def _serve_connection(self, connection: socket.socket, client: str) -> Task:
        with connection:
            connection.setblocking(False)
            try:
                while self._is_listening:
                    message = yield from within(_IDLE_TIMEOUT_S, receive_message(connection, QUERY_SIZE_BYTES_MAX + 1))
                    answer = self._answer(message, client, is_tcp=True)
                    response = answer if isinstance(answer, bytes) else (yield from self._forward(*answer, client))
                    if not response:
                        return
                    yield from within(_IDLE_TIMEOUT_S, send_message(connection, response))
            except OSError:  # The client has closed the connection, or was idle for too long.
                return

    def _answer(self, message: bytes, client: str, *, is_tcp: bool) -> bytes | tuple[Query, list[str]]:
        """Return the DNS response (empty to send none), or else the query and the upstream servers to forward it to."""
        try:
            query = Query(message, is_tcp=is_tcp)
            answer = self.names.answer(query, client)
        except BadQuery as bad:
            self._count("refused")
            return bad.response
        self._count("answered" if isinstance(answer, bytes) else "forwarded")
        return answer if isinstance(answer, bytes) else (query, answer)

    def _open_socket(self, client: str, family: int, kind: int) -> socket.socket:
        if family == socket.AF_INET6 and not self.names.may_have_ipv6(client):
            return socket.socket(family, kind)  # Private networks have only IPv4.
        return self._containers.open(self.names.bridge_of(client), client, family, kind)

    def _forward(self, query: Query, servers: list[str], client: str) -> Generator[Wait, int | None, bytes]:
        response = yield from forward(query, servers, self._upstream_port, partial(self._open_socket, client))
        if response is None:
            self._count("failed")
        return response or query.response(SERVFAIL)

    def _start_limited(self, task: Task, client: str, load: int) -> bool:
        """Start the task unless the client or the server is at its concurrency limit. Return whether it was started."""
        if self._loads.get(client, 0) + load > CLIENT_LOAD_MAX or self._load + load > _LOAD_MAX:
            self._count("dropped")
            return False
        self._loop.start(self._with_load(task, client, load))
        return True

    def _with_load(self, task: Task, client: str, load: int) -> Task:
        self._load += load
        self._loads[client] = self._loads.get(client, 0) + load
        yield from task
        self._load -= load
        self._loads[client] -= load
        if not self._loads[client]:
            del self._loads[client]
