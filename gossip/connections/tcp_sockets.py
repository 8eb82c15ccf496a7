"""The kernel's TCP sockets behind nng's connections, which nng does not expose. Linux only.

Only the kernel can tell a path that loses every packet from a peer that is slow to read: the slow peer's host still
acknowledges data. Its retransmission timer also follows the path's round-trip time already (RFC 6298).
"""

from __future__ import annotations

import contextlib
import os
import socket
import struct
import sys
from dataclasses import dataclass
from typing import Final

from gossip.connections.handshake_limiter import OPEN_FILES, address_of, as_socket, open_sockets

# From ``struct tcp_info`` in linux/tcp.h: retransmits, probes, unacked, last_ack_recv, rtt and notsent_bytes.
_TCP_INFO: Final = struct.Struct("=2xBB20xI28xI8xI72xI")
_NO_LINGER: Final = struct.pack("ii", 1, 0)


@dataclass(frozen=True, slots=True)
class TcpState:
    """What the kernel knows about one connection.

    ``is_sending``: some data is not acknowledged yet. ``timeouts``: how often in a row the retransmission timer has
    expired. ``silent_s``: the time since the last acknowledgement.
    """

    is_sending: bool
    timeouts: int
    silent_s: float
    round_trip_s: float


class TcpSockets:
    """Duplicates of the TCP sockets of one nng socket's connections, which are identified by nng's pipe ids."""

    def __init__(self) -> None:
        self._sockets: dict[int, socket.socket] = {}

    @staticmethod
    def work_here() -> bool:
        """Whether this system has Linux's socket options and lists open file descriptors in ``/proc``."""
        return sys.platform == "linux" and OPEN_FILES.is_dir()

    def found(self, pipe: int, local: str, remote: str) -> None:
        """Find the TCP socket of the nng connection ``pipe`` by its ``local`` and ``remote`` address (``host:port``).

        May run on nng's threads, before the connection is used.
        """
        for descriptor, sock in open_sockets():
            # nng can close a descriptor at any time, and ``getpeername`` fails on unconnected sockets.
            with contextlib.suppress(OSError):
                if _has_endpoints(sock, local, remote):
                    with as_socket(os.dup(descriptor)) as copy:
                        if _has_endpoints(copy, local, remote):
                            self._sockets[pipe] = as_socket(copy.detach())
                    return

    def gone(self, pipe: int) -> None:
        """Close the duplicated socket of the connection ``pipe``, if there is one."""
        sock = self._sockets.pop(pipe, None)
        if sock is not None:
            sock.close()

    def close(self) -> None:
        """Close the duplicated sockets of all connections."""
        for pipe in tuple(self._sockets):
            self.gone(pipe)

    def set_option(self, pipe: int, level: int, option: int, value: int | bytes) -> bool:
        """Set a socket option of the connection ``pipe``. Return False if it is closed or was not found."""
        sock = self._sockets.get(pipe)
        if sock is None:
            return False
        try:
            sock.setsockopt(level, option, value)
        except OSError:  # One of nng's threads has just closed the socket.
            return False
        return True

    def discard_unsent(self, pipe: int) -> None:
        """Make closing the connection ``pipe`` reset it, so that the kernel does not deliver its data later."""
        self.set_option(pipe, socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)

    def state(self, pipe: int) -> TcpState | None:
        """Return the state of the connection ``pipe``, or None if it is closed or was not found."""
        sock = self._sockets.get(pipe)
        try:
            return None if sock is None else _state(sock)
        except OSError:  # One of nng's threads has just closed the socket.
            return None

    def handshakes(self, remote: str) -> list[TcpState]:
        """Return the states of the TCP connections to ``remote`` (``host:port``) that nng has not reported yet."""
        reported = set()
        for sock in tuple(self._sockets.values()):
            with contextlib.suppress(OSError):
                reported.add(sock.getsockname())
        found = []
        for _, sock in open_sockets():
            with contextlib.suppress(OSError):
                if _is_tcp(sock) and address_of(sock.getpeername()) == remote and sock.getsockname() not in reported:
                    found.append(_state(sock))
        return found


def _state(sock: socket.socket) -> TcpState:
    info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size).ljust(_TCP_INFO.size, b"\0")
    retransmits, probes, unacked, silent_ms, round_trip_us, unsent = _TCP_INFO.unpack(info)
    # Without a route, the kernel cannot send the data even once. It then counts window probes instead.
    return TcpState(bool(unacked or unsent), max(retransmits, probes), silent_ms / 1e3, round_trip_us / 1e6)


def _is_tcp(sock: socket.socket) -> bool:
    return sock.family in (socket.AF_INET, socket.AF_INET6) and sock.type == socket.SOCK_STREAM


def _has_endpoints(sock: socket.socket, local: str, remote: str) -> bool:
    return _is_tcp(sock) and address_of(sock.getsockname()) == local and address_of(sock.getpeername()) == remote
