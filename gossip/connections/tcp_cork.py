"""Use ``TCP_CORK`` to send each nng message over TLS in one packet instead of three. Linux only.

nng passes a message to TLS in three parts: length, header and body. Each part becomes a TLS record and, because nng
disables Nagle's algorithm, a packet whose headers are larger than a ping. This module corks the connection (see tcp(7))
while a message is written, so the kernel holds partial packets until the cork is removed ``CORKED_S`` later. Parts that
nng writes after that are sent as usual. This halves the idle traffic.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from typing import Final

from gossip.connections.tcp_sockets import TcpSockets

CORKED_S: Final = 0.002
"""How long a message is delayed. Much longer than nng needs to write it, and much shorter than a ping timeout."""


class Corks:
    """Sets and clears ``TCP_CORK`` on the connections in ``sockets``."""

    def __init__(self, sockets: TcpSockets, call_later: Callable[..., object]) -> None:
        self._sockets = sockets
        self._call_later = call_later
        self._corked: set[int] = set()

    def cork(self, pipe: int) -> None:
        """Set ``TCP_CORK`` on the connection ``pipe`` for ``CORKED_S``. Call this before passing a message to nng."""
        if pipe not in self._corked and self._sockets.set_option(pipe, socket.IPPROTO_TCP, socket.TCP_CORK, 1):
            self._corked.add(pipe)
            self._call_later(CORKED_S, self._uncork, pipe)

    def _uncork(self, pipe: int) -> None:
        self._corked.discard(pipe)
        self._sockets.set_option(pipe, socket.IPPROTO_TCP, socket.TCP_CORK, 0)
