"""Limit inbound connections that have not completed their handshake, to protect against connection floods. Linux only.

Any client that reaches the port can open connections and send nothing. nng accepts any number of them without reporting
them, and with TLS it keeps each one forever at about 50 KB. This module finds them in the process's table of open
files, and shuts down those that exceed the limit or the timeout. nng treats that as a disconnect by the peer. Until nng
has cleaned them up, a socket filter drops new packets from the same sources.

epoll wakes ``HandshakeLimiter`` when a connection is waiting to be accepted, and the lowest free descriptor shows
whether enough have arrived to count again. nng often accepts single connections before that wake-up, so they are also
counted every ``HANDSHAKE_TIMEOUT_S``.

nng 1.11 also leaks many connections that close just as the handshake ends. Each holds a descriptor and about 40 KB
until the listener is closed. This module counts those too, and asks for the listener to be reopened if there are too
many.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import os
import resource
import select
import socket
import struct
from array import array
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

from gossip.connections.dialler import join_address, split_address

WAITING_MAX: Final = 256
"""Maximum number of pending handshakes; above it, they are cut to half. Raising it costs memory. If it is too low,
legitimate peers that connect at the same time displace each other.
"""
HANDSHAKE_TIMEOUT_S: Final = 10.0
"""Handshake timeout. A connection is closed after one to two times this long. Each check takes under a millisecond."""
LEAKED_MAX: Final = 256
"""Maximum number of connections that nng may leak before the listener is reopened, which briefly disconnects all peers.
Raising it costs descriptors and memory. Normal peers cause less than one leak a day.
"""
RECHECK_DELAY_S: Final = 0.05
"""Delay before checking again after a new connection, by which time nng has accepted those that arrived with it."""
BLOCK_S: Final = 0.1
"""Minimum time for which packets are dropped from source addresses that opened too many connections."""
_SOURCES_SHUT_OUT_MAX: Final = 32
RECOUNT_AFTER_MIN: Final = 16
"""Minimum number of new connections before the pending handshakes are counted again."""
OPEN_FILES: Final = Path("/proc/self/fd")
_IPV6_PREFIX_BITS: Final = 64
# From net/tcp_states.h, linux/socket.h, linux/bpf_common.h and linux/filter.h. The offset ``_IP_HEADER`` addresses the
# IP header regardless of how much of the packet the kernel has consumed.
_TCP_CLOSE: Final = b"\x07"
_SO_ATTACH_FILTER: Final = 26
_SO_DETACH_FILTER: Final = 27
_LOAD_WORD, _LOAD_BYTE, _AND, _JUMP_IF, _RETURN = 0x20, 0x30, 0x54, 0x15, 0x06
_INSTRUCTION: Final = struct.Struct("=HBBI")
_IP_HEADER: Final = 0xFFF00000
_SOURCE_IN_HEADER: Final = {4: _IP_HEADER + 12, 6: _IP_HEADER + 8}

Source = ipaddress.IPv4Network | ipaddress.IPv6Network
"""The origin of a connection: one IPv4 address, or an IPv6 /64 network, in which one host can use any address."""


def source(remote: str) -> Source:
    """Return the IPv4 address or IPv6 /64 network that the client address ``remote`` (``host:port``) belongs to."""
    address = ipaddress.ip_address(split_address(remote)[0])
    if isinstance(address, ipaddress.IPv6Address):
        if address.ipv4_mapped is None:
            return ipaddress.ip_network((address, _IPV6_PREFIX_BITS), strict=False)
        address = address.ipv4_mapped
    return ipaddress.ip_network(address)


def surplus(arrived: Sequence[str], stay_max: int) -> list[str]:
    """Return the connections in ``arrived`` to close so that at most ``stay_max`` remain.

    ``arrived`` lists remote addresses (``host:port``), oldest first. Every source gets the same quota, as large as
    fits. Its newest connections are kept, because a legitimate handshake finishes quickly.
    """
    by_source: defaultdict[Source, list[str]] = defaultdict(list)
    for remote in arrived:
        by_source[source(remote)].append(remote)
    share = stay_max
    while share and sum(min(len(remotes), share) for remotes in by_source.values()) > stay_max:
        share -= 1
    if not share:
        return list(arrived[: len(arrived) - stay_max])
    return [remote for remotes in by_source.values() for remote in remotes[:-share]]


class HandshakeLimiter:
    """Closes inbound connections on this process's listening sockets if too many handshakes are pending or they time
    out.

    ``settled`` returns the remote addresses of the established connections. ``listen_again`` is called when nng has
    leaked too many connections. Each leaked connection counts only once, even if reopening does not free it.
    """

    def __init__(
        self,
        settled: Callable[[], Collection[str]],
        listen_again: Callable[[], None],
        waiting_max: int = WAITING_MAX,
        left_behind_max: int = LEAKED_MAX,
    ) -> None:
        self._settled = settled
        self._listen_again = listen_again
        self._waiting_max = waiting_max
        self._left_behind_max = left_behind_max
        self._loop = asyncio.get_running_loop()
        self._arrivals = select.epoll()
        self._loop.add_reader(self._arrivals.fileno(), self._on_connection)
        self._spare = os.dup(self._arrivals.fileno())
        self._listen_addresses: frozenset[str] = frozenset()
        self._listening: list[socket.socket] = []
        # The descriptors of pending handshakes by remote address, in order of arrival.
        self._waiting: dict[str, int] = {}
        self._waited: frozenset[str] = frozenset()
        self._leaving: frozenset[str] = frozenset()
        # Tracked by inode, because a descriptor may be reused before the next inspection.
        self._left_behind: frozenset[int] = frozenset()
        self._reported: frozenset[int] = frozenset()
        self._count_at = 0
        self._inspection = self._loop.call_later(HANDSHAKE_TIMEOUT_S, self._inspect)
        self._recheck_timer: asyncio.TimerHandle | None = None
        self._unblock_timer: asyncio.TimerHandle | None = None
        self.shed = 0

    @staticmethod
    def works_here() -> bool:
        """Whether this system has epoll and lists open file descriptors in ``/proc``."""
        return hasattr(select, "epoll") and OPEN_FILES.is_dir()

    def watch(self, addresses: Collection[str]) -> None:
        """Watch the sockets that listen on ``addresses`` (numeric ``host:port``) instead of the previous ones.

        A watched socket is kept open, so call this again without its address before closing it.
        """
        for sock in self._listening:
            sock.close()
        self._listen_addresses = frozenset(addresses)
        self._listening = []
        for descriptor, sock in open_sockets():
            with contextlib.suppress(OSError):
                if self._is_ours(sock) and sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
                    self._listening.append(as_socket(os.dup(descriptor)))
        for sock in self._listening:
            self._arrivals.register(sock.fileno(), select.EPOLLIN | select.EPOLLET)
        self._count()

    def close(self) -> None:
        """Stop watching all sockets, and release the limiter's descriptors and timers."""
        self.watch(())
        self._loop.remove_reader(self._arrivals.fileno())
        self._arrivals.close()
        os.close(self._spare)
        for timer in (self._inspection, self._recheck_timer, self._unblock_timer):
            if timer is not None:
                timer.cancel()

    def _on_connection(self) -> None:
        self._arrivals.poll(0)
        self._count_if_due()
        if self._recheck_timer is None:
            self._recheck_timer = self._loop.call_later(RECHECK_DELAY_S, self._recheck)

    def _recheck(self) -> None:
        self._recheck_timer = None
        self._count_if_due()

    def _count_if_due(self) -> None:
        if self._lowest_free() >= self._count_at:
            self._count()

    def _inspect(self) -> None:
        """Close handshakes that were already pending at the last inspection, and check for leaked connections."""
        self._inspection = self._loop.call_later(HANDSHAKE_TIMEOUT_S, self._inspect)
        self._count()
        for remote in self._waited & self._waiting.keys():
            self._disconnect(remote)
        self._waited = frozenset(self._waiting)
        may_leak = len(_open_files()) > self._left_behind_max
        before, self._left_behind = self._left_behind, frozenset(self._closed() if may_leak else ())
        if len((self._left_behind & before) - self._reported) > self._left_behind_max:
            self._reported = self._left_behind
            self._listen_again()

    def _lowest_free(self) -> int:
        """Return the lowest free file descriptor, which is a lower bound on the number of open files."""
        try:
            descriptor = os.dup(self._arrivals.fileno())
        except OSError:
            return self._count_at  # No descriptor is free, so force a count.
        os.close(descriptor)
        return descriptor

    def _count(self) -> None:
        """Count the pending handshakes. If they exceed the limit, close connections until half of the limit remain."""
        found = dict(self._accepted())
        self._leaving &= found.keys()
        excluded = {*self._settled(), *self._leaving}
        before = {remote: found[remote] for remote in self._waiting if remote in found}
        self._waiting = {remote: fd for remote, fd in {**before, **found}.items() if remote not in excluded}
        is_crowded = len(self._waiting) > self._waiting_max
        if is_crowded:
            for remote in surplus(tuple(self._waiting), self._waiting_max // 2):
                self._disconnect(remote)
        if is_crowded or len(self._leaving) > self._waiting_max // 2:
            self._block_sources(Counter(map(source, self._leaving)))
        room = self._waiting_max - len(self._waiting) - len(self._leaving)
        self._count_at = self._lowest_free() + max(RECOUNT_AFTER_MIN, room)

    def _accepted(self) -> Iterator[tuple[str, int]]:
        for descriptor, sock in open_sockets():
            # ``getpeername`` fails on listening and disconnected sockets, and nng can close a descriptor at any time.
            with contextlib.suppress(OSError):
                if self._is_ours(sock):
                    yield address_of(sock.getpeername()), descriptor

    def _closed(self) -> Iterator[int]:
        """Yield the inodes of TCP connections that are closed but whose file descriptors are still open."""
        for descriptor, sock in open_sockets():
            with contextlib.suppress(OSError):
                if self._is_ours(sock) and sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) == _TCP_CLOSE:
                    yield os.fstat(descriptor).st_ino

    def _is_ours(self, sock: socket.socket) -> bool:
        name = sock.getsockname()
        if sock.family not in (socket.AF_INET, socket.AF_INET6):
            return False
        anywhere = (join_address("0.0.0.0", name[1]), join_address("::", name[1]))
        return not self._listen_addresses.isdisjoint((address_of(name), *anywhere))

    def _disconnect(self, remote: str) -> None:
        """Shut down the connection from ``remote``. A duplicate descriptor is checked first, in case the number was
        reused.
        """
        with contextlib.suppress(OSError), self._copy(self._waiting.pop(remote)) as sock:
            if self._is_ours(sock) and address_of(sock.getpeername()) == remote:
                sock.shutdown(socket.SHUT_RDWR)
                self._leaving |= {remote}
                self.shed += 1

    @contextlib.contextmanager
    def _copy(self, descriptor: int) -> Iterator[socket.socket]:
        """Duplicate ``descriptor`` into a reserved one, because a connection flood may have used up all others."""
        try:
            os.dup2(descriptor, self._spare, inheritable=False)
            sock = as_socket(self._spare)
            try:
                yield sock
            finally:
                sock.detach()
        finally:
            os.dup2(self._arrivals.fileno(), self._spare, inheritable=False)

    def _block_sources(self, sources: Counter[Source]) -> None:
        """Have the kernel drop packets from the busiest ``sources`` until nng has cleaned up their connections."""
        self._filter(
            _SO_ATTACH_FILTER, _drop_filter(network for network, _ in sources.most_common(_SOURCES_SHUT_OUT_MAX))
        )
        if self._unblock_timer is not None:
            self._unblock_timer.cancel()
        self._unblock_timer = self._loop.call_later(BLOCK_S, self._unblock)

    def _unblock(self) -> None:
        self._unblock_timer = None
        self._count()
        if self._unblock_timer is None:
            self._filter(_SO_DETACH_FILTER)

    def _filter(self, option: int, instructions: bytes = b"") -> None:
        buffer = array("B", instructions)
        program = struct.pack("@HP", len(instructions) // _INSTRUCTION.size, buffer.buffer_info()[0])
        for sock in self._listening:
            # If the kernel has no socket filters, closing connections is the only protection.
            with contextlib.suppress(OSError):
                sock.setsockopt(socket.SOL_SOCKET, option, program)


def _drop_filter(sources: Iterable[Source]) -> bytes:
    """Return a classic BPF socket filter that drops packets from ``sources`` and accepts all others."""
    program = []
    for network in sources:
        words = struct.iter_unpack("!I", network.network_address.packed[: network.prefixlen // 8])
        tests = [(_LOAD_BYTE, _IP_HEADER, network.version << 4)]
        tests += [(_LOAD_WORD, _SOURCE_IN_HEADER[network.version] + 4 * n, word) for n, (word,) in enumerate(words)]
        left = 3 * len(tests) + 1
        for load, offset, value in tests:
            left -= 3
            mask = 0xF0 if load == _LOAD_BYTE else 0xFFFFFFFF
            # If the test fails, go on with the next network.
            program += [(load, 0, 0, offset), (_AND, 0, 0, mask), (_JUMP_IF, 0, left, value)]
        program.append((_RETURN, 0, 0, 0))
    program.append((_RETURN, 0, 0, 0xFFFFFFFF))
    return b"".join(_INSTRUCTION.pack(*instruction) for instruction in program)


def open_sockets() -> Iterator[tuple[int, socket.socket]]:
    """Yield the descriptor and socket object of each open socket of this process. Each object is valid until the next
    one.
    """
    for descriptor in _open_files():
        # Skip descriptors that are not sockets or have just been closed.
        with contextlib.suppress(OSError):
            sock = as_socket(descriptor)
            try:
                yield descriptor, sock
            finally:
                sock.detach()


def _open_files() -> Sequence[int]:
    """Return this process's open descriptors. If none is free to list them, all up to the limit are in use."""
    try:
        return list(map(int, os.listdir(OPEN_FILES)))  # noqa: PTH208 - paths would cost idle CPU time
    except OSError:
        return range(resource.getrlimit(resource.RLIMIT_NOFILE)[0])


def as_socket(descriptor: int) -> socket.socket:
    """Wrap ``descriptor`` in a socket object, which closes it unless detached. Raises ``OSError`` if it is not a
    socket.
    """
    return socket.socket(fileno=descriptor)


def address_of(name: tuple[str, int]) -> str:
    """Format a socket address as ``host:port``, without an IPv6 zone."""
    return join_address(name[0].partition("%")[0], name[1])
