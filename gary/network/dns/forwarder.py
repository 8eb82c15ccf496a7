"""Forwards a query to upstream DNS servers, from the host's network namespace.

As in Docker's embedded DNS server, the servers are tried in order, over the client's protocol. An error, SERVFAIL or
REFUSED leads to the next one. Docker's server is in front of this one and waits 4 s, so all attempts share that time.
"""

from __future__ import annotations

import socket
from collections.abc import Generator, Sequence
from time import monotonic

from gary.network.dns.loop import READ, Step, Wait, receive_message, send_message
from gary.network.dns.messages import MESSAGE_SIZE_BYTES_MAX, REFUSED, SERVFAIL, Query, response_code

_RESOLV_CONF = "/etc/resolv.conf"
_SERVERS_MAX = 3
"""The limit of both Docker and the C library."""
_TIMEOUT_S = 3.9
_HEAD_START = 2 / 3
"""The part of the remaining time after which the next server is asked too. A late response still counts."""

_Exchange = Generator[Step, None, bytes]


def forward(query: Query, servers: Sequence[str], port: int) -> Generator[Wait, int | None, bytes | None]:
    """The first usable response, or None. Without ``servers``, those of the host are asked."""
    untried = list(servers[:_SERVERS_MAX] or nameservers(_read_resolv_conf()))
    running: dict[int, tuple[int, _Exchange]] = {}
    deadline, next_at = monotonic() + _TIMEOUT_S, 0.0
    try:
        while (untried or running) and (now := monotonic()) < deadline:
            if untried and now >= next_at:
                exchange, next_at = _exchange(query, untried.pop(0), port), now + (deadline - now) * _HEAD_START
            else:
                ready = yield {each: event for each, (event, _) in running.items()}, next_at if untried else deadline
                if ready is None:
                    continue
                _, exchange = running.pop(ready)
            try:
                descriptor, event = next(exchange)
                running[descriptor] = event, exchange
            except StopIteration as done:
                if response_code(done.value) not in (SERVFAIL, REFUSED):
                    return bytes(done.value)
                next_at = 0.0
            except OSError:
                next_at = 0.0
        return None
    finally:
        for _, exchange in running.values():
            exchange.close()


def nameservers(resolv_conf: str) -> list[str]:
    """The servers that the text names. Without any, it is this host, as in the C library."""
    lines = [line.split() for line in resolv_conf.splitlines()]
    named = [words[1] for words in lines if len(words) > 1 and words[0] == "nameserver" and _is_address(words[1])]
    return named[:_SERVERS_MAX] or ["127.0.0.1"]


def _read_resolv_conf() -> str:
    """It is read for each query, because DHCP and VPN clients change it. The C library also ignores a missing file."""
    try:
        with open(_RESOLV_CONF, "rb") as file:  # noqa: PTH123 - pathlib costs memory
            return file.read().decode(errors="replace")
    except OSError:
        return ""


def _is_address(text: str) -> bool:
    try:
        socket.inet_pton(socket.AF_INET6 if ":" in text else socket.AF_INET, text.partition("%")[0])
    except (OSError, ValueError):
        return False
    return True


def _exchange(query: Query, server: str, port: int) -> _Exchange:
    """Ask one server from a new socket, which gets a random port. Raises ``OSError``."""
    kind = socket.SOCK_STREAM if query.is_tcp else socket.SOCK_DGRAM
    # This keeps the interface of a link-local address. Bytes, because text would load the IDNA codec.
    family, *_, address = socket.getaddrinfo(server.encode(), port, type=kind, flags=socket.AI_NUMERICHOST)[0]
    with socket.socket(family, kind | socket.SOCK_NONBLOCK) as upstream:
        upstream.connect_ex(address)  # If it fails, so does sending.
        if query.is_tcp:
            yield from send_message(upstream, query.message)
        else:
            upstream.send(query.message)
        while True:
            response = yield from (
                receive_message(upstream, MESSAGE_SIZE_BYTES_MAX) if query.is_tcp else _receive_datagram(upstream)
            )
            if query.is_answered_by(response):
                return response


def _receive_datagram(upstream: socket.socket) -> _Exchange:
    while True:
        yield upstream.fileno(), READ
        try:
            return upstream.recv(MESSAGE_SIZE_BYTES_MAX)
        except BlockingIOError:
            continue
