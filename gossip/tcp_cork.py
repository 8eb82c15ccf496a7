"""Use ``TCP_CORK`` to send each nng message over TLS in one packet instead of three. Linux only.

nng passes a message to TLS in three parts: length, header and body. Each part becomes a TLS record and, because nng
disables Nagle's algorithm, a packet whose headers are larger than a ping. This module corks the connection (see tcp(7))
while a message is written, so the kernel holds partial packets until the cork is removed ``CORKED_S`` later. Parts that
nng writes after that are sent as usual.
"""

from __future__ import annotations

import contextlib
import os
import socket
import sys
from collections.abc import Callable
from typing import Final

from gossip.handshake_limiter import OPEN_FILES, address_of, as_socket, open_sockets

CORKED_S: Final = 0.002
"""How long a message is delayed. Much longer than nng needs to write it, and much shorter than a ping timeout."""


class Corks:
    """Sets and clears ``TCP_CORK`` on the connections of one nng socket, which are identified by nng's pipe ids."""

    def __init__(self, call_later: Callable[..., object]) -> None:
        self._call_later = call_later
        self._corkable: dict[int, socket.socket] = {}
        self._corked: set[int] = set()

    @staticmethod
    def work_here() -> bool:
        """Whether this system supports ``TCP_CORK`` and lists open file descriptors in ``/proc``."""
        return sys.platform == "linux" and OPEN_FILES.is_dir()

    def found(self, pipe: int, local: str, remote: str) -> None:
        """Find the TCP socket of the nng connection ``pipe`` by its ``local`` and ``remote`` address (``host:port``).

        A connection whose socket is not found is never corked. May run on nng's threads, before the connection is used.
        """
        for descriptor, sock in open_sockets():
            # nng can close a descriptor at any time, and ``getpeername`` fails on unconnected sockets.
            with contextlib.suppress(OSError):
                if _has_endpoints(sock, local, remote):
                    with as_socket(os.dup(descriptor)) as copy:
                        if _has_endpoints(copy, local, remote):
                            self._corkable[pipe] = as_socket(copy.detach())
                    return

    def gone(self, pipe: int) -> None:
        """Close the duplicated socket of the connection ``pipe``, if there is one."""
        sock = self._corkable.pop(pipe, None)
        if sock is not None:
            sock.close()

    def close(self) -> None:
        """Close the duplicated sockets of all connections."""
        for pipe in tuple(self._corkable):
            self.gone(pipe)

    def cork(self, pipe: int) -> None:
        """Set ``TCP_CORK`` on the connection ``pipe`` for ``CORKED_S``. Call this before passing a message to nng."""
        if pipe not in self._corked and self._set(pipe, 1):
            self._corked.add(pipe)
            self._call_later(CORKED_S, self._uncork, pipe)

    def _uncork(self, pipe: int) -> None:
        self._corked.discard(pipe)
        self._set(pipe, 0)

    def _set(self, pipe: int, value: int) -> bool:
        sock = self._corkable.get(pipe)
        if sock is None:
            return False
        try:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, value)
        except OSError:
            # One of nng's threads has just closed the socket.
            return False
        return True


def _has_endpoints(sock: socket.socket, local: str, remote: str) -> bool:
    is_tcp = sock.family in (socket.AF_INET, socket.AF_INET6) and sock.type == socket.SOCK_STREAM
    return is_tcp and address_of(sock.getsockname()) == local and address_of(sock.getpeername()) == remote
