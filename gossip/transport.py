"""The transport interface: one-way, best-effort delivery of frames (byte strings) between nodes.

A transport never blocks its caller. ``send`` queues a frame and returns. A full queue drops its oldest frame, an
unreachable peer is reported through ``Receiver.unreachable``, and any other failure drops the frame and increments a
counter. Frames may be lost, reordered or duplicated; the protocols above tolerate that.

Each peer has two independent queues, called lanes, so that a small ack never waits behind a large document.

The reason passed to ``Receiver.unreachable`` is free text, except for the constants below that callers match. Their
values are part of the interface and must never change.

Implementations are found by name in the entry point group ``gary.transports``. ``gossip.testing`` has the contract
tests that every implementation must pass, and ``gossip.streams`` has a base class that suits most of them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final, Protocol

from gossip.errors import UnknownTransport

ENTRY_POINT_GROUP = "gary.transports"
SERVER_NAME = "gary"
"""A subject alternative name in every node's certificate. A TLS client must know a server name before it connects, even
if it does not know which node is at the address.
"""

NOT_TRUSTED = "not trusted"
"""Prefix of the reason for an unreachable peer when either side rejects the other's TLS certificate."""
HUNG_UP = "it hung up"
"""Prefix of the reason when the peer closed its last connection on the probe lane, for example because its process
exited. A transport may report this even if no frame was waiting for the peer.
"""
REFUSED = "connection refused"
"""The reason for an unreachable peer when its host is up but no process listens on the port."""
TIMED_OUT = "timed out"
"""Prefix of the reason for an unreachable peer when its host did not respond at all. A join keeps retrying."""
NOT_GARY = "not a Gary node"
"""Prefix of the reason for an unreachable peer when a server responds but does not use this transport's protocol."""
NOT_GARY_PREFIXES = ("protocol", "not gary", "not a gary")
"""All prefixes that mean the same as ``NOT_GARY``. They are compared with the reason in lowercase."""
PEER_CLOSED = "hung up"
"""Occurs anywhere in the reason when the peer closed the connection, even during the handshake. A joining node then
retries, because the peer may have had too many connections.
"""
GUEST = "guest:"
"""Prefix of the certificate common name of a guest (a node that is about to join), followed by 32 hex digits. A guest
opens connections but is never dialled, and several guests may use one certificate at the same time.
"""
GUEST_GONE = "the joining node is no longer connected"
"""The reason for an unreachable guest (joining node). Guests are never dialled, so a lost connection is final."""


def server_names(node: str) -> tuple[str, ...]:
    """Return the subject alternative names for the TLS certificate of ``node``.

    They include the node id, so that a client can have TLS verify which node it reached. The id of a guest (joining
    node) is left out, because guests are never dialled.
    """
    return (SERVER_NAME, node) if node and not node.startswith(GUEST) else (SERVER_NAME,)


class Lane(IntEnum):
    """One of the two independent queues to a peer: ``PROBE`` for small, urgent frames and ``BULK`` for large data."""

    PROBE = 0
    BULK = 1


@dataclass(slots=True, init=False, unsafe_hash=True)
class Peer:
    """The destination of a frame: a node id and the last known address (``host:port``) of that node.

    ``node`` is empty if the node at the address is not known yet, as in a join request. ``address`` is empty if it is
    unknown; the frame can then only use an existing connection. The address of a guest (joining node) is ignored: the
    frame goes to all connected guests that use its certificate.
    """

    node: Final[str]
    address: Final[str]

    def __init__(self, node: str, address: str) -> None:
        self.node = node
        self.address = address


class Receiver(Protocol):
    """The callbacks for incoming frames and delivery failures. They run on the event loop and must not block."""

    def received(self, sender: str, lane: Lane, frame: bytes) -> None:
        """Handle a complete frame from ``sender``, the node id that the connection was established with."""

    def unreachable(self, peer: Peer, reason: str) -> None:
        """Handle a definite failure to deliver a frame to ``peer``, such as a refused connection.

        A transport that detects closed connections also reports them, with the reason ``HUNG_UP``. Peers then notice an
        exited process immediately instead of at their next send.
        """


Farewell = Callable[[str], bytes]
"""A function that takes the id of an expelled node and returns the frame that notifies it, or ``b""`` for none."""


def _no_farewell(node: str) -> bytes:
    return b""


class Transport(Protocol):
    """The network endpoint of one node, which sends frames to peers and receives frames from them."""

    @property
    def address(self) -> str:
        """The ``host:port`` at which peers reach this node. Empty if it does not listen or has not started."""

    @property
    def ports(self) -> int:
        """The number of consecutive ports that the node listens on, starting at its address. Peers must reach all of
        them.
        """

    async def start(self, receiver: Receiver) -> None:
        """Start listening, and pass incoming frames to ``receiver``.

        Raises ``gossip.errors.TransportError`` if the address cannot be bound or the credentials are invalid.
        """

    def send(self, peer: Peer, lane: Lane, frame: bytes) -> None:
        """Queue ``frame`` for ``peer`` and return immediately. The receiver is never called before this method returns.

        Replies use the existing connection. The frame is delivered only to the intended node: if another node now has
        the address, the peer is reported unreachable.
        """

    def forget(self, peer: Peer) -> None:
        """Close the connections to ``peer`` and drop its queued frames. Called when the peer is gone permanently."""

    def expel(self, node: str) -> None:
        """Block all traffic to and from ``node`` from now on, whichever certificate it presents.

        The transport closes the node's connections, refuses new ones before reading any frame, and drops frames to the
        node without reporting them. It may only send ``TransportConfig.farewell``, occasionally, when the node
        connects. This method may be called before ``start``.
        """

    def counters(self) -> Mapping[str, int]:
        """Return the traffic counters since the start, by name: frames and bytes in each direction, and drops by cause.

        Every transport has ``frames_sent``, ``frames_received``, ``bytes_sent``, ``bytes_received``,
        ``dropped_overflow`` (the oldest frame of a full queue), ``dropped_oversized``, ``dropped_unreachable`` and
        ``dropped_expelled`` (frames to expelled nodes, and their attempts to connect or send). It may add others.
        """

    async def renew(self, credentials: Credentials) -> None:
        """Switch to new TLS ``credentials`` without changing the address.

        All connections are reopened, so peers may see a disconnect. Frames that are queued, or sent in the meantime,
        use the new connections. Raises ``gossip.errors.TransportError`` if the credentials are invalid (nothing
        changes), if the transport is not running with credentials, or if the address cannot be bound again (a retry may
        succeed).
        """

    async def close(self) -> None:
        """Stop listening and close every connection. No frame is delivered afterwards."""


@dataclass(frozen=True, slots=True)
class Credentials:
    """A node's TLS certificate, its private key, and the root certificates that it trusts, all in PEM format.

    The common name of ``certificate`` is the node id, and its alternative names are those from ``server_names``.
    With ``ignores_dates``, a transport should also accept certificates that have expired or are not valid yet, so that
    a wrong clock disconnects no node.
    """

    certificate: str
    key: str = field(repr=False)
    roots: tuple[str, ...]
    ignores_dates: bool = False


@dataclass(frozen=True, slots=True)
class TransportConfig:
    """The settings from which a transport is created.

    - ``node``: the node id, 32 hex digits, prefixed with ``GUEST`` for a joining node.
    - ``bind``: the ``host:port`` to listen on (port 0 picks a free one). If empty, the transport only dials.
    - ``advertise``: the ``host:port`` for peers to dial, if it differs from ``bind``.
    - ``frame_size_bytes_max``: larger frames are neither sent nor accepted.
    - ``queue_frames_max``: the queue length per peer and lane. Raising it costs memory per unreachable peer.
    - ``connections_max``: open connections per lane. The least recently used one is closed first.
    - ``dials_max``: concurrent connection attempts.
    - ``credentials``: enables mutual TLS, and the sender of a frame is the node that its certificate names. With None,
      traffic is not encrypted and the id that a peer states is trusted. A transport that does not support the given
      credentials raises ``TransportError`` when it starts.
    - ``farewell``: returns the notice for an expelled node that connects, since it may have been down when it was
      expelled. Sending it is optional.
    """

    node: str
    bind: str
    advertise: str = ""
    frame_size_bytes_max: int = 4 * 1024 * 1024
    queue_frames_max: int = 256
    connections_max: int = 64
    dials_max: int = 16
    credentials: Credentials | None = None
    farewell: Farewell = _no_farewell


TransportFactory = Callable[[TransportConfig], Transport]


def load_transport(name: str) -> TransportFactory:
    """Return the factory of the installed transport ``name``. Raises ``UnknownTransport``, which lists the installed
    ones.
    """
    # Imported lazily: it takes 3 MB of memory that an application with a fixed transport does not need.
    from importlib.metadata import entry_points

    found = {point.name: point for point in entry_points(group=ENTRY_POINT_GROUP)}
    if name not in found:
        raise UnknownTransport(name, sorted(found))
    factory: TransportFactory = found[name].load()
    return factory
