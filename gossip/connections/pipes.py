"""One connection of the nng transport, and the socket operations that its pool needs."""

from __future__ import annotations

import asyncio
from collections import deque
from dataclasses import dataclass, field
from typing import Protocol

from gossip.connections import framing
from gossip.connections.dialler import Dial
from gossip.connections.framing import Flow
from gossip.connections.tcp_sockets import TcpState
from gossip.transport import GUEST, Peer


@dataclass(slots=True, eq=False)
class Pipe:
    """The state of one connection (a pipe, in nng's terms).

    ``proven`` is the node id in the peer's TLS certificate. ``peer`` is set once the peer's hello message has arrived.
    """

    id: int
    dialer: int
    dial: Dial | None
    heard: float
    used: float
    proven: str | None
    peer: Peer | None = None
    instance: bytes = b""
    keys: tuple[Peer, ...] = ()
    flow: Flow = field(default_factory=Flow)
    full_since: float | None = None
    timer: asyncio.TimerHandle | None = None
    retiring: bool = False
    farewell: bytes = b""
    """The expulsion notice to send if the peer is an expelled node. That node receives no other frame."""
    unconfirmed: deque[tuple[Peer, tuple[bytes, ...]]] = field(default_factory=lambda: deque(maxlen=framing.WINDOW))
    """The latest batches of frames, until TCP is known to have delivered them."""
    stalled_since: float | None = None
    redialled_at: float = 0.0

    @property
    def address(self) -> str:
        """The address at which the peer can be dialled again, or an empty string."""
        if self.dial is not None:
            return self.dial.address
        return "" if self.peer is None or self.peer.node.startswith(GUEST) else self.peer.address

    @property
    def name(self) -> str | None:
        """The peer's node id, from its hello message or else its TLS certificate. None if it is not known yet."""
        return self.proven if self.peer is None else self.peer.node


class Link(Protocol):
    """The socket operations that the connection pool needs. Connections and dialers have integer ids; dialer ids are
    positive.
    """

    def receive(self) -> tuple[int, bytes] | None:
        """Return the connection id and the bytes of the next received message, or None if no message is waiting."""

    def transmit(self, pipe: int, data: bytes) -> bool:
        """Send ``data`` on the connection ``pipe``. Return False if the send buffer is full. A closed connection drops
        the data.
        """

    def close_pipe(self, pipe: int) -> None:
        """Close the connection ``pipe``, if it is still open."""

    def discard_unsent(self, pipe: int) -> None:
        """Make sure that closing the connection ``pipe`` ends its retransmissions."""

    def tcp_state(self, pipe: int) -> TcpState | None:
        """Return the kernel's state of the connection ``pipe``, or None if it is unknown."""

    def handshakes(self, dial: Dial) -> list[TcpState]:
        """Return the states of the TCP connections to the target of ``dial`` that were not reported as added yet."""

    def dialer_of(self, pipe: int) -> int:
        """Return the id of the dialer that opened the connection ``pipe``, or -1 if it is inbound or unknown."""

    def peer_name(self, pipe: int) -> str | None:
        """Return the node id in the TLS certificate of the peer on the connection ``pipe``, or None without TLS."""

    def create_dialer(self, host: str, port: int) -> int:
        """Create a dialer for ``host`` and ``port`` without connecting; return its id. Raises ``TransportError``."""

    def dial(self, dial: Dial) -> str | None:
        """Connect, blocking the thread. Return None on success, or the reason if it fails or the dialer is closed."""

    def close_dialer(self, dialer: int) -> None:
        """Abort the connection attempt of ``dialer``, or close its connection. The dialer never reconnects."""
