"""The DNS server on real sockets, with real upstream servers, all on loopback addresses."""

from __future__ import annotations

import asyncio
import contextlib
import resource
import socket
import threading
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator

import pytest
from dnslib import EDNS0, QTYPE, RCODE, RR, TXT, DNSRecord

from gary.network.base import Client, PrivateNetwork
from gary.network.dns import forwarder
from gary.network.dns.loop import NEVER, READ, Loop, Task
from gary.network.dns.resolver import Names
from gary.network.dns.server import CLIENT_LOAD_MAX, CONNECTION_LOAD, Server
from gary.network.dns.supervisor import table

PATIENCE_S = 20.0
DB = "127.0.9.9"
GOOD, FAILING, REFUSING, DENYING, SLOW, SILENT, HOLDING, CLOSED = (f"127.0.1.{number}" for number in range(1, 9))
CODES = {FAILING: RCODE.SERVFAIL, REFUSING: RCODE.REFUSED, DENYING: RCODE.NXDOMAIN}
CHOICES = [
    (GOOD, FAILING),
    (FAILING, GOOD),
    (REFUSING, CLOSED, GOOD),
    (DENYING, GOOD),
    (FAILING, REFUSING),
    (SLOW, GOOD),
    (SILENT, GOOD),
    (SILENT, SILENT, GOOD),
    (SILENT,),
    (HOLDING,),
]
"""Each is the list of upstream servers of one client."""


def client_of(*servers: str) -> str:
    return f"127.0.2.{CHOICES.index(servers) + 1}"


def framed(message: bytes) -> bytes:
    return len(message).to_bytes(2) + message


async def read_framed(reader: asyncio.StreamReader) -> bytes:
    return await reader.readexactly(int.from_bytes(await reader.readexactly(2)))


class Upstream(asyncio.DatagramProtocol):
    """A fake upstream DNS server whose address selects its behaviour.

    It answers with its address, and for ``large.example`` with 3,000 more bytes.
    """

    def __init__(self, address: str) -> None:
        self.held: list[Callable[[], None]] = []
        self._address = address

    def connection_made(self, transport: asyncio.DatagramTransport) -> None:
        self._transport = transport

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        self._transport.sendto(b"noise", addr)
        self._respond(data, lambda response: self._transport.sendto(response, addr))

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer):
            self._respond(await read_framed(reader), lambda response: writer.write(framed(response)))
            await reader.read()

    def _respond(self, query: bytes, send: Callable[[bytes], None]) -> None:
        reply = DNSRecord.parse(query).reply()
        reply.header.rcode = CODES.get(self._address, RCODE.NOERROR)
        for text in [self._address, *["x" * 250] * (12 if reply.q.qname == "large.example" else 0)]:
            reply.add_answer(RR(reply.q.qname, QTYPE.TXT, rdata=TXT(text)))
        if self._address == HOLDING:
            self.held.append(lambda: send(reply.pack()))
        elif self._address != SILENT:
            asyncio.get_running_loop().call_later(2 if self._address == SLOW else 0, send, reply.pack())


class Bench:
    """A server in a thread of its own. It and all upstream servers have the same port."""

    def __init__(self, udp: socket.socket, tcp: socket.socket) -> None:
        self.address = udp.getsockname()
        self.counts: Counter[str] = Counter()
        self.upstreams = {address: Upstream(address) for address in (*CODES, GOOD, SLOW, SILENT, HOLDING)}
        clients = tuple(Client(client_of(*servers), resolvers=servers) for servers in CHOICES)
        network = PrivateNetwork("00000127", "127.0.0.0/8", ("127.0.0.0/28",), (("db", (DB,)),), clients=clients)
        self._loop = Loop()
        names = Names(table([network]))
        self._server = Server(self._loop, udp, tcp, names, lambda name: self.counts.update([name]), self.address[1])

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        ours, theirs = socket.socketpair()

        def stop_on_close() -> Task:
            with theirs:
                yield {theirs.fileno(): READ}, NEVER
            self._server.stop_listening()

        self._loop.start(stop_on_close())
        thread = threading.Thread(target=self._loop.run, daemon=True)
        thread.start()
        with ours:
            yield
        thread.join(PATIENCE_S)
        assert not thread.is_alive()

    def datagrams(self, client: str) -> socket.socket:
        sock = socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        sock.bind((client, 0))
        sock.connect(self.address)
        return sock

    async def exchange(self, query: bytes, client: str, *, is_tcp: bool) -> bytes:
        async with asyncio.timeout(PATIENCE_S):
            if not is_tcp:
                with self.datagrams(client) as client_socket:
                    client_socket.send(query)
                    return await asyncio.get_running_loop().sock_recv(client_socket, 65535)
            reader, writer = await asyncio.open_connection(*self.address, local_addr=(client, 0))
            with contextlib.closing(writer):
                writer.write(framed(query))
                return await read_framed(reader)

    async def ask(self, name: str, client: str, *, is_tcp: bool = False) -> tuple[int, list[str]]:
        question = DNSRecord.question(name)
        question.add_ar(EDNS0(udp_len=4096))
        response = DNSRecord.parse(await self.exchange(question.pack(), client, is_tcp=is_tcp))
        return response.header.rcode, [str(record.rdata).strip('"') for record in response.rr]


@pytest.fixture
async def bench() -> AsyncIterator[Bench]:
    loop, limits = asyncio.get_running_loop(), resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.ExitStack() as stack:
        resource.setrlimit(resource.RLIMIT_NOFILE, (limits[1], limits[1]))
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
        tcp = stack.enter_context(socket.create_server(("127.0.3.1", 0), backlog=1024))
        udp = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK))
        udp.bind(tcp.getsockname())
        tcp.setblocking(False)
        bench = Bench(udp, tcp)
        for address, upstream in bench.upstreams.items():
            place = address, bench.address[1]
            transport, _ = await loop.create_datagram_endpoint(lambda upstream=upstream: upstream, place)
            stack.callback(transport.close)
            stack.callback((await asyncio.start_server(upstream.serve, *place)).close)
        with bench.running():
            yield bench
            await asyncio.sleep(0)  # Connections that the test has closed close now.
    await asyncio.sleep(0)


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(PATIENCE_S):
        while not condition():  # noqa: ASYNC110 - another thread changes it
            await asyncio.sleep(0.001)


@pytest.mark.parametrize("is_tcp", [False, True])
async def test_the_next_server_is_asked_after_a_failure_and_only_then(bench: Bench, is_tcp: bool) -> None:
    async def outcome(*servers: str) -> tuple[int, list[str]]:
        return await bench.ask("example.com", client_of(*servers), is_tcp=is_tcp)

    for servers in ((GOOD, FAILING), (FAILING, GOOD), (REFUSING, CLOSED, GOOD)):
        assert await outcome(*servers) == (RCODE.NOERROR, [GOOD])
    assert await outcome(DENYING, GOOD) == (RCODE.NXDOMAIN, [DENYING])
    assert await outcome(FAILING, REFUSING) == (RCODE.SERVFAIL, [])
    assert bench.counts == {"forwarded": 5, "failed": 1}


@pytest.mark.long
async def test_a_slow_server_is_waited_for_and_a_silent_one_is_skipped(bench: Bench) -> None:
    expected = {
        (SLOW, GOOD): (RCODE.NOERROR, [SLOW]),
        (SILENT, GOOD): (RCODE.NOERROR, [GOOD]),
        (SILENT, SILENT, GOOD): (RCODE.NOERROR, [GOOD]),
        (SILENT,): (RCODE.SERVFAIL, []),
    }
    asked = (bench.ask("example.com", client_of(*servers), is_tcp=tcp) for tcp in (False, True) for servers in expected)
    assert await asyncio.gather(*asked) == [*expected.values()] * 2


@pytest.mark.parametrize("is_tcp", [False, True])
async def test_own_names_and_large_answers_arrive_over_both_protocols(bench: Bench, is_tcp: bool) -> None:
    client = client_of(GOOD, FAILING)
    assert await bench.ask("db", client, is_tcp=is_tcp) == (RCODE.NOERROR, [DB])
    assert await bench.ask("large.example", client, is_tcp=is_tcp) == (RCODE.NOERROR, [GOOD, *["x" * 250] * 12])


@pytest.mark.long
async def test_a_client_has_as_many_queries_in_flight_as_under_docker_and_blocks_no_other(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(forwarder, "_TIMEOUT_S", 3 * PATIENCE_S)  # A busy machine needs seconds for 1,024 answers.
    held, loop = bench.upstreams[HOLDING].held, asyncio.get_running_loop()
    query = DNSRecord.question("example.com").pack()
    with bench.datagrams(client_of(HOLDING)) as client_socket:
        for sent in range(64, CLIENT_LOAD_MAX + 1, 64):  # The sockets of this test have small buffers.
            for _ in range(64):
                client_socket.send(query)
            await until(lambda sent=sent: len(held) == sent)
        client_socket.send(query)
        assert await bench.ask("example.com", client_of(GOOD, FAILING)) == (RCODE.NOERROR, [GOOD])
        for respond in held:
            respond()
            assert DNSRecord.parse(await asyncio.wait_for(loop.sock_recv(client_socket, 512), PATIENCE_S)).rr
    assert bench.counts == {"forwarded": 1024 + 2, "dropped": 1}


async def test_idle_connections_block_no_other_client(bench: Bench) -> None:
    with contextlib.ExitStack() as stack:
        for _ in range(CLIENT_LOAD_MAX // CONNECTION_LOAD + 3):
            stack.enter_context(socket.create_connection(bench.address, source_address=("127.0.0.2", 0)))
        assert await bench.ask("db", "127.0.0.3", is_tcp=True) == (RCODE.NOERROR, [DB])
    assert bench.counts == {"dropped": 3, "answered": 1}


async def test_a_connection_carries_several_queries_however_they_are_split(bench: Bench) -> None:
    questions = [DNSRecord.question(name) for name in ("db", "example.com", "db")]
    reader, writer = await asyncio.open_connection(*bench.address, local_addr=(client_of(GOOD, FAILING), 0))
    with contextlib.closing(writer):
        for byte in b"".join(framed(question.pack()) for question in questions):
            writer.write(bytes([byte]))
        for question in questions:
            assert DNSRecord.parse(await read_framed(reader)).header.id == question.header.id


@pytest.mark.parametrize("is_tcp", [False, True])
async def test_an_oversized_query_is_refused(bench: Bench, is_tcp: bool) -> None:
    response = await bench.exchange(DNSRecord.question("db").pack() + bytes(60_000), "127.0.0.2", is_tcp=is_tcp)
    assert DNSRecord.parse(response).header.rcode == RCODE.FORMERR
    assert bench.counts == {"refused": 1}


async def test_a_connection_that_does_not_speak_dns_is_closed(bench: Bench) -> None:
    with pytest.raises(asyncio.IncompleteReadError):
        await bench.exchange(b"?", "127.0.0.2", is_tcp=True)
