"""A node on real sockets keeps serving its peers while hostile clients connect.

Clients without a certificate fail the handshake; ``test_nng_tls`` covers most of those. Clients with a certificate use
a bare nng socket here, to send messages that a transport would not.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Collection, Iterator
from pathlib import Path
from typing import Any

import pynng as untyped_pynng
import pytest

from gossip import nng
from gossip.certificates import Authority
from gossip.connections import framing, handshake_limiter, pool
from gossip.connections.dialler import split_address
from gossip.connections.framing import Batch, Hello
from gossip.connections.handshake_limiter import address_of
from gossip.testing import Node, Received, node_id
from gossip.transport import GUEST, SERVER_NAME, Lane, Peer, TransportConfig
from tests.gossip.connections.sockets import (
    TIMEOUT_S,
    ClockAhead,
    client_context,
    eventually,
    run,
    run_with_clock,
    started,
)

pynng: Any = untyped_pynng
TCP_CLOSE = b"\x07"
"""From net/tcp_states.h."""
NEVER_AGAIN = {"reconnect_time_min": 10**9, "reconnect_time_max": 10**9}
"""nng reconnects after a random time of up to this many milliseconds."""
ALICE, BOB, EVE = node_id(1), node_id(2), node_id(3)


@pytest.fixture
def authority() -> Authority:
    return Authority()


@contextlib.asynccontextmanager
async def alice_and_bob(authority: Authority, frame_max: int = 4_000_000) -> AsyncIterator[tuple[Node, Node]]:
    """Run two normal nodes that are connected on both lanes, and check that they stay connected."""
    configs = [
        TransportConfig(node, "127.0.0.1:0", "", frame_max, credentials=authority.credentials(node))
        for node in (ALICE, BOB)
    ]
    async with run(configs[0]) as alice, run(configs[1]) as bob:
        for lane in Lane:
            bob.tell(alice, b"before", lane)
            await alice.heard.all_of([Received(BOB, lane, b"before")])
        dials = bob.transport.counters()["dials"]
        yield alice, bob
        for lane in Lane:
            bob.tell(alice, b"after", lane)
            await alice.heard.all_of([Received(BOB, lane, b"after")])
        assert bob.transport.counters()["dials"] == dials


def hello(node: str) -> bytes:
    return framing.encode_hello(Hello(node, bytes(8), "127.0.0.1:1", Lane.PROBE))


def frames(*content: bytes, taken: int = 0) -> bytes:
    return framing.encode_batch(Batch(content, taken, asks=False))


class Intruder:
    """A bare nng socket with a node's certificate."""

    def __init__(self, authority: Authority, node: str) -> None:
        shown = authority.credentials(node)
        self._tls = pynng.TLSConfig(
            pynng.TLSConfig.MODE_CLIENT,
            server_name=SERVER_NAME,
            ca_string="".join(shown.roots),
            own_key_string=shown.key,
            own_cert_string=shown.certificate,
            auth_mode=pynng.TLSConfig.AUTH_MODE_REQUIRED,
        )
        self._sockets: list[Any] = []

    async def connect(self, target: Node) -> Any:
        host, port = split_address(target.transport.address)
        sock = pynng.Pair1(polyamorous=True, tls_config=self._tls, **NEVER_AGAIN)
        self._sockets.append(sock)
        await asyncio.to_thread(sock.dial, f"tls+tcp://{host}:{port}", block=True)
        return sock

    def leave(self) -> None:
        for sock in self._sockets:
            sock.close()


@pytest.fixture
def eve(authority: Authority) -> Iterator[Intruder]:
    intruder = Intruder(authority, EVE)
    yield intruder
    intruder.leave()


# -- without a valid certificate


async def attempt(node: Node, context: ssl.SSLContext) -> None:
    """Attempt a TLS handshake and send a node's first messages, whether or not the server accepts them."""
    host, port = split_address(node.transport.address)
    with contextlib.suppress(OSError, asyncio.IncompleteReadError):
        reader, writer = await asyncio.open_connection(host, port, ssl=context, server_hostname=SERVER_NAME)
        for message in (hello(EVE), frames(b"let me in")):
            writer.write(len(message).to_bytes(8, "big") + message)
        await asyncio.wait_for(reader.readexactly(1_000), TIMEOUT_S)


@pytest.mark.long
@pytest.mark.parametrize("shown", ["nothing", "a certificate of its own making"])
async def test_a_peer_without_a_certificate_from_the_root_is_refused_in_the_handshake(
    authority: Authority, shown: str, tmp_path: Path
) -> None:
    context = client_context(authority.root)
    if shown != "nothing":
        own = Authority(EVE)
        (tmp_path / "own.pem").write_text(own.root + own.key)
        context.load_cert_chain(tmp_path / "own.pem")
    async with alice_and_bob(authority) as (alice, _):
        await attempt(alice, context)
        await eventually(lambda: alice.transport.counters()["handshakes_refused"] == 1)
        assert {received.sender for received in alice.heard.frames} == {BOB}


async def test_hangups_and_other_nng_protocols_are_counted_separately(authority: Authority) -> None:
    async with alice_and_bob(authority) as (alice, _):
        host, port = split_address(alice.transport.address)
        _, writer = await asyncio.open_connection(host, port)
        writer.close()
        await eventually(lambda: alice.transport.counters()["handshakes_abandoned"] == 1)
        assert alice.transport.counters()["handshakes_refused"] == 0


# -- with a valid certificate


async def test_frames_before_the_hello_are_counted_and_go_nowhere(authority: Authority, eve: Intruder) -> None:
    async with alice_and_bob(authority) as (alice, _):
        sock = await eve.connect(alice)
        sock.send(frames(b"no introduction"))
        await eventually(lambda: alice.transport.counters()["dropped_before_hello"] == 1)
        assert {received.sender for received in alice.heard.frames} == {BOB}


@pytest.mark.long
@pytest.mark.parametrize("claimed", [BOB, ALICE, GUEST + EVE])
async def test_impersonation_is_counted_and_disconnects(authority: Authority, eve: Intruder, claimed: str) -> None:
    async with alice_and_bob(authority) as (alice, _):
        sock = await eve.connect(alice)
        for message in (hello(claimed), frames(b"believe me")):
            sock.send(message)
        await eventually(lambda: alice.transport.counters()["dropped_impostor"] == 1)
        await eventually(lambda: sock.pipes == ())
        assert {received.sender for received in alice.heard.frames} == {BOB}


@pytest.mark.long
@pytest.mark.parametrize(
    "garbage",
    [b"", b"\xff" * 100, b"gary", hello(EVE), frames(b"x" * 99)[:-1], frames(taken=77), bytes(9)],
    ids=[
        "nothing",
        "noise",
        "half a hello",
        "another hello",
        "half a frame",
        "a credit for nothing",
        "an unknown kind",
    ],
)
async def test_garbage_is_counted_and_disconnects(authority: Authority, eve: Intruder, garbage: bytes) -> None:
    async with alice_and_bob(authority) as (alice, _):
        sock = await eve.connect(alice)
        sock.send(hello(EVE))
        sock.send(frames(b"civil"))
        assert (await alice.heard.frame(b"civil")).sender == EVE
        sock.send(garbage)
        await eventually(lambda: alice.transport.counters()["dropped_malformed"] == 1)
        assert alice.transport.counters()["connections"] == len(Lane)


async def test_frames_over_the_limit_are_not_delivered(authority: Authority, eve: Intruder) -> None:
    async with alice_and_bob(authority, frame_max=1_000) as (alice, _):
        sock = await eve.connect(alice)
        sock.send(hello(EVE))
        sock.send(frames(b"x" * 1_001, b"in order"))
        await alice.heard.frame(b"in order")
        assert alice.transport.counters()["dropped_oversized"] == 1
        sock.send(frames(b"y" * (pool.BATCH_BYTES + 1_000)))
        await eventually(lambda: alice.transport.counters()["connections"] == len(Lane))
        assert not [received for received in alice.heard.frames if len(received.frame) > 1_000]


@pytest.mark.long
async def test_a_node_keeps_only_its_newest_connections(authority: Authority, eve: Intruder) -> None:
    async with alice_and_bob(authority) as (alice, _):
        most = pool.ACCEPTED_OF_NODE_MAX
        socks = []
        for number in range(3 * most):
            socks.append(await eve.connect(alice))
            socks[-1].send(hello(EVE))
            socks[-1].send(frames(b"%d" % number))
            await alice.heard.frame(b"%d" % number)
            assert alice.transport.counters()["connections"] <= most + len(Lane)
        assert alice.transport.counters()["connections_surplus"] == 2 * most
        socks[0].send(frames(b"the oldest"))
        for sock in socks[-most:]:
            sock.send(frames(b"the newest"))
        await alice.heard.until(
            lambda: [received.frame for received in alice.heard.frames].count(b"the newest") == most
        )
        assert b"the oldest" not in {received.frame for received in alice.heard.frames}


@pytest.mark.long
async def test_connections_without_a_hello_are_limited_per_node(authority: Authority, eve: Intruder) -> None:
    async with alice_and_bob(authority) as (alice, _):
        socks = [await eve.connect(alice) for _ in range(2 * pool.ACCEPTED_OF_NODE_MAX)]
        await eventually(lambda: sum(bool(sock.pipes) for sock in socks) <= pool.ACCEPTED_OF_NODE_MAX)
        surplus = alice.transport.counters()["connections_surplus"]
        assert surplus == len(socks) - pool.ACCEPTED_OF_NODE_MAX


@pytest.mark.long
async def test_connections_without_a_hello_are_limited_without_tls_too() -> None:
    async with started(ALICE, None) as alice, started(BOB, None) as bob:
        bob.tell(alice, b"before")
        await alice.heard.frame(b"before")
        host, port = split_address(alice.transport.address)
        with contextlib.ExitStack() as stack:
            socks = []
            for _ in range(pool.PENDING_HANDSHAKES_MAX + 10):
                socks.append(stack.enter_context(pynng.Pair1(polyamorous=True, **NEVER_AGAIN)))
                await asyncio.to_thread(socks[-1].dial, f"tcp://{host}:{port}", block=True)
            await eventually(lambda: not any(sock.pipes for sock in socks[:10]))
            assert alice.transport.counters()["connections_surplus"] == 10
            bob.tell(alice, b"after")
            await alice.heard.frame(b"after")


# -- clients that disconnect as the handshake ends


async def leave_in_the_handshake(node: Node, context: ssl.SSLContext) -> None:
    """Send the client's part of a TLS handshake, and disconnect without waiting for the reply."""
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context.wrap_bio(incoming, outgoing, server_hostname=SERVER_NAME)
    reader, writer = await asyncio.open_connection(*split_address(node.transport.address))
    with contextlib.suppress(ssl.SSLWantReadError):
        client.do_handshake()
    writer.write(outgoing.read())
    while not outgoing.pending:
        incoming.write(await reader.read(10_000))
        with contextlib.suppress(ssl.SSLWantReadError):
            client.do_handshake()
    writer.write(outgoing.read())
    writer.close()


class StrictLimiter(handshake_limiter.HandshakeLimiter):
    """A handshake limiter with low limits."""

    def __init__(self, settled: Callable[[], Collection[str]], listen_again: Callable[[], None]) -> None:
        super().__init__(settled, listen_again, left_behind_max=3)


def left_behind(node: Node) -> int:
    """Return the number of closed TCP connections to ``node`` whose descriptors are still open in this process."""
    port, count = split_address(node.transport.address)[1], 0
    for _, sock in handshake_limiter.open_sockets():
        with contextlib.suppress(OSError):
            if sock.family == socket.AF_INET and sock.getsockname()[1] in (port, port + 1):
                count += sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) == TCP_CLOSE
    return count


@pytest.mark.long
@pytest.mark.skipif(
    not handshake_limiter.HandshakeLimiter.works_here(), reason="leaked descriptors can be listed only on Linux"
)
def test_sockets_leaked_by_a_disconnect_at_the_end_of_the_handshake_are_closed(
    authority: Authority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nng, "HandshakeLimiter", StrictLimiter)
    shown = authority.credentials(EVE)
    (tmp_path / "shown.pem").write_text(shown.certificate + shown.key)
    context = client_context(authority.root)
    context.load_cert_chain(tmp_path / "shown.pem")

    async def test(loop: ClockAhead) -> None:
        async with (
            started(ALICE, authority.credentials(ALICE)) as alice,
            started(BOB, authority.credentials(BOB)) as bob,
        ):
            async with asyncio.timeout(TIMEOUT_S):
                while left_behind(alice) <= 5:
                    await leave_in_the_handshake(alice, context)
            bob.tell(alice, b"before")
            await alice.heard.frame(b"before")
            for _ in range(2):  # A descriptor that is present at two inspections counts as leaked.
                loop.ahead_s += handshake_limiter.HANDSHAKE_TIMEOUT_S
                await asyncio.sleep(0.01)
            await eventually(lambda: not left_behind(alice))
            assert alice.transport.counters()["doors_reopened"] == 1
            # A frame may be lost while the listeners and connections are reopened, so it is repeated like a probe.
            for one, other in ((alice, bob), (bob, alice)):
                async with asyncio.timeout(TIMEOUT_S):
                    while all(received.frame != b"after" for received in other.heard.frames):
                        one.tell(other, b"after")
                        await asyncio.sleep(0.05)

    run_with_clock(test)


# -- connection floods

FLOOD = """
import resource, select, socket, sys, time
host, port, count, data = sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), bytes.fromhex(sys.argv[4])
resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
held = []
for _ in range(count):
    sock = socket.socket()
    sock.setblocking(False)
    sock.bind(("127.0.0.66", 0))
    sock.connect_ex((host, port))
    held.append(sock)
    if data and select.select([], [sock], [], 0.01)[1]:
        sock.send(data)
print("there", flush=True)
sys.stdin.readline()
"""


@pytest.mark.long
@pytest.mark.skipif(
    not handshake_limiter.HandshakeLimiter.works_here(), reason="pending connections can be listed only on Linux"
)
@pytest.mark.parametrize("said", [b"", b"\x16\x03\x01\x02\x00\x01"], ids=["nothing", "half a hello"])
async def test_a_flood_of_stalled_handshakes_does_not_block_other_peers(authority: Authority, said: bytes) -> None:
    count = 2 * handshake_limiter.WAITING_MAX
    async with alice_and_bob(authority) as (alice, bob):
        host, port = split_address(alice.transport.address)
        flood = await asyncio.create_subprocess_exec(
            *(sys.executable, "-c", FLOOD, host, str(port), str(count), said.hex()),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        assert flood.stdin is not None
        assert flood.stdout is not None
        there = asyncio.ensure_future(flood.stdout.readline())
        number = 0
        while not there.done():
            number += 1
            bob.tell(alice, b"%d" % number)
            await alice.heard.frame(b"%d" % number)
        assert there.result() == b"there\n"
        async with started(EVE, authority.credentials(EVE)) as newcomer:
            newcomer.tell(alice, b"I am new")
            await alice.heard.frame(b"I am new")
        # Some connections of the flood may have found the accept queue full, and retry after a second.
        await eventually(lambda: alice.transport.counters()["handshakes_shed"] >= handshake_limiter.WAITING_MAX // 2)
        flood.stdin.write(b"\n")
        await flood.wait()


async def test_a_node_that_claims_many_addresses_delays_no_dial_to_another(authority: Authority) -> None:
    """No server completes the handshake at those addresses, so each dial lasts until its timeout."""
    with contextlib.ExitStack() as stack:
        places = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(160)]
        async with (
            started(ALICE, authority.credentials(ALICE)) as alice,
            started(BOB, authority.credentials(BOB)) as bob,
        ):
            for place in places:
                alice.transport.send(Peer(EVE, address_of(place.getsockname())), Lane.PROBE, b"an answer")
            alice.tell(bob, b"hello")
            await bob.heard.all_of([Received(ALICE, Lane.PROBE, b"hello")])
