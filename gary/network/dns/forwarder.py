"""Forwards a query to upstream DNS servers.

A container's own servers are queried from its network namespace, and never from the host's if that fails. The host's
servers are queried from the host, and so are loopback addresses, and IPv6 servers of a container without IPv6.

As in Docker's embedded DNS server, the servers are tried in order, over the client's protocol. An error, SERVFAIL or
REFUSED leads to the next one. Docker's server is in front of this one and waits 4 s, so all attempts share that time.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Generator, Sequence
from time import monotonic

from gary.network.dns.loop import READ, Step, Wait, receive_message, send_message
from gary.network.dns.wire_format import MESSAGE_SIZE_BYTES_MAX, REFUSED, SERVFAIL, Query, response_code

_RESOLV_CONF = "/etc/resolv.conf"
_SERVERS_MAX = 3
"""The maximum number of upstream DNS servers. Docker and the C library have the same limit."""
_TIMEOUT_S = 3.9
_HEAD_START = 2 / 3
"""The fraction of the remaining timeout after which the next DNS server is queried too. Late responses still count."""

_Exchange = Generator[Step, None, bytes]
_OpenSocket = Callable[[int, int], socket.socket]
"""Returns a new socket with this family and type. Raises ``OSError``."""


def forward(
    query: Query, servers: Sequence[str], port: int, in_container: _OpenSocket
) -> Generator[Wait, int | None, bytes | None]:
    """Forward a DNS query to ``servers``, or to the host's if empty. Return the first usable response, or None."""
    untried = list(servers[:_SERVERS_MAX] or nameservers(_read_resolv_conf()))
    open_socket = in_container if servers else socket.socket
    running: dict[int, tuple[int, _Exchange]] = {}
    deadline, next_at = monotonic() + _TIMEOUT_S, 0.0
    try:
        while (untried or running) and (now := monotonic()) < deadline:
            if untried and now >= next_at:
                exchange = _exchange(query, untried.pop(0), port, open_socket)
                next_at = now + (deadline - now) * _HEAD_START
            else:
                ready = yield {fd: event for fd, (event, _) in running.items()}, next_at if untried else deadline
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
    """Return the name servers in the contents of ``resolv.conf``. Like the C library, default to 127.0.0.1."""
    lines = [line.split() for line in resolv_conf.splitlines()]
    named = [fields[1] for fields in lines if len(fields) > 1 and fields[0] == "nameserver" and _is_address(fields[1])]
    return named[:_SERVERS_MAX] or ["127.0.0.1"]


def _read_resolv_conf() -> str:
    """Return the contents of ``/etc/resolv.conf``, or an empty string if it is missing.

    The file is read for each query, because DHCP and VPN clients change it.
    """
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


def _is_loopback(address: str) -> bool:
    """Whether Linux delivers to the sender's own host. ``address`` is in the form that ``getaddrinfo`` returns."""
    plain = address.removeprefix("::ffff:")
    return plain.startswith("127.") or plain in ("::1", "0.0.0.0", "::")


def _exchange(query: Query, server: str, port: int, open_socket: _OpenSocket) -> _Exchange:
    """Send the query to one upstream DNS server from a random port, and return its response. Raises ``OSError``."""
    kind = socket.SOCK_STREAM if query.is_tcp else socket.SOCK_DGRAM
    # getaddrinfo keeps the interface of a link-local address. Pass bytes, because a string would load the IDNA codec.
    family, *_, address = socket.getaddrinfo(server.encode(), port, type=kind, flags=socket.AI_NUMERICHOST)[0]
    if _is_loopback(str(address[0])):
        open_socket = socket.socket
    with open_socket(family, kind | socket.SOCK_NONBLOCK) as upstream:
        upstream.connect_ex(address)  # If this fails, sending fails too.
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
