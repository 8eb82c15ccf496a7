"""An in-memory ``Transport`` for tests and simulations that run all nodes in one process.

The event loop delivers frames one at a time, in the order they were sent. No frame is lost unless the
``MemoryNetwork.lose`` hook drops it.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Mapping
from typing import Final

from gossip.errors import TransportError
from gossip.traffic import Traffic
from gossip.transport import GUEST, GUEST_GONE, REFUSED, Credentials, Lane, Peer, Receiver, TransportConfig

_PORT_FIRST: Final = 49152
_PORT_LAST: Final = 65535

_NO_CREDENTIALS: Final = "the in-memory transport does not support TLS credentials"

Lose = Callable[[str, str, Lane, bytes], bool]


def _lose_nothing(sender: str, receiver: str, lane: Lane, frame: bytes) -> bool:
    return False


class MemoryNetwork:
    """A simulated network that connects ``MemoryTransport`` instances by address.

    ``lose(sender address, receiver address, lane, frame)`` is called before each delivery. If it returns True, the
    frame is dropped, which simulates packet loss or a broken link. The hook may be replaced at any time.
    """

    def __init__(self, lose: Lose = _lose_nothing) -> None:
        self.lose = lose
        self._ends: dict[str, MemoryTransport] = {}
        self._next_port = _PORT_FIRST

    def transport(self, config: TransportConfig) -> MemoryTransport:
        """Create a transport for one more node on this network. This method is a ``TransportFactory``."""
        return MemoryTransport(self, config)

    def cut(self, *addresses: str) -> None:
        """Drop all frames from and to ``addresses``, and no others. Without arguments, restore all links."""
        gone = frozenset(addresses)
        self.lose = lambda sender, receiver, lane, frame: sender in gone or receiver in gone

    def listen(self, end: MemoryTransport, bind: str) -> str:
        """Register the transport ``end`` at the address ``bind`` and return the bound address. Port 0 picks a free
        port.
        """
        host, _, port = bind.rpartition(":")
        if not host or not port.isdigit():
            raise TransportError(f"invalid address {bind!r}: expected host:port")
        address = self._free_address(host) if port == "0" else bind
        if address in self._ends:
            raise TransportError(f"cannot listen at {address}: address in use")
        self._ends[address] = end
        return address

    def silence(self, address: str) -> None:
        """Unregister the transport that listens at ``address``."""
        self._ends.pop(address, None)

    def find(self, address: str) -> MemoryTransport | None:
        """Return the transport that listens at ``address``, or None."""
        return self._ends.get(address)

    def _free_address(self, host: str) -> str:
        for _ in range(_PORT_FIRST, _PORT_LAST):
            port = self._next_port
            self._next_port = port + 1 if port < _PORT_LAST else _PORT_FIRST
            if f"{host}:{port}" not in self._ends:
                return f"{host}:{port}"
        raise TransportError(f"cannot listen at {host}: no free port")


class MemoryTransport:
    """One node's transport on a ``MemoryNetwork``, which delivers frames within the process."""

    def __init__(self, network: MemoryNetwork, config: TransportConfig) -> None:
        self._network = network
        self._config = config
        self._bound = ""
        self._address = ""
        self._receiver: Receiver | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        # Connected transports by node id. Replies use them, whichever address the caller gives.
        self._connections: dict[str, list[MemoryTransport]] = {}
        self._queues: dict[Peer, tuple[deque[bytes], deque[bytes]]] = {}
        self._traffic = Traffic(config, ("dropped_closed", "dropped_lost"))
        self._count = self._traffic.count
        self._expelled = self._traffic.expelled

    @property
    def node(self) -> str:
        """The id of the node that owns this transport."""
        return self._config.node

    @property
    def address(self) -> str:
        """The ``host:port`` at which peers reach this node."""
        return self._address

    @property
    def ports(self) -> int:
        """The number of ports that this transport listens on, which is always 1."""
        return 1

    async def start(self, receiver: Receiver) -> None:
        """Start listening. Raises ``TransportError`` if the address is invalid or in use, or if credentials are
        configured.
        """
        if self._config.credentials is not None:
            raise TransportError(_NO_CREDENTIALS)
        if self._config.bind:
            self._bound = self._network.listen(self, self._config.bind)
            self._address = self._config.advertise or self._bound
        self._receiver = receiver
        self._loop = asyncio.get_running_loop()

    def send(self, peer: Peer, lane: Lane, frame: bytes) -> None:
        """Queue ``frame`` for ``peer``. A full queue drops its oldest frame."""
        if self._receiver is None or self._loop is None:
            self._count["dropped_closed"] += 1
            return
        if not self._traffic.admits(peer, frame):
            return
        if peer not in self._queues:
            self._queues[peer] = (deque(), deque())
            self._loop.call_soon(self._pump, peer)
        self._traffic.enqueue(self._queues[peer][lane], frame)

    def forget(self, peer: Peer) -> None:
        """Drop the connection to ``peer`` and its queued frames."""
        self._connections.pop(peer.node, None)
        for lane in self._queues.get(peer, ()):
            lane.clear()

    def expel(self, node: str) -> None:
        """Disconnect ``node`` and block all traffic to and from it from now on."""
        self._expelled.add(node)
        self._connections.pop(node, None)
        for peer in [waiting for waiting in self._queues if waiting.node == node]:
            self._count["dropped_expelled"] += sum(map(len, self._queues.pop(peer)))

    def counters(self) -> Mapping[str, int]:
        """Return the traffic counters since the start, by name. ``connections`` is the number now open."""
        return {**self._count, "connections": len(self._connections)}

    async def renew(self, credentials: Credentials) -> None:
        """Always raise ``TransportError``, because the in-memory transport has no TLS credentials to renew."""
        raise TransportError(_NO_CREDENTIALS)

    async def close(self) -> None:
        """Stop listening. No frame is delivered afterwards."""
        if self._receiver is not None:
            self._network.silence(self._bound)
        self._receiver = None
        self._queues.clear()
        self._connections.clear()

    def _pump(self, peer: Peer) -> None:
        """Deliver all queued probe frames and one bulk frame to ``peer``, then yield to the event loop."""
        probe, bulk = self._queues.get(peer, ((), ()))
        if self._loop is None or not (probe or bulk):
            self._queues.pop(peer, None)
            return
        targets = self._targets(peer)
        if not targets and not self._network.lose(self._bound, peer.address, Lane.PROBE, b""):
            del self._queues[peer]
            self._count["dropped_unreachable"] += len(probe) + len(bulk)
            self._report_unreachable(peer)
            return
        while probe and self._receiver is not None:
            self._deliver(targets, Lane.PROBE, probe.popleft())
        if bulk and self._receiver is not None:
            self._deliver(targets, Lane.BULK, bulk.popleft())
        self._loop.call_soon(self._pump, peer)

    def _targets(self, peer: Peer) -> list[MemoryTransport]:
        """Return the transports that receive frames for ``peer``: the connected ones, or else the listener at its
        address.

        Several can be connected, because joining nodes may share an id.
        """
        ends = [end for end in self._connections.pop(peer.node, ()) if end._receiver is not None]
        if ends:
            self._connections[peer.node] = ends
        elif not peer.node.startswith(GUEST):
            listener = self._network.find(peer.address)
            ends = [listener] if listener is not None and peer.node in ("", listener.node) else []
        return [end for end in ends if end.node not in self._expelled and end._admits(self)]

    def _admits(self, end: MemoryTransport) -> bool:
        if end.node not in self._expelled:
            return True
        self._count["dropped_expelled"] += 1
        assert self._loop is not None, "a listening transport must have been started"
        frame = self._traffic.farewell(end.node, self._loop.time())
        if frame:
            self._loop.call_soon(end._receive_farewell, self.node, frame)
        return False

    def _receive_farewell(self, sender: str, frame: bytes) -> None:
        if self._receiver is not None and self._traffic.accepts(frame):
            self._receiver.received(sender, Lane.PROBE, frame)

    def _report_unreachable(self, peer: Peer) -> None:
        assert self._receiver is not None, "a closed transport cannot have queued frames"
        listener = self._network.find(peer.address)
        if peer.node.startswith(GUEST):
            self._receiver.unreachable(Peer(peer.node, ""), GUEST_GONE)
        elif listener is None:
            self._receiver.unreachable(peer, REFUSED)
        elif peer.node not in ("", listener.node):
            self._receiver.unreachable(peer, "the address belongs to another node")
        else:
            self._receiver.unreachable(peer, "one of the two nodes has expelled the other from the cluster")

    def _deliver(self, targets: list[MemoryTransport], lane: Lane, frame: bytes) -> None:
        reached = [target for target in targets if not self._network.lose(self._bound, target._bound, lane, frame)]
        if not reached:
            self._count["dropped_lost"] += 1
        for target in reached:
            self._connect(target)
            self._traffic.sent(frame)
            target._arrive(self, lane, frame)

    def _arrive(self, sender: MemoryTransport, lane: Lane, frame: bytes) -> None:
        if self._receiver is None or not self._traffic.accepts(frame):
            return
        self._connect(sender)
        self._receiver.received(sender.node, lane, frame)

    def _connect(self, end: MemoryTransport) -> None:
        known = self._connections.get(end.node, []) if end.node.startswith(GUEST) else []
        self._connections[end.node] = [*(other for other in known if other is not end), end]
