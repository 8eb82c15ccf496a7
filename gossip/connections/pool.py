"""Connection pool for one lane (probe or bulk) of the nng transport: dialling, handshakes and send queues.

``Link`` hides the underlying socket, and ``gossip.connections.framing`` defines the wire format. A frame stays in its
peer's queue until a connection exists and its flow control window is open. A connection carries both directions,
whichever side dialled. Everything runs on the event loop's thread except ``Link.dial``, which blocks a ``Dialler``
thread. There is no periodic timer: timers run only during a dial or a handshake, before a duplicate connection is
closed, to retry a send, and while data is unacknowledged (``gossip.connections.stalls``).
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict, deque
from collections.abc import Set
from functools import partial

from gossip.connections import framing, recovery
from gossip.connections.dialler import DIAL_TIMEOUT_S, Dial, Dialler, split_address
from gossip.connections.framing import Batch, Hello
from gossip.connections.pipes import Link, Pipe
from gossip.connections.stalls import Stalls
from gossip.connections.tcp_sockets import TcpState
from gossip.errors import BadFrame, TransportError
from gossip.traffic import Traffic
from gossip.transport import (
    GUEST,
    GUEST_GONE,
    HUNG_UP,
    NOT_GARY,
    NOT_TRUSTED,
    PEER_CLOSED,
    REFUSED,
    TIMED_OUT,
    Lane,
    Peer,
    Receiver,
    TransportConfig,
)

RETIRE_DELAY_S = 1.0
"""How long a duplicate connection to a peer stays open, so that frames in flight can arrive."""
STALL_LIMIT_S = {Lane.PROBE: 5.0, Lane.BULK: 30.0}
"""How long a connection's send window may stay full before the next send replaces the connection. This covers a
peer that does not read, and systems that do not report TCP's retransmissions.
"""
ACCEPTED_OF_NODE_MAX = 4
"""Maximum inbound connections from one node on one lane; the oldest is closed first. A node needs at most two."""
PENDING_HANDSHAKES_MAX = 64
"""Maximum inbound connections that have not sent their hello (handshake) message; the oldest is closed first."""
GUESTS_MAX = 64
"""Maximum connections from guests (joining nodes) on one lane. More are refused, and guests never displace members."""
GUESTS_OF_NAME_MAX = 32
"""Maximum connections on one lane from guests (joining nodes) that use the same certificate."""
GUEST_STAY_S = 10.0
"""How long a guest (joining node) may stay connected. Many times longer than a join takes."""
RETRY_DELAY_S = 0.001
BATCH_BYTES = 256 * 1024
DRAIN_MESSAGES_MAX = 32
DRAIN_BYTES_MAX = 1024 * 1024
"""Maximum bytes received per wake-up, so that other work on the event loop is not starved."""
_CLOSED_IDS_MAX = 1024
_SERVER_RESPONDED = (NOT_TRUSTED, NOT_GARY)
"""Prefixes of the dial failures in which a server did respond, so other addresses of the host are not tried."""
_NO_HELLO = f"{NOT_GARY}: the peer did not send a handshake message"
_CLOSED_BEFORE_HELLO = f"{NOT_GARY}: the peer {PEER_CLOSED} before sending its handshake message"


class LaneConnections:
    """This node's connections and send queues for one lane (probe or bulk traffic).

    Both lanes share ``traffic``. Call ``expel`` after adding a node to ``traffic.expelled``.
    """

    def __init__(
        self,
        lane: Lane,
        config: TransportConfig,
        link: Link,
        dialler: Dialler,
        receiver: Receiver,
        traffic: Traffic,
    ) -> None:
        self._lane = lane
        self._config = config
        self._link = link
        self._dialler = dialler
        self._receiver = receiver
        self._traffic = traffic
        self._count = traffic.count
        self._expelled: Set[str] = traffic.expelled
        self._loop = asyncio.get_running_loop()
        self._hello = Hello(config.node, bytes(framing.INSTANCE_BYTES), "", lane)
        self._pipes: dict[int, Pipe] = {}
        self._closed_ids: OrderedDict[int, None] = OrderedDict()
        self._routes: dict[Peer, list[Pipe]] = {}
        self._queues: dict[Peer, deque[bytes]] = {}
        self._dials: dict[str, Dial] = {}
        self._dirty: dict[Peer, None] = {}
        self._credits_due: dict[int, Pipe] = {}
        self._flush_handle: asyncio.Handle | None = None
        self._stalls = Stalls(lane, link, self)
        self._draining = False
        self._held = False
        self._closed = False

    def open(self, hello: Hello) -> None:
        """Set the handshake message for all connections. Call this in the event loop iteration that starts the
        ``Link``.
        """
        self._hello = hello

    @property
    def connections(self) -> int:
        """The number of connections that have completed the handshake."""
        return sum(pipe.peer is not None for pipe in self._pipes.values())

    def hold(self) -> None:
        """Pause sending until ``reconnect`` is called. Frames are still queued."""
        self._held = True

    def reconnect(self) -> None:
        """Close all connections, abort all dials, and send the queued frames on new connections."""
        self._drain()
        self._held = False
        for dial in tuple(self._dials.values()):
            self._cancel_dial(dial)
        for pipe in tuple(self._pipes.values()):
            self._drop(pipe)
        self._dirty.update(dict.fromkeys(self._queues))
        self._flush_soon()

    def close(self) -> None:
        """Stop delivering frames, and cancel timers and dials. The caller closes the connections with the link."""
        self._closed = True
        self._stalls.close()
        for handle in (self._flush_handle, *(pipe.timer for pipe in self._pipes.values())):
            if handle is not None:
                handle.cancel()
        for dial in tuple(self._dials.values()):
            self._cancel_dial(dial)

    # -- sending

    def send(self, peer: Peer, frame: bytes) -> None:
        """Queue ``frame`` for ``peer``. Frames queued in one event loop iteration are sent as a batch."""
        if peer.node.startswith(GUEST):
            for guest in self._connected(peer.node) or [Peer(peer.node, "")]:
                self._enqueue(guest, frame)
        elif peer.node and not peer.address:
            preferred = max(self._connected(peer.node), key=lambda known: _preference(self._best(known)), default=peer)
            self._enqueue(preferred, frame)
        else:
            self._enqueue(peer, frame)

    def _connected(self, node: str) -> list[Peer]:
        """Return the connected peers with the id ``node``.

        Joining nodes can share an id, so their instance id serves as the address and gives each one its own queue.
        """
        return [peer for peer in self._routes if peer.node == node]

    def _enqueue(self, peer: Peer, frame: bytes) -> None:
        if len(self._queues.get(peer, ())) >= self._config.queue_frames_max:
            self._pump(peer)
        self._traffic.enqueue(self._queues.setdefault(peer, deque()), frame)
        self._dirty[peer] = None
        self._flush_soon()

    def forget(self, peer: Peer) -> None:
        """Drop the queued frames and connections of ``peer``, and abort the dial unless another peer needs that
        address.
        """
        for known in self._connected(peer.node) if peer.node.startswith(GUEST) else [peer]:
            self._discard(known, "dropped_forgotten")

    def expel(self, node: str) -> None:
        """Drop the queued frames for the expelled ``node`` and close its connections."""
        for peer in [waiting for waiting in self._queues if waiting.node == node]:
            self._discard(peer, "dropped_expelled")
        for pipe in tuple(self._pipes.values()):
            if pipe.name == node:
                self._drop(pipe)

    def _discard(self, peer: Peer, cause: str) -> None:
        self._count[cause] += len(self._queues.pop(peer, ()))
        for pipe in tuple(self._routes.get(peer, ())):
            self._drop(pipe)
        dial = self._dials.get(peer.address)
        if dial is not None and not any(waiting.address == peer.address for waiting in self._queues):
            self._cancel_dial(dial)

    def _flush_soon(self, delay_s: float = 0.0) -> None:
        if self._flush_handle is None and not (self._draining and not delay_s):
            later = partial(self._loop.call_later, delay_s) if delay_s else self._loop.call_soon
            self._flush_handle = later(self._flush)

    def _flush(self) -> None:
        if self._flush_handle is not None:
            self._flush_handle.cancel()
            self._flush_handle = None
        if self._held:
            return
        dirty, self._dirty = self._dirty, {}
        for peer in dirty:
            self._pump(peer)
        owing, self._credits_due = self._credits_due, {}
        for pipe in owing.values():
            if pipe.id in self._pipes and pipe.flow.owes and not self._transmit(pipe, ()):
                self._credits_due[pipe.id] = pipe
                self._flush_soon(RETRY_DELAY_S)

    def _pump(self, peer: Peer) -> None:
        """Send the queued frames for ``peer`` as far as flow control allows, or dial it if it is not connected."""
        queue = self._queues.get(peer)
        if not queue or self._held:
            return
        pipe = self._best(peer)
        if pipe is not None and self._is_full_for_too_long(pipe):
            self._count["connections_stalled"] += 1
            self._drop(pipe)
            pipe = self._best(peer)
        if pipe is None:
            self._dial(peer)
            return
        self._stalls.watch(pipe)
        while queue and pipe.flow.open:
            frames = _take_batch(queue)
            if not self._transmit(pipe, frames):
                queue.extendleft(reversed(frames))
                self._dirty[peer] = None
                self._flush_soon(RETRY_DELAY_S)
                return
            pipe.unconfirmed.append((peer, frames))
        if not queue:
            del self._queues[peer]

    def _transmit(self, pipe: Pipe, frames: tuple[bytes, ...]) -> bool:
        batch = pipe.flow.compose(frames)
        if not self._link.transmit(pipe.id, framing.encode_batch(batch)):
            return False
        pipe.flow.left(batch)
        if frames:
            now = pipe.used = self._loop.time()
            self._traffic.sent(*frames)
            if not pipe.flow.open:
                pipe.full_since = now
        return True

    def _best(self, peer: Peer) -> Pipe | None:
        return max(self._routes.get(peer, ()), key=_preference, default=None)

    def _is_full_for_too_long(self, pipe: Pipe) -> bool:
        if pipe.full_since is None or pipe.stalled_since is not None:
            return False
        return self._loop.time() - pipe.full_since > STALL_LIMIT_S[self._lane]

    # -- for ``Stalls``

    def is_dialling(self, address: str) -> bool:
        return address in self._dials

    def cancel_redial(self, pipe: Pipe) -> None:
        dial = self._dials.get(pipe.address)
        if dial is not None and all(peer in self._routes for peer in self._queues if peer.address == dial.address):
            self._cancel_dial(dial)

    def give_up(self, pipe: Pipe) -> None:
        self.cancel_redial(pipe)
        self.abandon(pipe)
        for key in pipe.keys:
            if key in self._queues and key not in self._routes:
                self._unreachable(key, TIMED_OUT)

    def abandon(self, pipe: Pipe) -> None:
        self._count["connections_stalled"] += 1
        for peer, frames in list(reversed(pipe.unconfirmed))[: pipe.flow.in_flight]:
            waiting, self._queues[peer] = self._queues.get(peer, ()), deque()
            for frame in (*frames, *waiting):
                self._traffic.enqueue(self._queues[peer], frame)
        self._link.discard_unsent(pipe.id)
        self._drop(pipe)

    # -- dialling

    def _dial(self, peer: Peer) -> None:
        address = peer.address
        if address in self._dials:
            return
        if not self._traffic.may_dial(peer, (waiting for waiting in self._queues if waiting.address in self._dials)):
            self._traffic.drop("dropped_unreachable", self._queues.pop(peer))
            return
        if peer.node.startswith(GUEST):
            self._fail_soon(address, GUEST_GONE)
        else:
            self.start_dial(address, DIAL_TIMEOUT_S)

    def _fail_soon(self, address: str, reason: str) -> None:
        dial = self._dials[address] = Dial(address, "", 0)
        self._loop.call_soon(self._failed, dial, reason)

    def start_dial(self, address: str, timeout_s: float) -> None:
        try:
            host, port = split_address(address)
        except ValueError as error:
            self._fail_soon(address, str(error))
            return
        dial = self._dials[address] = Dial(address, host, port + self._lane, timeout_s=timeout_s)
        dial.timer = self._loop.call_later(DIAL_TIMEOUT_S, self._failed, dial, TIMED_OUT)
        self._dialler.find(host, partial(self._resolved, dial))

    def _resolved(self, dial: Dial, hosts: tuple[str, ...]) -> None:
        if dial.over or self._closed:
            return
        assert dial.timer is not None
        dial.timer.cancel()
        if hosts:
            self._try(dial, hosts)
        else:
            self._failed(dial, "no such host")

    def _try(self, dial: Dial, hosts: tuple[str, ...]) -> None:
        """Queue a connection attempt to the first IP address in ``hosts``, and keep the others as fallbacks."""
        dial.host, *others = hosts
        dial.other_hosts = tuple(others)
        begin, connect = partial(self._begin, dial), partial(self._link.dial, dial)
        self._dialler.submit(begin, connect, partial(self._dialled, dial))

    def _begin(self, dial: Dial) -> bool:
        if dial.over or self._closed:
            return False
        try:
            dial.dialer = self._link.create_dialer(dial.host, dial.port)
        except TransportError as error:
            self._dialled(dial, str(error))
            return False
        self._count["dials"] += 1
        dial.began_at, dial.has_reached_host = self._loop.time(), False
        dial.timer = self._loop.call_later(dial.timeout_s, self._expired, dial)
        return True

    def _dialled(self, dial: Dial, reason: str | None) -> None:
        dial.connected = reason is None
        if reason is not None and dial.other_hosts and not dial.over and not reason.startswith(_SERVER_RESPONDED):
            self._try_others(dial)
        elif reason is not None:
            self._failed(dial, reason)
        elif dial.expired:
            self._failed(dial, _NO_HELLO)

    def _try_others(self, dial: Dial) -> None:
        """Dial the host name's next IP address, for example IPv4 after the IPv6 address did not respond."""
        assert dial.timer is not None
        dial.timer.cancel()
        if dial.dialer:
            self._link.close_dialer(dial.dialer)
        self._count["dials_failed"] += 1
        dial.dialer, dial.expired = 0, False
        self._try(dial, dial.other_hosts)

    def _expired(self, dial: Dial) -> None:
        """Abort ``dial``, unless its handshake is making progress. That takes five round trips."""
        added = (self._link.tcp_state(pipe.id) for pipe in self._pipes.values() if pipe.dial is dial)
        states = [state for state in (*added, *self._link.handshakes(dial)) if state is not None]
        dial.has_reached_host = bool(states)
        left_s = max((_silence_s_max(state) - state.silent_s for state in states), default=0.0)
        if left_s > 0 and self._loop.time() < dial.began_at + recovery.HANDSHAKE_S_MAX:
            dial.timer = self._loop.call_later(left_s, self._expired, dial)
            return
        dial.expired = True
        self._link.close_dialer(dial.dialer)
        if dial.connected:
            self._failed(dial, _NO_HELLO)

    def _failed(self, dial: Dial, reason: str) -> None:
        """End a failed ``dial`` and report its peers as unreachable, once. Peers that have connected inbound are
        skipped.
        """
        if self._closed or not self._cancel_dial(dial):
            return
        self._count["dials_failed"] += 1
        if reason == REFUSED:
            self._stalls.refused(dial.address)
        for peer in [waiting for waiting in self._queues if waiting.address == dial.address]:
            if peer not in self._routes:
                self._unreachable(peer, reason)

    def _cancel_dial(self, dial: Dial) -> bool:
        """Abort the connection attempt ``dial``. Return False if it had already finished."""
        if dial.over:
            return False
        self._finish_dial(dial)
        if dial.dialer:
            self._link.close_dialer(dial.dialer)
        return True

    def _finish_dial(self, dial: Dial) -> None:
        dial.over = True
        del self._dials[dial.address]
        if dial.timer is not None:
            dial.timer.cancel()

    def _unreachable(self, peer: Peer, reason: str) -> None:
        self._count["dropped_unreachable"] += len(self._queues.pop(peer, ()))
        self._receiver.unreachable(Peer(peer.node, "") if peer.node.startswith(GUEST) else peer, reason)

    # -- connections

    def added(self, pipe_id: int, dialer: int) -> None:
        """Register a new connection. ``dialer`` is the local dialer that opened it, or -1 if it is inbound."""
        if self._closed or pipe_id in self._pipes or pipe_id in self._closed_ids:
            return
        dial = self._dial_by(dialer)
        now = self._loop.time()
        proven = self._link.peer_name(pipe_id)
        pipe = self._pipes[pipe_id] = Pipe(pipe_id, dialer, dial, heard=now, used=now, proven=proven)
        if dial is None:
            self._count["connections_accepted"] += 1
            pipe.timer = self._loop.call_later(_silence_s_max(self._link.tcp_state(pipe_id)), self._drop, pipe)
            self._limit_pending_handshakes()
        if dialer > 0 and dial is None:
            self._drop(pipe)  # The dial was already aborted.
        elif (proven is None or self._admit(pipe, proven)) and dial is not None:
            self._send_hello(pipe)

    def _limit_pending_handshakes(self) -> None:
        pending = [pipe for pipe in self._pipes.values() if pipe.dial is None and pipe.peer is None]
        if len(pending) > PENDING_HANDSHAKES_MAX:
            self._count["connections_surplus"] += 1
            self._drop(pending[0])

    def _admit(self, pipe: Pipe, name: str) -> bool:
        """Whether the node ``name`` may use the connection ``pipe``. If not, the connection is closed.

        If the node has too many inbound connections, the oldest is closed. An expelled node that dialled is admitted
        only to receive its expulsion notice.
        """
        if name in self._expelled:
            pipe.farewell = b"" if pipe.dialer > 0 else self._traffic.farewell(name, self._loop.time())
            if not pipe.farewell:
                self._reject_silently(pipe, "dropped_expelled", f"the node {name} was expelled")
            return bool(pipe.farewell)
        others = [other for other in self._pipes.values() if other is not pipe and other.dialer <= 0]
        same = [other for other in others if other.name == name]
        if name.startswith(GUEST):
            guests = sum(other.name is not None and other.name.startswith(GUEST) for other in others)
            if guests >= GUESTS_MAX or len(same) >= GUESTS_OF_NAME_MAX:
                self._reject_silently(pipe, "guests_refused", "too many joining nodes are connected")
                return False
        elif pipe.dialer <= 0 and len(same) >= ACCEPTED_OF_NODE_MAX:
            self._count["connections_surplus"] += 1
            self._drop(same[0])
        return True

    def _send_hello(self, pipe: Pipe) -> bool:
        """Send the hello (handshake) message on ``pipe``. Return False, and close the connection, if that fails.

        The dialling side sends first, so a listener does not reveal its identity to an unidentified client.
        """
        if self._link.transmit(pipe.id, framing.encode_hello(self._hello)):
            return True
        # The send buffer is full only if hundreds of messages to other peers are waiting. The dialling side retries.
        self._drop(pipe)
        return False

    def removed(self, pipe_id: int, dialer: int) -> None:
        """Handle a closed connection, even if ``added`` was never called for it.

        The notification can overtake the connection's last messages, so those are read first. Later ones are dropped.
        """
        self.readable()
        self._remember_closed(pipe_id)
        pipe, dial = self._pipes.get(pipe_id), self._dial_by(dialer)
        if pipe is not None and not self._closed and self._stalls.was_abandoned_by_peer(pipe):
            self.abandon(pipe)
        elif pipe is not None and not self._closed:
            self._drop(pipe)
            self._report_disconnect(pipe)
        elif dial is not None:
            self._failed(dial, _CLOSED_BEFORE_HELLO)

    def _report_disconnect(self, pipe: Pipe) -> None:
        """Report ``HUNG_UP`` if the peer closed its last probe connection. Queued frames are retried on a new
        connection.
        """
        peer = pipe.peer
        if self._lane is not Lane.PROBE or peer is None or pipe.retiring or peer.node.startswith(GUEST):
            return
        if peer.node not in self._expelled and not any(known.node == peer.node for known in self._routes):
            self._count["hang_ups"] += 1
            self._receiver.unreachable(peer, HUNG_UP)

    def _dial_by(self, dialer: int) -> Dial | None:
        return next((dial for dial in self._dials.values() if dialer > 0 and dial.dialer == dialer), None)

    def _remember_closed(self, pipe_id: int) -> None:
        self._closed_ids[pipe_id] = None
        if len(self._closed_ids) > _CLOSED_IDS_MAX:
            self._closed_ids.popitem(last=False)

    def _drop(self, pipe: Pipe) -> None:
        """Close the connection ``pipe``, and retry its peer's queued frames on another connection."""
        if self._pipes.pop(pipe.id, None) is None:
            return
        self._remember_closed(pipe.id)
        self._stalls.forget(pipe)
        if pipe.timer is not None:
            pipe.timer.cancel()
        self._link.close_pipe(pipe.id)
        if pipe.dialer > 0:
            self._link.close_dialer(pipe.dialer)
        if pipe.dial is not None and not pipe.dial.over:
            self._failed(pipe.dial, _CLOSED_BEFORE_HELLO)
        for key in pipe.keys:
            self._routes[key].remove(pipe)
            if not self._routes[key]:
                del self._routes[key]
            if key in self._queues:
                self._dirty[key] = None
                self._flush_soon()

    def _identify(self, pipe: Pipe, hello: Hello) -> tuple[Peer, str | None]:
        """Return the peer that ``hello`` identifies, and the reason to refuse the connection or None. The hello is
        trusted.
        """
        is_guest = hello.node.startswith(GUEST)
        peer = Peer(hello.node, hello.instance.hex() if is_guest else hello.address)
        if is_guest and pipe.dial is not None:
            return peer, "the address belongs to a joining node, which cannot be dialled"
        if hello.instance == self._hello.instance:
            return peer, "the address belongs to this node"
        if hello.lane != self._lane:
            return peer, f"wrong port: this is the {hello.lane.name.lower()} port of the node at {hello.address}"
        return peer, None

    def _handle_hello(self, pipe: Pipe, message: bytes) -> None:
        """Validate the peer's hello (handshake) message, then start using the connection or refuse it."""
        try:
            hello = framing.decode_hello(message)
        except BadFrame as error:
            self._count[f"dropped_{error.cause}"] += 1
            self._refuse(pipe, f"{NOT_GARY}, or an incompatible one: {error}")
            return
        if pipe.proven is not None and pipe.proven != hello.node:
            certified = pipe.proven or "no node"
            self._reject_silently(
                pipe, "dropped_impostor", f"the peer claims to be {hello.node}, but its certificate names {certified}"
            )
            return
        if pipe.proven is None and not self._admit(pipe, hello.node):
            return
        if pipe.farewell:
            self._send_farewell(pipe)
            return
        peer, refusal = self._identify(pipe, hello)
        if refusal is not None:
            self._refuse(pipe, refusal)
            return
        if pipe.dial is None and not self._send_hello(pipe):
            return
        if pipe.timer is not None:
            pipe.timer.cancel()
        pipe.peer, pipe.instance, pipe.flow.taken = peer, hello.instance, 1
        pipe.keys = _route_keys(peer, pipe.dial)
        if hello.node.startswith(GUEST):
            pipe.timer = self._loop.call_later(GUEST_STAY_S, self._drop, pipe)
        self._stalls.take_over(pipe, tuple(self._pipes.values()))
        self._retire_duplicates(pipe)
        for key in pipe.keys:
            self._routes.setdefault(key, []).append(pipe)
            self._pump(key)
        if pipe.dial is not None and not pipe.dial.over:
            self._finish_dial(pipe.dial)
            for waiting in [peer for peer in self._queues if peer.address == pipe.dial.address]:
                if waiting not in self._routes:
                    self._unreachable(waiting, f"the address belongs to another node: {hello.node}")
        if not hello.node.startswith(GUEST):
            self._evict(pipe)

    def _refuse(self, pipe: Pipe, reason: str) -> None:
        """Refuse the connection ``pipe``.

        An outbound connection is closed and its dial fails with ``reason``. An inbound one stays unused but receives
        this node's hello, so that the dialling side can see the problem and close it.
        """
        if pipe.dial is None:
            self._send_hello(pipe)
        else:
            self._failed(pipe.dial, reason)
            self._drop(pipe)

    def _reject_silently(self, pipe: Pipe, cause: str, reason: str) -> None:
        """Close the connection ``pipe`` without replying to the peer, and increment the counter ``cause``."""
        self._count[cause] += 1
        if pipe.dial is not None:
            self._failed(pipe.dial, reason)
        self._drop(pipe)

    def _send_farewell(self, pipe: Pipe) -> None:
        """Send an expelled node its expulsion notice, then close the connection once the notice had time to arrive."""
        self._count["dropped_expelled"] += 1
        if self._send_hello(pipe):
            self._link.transmit(pipe.id, framing.encode_batch(Batch((pipe.farewell,), taken=1, asks=False)))
            if pipe.timer is not None:
                pipe.timer.cancel()
            pipe.retiring = True
            pipe.timer = self._loop.call_later(RETIRE_DELAY_S, self._drop, pipe)

    def _retire_duplicates(self, new: Pipe) -> None:
        """Keep only one of several connections to the same peer.

        Connections to an earlier process of the peer are closed at once. If one side dialled both, the newer one is
        kept. If each side dialled one, the one dialled by the lower node id is kept. A duplicate stays open briefly for
        frames in flight. The side that dialled it closes it, because only that side knows that it has another
        connection.
        """
        assert new.peer is not None
        for old in tuple(self._routes.get(new.peer, ())):
            if old.instance != new.instance:
                self._drop(old)
                continue
            if (old.dialer > 0) == (new.dialer > 0):
                surplus = old
            else:
                ours, theirs = (old, new) if old.dialer > 0 else (new, old)
                surplus = theirs if self._config.node < new.peer.node else ours
            if surplus.dialer > 0 and not surplus.retiring:
                surplus.retiring = True
                surplus.timer = self._loop.call_later(RETIRE_DELAY_S, self._drop, surplus)

    def _evict(self, newest: Pipe) -> None:
        """Close the least recently used connection if ``newest`` exceeds the limit. Joining nodes have a separate
        limit.
        """
        pipes = [
            pipe
            for pipe in self._pipes.values()
            if pipe.peer is not None and pipe is not newest and not pipe.peer.node.startswith(GUEST)
        ]
        if len(pipes) >= self._config.connections_max:
            self._count["connections_evicted"] += 1
            self._drop(min(pipes, key=lambda pipe: max(pipe.used, pipe.heard)))

    # -- receiving

    def readable(self) -> None:
        """Receive a limited number of waiting messages. Call this again while the socket is readable."""
        self._draining = True
        try:
            self._drain()
        finally:
            self._draining = False
            # Send replies now, because another event loop iteration would cost more than sending them.
            if not self._closed and (self._dirty or self._credits_due):
                self._flush()

    def _drain(self) -> None:
        size = 0
        for _ in range(DRAIN_MESSAGES_MAX):
            received = self._link.receive() if size < DRAIN_BYTES_MAX and not self._closed else None
            if received is None:
                return
            size += len(received[1])
            self._handle_message(*received)

    def _handle_message(self, pipe_id: int, message: bytes) -> None:
        pipe = self._pipes.get(pipe_id)
        if pipe is not None and pipe.peer is not None:
            self._handle_batch(pipe, pipe.peer, message)
        elif pipe is not None and pipe.farewell and pipe.retiring:
            self._count["dropped_expelled"] += 1
        elif framing.is_hello(message) and pipe_id not in self._closed_ids:
            # The hello can overtake nng's notification of the new connection, which comes from another thread.
            self.added(pipe_id, self._link.dialer_of(pipe_id))
            if pipe_id in self._pipes:
                self._handle_hello(self._pipes[pipe_id], message)
        else:
            self._count["dropped_before_hello"] += 1

    def _handle_batch(self, pipe: Pipe, sender: Peer, message: bytes) -> None:
        try:
            batch = framing.decode_batch(message)
            pipe.flow.receive(batch)
        except BadFrame as error:
            self._count[f"dropped_{error.cause}"] += 1
            self._drop(pipe)
            return
        pipe.heard = self._loop.time()
        if pipe.flow.open:
            pipe.full_since = None
        if pipe.flow.owes:
            self._credits_due[pipe.id] = pipe
            self._flush_soon()
        for key in pipe.keys:
            if key in self._queues:
                self._dirty[key] = None
                self._flush_soon()
        for frame in batch.frames:
            if self._closed or sender.node in self._expelled:
                return
            if self._traffic.accepts(frame):
                self._receiver.received(sender.node, self._lane, frame)


def _route_keys(peer: Peer, dial: Dial | None) -> tuple[Peer, ...]:
    """Return the keys under which senders look up a connection to ``peer``. ``dial`` is None if it is inbound."""
    if dial is None:
        return (peer,)
    return tuple(dict.fromkeys((peer, Peer(peer.node, dial.address), Peer("", dial.address))))


def _silence_s_max(state: TcpState | None) -> float:
    """Return how long the peer may stay silent during the handshake of a connection in this ``state``."""
    return max(DIAL_TIMEOUT_S, 0.0 if state is None else recovery.patience_s(state.round_trip_s))


def _preference(pipe: Pipe | None) -> tuple[bool, float]:
    """Return a sort key that prefers the connection that is not closing and received data most recently."""
    return (False, 0.0) if pipe is None else (not pipe.retiring, pipe.heard)


def _take_batch(queue: deque[bytes]) -> tuple[bytes, ...]:
    """Remove and return the frames for one message from ``queue``: up to ``BATCH_BYTES``, but at least one frame."""
    frames = [queue.popleft()]
    size = len(frames[0])
    while queue and size + len(queue[0]) + framing.FRAME_OVERHEAD_BYTES <= BATCH_BYTES:
        size += len(queue[0]) + framing.FRAME_OVERHEAD_BYTES
        frames.append(queue.popleft())
    return tuple(frames)
