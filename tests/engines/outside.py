"""Servers that a test runs in a host's or a container's network namespace: DNS, UDP echo and a collector of reports."""

from __future__ import annotations

import contextlib
import socket
import socketserver
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

from dnslib import QTYPE, RCODE, RR, TXT, A, DNSRecord

from tests.engines.namespaces import enter_network

T = TypeVar("T")

DATAGRAM_BYTES_MAX = 65507
LARGE_ANSWER_RECORDS = 12
"""The TXT records of ``large.example``, which fill about 3,000 bytes."""
_DELAYS_S = {"slow": 2.0, "burst": 0.3}
_FAULTS = {"servfail": RCODE.SERVFAIL, "refused": RCODE.REFUSED, "missing": RCODE.NXDOMAIN}


def in_namespace(namespace: Path, function: Callable[[], T]) -> T:
    """Call ``function`` in a network namespace. The sockets that it opens stay there."""
    with ThreadPoolExecutor(1, initializer=enter_network, initargs=(namespace,)) as thread:
        return thread.submit(function).result()


class _EitherFamily:
    def __init__(self, address, handler):
        self.address_family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        super().__init__(address, handler)


class _UdpServer(_EitherFamily, socketserver.ThreadingUDPServer):
    max_packet_size = DATAGRAM_BYTES_MAX


class _TcpServer(_EitherFamily, socketserver.ThreadingTCPServer):
    allow_reuse_address = True


@contextlib.contextmanager
def _serving(server: socketserver.BaseServer) -> Iterator[None]:
    with server:
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        try:
            yield
        finally:
            server.shutdown()


def udp_server(
    namespace: Path, address: tuple[str, int], respond: Callable[[bytes], bytes]
) -> contextlib.AbstractContextManager[None]:
    """Reply to each datagram with the result of ``respond``."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            datagram, connection = self.request
            connection.sendto(respond(datagram), self.client_address)

    return _serving(in_namespace(namespace, lambda: _UdpServer(address, Handler)))


@contextlib.contextmanager
def dns_server(namespace: Path, address: str, answer: str, *, is_faulty: bool = False) -> Iterator[list[str]]:
    """A DNS server for which ``intranet`` and every name in ``example`` have the address ``answer``.

    A name's first label can request a delay, a large response or, from a faulty server, an error. Yields a list that
    receives the names of all queries, over UDP and TCP.
    """
    asked: list[str] = []

    def respond(datagram: bytes) -> bytes:
        query = DNSRecord.parse(datagram)
        reply, name = query.reply(), str(query.q.qname)
        asked.append(name)
        first = name.partition(".")[0]
        time.sleep(_DELAYS_S.get(first, 0.0))
        if not name.endswith(".example.") and name != "intranet.":
            reply.header.rcode = RCODE.NXDOMAIN
        elif is_faulty and first in _FAULTS:
            reply.header.rcode = _FAULTS[first]
        elif first == "large":
            texts = (str(number).ljust(240, "x") for number in range(LARGE_ANSWER_RECORDS))
            reply.add_answer(*(RR(name, QTYPE.TXT, rdata=TXT(text)) for text in texts))
        elif query.q.qtype == QTYPE.A:
            reply.add_answer(RR(name, QTYPE.A, rdata=A(answer)))
        return bytes(reply.pack())

    class Handler(socketserver.StreamRequestHandler):
        timeout = 10.0

        def handle(self) -> None:
            response = respond(self.rfile.read(int.from_bytes(self.rfile.read(2))))
            self.wfile.write(len(response).to_bytes(2) + response)

    place = address, 53
    with udp_server(namespace, place, respond), _serving(in_namespace(namespace, lambda: _TcpServer(place, Handler))):
        yield asked


@contextlib.contextmanager
def collector(namespace: Path, port: int, *, keeps_reading: bool = False) -> Iterator[list[str]]:
    """Yield a list that receives the first line, or all lines, of each TCP connection to ``port``."""
    lines: list[str] = []

    class Handler(socketserver.StreamRequestHandler):
        timeout = 10.0

        def handle(self) -> None:
            lines.append(self.rfile.readline().decode().strip())
            with contextlib.suppress(TimeoutError):  # The sender connects again.
                while keeps_reading and (line := self.rfile.readline()):
                    lines.append(line.decode().strip())

    with _serving(in_namespace(namespace, lambda: _TcpServer(("0.0.0.0", port), Handler))):
        yield lines
