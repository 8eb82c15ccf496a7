"""The SWIM membership protocol as a state machine without IO: methods take inputs and return effects.

It follows Das, Gupta and Motivala, "SWIM: Scalable Weakly-consistent Infection-style Process Group Membership Protocol"
(2002), with Lifeguard (Dadgar, Phillips and Currey 2018), over connections instead of datagrams. The rules:

- Claims (updates) about a member are totally ordered by (incarnation, status), and the greater one wins
  (``gossip.membership.member``).
- Only a member raises its own incarnation: at every start, and to refute a claim about itself.
- A member that fails a probe is suspected, and is declared dead unless it refutes in time (``probe``, ``suspicion``).
- New updates are gossiped (``dissemination``), and a state sync repairs lost ones (``antientropy``).
- Dead members are pinged and notified of their status, so partitions heal automatically.

``Swim`` reads no clock and uses only the random generator that it is given. The caller must perform the returned
effects in order. Network input never raises an exception: invalid input is dropped and counted by cause.
"""

from __future__ import annotations

import math
import random
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import islice
from typing import Final

from gossip.errors import AdvertisementTooLarge, BadFrame, NewsTooLarge
from gossip.membership.antientropy import AntiEntropy
from gossip.membership.config import SwimConfig
from gossip.membership.directory import Advertisement, Publication
from gossip.membership.effects import Deliver, Effect, Heard, Joined, JoinFailure, MarkDiffers, Timer, TimerKind
from gossip.membership.joiner import Joiner
from gossip.membership.local_health import LocalHealth
from gossip.membership.member import Claim, Incarnation, Member, Status
from gossip.membership.messages import (
    ADDRESS_LENGTH_MAX,
    NAMES_MAX,
    VERSIONS,
    Ack,
    Buckets,
    Frame,
    Join,
    Message,
    Nack,
    News,
    Pause,
    Payload,
    Ping,
    PingRequest,
    Records,
    Refuse,
    VersionRange,
    Versions,
    Wanted,
    Welcome,
    decode,
    encode,
)
from gossip.membership.outbox import Outbox
from gossip.membership.probe import Prober
from gossip.membership.rate_limit import RateLimit
from gossip.membership.roll import Roll
from gossip.membership.round_trips import RoundTrip, RoundTrips
from gossip.membership.suspicion import Evidence
from gossip.membership.view import View
from gossip.transport import HUNG_UP, Lane, Peer

# A node that has peers gets an ack or a nack for each probe, so this many intervals without a frame are a gap.
_SILENT_INTERVALS: Final = 3
PEERS_MAX: Final = 256
# Average number of members in a large cluster that gossip to a recently dead member in each round.
_GOSSIP_TO_DEAD_PEERS: Final = 10
# Records received just after a join are not gossiped, because the rest of the cluster already has them.
_QUIET_AFTER_WELCOME_S: Final = 2.0


class Swim:
    """One node's state machine for cluster membership, failure detection and gossip (the SWIM protocol). No IO.

    - ``node``: the node id, 32 lowercase hex characters.
    - ``cluster``: the cluster id, 16 bytes.
    - ``epoch``: the boot epoch, which must be greater than at any earlier start of this node.
    - ``welcome``: returns the application data that is sent to each node that joins through this one.
    - ``mark``: a hash of application state; see ``show``.
    - ``expelled``: the nodes that have been expelled so far; see ``expel``.
    - ``versions``: the supported protocol versions. Two nodes use the highest version that both support.
    """

    def __init__(
        self,
        *,
        node: str,
        address: str,
        cluster: bytes,
        epoch: int,
        config: SwimConfig,
        rng: random.Random,
        welcome: Callable[[], bytes],
        mark: int = 0,
        expelled: Collection[str] = (),
        versions: VersionRange = VERSIONS,
    ) -> None:
        self.node = node
        self.address = address
        self._config = config
        self._rng = rng
        self._welcome = welcome
        self._counters: defaultdict[str, int] = defaultdict(int)
        self._versions = versions
        self._health = LocalHealth(config, self._counters)
        self._round_trips = RoundTrips(config.probe_timeout_s)
        self._outbox = Outbox(
            node,
            cluster,
            config,
            self._counters,
            versions,
            claim_about=lambda about: self._view.encoded_claim(about),
            publication_of=lambda about: self._view.encoded_publication(about),
        )
        self._view = View(
            myself=Member(node, address, Incarnation(epoch, 0), Status.ALIVE),
            config=config,
            health=self._health,
            round_trips=self._round_trips,
            outbox=self._outbox,
            counters=self._counters,
            expelled=expelled,
            doubted=self._doubted,
            gone=self._gone,
            moved=self._moved,
        )
        self.directory = self._view.directory
        self._membership = self._view.membership
        self._prober = Prober(
            config=config,
            rng=rng,
            membership=self._membership,
            suspicions=self._view.suspicions,
            round_trips=self._round_trips,
            health=self._health,
            outbox=self._outbox,
            counters=self._counters,
            digest=self._view.digest,
            mark=mark,
            claim_about=self._view.claim_about,
            accuse=self._view.accuse,
        )
        self._reconciliation = AntiEntropy(
            config=config,
            membership=self._membership,
            directory=self.directory,
            digest=self._view.digest,
            outbox=self._outbox,
            counters=self._counters,
            expelled=self._view.expelled,
            claim_about=self._view.claim_about,
        )
        self._joining = Joiner(
            config=config, rng=rng, membership=self._membership, outbox=self._outbox, ping=self._prober.ping
        )
        self._join_requests: dict[str, tuple[str, float]] = {}
        self._welcomes = RateLimit(config.join_retry_s / 2, each=1, all_=config.joins_answered_max)
        self._version_replies = RateLimit(config.answer_interval_s, each=1, all_=config.joins_answered_max)
        self._quiet_from = ""
        self._quiet_until = float("-inf")
        # These change with every frame, and attributes are faster than the dict of counters.
        self._frames_received = 0
        self._bytes_received = 0
        self._received_at = math.inf
        self._reconnected_at = -math.inf

    # Queries

    @property
    def cluster(self) -> bytes:
        """The id of the cluster that this node is part of."""
        return self._outbox.cluster

    @property
    def incarnation(self) -> Incarnation:
        """This node's current incarnation: the version of its state, which it raises to refute a suspicion."""
        return self._membership.myself.incarnation

    def member(self, node: str) -> Member | None:
        """Return the member with the id ``node``, whatever its status, or None if it is unknown."""
        return self._membership.get(node)

    def heard_elsewhere_at(self, node: str) -> float | None:
        """Return when ``node`` last asked to join from an address that the member list does not show yet, or None."""
        member, (address, at) = self._membership.get(node), self._join_requests.get(node, ("", None))
        return None if member is None or member.address == address else at

    @property
    def known(self) -> int:
        """The number of known members, including this node and members that are down."""
        return len(self._membership)

    def members(self) -> list[Member]:
        """Return all known members, including this node and members that are down, sorted by node id."""
        return list(self._membership.members())

    def alive(self) -> tuple[str, ...]:
        """Return the sorted ids of the members that are alive or suspect, including this node."""
        return self._membership.alive()

    def last_heard(self, node: str) -> float | None:
        """Return when the last frame arrived directly from ``node``, or None if none has."""
        return self._membership.heard_at(node)

    @property
    def reconnected_at(self) -> float:
        """When a frame last arrived after none had for several probe intervals, as after a gap or a pause."""
        return self._reconnected_at

    def round_trip(self, node: str) -> RoundTrip | None:
        """Return the measured round-trip time to ``node``, or None if this node has not probed it successfully."""
        return self._round_trips.to(node)

    def expect_delays(self, node: str, *, is_slow: bool) -> None:
        """Wait at least six times as long for ``node`` while it ``is_slow``. For this node, wait that long for all."""
        if node == self.node:
            self._round_trips.are_all_slow = is_slow
        elif is_slow:
            self._round_trips.slow.add(node)
        else:
            self._round_trips.slow.discard(node)

    def advertisement(self, node: str) -> Advertisement | None:
        """Return the metadata that ``node`` has published about itself, or None. It is kept while the node is down."""
        publication = self.directory.publication(node)
        return publication.advertisement if publication else None

    def publication(self, node: str) -> Publication | None:
        """Return the advertisement (metadata) of ``node`` together with its version, or None."""
        return self._view.directory.publication(node)

    @property
    def digest(self) -> int:
        """A hash of all member states and advertisements. Equal on two nodes if those match, barring collisions."""
        return self._view.digest.total

    @property
    def has_news(self) -> bool:
        """Whether any update or broadcast is still queued for gossip to other nodes."""
        return self._outbox.has_news

    @property
    def local_health(self) -> int:
        """This node's health score (Lifeguard), from 0 (healthy) to ``awareness_max - 1`` (overloaded or cut off)."""
        return self._health.score

    def evidence(self, node: str) -> Evidence | None:
        """Return which nodes reported ``node`` as failed and since when. None if it is alive, left or is unknown."""
        return self._view.evidence(node)

    @property
    def sizes(self) -> Mapping[str, int]:
        """The current size of each table or queue that peers can make grow, by name. Each is limited, most by
        ``SwimConfig``.
        """
        return {
            "members": len(self._membership),
            "recently_dead": len(self._view.recently_dead),
            **self._view.suspicions.sizes,
            **self.directory.sizes,
            **self._prober.sizes,
            **self._outbox.sizes,
        }

    def counters(self) -> Mapping[str, int]:
        """Return the protocol's counters since the start, by name. Those starting with ``drop_`` count drops."""
        return {
            "frames_received": self._frames_received,
            "bytes_received": self._bytes_received,
            "frames_sent": self._outbox.frames_sent,
            "bytes_sent": self._outbox.bytes_sent,
            "probes": self._prober.probes,
            **self._counters,
        }

    def peers(self) -> list[Peer]:
        """Return the peers to save for rejoining after a restart, up to a limit.

        Live members come first, then dead members, then peers from before the last restart that have not been found
        since. The list is empty once this node has left, so that it does not rejoin automatically.
        """
        if self._view.has_left:
            return []
        live, dead = (
            sorted(islice(roster, PEERS_MAX)) for roster in (self._membership.live_others, self._membership.dead)
        )
        members = (self._membership.get(node) for node in live + dead)
        known = [Peer(member.node, member.address) for member in members if member is not None]
        return [*known, *self._joining.sought][:PEERS_MAX]

    # Inputs

    def show(self, mark: int) -> None:
        """Include ``mark``, a hash of application state from 0 to 2^64 - 1, in every ping and ack from now on.

        The hash covers state that should be equal on all nodes, and 0 means none. A peer that sends a different mark is
        reported with ``MarkDiffers``.
        """
        self._prober.mark = mark

    def adopt(self, roll: Roll, now: float) -> None:
        """Replace the member list with ``roll``, without gossiping it, and mark all members as just heard from.

        This is for simulations that start with a formed cluster; call it before any frame is received. Raises
        ``ValueError`` unless ``roll`` contains this node in its current state.
        """
        self._view.adopt(roll, now)

    def start(self, now: float, seeds: Sequence[Peer] = ()) -> list[Effect]:
        """Start probing members, and rejoin the cluster through ``seeds``, the peers known before a restart."""
        self._outbox.now = now
        self._prober.start()
        self._joining.rejoin([seed for seed in seeds if seed.node not in self._view.expelled])
        return self._finish()

    def join(self, address: str, now: float) -> list[Effect]:
        """Start joining the cluster of the node at ``address``. The result is a ``Joined`` or ``JoinFailed`` effect."""
        self._outbox.now = now
        self._joining.begin(address, now)
        return self._finish()

    def leave(self, now: float) -> list[Effect]:
        """Announce that this node leaves the cluster. Keep delivering timers and frames for a second, so that it
        spreads.
        """
        self._outbox.now = now
        if self._view.has_left:
            return []
        self._prober.stop()
        self._joining.stop()
        self._outbox.disarm(TimerKind.REDIAL)
        self._view.become(Status.LEFT, self.incarnation, now)
        self._gossip(now)
        return self._finish()

    def pause(self, now: float) -> list[Effect]:
        """Notify connected peers that this node's process is restarting, so that they do not suspect it for a grace
        period.
        """
        self._outbox.now = now
        if not self._view.has_left:
            for node in self._prober.connected():
                member = self._membership.get(node)
                if member is not None:
                    self._outbox.send(Peer(node, member.address), Lane.PROBE, Pause(int(self._config.pause_max_s)))
        return self._finish()

    def advertise(self, advertisement: Advertisement, now: float) -> list[Effect]:
        """Publish ``advertisement`` as this node's metadata, replacing the previous one. An equal value changes
        nothing, unless it is the first since a restart.

        Raises ``AdvertisementTooLarge``, in which case the previous advertisement stays.
        """
        self._outbox.now = now
        size_bytes = advertisement.size_bytes
        names_fit = len(advertisement.names) <= NAMES_MAX and all(
            len(name) <= ADDRESS_LENGTH_MAX for name in advertisement.names
        )
        if size_bytes > self._config.advertisement_bytes_max or not names_fit:
            raise AdvertisementTooLarge(size_bytes, self._config.advertisement_bytes_max)
        # A peer may have returned an equal one from before a restart. Only the epoch shows that it is still current.
        held = self.publication(self.node)
        if held is None or held.advertisement != advertisement or held.version.epoch < self.incarnation.epoch:
            self._view.publish(advertisement)
        return self._finish()

    def expel(self, node: str, now: float) -> list[Effect]:
        """Remove ``node`` from the member list permanently, and ignore all messages from it and about it.

        The effects report it as a member that left and was forgotten. Other nodes are not notified; the application
        must spread the expulsion and its reason. An expulsion cannot be undone, and persists if this node joins another
        cluster. Expelling a node twice does nothing. Expelling this node itself also does nothing, but peers will
        ignore it, so the application should stop.
        """
        self._outbox.now = now
        if node == self.node or node in self._view.expelled:
            return []
        self._joining.disregard(node)
        self._view.expel(node, now)
        return self._finish()

    def farewell(self, bodies: Sequence[bytes]) -> bytes:
        """Return a frame that delivers ``bodies`` as broadcasts to a node that is no longer a member, such as an
        expelled one.
        """
        return self._outbox.frame_for_all([News(body) for body in bodies])

    def broadcast(self, key: str, body: bytes, now: float) -> list[Effect]:
        """Gossip ``body`` to other nodes, which receive it as ``Heard``. It replaces a queued broadcast with the same
        key.

        It reaches the whole cluster if every node broadcasts it again on first receipt. Nodes that are down miss it,
        and in a large cluster a live node may too, so an application that needs every message must also sync
        periodically. Does nothing if there is no other live member. Raises ``NewsTooLarge``.
        """
        self._outbox.now = now
        if len(body) > self._config.news_bytes_max:
            raise NewsTooLarge(len(body), self._config.news_bytes_max)
        if len(self._membership.live_others) and not self._outbox.application_news.put(key, encode(News(body))):
            self._counters["drop_news_full"] += 1
        return self._finish()

    def send(self, to: str, payload: bytes, lane: Lane = Lane.BULK) -> list[Effect]:
        """Send an application message to the member ``to``. A message to an unknown node or this node is dropped and
        counted.
        """
        member = self._membership.get(to)
        if member is None or to == self.node:
            self._counters["drop_payload_to_unknown"] += 1
            return []
        self._outbox.send(Peer(to, member.address), lane, Payload(payload))
        return self._finish()

    def unreachable(self, peer: Peer, reason: str, now: float) -> list[Effect]:
        """Handle a failed delivery to ``peer``. This can trigger probes or fail a join, but never marks the peer dead
        by itself.
        """
        self._outbox.now = now
        self._counters["unreachable"] += 1
        if not peer.node:
            self._joining.unreachable(peer.address, reason)
            return self._finish()
        member = self._membership.get(peer.node)
        if member is not None and member.address == peer.address and not self._view.has_left:
            if reason.startswith(HUNG_UP):
                self._prober.hung_up(peer.node)
            else:
                self._prober.refused(peer.node, now)
        return self._finish()

    def receive(self, sender: str, lane: Lane, frame: bytes, now: float) -> list[Effect]:
        """Handle a frame from ``sender``, as identified by the transport. It is dropped if it names another sender."""
        self._outbox.now = now
        if now > self._received_at + _SILENT_INTERVALS * self._config.probe_interval_s:
            self._reconnected_at = now
        self._received_at = now
        self._frames_received += 1
        self._bytes_received += len(frame)
        try:
            decoded = decode(frame, self._config.frame_size_bytes_max, self._versions)
        except BadFrame as bad:
            self._counters[f"drop_{bad.cause}"] += 1
            return []
        if decoded.skipped:
            self._counters["drop_unknown_kind"] += decoded.skipped
        if decoded.sender != sender:
            self._counters["drop_sender"] += 1
        elif self._view.expelled and decoded.sender in self._view.expelled:
            self._counters["drop_expelled"] += 1
        elif not self._versions.lowest <= decoded.version <= self._versions.highest:
            self._handle_unsupported_version(decoded, now)
        elif decoded.sender == self.node:
            self._handle_own_id(decoded, now)
        elif not decoded.cluster:
            self._handle_join_frame(decoded, now)
        elif decoded.cluster == self.cluster:
            self._handle_cluster_frame(decoded, now)
        else:
            self._handle_foreign_frame(decoded, now)
        return self._finish()

    def timer(self, timer: Timer, now: float) -> list[Effect]:
        """Handle a ``timer`` that has fired. A timer that was cancelled or replaced is ignored."""
        self._outbox.now = now
        if not self._outbox.fired(timer):
            self._counters["timers_stale"] += 1
            return []
        stalled_s = self._health.stalled_s(timer.due_at, now)
        if stalled_s:
            self._view.extend_suspicions(stalled_s, now)
        match timer.kind:
            case TimerKind.PROBE:
                self._prober.turn(now)
            case TimerKind.PROBE_DIRECT:
                self._prober.direct_timeout(timer.key, now)
            case TimerKind.PROBE_END:
                self._prober.end(timer.key, now)
            case TimerKind.PROBE_EARLY:
                self._prober.early(timer.key, now)
            case TimerKind.RELAY:
                self._prober.relay_timeout(int(timer.key))
            case TimerKind.SUSPICION:
                self._view.expire_suspicions(now)
            case TimerKind.GOSSIP:
                self._gossip(now)
            case TimerKind.REDIAL:
                self._redial(now)
            case TimerKind.REAP:
                dead = self._view.reap(now)
                if not self._view.has_left:
                    self._joining.lost(dead)
            case TimerKind.JOIN:
                self._joining.retry(timer.key, now)
            case TimerKind.REJOIN:
                self._joining.contact_seeds()
        return self._finish()

    # Incoming frames, by kind of sender

    def _handle_cluster_frame(self, frame: Frame, now: float) -> None:
        """Handle a frame from a node in this cluster, and correct the sender if its membership state is outdated."""
        refuted: list[str] = []
        for message in frame.messages:
            if isinstance(message, Claim) and self._view.is_refuted(message):
                refuted.append(message.member.node)
            self._handle(frame.sender, message, now)
        sender = self._membership.get(frame.sender)
        if sender is None:
            return
        self._membership.heard(sender, now)
        self._outbox.set_peer_version(frame.sender, frame.highest)
        if refuted:
            self._reconciliation.refute(Peer(frame.sender, sender.address), refuted, now)
        if sender.status is Status.DEAD and self._view.may_answer(frame.sender, now):
            peer = Peer(frame.sender, sender.address)
            self._outbox.send(peer, Lane.PROBE, self._view.claim_about(frame.sender, now))

    def _handle(self, sender: str, message: Message, now: float) -> None:
        if not isinstance(message, (Ping, Ack)):  # Fast path: nearly all messages are pings or acks.
            match message:
                case Claim():
                    return self._view.merge_claim(message, sender, now)
                case Publication():
                    return self._view.merge_publication(message, sender)
                case Records():
                    return self._handle_records(message, sender, now)
                case Payload():
                    return self._outbox.emit(Deliver(sender, message.body))
                case News():
                    return self._handle_broadcast(message, sender)
                case Pause():
                    return self._prober.pauses(sender, message.for_s, now)
                case Welcome():
                    return self._handle_welcome(message, sender, now)
                case Refuse():
                    return self._joining.refused(message.attempt, message.reason, message.detail)
        member = self._membership.get(sender)
        if isinstance(message, Ping) and (member is None or not _matches_member(member, message)):
            pinger = Member(sender, message.address, message.incarnation, Status.ALIVE)
            self._view.merge_claim(Claim(pinger), sender, now)
            member = self._membership.get(sender)
        if member is None:
            self._counters["drop_unknown_sender"] += 1
            return None
        # Reply to the address in the ping, even if other nodes report a different address for the sender.
        address = message.address if isinstance(message, Ping) else member.address
        return self._reply(Peer(sender, address), message, now)

    def _reply(self, peer: Peer, message: Message, now: float) -> None:
        """Handle a probe or state sync message from the known member ``peer``, and reply if needed."""
        if isinstance(message, (Ping, Ack)):
            lacking = self._reconciliation.lacking(peer, message.digest, now)
            if isinstance(message, Ping):
                self._prober.pinged(peer, message, now, lacking)
            else:
                self._prober.acked(peer.node, message)
                if lacking:
                    self._outbox.send(peer, Lane.PROBE, *lacking)
            self._reconciliation.heard(peer, message.digest, now)
            if message.mark != self._prober.mark:
                self._outbox.emit(MarkDiffers(peer.node))
            return
        match message:
            case PingRequest():
                self._prober.asked(peer.node, message, now)
            case Nack():
                self._prober.nacked(peer.node, message, now)
            case Buckets():
                self._reconciliation.buckets(peer, message, now)
            case Versions():
                self._reconciliation.versions(peer, message, now)
            case Wanted():
                self._reconciliation.wanted(peer, message, now)
            case _:
                self._counters["drop_misplaced"] += 1

    def _handle_join_frame(self, frame: Frame, now: float) -> None:
        """Handle a frame without a cluster id, which may contain only join requests."""
        for message in frame.messages:
            if isinstance(message, Join):
                self._handle_join(frame.sender, message, now)
            else:
                self._counters["drop_misplaced"] += 1

    def _handle_foreign_frame(self, frame: Frame, now: float) -> None:
        """Handle a frame from another cluster. It is dropped unless it replies to one of this node's join requests."""
        for message in frame.messages:
            attempt = self._joining.attempt(message.attempt) if isinstance(message, Welcome | Refuse) else None
            if attempt is None:
                continue
            if isinstance(message, Refuse):
                self._joining.refused(message.attempt, message.reason, message.detail)
            elif len(self._membership.live_others) and not self._view.has_left:
                detail = "this node is in another cluster that has other live members; leave that cluster first"
                self._joining.fail(attempt, JoinFailure.REFUSED, detail)
            else:
                self._view.forget_all()
                self._joining.stop()
                self._outbox.cluster = frame.cluster
                self._handle_cluster_frame(frame, now)
            return
        self._counters["drop_foreign_cluster"] += 1

    def _handle_unsupported_version(self, frame: Frame, now: float) -> None:
        """Handle a frame in a protocol version that this node does not support.

        The reply is an empty frame that gives this node's versions. The sender can then switch to a common version, or
        fail its join if there is none.
        """
        self._counters["drop_version"] += 1
        if frame.cluster:
            self._joining.unsupported_version(frame.version)
        if self._version_replies.allows(frame.sender, now):
            member = self._membership.get(frame.sender)
            if member is not None:
                self._outbox.set_peer_version(frame.sender, frame.highest)
            # The address of an unknown sender is in the unreadable part of the frame, so use its existing connection.
            self._outbox.send(Peer(frame.sender, member.address if member else ""), Lane.PROBE)

    def _handle_own_id(self, frame: Frame, now: float) -> None:
        """Handle a frame with this node's own id: either the node connected to itself, or another process uses the same
        id.
        """
        self._counters["drop_own_voice"] += 1
        for message in frame.messages:
            if isinstance(message, Join):
                attempt = self._joining.attempt(message.attempt)
                if attempt is not None:
                    self._joining.fail(attempt, JoinFailure.SELF, "the address belongs to this node")
                elif not self._joining.is_rejoin(message.attempt):
                    self._view.conflict(message.address, now)
                    refusal = Refuse(message.attempt, "identity", "another process uses the same node id")
                    self._outbox.send(Peer(self.node, message.address), Lane.PROBE, refusal)
            elif isinstance(message, Ping) and message.address != self.address:
                self._view.conflict(message.address, now)
            elif isinstance(message, Refuse):
                attempt = self._joining.attempt(message.attempt)
                if attempt is not None:
                    self._view.conflict(attempt.address, now)
                    self._joining.fail(attempt, JoinFailure.REFUSED, message.detail)

    # Joins

    def _handle_join(self, sender: str, join: Join, now: float) -> None:
        """Accept or refuse a join request. The sender becomes a member only when it sends a frame with this cluster's
        id.
        """
        if not self._welcomes.allows(sender, now):
            self._counters["drop_join"] += 1
            return
        peer = Peer(sender, join.address)
        held = self._membership.get(sender)
        refusal = None
        if self._view.has_left:
            refusal = Refuse(
                join.attempt, "leaving", "the node at that address is leaving its cluster; join through another node"
            )
        elif held is None and not self._view.has_room:
            refusal = Refuse(join.attempt, "full", f"the cluster is full: it has {len(self._membership)} members")
        elif join.address == self.address:
            refusal = Refuse(join.attempt, "identity", _truncate(f"{join.address} is the address of another node"))
        elif held is not None and _is_duplicate_id(held, join):
            self._view.contradict(held, join.address, now)
            refusal = Refuse(join.attempt, "identity", _truncate(f"this node id is already in use at {held.address}"))
        if refusal is not None:
            self._counters["joins_refused"] += 1
            self._outbox.send(peer, Lane.PROBE, refusal)
            return
        self._counters["joins_welcomed"] += 1
        if held is not None and held.address != join.address:
            pending = {node: each for node, each in self._join_requests.items() if self.heard_elsewhere_at(node)}
            self._join_requests = pending | {sender: (join.address, now)}
        nodes = [self.node, *(member.node for member in self._membership.members() if member.node != self.node)]
        pieces = self._reconciliation.pieces(nodes, now)
        self._outbox.send(peer, Lane.BULK, Welcome(join.attempt, self._welcome()), next(pieces))
        for count, piece in enumerate(pieces, 1):
            if count == self._config.sync_pieces_max:
                break
            self._outbox.send(peer, Lane.BULK, piece)

    def _handle_welcome(self, message: Welcome, sender: str, now: float) -> None:
        """Complete a join that the peer accepted: emit ``Joined`` and announce this node to the cluster."""
        attempt = self._joining.attempt(message.attempt)
        if attempt is None and not self._joining.is_rejoin(message.attempt):
            return
        if attempt is not None:
            self._joining.end(attempt)
        self._joining.rejoined()
        self._quiet_from, self._quiet_until = sender, now + _QUIET_AFTER_WELCOME_S
        self._outbox.emit(Joined(self.cluster, message.welcome))
        if self._view.has_left:
            self._view.become(Status.ALIVE, self.incarnation.above(self.incarnation), now)
            self._prober.start()
        else:
            self._view.spread_myself()

    def _handle_records(self, records: Records, sender: str, now: float) -> None:
        quiet, before = sender == self._quiet_from and now < self._quiet_until, self.digest
        for claim in records.claims:
            self._view.merge_claim(claim, sender, now, record=True, quiet=quiet)
        for publication in records.publications:
            self._view.merge_publication(publication, sender, quiet=quiet)
        if self.digest != before:
            self._reconciliation.reset_backoff()

    def _handle_broadcast(self, news: News, sender: str) -> None:
        if len(news.body) > self._config.news_bytes_max:
            self._counters["drop_news_too_large"] += 1
        else:
            self._outbox.emit(Heard(sender, news.body))

    # Gossip, and reconnecting to dead members

    def _doubted(self, node: str) -> None:
        if not self._view.has_left:
            self._prober.maybe_probe_early(node)

    def _moved(self, former: Peer, now: float) -> None:
        if not self._view.has_left:
            self._prober.maybe_ping(former, now)

    def _gone(self, node: str) -> None:
        self._prober.forget(node)
        if self._membership.get(node) is None:
            self._round_trips.forget(node)

    def _gossip(self, now: float) -> None:
        """Run one gossip round: send the queued updates to a few live members and to one recently dead member.

        In a large cluster, only a few random nodes send to a dead member in each round, so a host that returns is not
        flooded.
        """
        recent = self._view.recently_dead
        while recent and now >= recent[next(iter(recent))] + self._config.gossip_dead_window_s:
            del recent[next(iter(recent))]
        if recent and self._rng.random() * self._membership.size < _GOSSIP_TO_DEAD_PEERS:
            self._gossip_to(self._rng.choice(list(recent)), counts=False)
        for node in self._prober.gossip_targets(self._config.gossip_fanout):
            self._gossip_to(node, counts=True)

    def _gossip_to(self, node: str, *, counts: bool) -> None:
        member = self._membership.get(node)
        if member is not None and self._outbox.has_news:
            self._outbox.send_with_news(Peer(node, member.address), [], counts=counts)

    def _redial(self, now: float) -> None:
        """Ping a few dead members. One that is running again learns that it is marked dead and refutes that."""
        for node in self._membership.dead.sample(self._rng, self._config.redial_peers):
            member = self._membership.get(node)
            if member is None or member.address == self.address:
                continue
            if self._membership.at(member.address) is None:
                self._prober.ping(Peer(node, member.address), now)

    def _redial_delay_s(self) -> float:
        scaled = self._config.redial_interval_s * max(1.0, self._membership.size / 5)
        if len(self._membership.dead) >= self._membership.size:  # More likely a gap in the network than dead hosts.
            scaled /= 2
        return self._rng.uniform(0.5, 1.0) * min(scaled, self._config.redial_interval_max_s)

    def _finish(self) -> list[Effect]:
        """Arm the gossip and reconnection timers if they have work to do, and return the collected effects."""
        outbox, view = self._outbox, self._view
        if (
            outbox.has_news
            and not outbox.is_armed(TimerKind.GOSSIP)
            and (len(self._membership.live_others) or view.recently_dead)
        ):
            outbox.arm(TimerKind.GOSSIP, self._rng.uniform(0.5, 1.0) * self._config.gossip_interval_s)
        if len(self._membership.dead) and not view.has_left and not outbox.is_armed(TimerKind.REDIAL):
            outbox.arm(TimerKind.REDIAL, self._redial_delay_s())
        return outbox.drain()


def _matches_member(held: Member, ping: Ping) -> bool:
    """Whether ``held`` is alive and already has the incarnation and address in ``ping``, which is the common case."""
    return held.status is Status.ALIVE and held.incarnation == ping.incarnation and held.address == ping.address


def _truncate(detail: str) -> str:
    """Truncate ``detail`` to the length that the decoder accepts, since it may contain a long address from a peer."""
    return detail[:ADDRESS_LENGTH_MAX]


def _is_duplicate_id(held: Member, join: Join) -> bool:
    """Whether ``join`` uses the id and boot epoch of the live member ``held`` but comes from another address."""
    return held.status.live and held.incarnation.epoch == join.incarnation.epoch and held.address != join.address
