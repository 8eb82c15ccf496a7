"""A base class for transports over message streams, such as HTTP/2, WebSockets, QUIC or TLS over TCP.

``StreamTransport`` implements the common parts: a bounded queue and at most one dial per peer and lane, replies on
existing streams, guests (joining nodes), expelled nodes, eviction of the least recently used stream, and credential
renewal. A subclass implements listening, dialling and peer identification. A stream carries one lane to one peer, in
both directions.

``gossip.nng`` does not use this class, because nng has one socket for all connections of a lane instead of streams.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Coroutine, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Protocol

from gossip.connections.dialler import advertised_address, join_address, split_address
from gossip.errors import PeerUnreachable, TransportError
from gossip.traffic import Traffic
from gossip.transport import GUEST, GUEST_GONE, Credentials, Lane, Peer, Receiver, TransportConfig

STALL_LIMIT_S = 10.0
"""Timeout for a write to a stream, and for a stream to shut down gracefully. The stream is then closed."""


class Wire(Protocol):
    """An open, bidirectional stream of messages to a peer. Its methods raise ``OSError`` if the stream breaks."""

    async def read(self) -> bytes | None:
        """Return the next message, or None at the end of the stream."""

    async def write(self, message: bytes) -> None:
        """Write ``message``, and return when the stream can accept another one. Never called concurrently."""

    async def finish(self) -> None:
        """Close the sending side. Written messages still arrive, and then the peer reads None and finishes too."""

    async def close(self) -> None:
        """Close the stream immediately, even with messages in flight. Also called on finished and broken streams."""


@dataclass(slots=True, eq=False)
class Stream:
    """The state of one open stream (``wire``) to ``peer``.

    The peer's address is the dialled address, or the origin of an inbound connection. ``turn`` is the write lock.
    """

    peer: Peer
    lane: Lane
    wire: Wire
    is_dialled: bool
    used: float
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)
    ended: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def is_guest(self) -> bool:
        return self.peer.node.startswith(GUEST)

    def leads_to(self, peer: Peer) -> bool:
        """Whether this stream can carry frames for ``peer``.

        A peer without a node id is matched by address. Guests (joining nodes) can share an id, so both must match for
        them.
        """
        if not peer.node:
            return self.is_dialled and self.peer.address == peer.address
        return self.peer.node == peer.node and (not self.is_guest or self.peer.address == peer.address)


class StreamTransport(ABC):
    """A base class for a ``gossip.transport.Transport`` over message streams. Subclasses implement five abstract
    methods.
    """

    def __init__(self, config: TransportConfig, counters: tuple[str, ...] = ()) -> None:
        self.config = config
        self._traffic = Traffic(config, ("dials", "dials_failed", "streams_evicted", "dropped_forgotten", *counters))
        self._address = self._bound = ""
        self._receiver: Receiver | None = None
        self._queues: dict[tuple[Peer, Lane], deque[bytes]] = {}
        self._dialling: dict[tuple[Peer, Lane], asyncio.Event] = {}
        self._streams: list[Stream] = []
        self._farewells: dict[str, bytes] = {}
        """The expulsion notices to send to expelled nodes whose streams were admitted but not accepted yet."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._dials = asyncio.Semaphore(config.dials_max)
        self._renewing = asyncio.Lock()

    # Methods that subclasses implement

    @abstractmethod
    async def check(self, credentials: Credentials) -> None:
        """Validate TLS ``credentials``, and raise ``TransportError`` if they cannot be used."""

    @abstractmethod
    async def listen(self, bind: str) -> int:
        """Listen on ``bind`` with ``config.credentials``, and return the bound port. Raises ``TransportError``.

        For each inbound stream, call ``admits``, and if it returns True, ``await accept(...)``.
        """

    @abstractmethod
    async def hang_up(self, patience_s: float) -> None:
        """Stop listening, wait up to ``patience_s`` seconds for the inbound streams to finish, and close the rest."""

    @abstractmethod
    async def ask(self, address: str) -> str:
        """Connect to ``address`` and return the node id that the server there reports. Raises ``PeerUnreachable``."""

    @abstractmethod
    async def dial(self, address: str, node: str, lane: Lane) -> Wire:
        """Open a stream to ``address``, after verifying that the server is ``node`` and admits this node. Raises
        ``PeerUnreachable``.
        """

    # The Transport interface

    @property
    def address(self) -> str:
        """The ``host:port`` at which peers reach this node. Empty if it does not listen."""
        return self._address

    @property
    def ports(self) -> int:
        """The number of consecutive ports that the transport listens on: 1, unless a subclass overrides it."""
        return 1

    async def start(self, receiver: Receiver) -> None:
        """Start the transport, and listen if a bind address is configured. Raises ``TransportError``."""
        if self.config.credentials is not None:
            await self.check(self.config.credentials)
        self._receiver = receiver
        if self.config.bind:
            try:
                host, _ = split_address(self.config.bind)
                port = await self.listen(self.config.bind)
                self._address = advertised_address(self.config, port)
            except ValueError as error:
                raise TransportError(str(error)) from error
            self._bound = join_address(host, port)

    async def renew(self, credentials: Credentials) -> None:
        """Switch to new TLS ``credentials``: close every stream, reopen the listener, and send queued frames on new
        streams.
        """
        async with self._renewing:
            if self._receiver is None or self.config.credentials is None:
                raise TransportError(
                    "cannot renew TLS credentials: the transport is not running, or was started without any"
                )
            await self.check(credentials)
            self.config = replace(self.config, credentials=credentials)
            for stream in tuple(self._streams):
                self._end(stream)
            if self._bound:
                await self.hang_up(STALL_LIMIT_S)
                if not self._is_closed():
                    await self.listen(self._bound)

    async def close(self) -> None:
        """Stop listening and close every stream. No frame is delivered afterwards."""
        was_open, self._receiver = not self._is_closed(), None
        tasks = tuple(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        if was_open and self._bound:
            await self.hang_up(0.0)

    def send(self, peer: Peer, lane: Lane, frame: bytes) -> None:
        """Queue ``frame`` for ``peer``. Before ``start`` and after ``close``, the frame is dropped."""
        if self._is_closed() or not self._traffic.admits(peer, frame):
            return
        peers = [peer]
        if peer.node.startswith(GUEST):
            guests = [stream.peer for stream in self._streams if (stream.peer.node, stream.lane) == (peer.node, lane)]
            peers = guests or [Peer(peer.node, "")]
        for target in peers:
            if (target, lane) not in self._queues:
                self._queues[target, lane] = deque()
                self._spawn(self._pump(target, lane, self._queues[target, lane]))
            self._traffic.enqueue(self._queues[target, lane], frame)

    def forget(self, peer: Peer) -> None:
        """Drop the queued frames for the node of ``peer`` and close its streams."""
        self._discard(peer.node, "dropped_forgotten")

    def expel(self, node: str) -> None:
        """Drop the queued frames for ``node``, close its streams, and block all traffic to and from it from now on."""
        self._traffic.expelled.add(node)
        self._discard(node, "dropped_expelled")

    def counters(self) -> Mapping[str, int]:
        """Return the traffic counters since the start, by name. ``connections`` is the current number of streams."""
        return {**self._traffic.count, "connections": len(self._streams)}

    def count(self, counter: str) -> None:
        """Increment ``counter``, one of the additional counters that the subclass passed to the constructor."""
        self._traffic.count[counter] += 1

    # Inbound streams

    def admits(self, node: str) -> bool:
        """Whether ``node`` may open a stream. Call this before exchanging any data with it. Refusals are counted.

        An expelled node is admitted occasionally, and ``accept`` then sends it only ``TransportConfig.farewell``.
        """
        if node in self._traffic.expelled:
            self.count("dropped_expelled")
            frame = self._traffic.farewell(node, self._now())
            if frame:
                self._farewells[node] = frame
            return node in self._farewells
        return not self._is_closed()

    async def accept(self, node: str, origin: str, lane: Lane, wire: Wire) -> None:
        """Serve an inbound stream from ``node`` until it closes. ``origin`` is any string that identifies the
        connection.
        """
        if node in self._traffic.expelled:
            await self._send_farewell(wire, self._farewells.pop(node, b""))
            return
        await self._run_stream(self._begin(Stream(Peer(node, origin), lane, wire, False, self._now())))

    async def _send_farewell(self, wire: Wire, frame: bytes) -> None:
        try:
            async with asyncio.timeout(STALL_LIMIT_S):
                if frame:
                    await wire.write(frame)
                await wire.finish()
        except OSError:
            return  # The node disconnected. It gets the notice when it connects again.
        finally:
            await wire.close()

    # Sending

    async def _pump(self, peer: Peer, lane: Lane, queue: deque[bytes]) -> None:
        """Send all frames in ``queue`` to ``peer``, and dial the peer whenever there is no stream to it."""
        while queue:
            stream = self._stream_to(peer, lane)
            if stream is None:
                await self._wait_for_stream(peer, lane)
            else:
                await self._write(stream, queue)
        del self._queues[peer, lane]

    async def _write(self, stream: Stream, queue: deque[bytes]) -> None:
        async with stream.turn:
            if not queue or stream.ended.is_set():
                return
            frame = queue.popleft()
            try:
                async with asyncio.timeout(STALL_LIMIT_S):
                    await stream.wire.write(frame)
            except OSError:
                queue.appendleft(frame)
                self._end(stream)
            else:
                self._traffic.sent(frame)
                stream.used = self._now()

    def _stream_to(self, peer: Peer, lane: Lane) -> Stream | None:
        """Return the newest stream to ``peer`` on ``lane``, which is the least likely to be broken, or None."""
        return next(
            (stream for stream in reversed(self._streams) if stream.lane is lane and stream.leads_to(peer)), None
        )

    async def _wait_for_stream(self, peer: Peer, lane: Lane) -> None:
        """Dial ``peer`` unless a dial is in progress, and wait until the dial finishes or the peer opens a stream
        itself.
        """
        if (peer, lane) not in self._dialling:
            if not self._traffic.may_dial(peer, (other for other, its_lane in self._dialling if its_lane is lane)):
                self._traffic.drop("dropped_unreachable", self._queues[peer, lane])
                return
            self._dialling[peer, lane] = asyncio.Event()
            self._spawn(self._dial_or_report(peer, lane))
        change = self._dialling[peer, lane]
        change.clear()
        await change.wait()

    async def _dial_or_report(self, peer: Peer, lane: Lane) -> None:
        """Dial ``peer``. If that fails, drop its queued frames and report it unreachable.

        Nothing is dropped if another stream has opened or the credentials have changed in the meantime.
        """
        credentials, reason = self.config.credentials, ""
        try:
            async with self._dials:
                stream = await self._connect(peer, lane)
            if credentials is not self.config.credentials:
                self._end(stream)
        except PeerUnreachable as error:
            self.count("dials_failed")
            reason = str(error)
        finally:
            self._dialling.pop((peer, lane)).set()
        queue = self._queues.get((peer, lane))
        if reason and queue and credentials is self.config.credentials and self._stream_to(peer, lane) is None:
            self._traffic.drop("dropped_unreachable", queue)
            if self._receiver is not None:
                self._receiver.unreachable(Peer(peer.node, "") if peer.node.startswith(GUEST) else peer, reason)

    async def _connect(self, peer: Peer, lane: Lane) -> Stream:
        if peer.node.startswith(GUEST):
            raise PeerUnreachable(GUEST_GONE)
        try:
            split_address(peer.address)
        except ValueError as error:
            raise PeerUnreachable(str(error)) from error
        self.count("dials")
        node = peer.node or await self.ask(peer.address)
        if node in self._traffic.expelled:
            raise PeerUnreachable(f"the node {node} was expelled")
        if node.startswith(GUEST):
            raise PeerUnreachable("the address belongs to a joining node, which cannot be dialled")
        wire = await self.dial(peer.address, node, lane)
        stream = self._begin(Stream(Peer(node, peer.address), lane, wire, True, self._now()))
        self._spawn(self._run_stream(stream))
        return stream

    # Streams

    def _begin(self, stream: Stream) -> Stream:
        """Register ``stream``, and close the least recently used one if over the limit. Joining nodes have a separate
        limit.
        """
        self._streams.append(stream)
        same_pool = [other for other in self._streams if (other.lane, other.is_guest) == (stream.lane, stream.is_guest)]
        if len(same_pool) > self.config.connections_max:
            self.count("streams_evicted")
            self._end(min(same_pool, key=lambda other: other.used))
        if stream.peer.node in self._traffic.expelled:
            self._end(stream)
        for (peer, lane), change in self._dialling.items():
            if lane is stream.lane and stream.leads_to(peer):
                change.set()
        return stream

    def _end(self, stream: Stream) -> None:
        if stream in self._streams:
            self._streams.remove(stream)
        stream.ended.set()

    async def _run_stream(self, stream: Stream) -> None:
        """Receive frames on ``stream`` until either side closes it. The client then waits for frames in flight."""
        reading = self._spawn(self._read(stream))
        try:
            await stream.ended.wait()
            async with stream.turn:
                await stream.wire.finish()
            if stream.is_dialled:
                await asyncio.wait({reading}, timeout=STALL_LIMIT_S)
        finally:
            reading.cancel()
            await stream.wire.close()

    async def _read(self, stream: Stream) -> None:
        try:
            while (frame := await stream.wire.read()) is not None:
                stream.used = self._now()
                if self._receiver is None or stream.peer.node in self._traffic.expelled:
                    return
                if self._traffic.accepts(frame):
                    self._receiver.received(stream.peer.node, stream.lane, frame)
        except OSError:
            return  # The peer disconnected.
        finally:
            self._end(stream)

    def _discard(self, node: str, cause: str) -> None:
        for (peer, _), queue in self._queues.items():
            if peer.node == node:
                self._traffic.drop(cause, queue)
        for stream in tuple(self._streams):
            if stream.peer.node == node:
                self._end(stream)

    def _is_closed(self) -> bool:
        return self._receiver is None

    def _now(self) -> float:
        return asyncio.get_running_loop().time()

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task
