"""The handshake limiter closes excess pending connections and leaves all others alone."""

from __future__ import annotations

import asyncio
import contextlib
import os
import resource
import socket
import struct
from array import array
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass, field
from ipaddress import ip_network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.connections import handshake_limiter
from gossip.connections.dialler import join_address
from gossip.connections.handshake_limiter import HandshakeLimiter, source, surplus
from tests.gossip.connections.sockets import ClockAhead, eventually, run_with_clock

pytestmark = pytest.mark.skipif(not HandshakeLimiter.works_here(), reason="open sockets can be listed only on Linux")

remotes = st.builds(
    join_address, st.sampled_from(["10.0.0.1", "10.0.0.2", "::1", "2001:db8::7"]), st.integers(1, 65000)
)


# -- choosing the connections to close


@given(st.lists(remotes, unique=True, max_size=60), st.integers(4, 60))
def test_shedding_keeps_the_maximum_and_takes_from_the_largest_sources(arrived: list[str], most: int) -> None:
    gone = surplus(arrived, most)
    stay = [remote for remote in arrived if remote not in gone]
    assert len(stay) <= most
    assert len(stay) > most - 4 or not gone  # The limit does not always divide evenly.
    came, stayed = Counter(map(source, arrived)), Counter(map(source, stay))
    assert all(stayed[origin] in (came[origin], max(stayed.values())) for origin in came)


@given(st.lists(remotes, unique=True, max_size=60), st.integers(0, 60))
def test_the_oldest_connections_of_a_source_are_shed_first(arrived: list[str], most: int) -> None:
    gone = set(surplus(arrived, most))
    for origin in set(map(source, arrived)):
        kept = [remote not in gone for remote in arrived if source(remote) == origin]
        assert kept == sorted(kept)


def test_the_oldest_are_shed_when_one_per_source_is_still_too_many() -> None:
    arrived = [f"10.0.0.{number}:1" for number in range(9)]
    assert surplus(arrived, 3) == arrived[:6]


@pytest.mark.parametrize(
    ("remote", "origin"),
    [
        ("10.1.2.3:4", "10.1.2.3/32"),
        ("[::ffff:10.1.2.3]:4", "10.1.2.3/32"),
        ("[2001:db8:1:2:3:4:5:6]:7", "2001:db8:1:2::/64"),
        ("[::1]:4", "::/64"),
    ],
)
def test_a_source_is_an_ipv4_address_or_an_ipv6_network(remote: str, origin: str) -> None:
    assert source(remote) == ip_network(origin)


# -- on a listening socket

LEAKED_MAX = 5


def may_filter_packets() -> bool:
    """Recent kernels let only privileged users attach a filter to a TCP socket."""
    attach_filter, accept_all = 26, array("B", struct.pack("@HBBI", 6, 0, 0, 0xFFFF))
    with socket.socket() as probe:
        try:
            probe.setsockopt(socket.SOL_SOCKET, attach_filter, struct.pack("@HP", 1, accept_all.buffer_info()[0]))
        except PermissionError:
            return False
    return True


needs_filters = pytest.mark.skipif(not may_filter_packets(), reason="this user may not attach filters to TCP sockets")


@dataclass
class Listener:
    """A listening socket whose connections are accepted and then left alone, as nng does in a handshake."""

    listening: socket.socket
    limiter: HandshakeLimiter
    settled: set[str] = field(default_factory=set)
    inside: dict[str, socket.socket] = field(default_factory=dict)
    outside: list[socket.socket] = field(default_factory=list)
    reopened: int = 0
    counts: int = 0
    """How often the limiter has counted. Each count requests the established connections."""

    @property
    def address(self) -> str:
        return join_address(*self.listening.getsockname()[:2])

    async def open_connection(self, host: str = "127.0.0.1") -> str | None:
        """Connect from ``host``. Return the connection's remote address, or None if the connection is blocked."""
        try:
            client = socket.create_connection(self.listening.getsockname()[:2], 0.1, source_address=(host, 0))
        except TimeoutError:
            return None
        client.setblocking(False)
        remote = join_address(*client.getsockname()[:2])
        self.outside.append(client)
        await asyncio.sleep(0)  # The event loop notices the connection,
        await asyncio.sleep(0)  # and then the limiter runs.
        self.inside[remote], _ = self.listening.accept()
        return remote

    async def open_connections(self, most: int, host: str = "127.0.0.1") -> list[str]:
        """Open ``most`` connections, or fewer if the source is blocked first."""
        opened: list[str] = []
        while len(opened) < most and (remote := await self.open_connection(host)) is not None:
            opened.append(remote)
        return opened

    async def counted_after(self, seconds: float, loop: ClockAhead) -> None:
        """Advance the clock and let the limiter run its timers."""
        before = self.counts
        loop.ahead_s += seconds
        await eventually(lambda: self.counts > before)

    def closed_by_limiter(self) -> list[str]:
        """Return the remote addresses of the connections that the limiter shut down, in order of arrival."""
        gone = []
        for client in self.outside:
            with contextlib.suppress(BlockingIOError):
                assert client.recv(1) == b""
                gone.append(join_address(*client.getsockname()[:2]))
        return gone

    def close_shed(self) -> None:
        """Close the connections that the limiter shut down, as nng does."""
        for remote in self.closed_by_limiter():
            if remote in self.inside:
                self.inside.pop(remote).close()


@contextlib.asynccontextmanager
async def listener(waiting_max: int, host: str = "127.0.0.1") -> AsyncIterator[Listener]:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.create_server((host, 0), family=family, backlog=256) as listening:
        settled: set[str] = set()

        def inside() -> set[str]:
            server.counts += 1
            return settled

        def listen_again() -> None:
            server.reopened += 1

        limiter = HandshakeLimiter(inside, listen_again, waiting_max, LEAKED_MAX)
        server = Listener(listening, limiter, settled)
        limiter.watch([server.address])
        try:
            yield server
        finally:
            limiter.close()
            for sock in (*server.inside.values(), *server.outside):
                sock.close()


@needs_filters
async def test_the_oldest_pending_connections_are_closed_when_there_are_too_many() -> None:
    async with listener(waiting_max=40) as server:
        opened = await server.open_connections(40)
        assert len(opened) == 40
        assert server.closed_by_limiter() == []
        opened += await server.open_connections(40)
        gone = server.closed_by_limiter()
        assert gone == opened[: len(gone)]
        assert 20 <= len(gone) == server.limiter.shed
        assert len(opened) <= 40 + handshake_limiter.RECOUNT_AFTER_MIN + 1


def test_a_flooding_source_does_not_evict_others() -> None:
    async def test(loop: ClockAhead) -> None:
        async with listener(waiting_max=40) as server:
            honest = await server.open_connection("127.0.0.2")
            while server.limiter.shed < 100:
                await server.open_connections(100)
                server.close_shed()
                await server.counted_after(handshake_limiter.BLOCK_S, loop)
            assert honest not in server.closed_by_limiter()
            assert len(server.inside) <= 40 + handshake_limiter.RECOUNT_AFTER_MIN

    run_with_clock(test)


async def test_established_connections_are_never_closed_and_do_not_count() -> None:
    async with listener(waiting_max=40) as server:
        for _ in range(5):
            server.settled.update(await server.open_connections(20))
        assert server.closed_by_limiter() == []
        waiting = await server.open_connections(100)
        gone = server.closed_by_limiter()
        assert gone == waiting[: len(gone)] != []


async def test_unrelated_connections_of_this_process_are_left_alone() -> None:
    async with listener(waiting_max=20) as server, listener(waiting_max=1000) as other:
        assert len(await other.open_connections(60)) == 60
        await server.open_connections(60)
        assert server.limiter.shed > 0
        assert other.closed_by_limiter() == []


def test_a_handshake_that_times_out_is_closed() -> None:
    async def test(loop: ClockAhead) -> None:
        async with listener(waiting_max=20) as server:
            slow, settled = await server.open_connection(), await server.open_connection()
            assert settled is not None
            server.settled.add(settled)
            await server.counted_after(handshake_limiter.HANDSHAKE_TIMEOUT_S, loop)
            late = await server.open_connection()
            assert server.closed_by_limiter() == []
            loop.ahead_s += handshake_limiter.HANDSHAKE_TIMEOUT_S
            await eventually(lambda: server.closed_by_limiter() == [slow])
            loop.ahead_s += handshake_limiter.HANDSHAKE_TIMEOUT_S
            await eventually(lambda: server.closed_by_limiter() == [slow, late])

    run_with_clock(test)


def test_too_many_leaked_descriptors_reopen_the_listener_once() -> None:
    async def test(loop: ClockAhead) -> None:
        async with listener(waiting_max=20) as server, contextlib.AsyncExitStack() as files:

            async def inspect() -> None:
                await server.counted_after(handshake_limiter.HANDSHAKE_TIMEOUT_S, loop)

            async def leave(many: int) -> None:
                """Open and close ``many`` connections without the server noticing."""
                for remote in await server.open_connections(many):
                    files.enter_context(server.inside.pop(remote))
                for client in server.outside[-many:]:
                    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                    client.close()

            await leave(LEAKED_MAX)
            for _ in range(3):
                await inspect()
            assert server.reopened == 0
            await leave(1)
            await inspect()
            assert server.reopened == 0  # The server has not had time to close them yet.
            await inspect()
            assert server.reopened == 1
            await leave(LEAKED_MAX)
            for _ in range(3):
                await inspect()
            assert server.reopened == 1
            await leave(1)
            for _ in range(2):
                await inspect()
            assert server.reopened == 2

    run_with_clock(test)


@contextlib.contextmanager
def no_file_left_to_open() -> Iterator[None]:
    """Use up all file descriptors of this process."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    highest = max(int(entry.name) for entry in handshake_limiter.OPEN_FILES.iterdir())
    with contextlib.ExitStack() as stack:
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
        resource.setrlimit(resource.RLIMIT_NOFILE, (highest + 1, limits[1]))
        with contextlib.suppress(OSError):
            while True:
                stack.callback(os.close, os.dup(0))
        yield


def test_stalled_handshakes_are_closed_even_when_file_descriptors_run_out() -> None:
    async def test(loop: ClockAhead) -> None:
        async with listener(waiting_max=20) as server:
            slow = [await server.open_connection(), await server.open_connection()]
            with no_file_left_to_open():
                await server.counted_after(handshake_limiter.HANDSHAKE_TIMEOUT_S, loop)
                loop.ahead_s += handshake_limiter.HANDSHAKE_TIMEOUT_S
                await eventually(lambda: server.closed_by_limiter() == slow)
            assert server.limiter.shed == 2

    run_with_clock(test)


async def test_only_watched_listeners_are_limited() -> None:
    async with listener(waiting_max=20) as server:
        server.limiter.watch(())
        assert len(await server.open_connections(60)) == 60
        assert server.closed_by_limiter() == []
        server.limiter.watch([server.address])
        assert len(server.closed_by_limiter()) == 50


@pytest.mark.parametrize(("at", "flooding", "honest"), [("127.0.0.1", "127.0.0.1", "127.0.0.2"), ("::1", "::1", "")])
@needs_filters
def test_a_shed_source_is_blocked_until_its_connections_are_gone(at: str, flooding: str, honest: str) -> None:
    async def test(loop: ClockAhead) -> None:
        async with listener(waiting_max=40, host=at) as server:
            await server.open_connections(100, flooding)
            assert server.limiter.shed > 20
            loop.ahead_s += handshake_limiter.BLOCK_S
            await asyncio.sleep(0)
            assert await server.open_connection(flooding) is None
            assert not honest or await server.open_connection(honest)
            server.close_shed()
            await server.counted_after(handshake_limiter.BLOCK_S, loop)
            assert await server.open_connection(flooding)

    try:
        socket.create_server((at, 0), family=socket.AF_INET6 if ":" in at else socket.AF_INET).close()
    except OSError:
        pytest.skip(f"no {at} here")
    run_with_clock(test)
