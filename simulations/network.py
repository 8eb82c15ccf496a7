"""A simulated network with latency, packet loss, partitions and connections. It treats frames as opaque bytes.

Hosts communicate over connections, as with the real transport. The first frame between two hosts opens a connection,
which costs round trips and a handshake. Frames on one lane keep their order, so a retransmitted packet delays the ones
behind it. Each lane is a separate connection, so a probe never waits behind a document. A host's uplink has limited
bandwidth and a bounded queue. While the network is cut, frames wait in a ``simulations.backlog.Backlog``. Frames to a
host without power are dropped.

``sent`` gives the traffic totals. ``counters`` counts connections (``dials``, ``refused``) and the frames affected by
each kind of fault: ``lost``, ``cut``, ``stalled``, ``duplicated``, ``overtaken``, ``queued``, ``overflowed`` and
``slowed``.
"""

from __future__ import annotations

import math
import random
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from gossip import Lane, Peer
from gossip.traffic import FAREWELL_AGAIN_S
from gossip.transport import REFUSED, TIMED_OUT, Credentials, Farewell
from simulations.backlog import RETRANSMIT_S, Backlog, Frames
from simulations.clock import Clock

DIAL_ROUND_TRIPS = 2.0
"""The round trips needed to connect: one for the TCP handshake and one for TLS 1.2."""
UPLINK_QUEUE_S = 1.0
"""A frame that would wait longer than this in a host's send queue is dropped."""
ROUTER_QUEUE_S = 0.3
"""The longest wait of a probe behind bulk packets. The rest of a large frame is still in the sender's socket."""
CONNECTIONS_MAX = 64
"""The connection limit per host. Beyond it, the least recently used connection is closed."""

SILENT = "no answer"
"""The connection error for a host that is down or unreachable. A host that is up refuses the connection instead."""

_PROBE: Final = Lane.PROBE


@dataclass(frozen=True, slots=True)
class Link:
    """The properties of a one-way network link. All probabilities apply per frame.

    - ``delay_s``: the range of the uniformly distributed latency.
    - ``tails``: the probability of an extra delay, exponentially distributed with mean ``tail_s``.
    - ``loss``: the probability that the frame is dropped.
    - ``stalls``: the probability of a retransmission, which also delays later frames.
    - ``duplication``: the probability that the frame arrives twice.
    - ``reordering``: the probability that it may overtake earlier frames.
    - ``bytes_per_s``: the sender's total bandwidth; 0 means unlimited.
    """

    delay_s: tuple[float, float] = (0.0002, 0.001)
    tails: float = 0.0
    tail_s: float = 0.01
    loss: float = 0.0
    stalls: float = 0.0
    duplication: float = 0.0
    reordering: float = 0.0
    bytes_per_s: float = 0.0

    @property
    def is_plain(self) -> bool:
        """Whether the link has only latency, with no faults and no bandwidth limit."""
        faults = (self.tails, self.loss, self.stalls, self.duplication, self.reordering, self.bytes_per_s)
        return not any(faults)


@dataclass(slots=True, eq=False)
class Endpoint:
    """The callbacks through which the network reaches one node.

    ``credentials()`` returns the placeholder certificates that the node presents and trusts (see
    ``simulations.certificate_issuer``). ``farewell(node)`` returns its message to an expelled node that connects.
    """

    node: str
    credentials: Callable[[], Credentials]
    received: Callable[[str, Lane, bytes], None]
    unreachable: Callable[[Peer, str], None]
    farewell: Farewell = lambda node: b""


@dataclass(frozen=True, slots=True)
class Impairment:
    """A network fault. ``affects(source, target)`` selects links by address, and ``worsen`` degrades them."""

    affects: Callable[[str, str], bool]
    worsen: Callable[[Link], Link] | None
    """None blocks all traffic on the selected links."""


@dataclass(slots=True, init=False)
class _Path:
    """Cached state for one direction between two addresses, valid while the network still has this ``version``."""

    version: int
    accepted_version: int
    """The version of the certificates and expulsions with which these endpoints last accepted each other."""
    link: Link
    is_plain: bool
    is_cut: bool
    refusal: str | None
    origin: Endpoint | None
    target: Endpoint | None
    connected_origin: Endpoint | None
    connected_target: Endpoint | None
    """The endpoints of the established connection. A restarted agent has a new endpoint and must connect again."""
    probe_at: float
    bulk_at: float
    """The arrival time of the last frame sent on each lane."""
    backlogs: dict[Lane, Backlog]
    closed: set[Lane]
    """The lanes whose connection was given up or is being replaced."""

    def __init__(self, link: Link) -> None:
        self.version = self.accepted_version = -1
        self.link = link
        self.is_plain = True
        self.is_cut = False
        self.refusal = None
        self.origin = self.target = None
        self.connected_origin = self.connected_target = None
        self.probe_at = self.bulk_at = 0.0
        self.backlogs = {}
        self.closed = set()

    @property
    def is_connected(self) -> bool:
        """Whether the two present agents have connected."""
        return self.connected_origin is self.origin and self.connected_target is self.target

    @property
    def used_at(self) -> float:
        """Return the arrival time of the last frame sent on this path."""
        return max(self.probe_at, self.bulk_at)


class _Source:
    """The sending state of one address: its ``paths`` by destination, and its traffic totals.

    ``free_at`` is the time at which its send queue will be empty, and ``probes_free_at`` the same for the probe lane.
    """

    def __init__(self) -> None:
        self.paths: Final[dict[str, _Path]] = {}
        self.frames = 0
        self.size_bytes = 0
        self.free_at = self.probes_free_at = 0.0


class Network:
    """The simulated network, which tracks the node at each address and the faults between addresses.

    ``between(source, target)`` returns the fault-free link between two addresses. ``handshake_s`` is the CPU time that
    both ends need for a new connection. Statistics are added to ``counters``.
    """

    def __init__(
        self,
        clock: Clock,
        rng: random.Random,
        link: Link,
        *,
        between: Callable[[str, str], Link] | None = None,
        handshake_s: float = 0.005,
        counters: defaultdict[str, int] | None = None,
    ) -> None:
        self._clock = clock
        self._rng = rng
        self._random = rng.random
        self._random_aside = random.Random(0).random
        self._link = link
        self._between = between
        self._handshake_s = handshake_s
        self.counters: defaultdict[str, int] = defaultdict(int) if counters is None else counters
        self._endpoints: dict[str, Endpoint] = {}
        self._silent: set[str] = set()
        self._sides: dict[str, int] = {}
        self._blocked_directions: set[tuple[str, str]] = set()
        self._joining: dict[str, tuple[str, Endpoint]] = {}
        self._expelled: set[tuple[str, str]] = set()
        self._farewells: dict[tuple[str, str], float] = {}
        self._shut: set[str] = set()
        self._impairments: dict[int, Impairment] = {}
        self._impaired = 0
        self._version = self._trust_version = 0
        self.on_change: Callable[[], None] = lambda: None
        self._sources: dict[str, _Source] = {}

    # Configuration

    @property
    def link(self) -> Link:
        """Return the default link, which is used if no ``between`` function was given."""
        return self._link

    @link.setter
    def link(self, link: Link) -> None:
        self._link = link
        self.changed()

    def changed(self) -> None:
        """Invalidate the cached connectivity between hosts."""
        self._version += 1
        self.on_change()

    def trust_changed(self) -> None:
        """Check all connections again, because a node has new certificates or has expelled another."""
        self._trust_version += 1
        self.changed()

    @property
    def is_cut(self) -> bool:
        """Whether traffic is blocked between any two hosts."""
        return bool(
            self._sides or self._blocked_directions or any(i.worsen is None for i in self._impairments.values())
        )

    def attach(self, address: str, endpoint: Endpoint, expelled: Iterable[str] = ()) -> None:
        """Start an agent's transport. It rejects only the ``expelled`` nodes, whatever its predecessor knew."""
        self._expelled = {each for each in self._expelled if each[0] != address}
        self._expelled.update((address, node) for node in expelled)
        self._endpoints[address] = endpoint
        self._silent.discard(address)
        self.changed()

    def detach(self, address: str, *, host_is_up: bool) -> None:
        """Remove the agent at ``address``. Connections to it are refused if its host is up, and time out otherwise."""
        self._endpoints.pop(address, None)
        if not host_is_up:
            self._silent.add(address)
        self.changed()

    def welcome(self, guest: str, address: str, endpoint: Endpoint) -> None:
        """Register the temporary connection of a joining node at ``address``. Frames to it are routed by its name."""
        self._joining[guest] = (address, endpoint)

    def dismiss(self, guest: str) -> None:
        """Remove the temporary connection of a joining node."""
        self._joining.pop(guest, None)

    def expel(self, address: str, node: str) -> None:
        """Make the agent at ``address`` reject all traffic to and from the expelled ``node``."""
        self._expelled.add((address, node))
        self.trust_changed()

    # Faults

    def impair(self, impairment: Impairment) -> Callable[[], None]:
        """Apply a network fault, and return a function that removes it."""
        self._impaired += 1
        number = self._impaired
        self._impairments[number] = impairment
        self.changed()

        def remove() -> None:
            if self._impairments.pop(number, None) is not None:
                self.changed()

        return remove

    def partition(self, sides: Mapping[str, int]) -> None:
        """Block traffic between addresses on different sides. An empty mapping removes the partition."""
        self._sides = dict(sides)
        self.changed()

    def block_one_way(self, source: str, target: str) -> None:
        """Block traffic from ``source`` to ``target``, but not in the other direction."""
        self._blocked_directions.add((source, target))
        self.changed()

    def shut(self, address: str) -> None:
        """Block new connections to ``address``. Existing connections keep working."""
        self._shut.add(address)

    def heal(self) -> None:
        """Remove all partitions and impairments."""
        self._sides = {}
        self._blocked_directions.clear()
        self._impairments.clear()
        self.changed()

    @property
    def sent(self) -> dict[str, int]:
        """Return the total number of ``frames`` and ``bytes`` sent."""
        sources = self._sources.values()
        return {"frames": sum(s.frames for s in sources), "bytes": sum(s.size_bytes for s in sources)}

    @property
    def sent_bytes(self) -> dict[str, int]:
        """Return the number of bytes sent so far, by sender address."""
        return {address: source.size_bytes for address, source in self._sources.items()}

    def connect_error(self, source: str, target: str) -> str:
        """Return the error of connecting from ``source`` to ``target``, or an empty string if it would succeed."""
        if self.blocks(source, target) or self.blocks(target, source) or target in self._silent | self._shut:
            return SILENT
        return "" if target in self._endpoints else REFUSED

    # Sending

    def send(self, source: str, sender: str, peer: Peer, lane: Lane, frame: bytes) -> None:
        """Send ``frame`` from node ``sender`` at address ``source``. Notify the sender if the connection is refused."""
        sending = self._sources.get(source) or self._source(source)
        sending.frames += 1
        sending.size_bytes += len(frame)
        if self._joining and (sender in self._joining or peer.node in self._joining):
            self._send_join_frame(source, sender, peer, lane, frame)
        else:
            self._transmit(sending, source, sender, peer, lane, frame)

    def send_aside(self, source: str, sender: str, peer: Peer, lane: Lane, frame: bytes) -> None:
        """Like ``send``, for a frame that no decision waits for. It leaves a seed's other frames and latencies alone.

        It is counted, delayed, reordered and lost, but neither queued nor reported as unreachable.
        """
        sending = self._sources.get(source) or self._source(source)
        sending.frames += 1
        sending.size_bytes += len(frame)
        self._refresh_path(path := _Path(self._link), source, peer.address)
        if path.is_cut or path.refusal is not None or path.target is None or peer.node != path.target.node:
            return
        if self._random_aside() >= path.link.loss:
            low, high = path.link.delay_s
            self._clock.after(low + (high - low) * self._random_aside(), path.target.received, sender, lane, frame)

    def _transmit(self, sending: _Source, source: str, sender: str, peer: Peer, lane: Lane, frame: bytes) -> None:
        path = sending.paths.get(peer.address) or self._path(sending, peer.address)
        if path.version != self._version:
            self._refresh_path(path, source, peer.address)
        refusal = path.refusal
        if refusal is None and path.target is not None and peer.node and peer.node != path.target.node:
            refusal = "another node answers there"
        if path.is_cut or lane in path.backlogs:
            self.counters["cut"] += 1
            if path.origin is not None and peer.address not in self._silent:
                backlog = path.backlogs.get(lane) or self._hold(path, path.origin, source, peer.address, lane)
                backlog.add(peer, frame)
        elif refusal is not None:
            self.counters["refused"] += 1
            if path.origin is not None:
                delay_s = 2 * self._delay_s(path.link)
                if (peer.address, sender) in self._expelled and path.target is not None:
                    self._notify_expelled(path.target, path.origin, delay_s)
                self._clock.after(delay_s, path.origin.unreachable, peer, refusal)
        else:
            assert path.target is not None, "a path without a target must be refused"
            self._deliver(path, path.target, sending, source, sender, peer.address, lane, frame)

    def _hold(self, path: _Path, origin: Endpoint, source: str, to: str, lane: Lane) -> Backlog:
        """Begin a backlog on ``path``, which is cut."""

        def take_over() -> bool:
            """End the backlog, and return whether the agent that sent its frames is still running."""
            if path.backlogs.get(lane) is backlog:
                del path.backlogs[lane]
            return self._endpoints.get(source) is origin

        def flow(frames: Frames, is_dialled: bool) -> None:
            if not take_over():
                return
            if is_dialled:
                path.closed.add(lane)
            for peer, frame in frames:
                self._transmit(self._sources[source], source, origin.node, peer, lane, frame)
            back = self._sources[to].paths.get(source) if to in self._sources else None
            if is_dialled and back is not None and lane in back.backlogs and not self.blocks(to, source):
                back.backlogs[lane].peer_dialled()

        def fail(frames: Frames) -> None:
            if take_over():
                path.closed.add(lane)
                for peer in dict.fromkeys(peer for peer, _ in frames):
                    origin.unreachable(peer, TIMED_OUT)

        backlog = path.backlogs[lane] = Backlog(
            self._clock,
            lane,
            sum(path.link.delay_s),
            is_connected=path.is_connected and lane not in path.closed,
            passes=lambda: not self.blocks(source, to) and to not in self._silent,
            flow=flow,
            fail=fail,
        )
        return backlog

    def _notify_expelled(self, target: Endpoint, origin: Endpoint, delay_s: float) -> None:
        """Notify ``origin`` that ``target`` has expelled it, at most once per ``FAREWELL_AGAIN_S``."""
        pair, now = (target.node, origin.node), self._clock.now
        if now < self._farewells.get(pair, -math.inf) + FAREWELL_AGAIN_S:
            return
        frame = target.farewell(origin.node)
        if frame:
            self._farewells[pair] = now
            self._clock.after(delay_s, origin.received, target.node, Lane.PROBE, frame)

    def _deliver(
        self,
        path: _Path,
        target: Endpoint,
        sending: _Source,
        source: str,
        sender: str,
        to: str,
        lane: Lane,
        frame: bytes,
    ) -> None:
        link = path.link
        low, high = link.delay_s
        at = self._clock.now + low + (high - low) * self._random()
        if not path.is_connected or lane in path.closed:
            self._connect(path, source, to, lane)
            at += 2.0 * DIAL_ROUND_TRIPS * (at - self._clock.now) + self._handshake_s
        copies, overtakes = 1, False
        if not path.is_plain:
            at, copies, overtakes = self._apply_faults(link, sending, lane, len(frame), at)
        if not overtakes:
            if lane is _PROBE:
                at = path.probe_at = max(at, path.probe_at)
            else:
                at = path.bulk_at = max(at, path.bulk_at)
        for _ in range(copies):
            self._clock.after(at - self._clock.now, target.received, sender, lane, frame)

    def _apply_faults(
        self, link: Link, sending: _Source, lane: Lane, size_bytes: int, at: float
    ) -> tuple[float, int, bool]:
        """Apply the link's faults to a frame. Return its arrival time, number of copies, and whether it may be
        reordered.
        """
        random_, counters = self._random, self.counters
        if link.loss and random_() < link.loss:
            counters["lost"] += 1
            return at, 0, True
        if link.bytes_per_s:
            now = self._clock.now
            free_at = max(now, sending.free_at)
            if lane is _PROBE:
                free_at = max(min(free_at, now + ROUTER_QUEUE_S), sending.probes_free_at)
            if free_at - now > UPLINK_QUEUE_S:
                counters["overflowed"] += 1
                return at, 0, True
            if free_at > now:
                counters["queued"] += 1
            sending_s = size_bytes / link.bytes_per_s
            sending.free_at = max(now, sending.free_at) + sending_s
            if lane is _PROBE:
                sending.probes_free_at = free_at + sending_s
            at += free_at + sending_s - now
        if link.tails and random_() < link.tails:
            counters["slowed"] += 1
            at += self._rng.expovariate(1.0 / link.tail_s)
        while link.stalls and random_() < link.stalls:
            counters["stalled"] += 1
            at += RETRANSMIT_S
        copies = 1
        if link.duplication and random_() < link.duplication:
            counters["duplicated"] += 1
            copies = 2
        overtakes = bool(link.reordering) and random_() < link.reordering
        counters["overtaken"] += overtakes
        return at, copies, overtakes

    def _source(self, address: str) -> _Source:
        source = self._sources[address] = _Source()
        return source

    def _path(self, sending: _Source, to: str) -> _Path:
        """Create a path to the address ``to``. At the connection limit, drop the least recently used path."""
        paths = sending.paths
        if len(paths) >= CONNECTIONS_MAX:
            del paths[_longest_unused(paths)]
        path = paths[to] = _Path(self._link)
        return path

    def _connect(self, path: _Path, source: str, to: str, lane: Lane) -> None:
        """Establish a connection, which serves both directions."""
        self.counters["dials"] += 1
        if not path.is_connected:
            path.connected_origin, path.connected_target = path.origin, path.target
            path.probe_at = path.bulk_at = 0.0
        answering = self._sources.get(to) or self._source(to)
        back = answering.paths.get(source) or self._path(answering, source)
        back.connected_origin, back.connected_target = path.target, path.origin
        path.closed.discard(lane)
        back.closed.discard(lane)

    def _refresh_path(self, path: _Path, source: str, to: str) -> None:
        path.version = self._version
        origin, target = self._endpoints.get(source), self._endpoints.get(to)
        if path.origin is not origin:
            path.backlogs.clear()
        if path.origin is not origin or path.target is not target:
            path.origin, path.target, path.accepted_version = origin, target, -1
        path.is_cut = self.blocks(source, to) or to in self._silent
        path.refusal = None
        path.link = self.link_between(source, to)
        path.is_plain = path.link.is_plain
        if not path.is_cut and path.accepted_version != self._trust_version:
            path.refusal = self._refusal(source, origin, to, origin.node if origin else "")
            if path.refusal is None:
                path.accepted_version = self._trust_version

    def link_between(self, source: str, to: str) -> Link:
        link = self._link if self._between is None else self._between(source, to)
        for impairment in self._impairments.values():
            if impairment.worsen is not None and impairment.affects(source, to):
                link = impairment.worsen(link)
        return link

    def blocks(self, source: str, to: str) -> bool:
        """Whether all traffic from the address ``source`` to the address ``to`` is lost."""
        if self._sides.get(source, 0) != self._sides.get(to, 0) or (source, to) in self._blocked_directions:
            return True
        return any(i.worsen is None and i.affects(source, to) for i in self._impairments.values())

    def _refusal(self, source: str, origin: Endpoint | None, to: str, sender: str) -> str | None:
        """Return the reason why the connection is refused, or None if it is accepted."""
        target = self._endpoints.get(to)
        if target is None:
            return REFUSED
        if {(source, target.node), (to, sender)} & self._expelled:
            return "it hung up"
        if origin is not None and not (_trusts(origin, target) and _trusts(target, origin)):
            return "not trusted: a certificate is refused"
        return None

    def _delay_s(self, link: Link) -> float:
        return self._rng.uniform(*link.delay_s)

    def _send_join_frame(self, source: str, sender: str, peer: Peer, lane: Lane, frame: bytes) -> None:
        """Send a frame to or from a joining node, over its temporary connection."""
        to = self._joining[peer.node][0] if peer.node in self._joining else peer.address
        link = self.link_between(source, to)
        delay_s = self._delay_s(link)
        if self.blocks(source, to) or to in self._silent:
            self.counters["cut"] += 1
            return
        if link.loss and self._rng.random() < link.loss:
            self.counters["lost"] += 1
            return
        if peer.node in self._joining:
            self._clock.after(delay_s, self._deliver_to_joining, peer.node, sender, lane, frame)
            return
        origin = self._joining[sender][1] if sender in self._joining else self._endpoints.get(source)
        refusal = self._refusal(source, origin, to, sender)
        if refusal is None:
            self._clock.after(delay_s, self._endpoints[to].received, sender, lane, frame)
            return
        self.counters["refused"] += 1
        if origin is not None:
            self._clock.after(2 * delay_s, origin.unreachable, peer, refusal)

    def _deliver_to_joining(self, guest: str, sender: str, lane: Lane, frame: bytes) -> None:
        if guest in self._joining:
            self._joining[guest][1].received(sender, lane, frame)


def _longest_unused(paths: Mapping[str, _Path]) -> str:
    oldest, found = math.inf, ""
    for to, path in paths.items():
        if path.used_at < oldest:
            oldest, found = path.used_at, to
    return found


def _trusts(one: Endpoint, other: Endpoint) -> bool:
    """Whether a root CA that ``one`` trusts has signed a certificate in the chain that ``other`` presents."""
    shown = other.credentials().certificate
    return any(f" by {root}>" in shown for root in one.credentials().roots)
