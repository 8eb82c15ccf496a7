"""SWIM failure detection: direct and indirect probes of cluster members.

A node pings one member per interval. If the ack is late or the connection is refused, it asks other members (relays) to
ping the target, and pings it directly once more. Without an ack within the probe window, the probe fails and the member
becomes a suspect. ``gossip.membership.suspicion`` decides when a suspect is dead.

In a small cluster without suspects, one ping serves both ends of a pair (``gossip.membership.shared_probes``).

The second direct ping covers connection failures. A connection that breaks loses the ping, and a member that reopens
its listener briefly refuses all connections, including those of relays. If the second ping is refused and all relays
fail too, the probe fails immediately.

The timeouts grow with the path's round-trip time (``gossip.membership.round_trips``) and with a node's local health
score (``gossip.membership.local_health``). Relays send a nack when the target does not reply, so a node that receives
neither acks nor nacks knows that the problem may be its own.

A member is also probed early, after a short random delay, if another node suspects it, a frame to it was refused, or it
ignored an indirect probe request. Early probes confirm a suspicion within one probe window and quickly detect mass
failures.

A member announces a restart before its process exits. It is not suspected while its host refuses connections, because a
host that has lost power cannot refuse them.
"""

from __future__ import annotations

import math
import random
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from gossip.membership.config import SwimConfig
from gossip.membership.digest import Digest
from gossip.membership.directory import Publication
from gossip.membership.effects import TimerKind
from gossip.membership.local_health import LocalHealth
from gossip.membership.member import Claim, Incarnation, Status
from gossip.membership.member_table import Membership, Roster
from gossip.membership.messages import Ack, Message, Nack, Ping, PingRequest
from gossip.membership.outbox import Outbox
from gossip.membership.round_trips import RoundTrips
from gossip.membership.shared_probes import SharedProbes
from gossip.membership.suspicion import Suspicions
from gossip.transport import Lane, Peer

# The share of the probe timeout after which a relay sends its nack, so that it arrives in time (Lifeguard).
_NACK_AT: Final = 0.8
# The share of the probe timeout after which a refused ping is retried.
_RETRY_AT: Final = 0.25
# The longest round, in probe intervals, for which pings are shared. Shared probes are not evenly spaced, so a node may
# hear nothing for a whole round, and a longer silence would look like a gap in the network.
_SHARED_ROUND_MAX: Final = 2
_NO_RELAYS: Final[dict[str, None]] = {}


class Rotation:
    """Chooses the next member to probe: round-robin over a shuffled, slowly changing subset of the members."""

    def __init__(self, config: SwimConfig, rng: random.Random, candidates: Roster) -> None:
        self._config = config
        self._rng = rng
        self._candidates = candidates
        self._subset: list[str] = []
        self._turn: list[str] = []
        self._rounds = 0
        # The value of ``candidates.changes`` when all members of the subset were last known to be candidates.
        self._changes_seen = -1

    def prioritize(self, node: str) -> None:
        """Put ``node`` into the probed subset in place of a random member, because it is new and few nodes probe it
        yet.
        """
        is_full = len(self._subset) >= self._config.probe_subset
        if is_full and node in self._candidates and node not in self._subset:
            self._subset[self._rng.randrange(len(self._subset))] = node
            self._turn.insert(self._rng.randint(0, len(self._turn)), node)

    def take_round(self) -> list[str]:
        """Return each member of the subset once, beginning with the next one."""
        remaining = [node for node in reversed(self._turn) if node in self._candidates]
        self._new_round()
        return list(dict.fromkeys(remaining + self._subset))

    def restart(self, order: list[str]) -> None:
        """Begin a new round with the members in ``order``."""
        self._subset, self._turn = order, []
        self._changes_seen = -1

    @property
    def subset(self) -> Sequence[str]:
        """The ids of the members that this node probes in turn. It may include members that are no longer live."""
        return self._subset

    def next(self) -> str | None:
        """Return the id of the next member to probe, or None if there is no other live member."""
        for _ in range(2):
            while self._turn:
                node = self._turn.pop()
                if self._candidates.changes == self._changes_seen or node in self._candidates:
                    return node
            self._new_round()
        return None

    def _new_round(self) -> None:
        # Keep the order between rounds, so that each member is probed at a constant interval. Reshuffling could leave
        # almost two rounds between two probes of one member.
        subset = self._subset
        if self._candidates.changes != self._changes_seen:
            self._changes_seen = self._candidates.changes
            subset = [node for node in subset if node in self._candidates]
        size = min(self._config.probe_subset, len(self._candidates))
        self._rounds += 1
        is_time = self._rounds % self._config.probe_rotation_rounds == 0
        if is_time and subset and len(self._candidates) > self._config.probe_subset:
            del subset[self._rng.randrange(len(subset))]
        if len(subset) < size:
            for node in self._candidates.sample(self._rng, size - len(subset), without=subset):
                subset.insert(self._rng.randint(0, len(subset)), node)
        self._subset = subset
        self._turn = subset[::-1]


@dataclass(slots=True, init=False)
class PendingProbe:
    """The state of a liveness probe that this node has in progress. There is at most one per target node.

    ``pings`` counts the direct pings, at most two, and ``refused`` is set if the second was refused. ``silent`` holds
    the relays that have not replied yet. ``excused`` is set if the probe was extended because this process stalled. The
    probe fails at ``ends_at``. That timer is armed only after the direct ping times out, because most probes finish
    earlier.
    """

    node: str
    sequence: int
    ends_at: float
    pings: int
    relayed: bool
    refused: bool
    excused: bool
    relays: tuple[str, ...]
    silent: dict[str, None]

    def __init__(self, node: str, sequence: int, ends_at: float) -> None:
        self.node = node
        self.sequence = sequence
        self.ends_at = ends_at
        self.pings = 1
        self.relayed = self.refused = self.excused = False
        self.relays = ()
        self.silent = _NO_RELAYS


@dataclass(slots=True)
class Relayed:
    """An indirect probe in progress: a ping that this node sent to ``target`` on behalf of ``requester``."""

    target: str
    requester: str
    requester_sequence: int
    nacked: bool = False


class Prober:
    """The failure detector of one node. It pings members, and runs indirect probes on behalf of other members."""

    def __init__(
        self,
        *,
        config: SwimConfig,
        rng: random.Random,
        membership: Membership,
        suspicions: Suspicions,
        health: LocalHealth,
        round_trips: RoundTrips,
        outbox: Outbox,
        counters: defaultdict[str, int],
        digest: Digest,
        mark: int,
        claim_about: Callable[[str, float], Claim],
        accuse: Callable[[str, float], None],
    ) -> None:
        self._config = config
        self._rng = rng
        self._membership = membership
        self._suspicions = suspicions
        self._health = health
        self._round_trips = round_trips
        self._outbox = outbox
        self._counters = counters
        self._digest = digest
        self.mark = mark
        """The hash of application state that is included in every ping and ack."""
        self._claim_about = claim_about
        self._accuse = accuse
        self.probes = 0
        self._rotation = Rotation(config, rng, membership.live_others)
        self._shared = SharedProbes()
        self._sequence = rng.getrandbits(32)
        self._pending: dict[str, PendingProbe] = {}
        self._relayed: dict[int, Relayed] = {}
        self._early: dict[str, None] = {}
        self._contacts: list[str] = []
        self._pausing: dict[str, tuple[Incarnation, float]] = {}
        """The members that announced a restart, each with its incarnation and the end of its grace period."""

    # Scheduling probes

    def start(self) -> None:
        """Start periodic probing after a random part of the probe interval."""
        self._outbox.arm(TimerKind.PROBE, self._rng.uniform(0, self._config.probe_period_s(self._membership.size)))

    def stop(self) -> None:
        """Cancel this node's own probes. Indirect probes on behalf of other members continue."""
        self._outbox.disarm(TimerKind.PROBE)
        self._end_sharing()
        for probe in list(self._pending.values()):
            self._finish(probe)
        for node in list(self._early):
            self._cancel_early(node)

    def turn(self, now: float) -> None:
        """Probe the next member, and schedule the following probe."""
        period_s = self._config.probe_period_s(self._membership.size)
        self._choose_schedule(period_s, now)
        if len(self._membership.live_others) > self._config.probe_subset:
            self._round_trips.expire(self._rotation.subset, now)
        node = self._shared.take(now) if self._shared else self._rotation.next()
        delay_s = self._shared.next_at - now if self._shared else self._health.scaled(period_s)
        self._outbox.arm(TimerKind.PROBE, delay_s)
        if node is not None:
            self._probe(node, now)

    def _choose_schedule(self, period_s: float, now: float) -> None:
        """Share pings while the cluster is small and nothing seems wrong."""
        others = self._membership.live_others
        count, config = len(others), self._config
        is_small = count <= config.probe_subset and count * period_s <= _SHARED_ROUND_MAX * config.probe_interval_s
        if not is_small or self._health.score or any(self._is_doubted(node) for node in others):
            self._end_sharing()
        elif len(self._shared) != count:
            self._end_sharing()
            self._shared.begin(self._rotation.take_round(), period_s, now)

    def _is_doubted(self, node: str) -> bool:
        return self._suspicions.is_suspect(node) or (node in self._pending and self._pending[node].relayed)

    def _end_sharing(self) -> None:
        if self._shared:
            self._rotation.restart(self._shared.end())

    def gossip_targets(self, count: int) -> list[str]:
        """Return up to ``count`` members to gossip to. Suspects come last if pings will soon notify them anyway."""
        return self._choose_peers(count, suspects_last=self._config.buddy and self._config.probe_early_peers > 0)

    def _choose_peers(self, count: int, *, without: str = "", suspects_last: bool) -> list[str]:
        """Return up to ``count`` random live members, preferring those that are already connected.

        In a large cluster they come from the probed subset. A member counts as connected if it sent a frame recently. A
        node that has just joined or restarted therefore opens a few connections instead of connecting to all members at
        once.
        """
        live_others, fanout = self._membership.live_others, self._config.gossip_fanout
        is_large = len(live_others) > self._config.probe_subset
        undrawn = list(self._rotation.subset if is_large else live_others)
        recently = self._connected_cutoff()
        # Draw one at a time, because the first few are almost always enough.
        connected: list[str] = []
        unconnected: list[str] = []
        suspects: list[str] = []
        while undrawn and len(connected) < max(count, fanout + 1):
            index = int(self._rng.random() * len(undrawn))
            node, undrawn[index] = undrawn[index], undrawn[-1]
            del undrawn[-1]
            if node == without or node not in live_others:
                continue
            if suspects_last and self._suspicions.is_suspect(node):
                suspects.append(node)
                continue
            is_connected = (self._membership.heard_at(node) or -math.inf) > recently
            (connected if is_connected else unconnected).append(node)
        if len(connected) <= fanout:
            listening = unconnected if connected or unconnected else suspects
            connected += self._first_contacts(fanout + 1 - len(connected), listening)
        return self._rng.sample(connected, min(count, len(connected)))

    def _connected_cutoff(self) -> float:
        """Return the cutoff time: a member that has sent a frame since then is assumed to be connected."""
        return self._outbox.now - 2 * self._config.probe_subset * self._config.probe_interval_s

    def _first_contacts(self, count: int, unconnected: Sequence[str]) -> list[str]:
        """Return up to ``count`` members to open a connection to. The same members are returned until they respond."""
        self._contacts = [node for node in self._contacts if node in unconnected]
        others = [node for node in unconnected if node not in self._contacts]
        missing = min(count - len(self._contacts), len(others))
        self._contacts += self._rng.sample(others, max(0, missing))
        return self._contacts[:count]

    @property
    def sizes(self) -> Mapping[str, int]:
        """Gauges by name: the indirect probes in progress for other members, and the scheduled early probes."""
        return {"relayed_probes": len(self._relayed), "early_probes": len(self._early)}

    def probe_early(self, node: str) -> None:
        """Schedule an early probe of ``node``, which may have failed, unless one is pending or the limit is reached."""
        doubted = node in self._early or node in self._pending or self._accuses(node)
        if doubted or len(self._early) >= self._config.probe_early_peers:
            return
        self._early[node] = None
        self._outbox.arm(TimerKind.PROBE_EARLY, self._rng.uniform(0, self._config.probe_early_jitter_s), node)

    def maybe_probe_early(self, node: str) -> None:
        """Schedule an early probe of ``node`` at random, so that about ``probe_early_peers`` members of the cluster do
        so.
        """
        if self._rng.random() * self._membership.size < self._config.probe_early_peers:
            self.probe_early(node)

    def early(self, node: str, now: float) -> None:
        """Run the scheduled early probe of ``node``, unless this node already accuses it of having failed."""
        self._early.pop(node, None)
        if not self._accuses(node):
            self._probe(node, now, is_doubted=True)

    def forget(self, node: str) -> None:
        """Cancel all probes of ``node``, which is down or forgotten, without counting them as failed."""
        self._pausing.pop(node, None)
        self._end_sharing()
        self._cancel_early(node)
        probe = self._pending.get(node)
        if probe is not None:
            self._finish(probe)

    def connected(self) -> list[str]:
        """Return the live members that sent a frame recently. They include the members that probe this node."""
        recently = self._connected_cutoff()
        return [
            node for node in self._membership.live_others if (self._membership.heard_at(node) or -math.inf) > recently
        ]

    def pauses(self, node: str, for_s: float, now: float) -> None:
        """Start a grace period for ``node``, which announced a restart, and schedule a probe for the end of that
        period.
        """
        member = self._membership.get(node)
        if member is None or not member.status.live:
            return
        for_s = min(for_s, self._config.pause_max_s)
        self._pausing[node] = member.incarnation, now + for_s
        self._cancel_early(node)
        self._early[node] = None
        self._outbox.arm(TimerKind.PROBE_EARLY, for_s + self._rng.uniform(0, self._config.probe_early_jitter_s), node)

    def _is_pausing(self, node: str, now: float) -> bool:
        member, paused = self._membership.get(node), self._pausing.get(node)
        return member is not None and paused is not None and paused[0] == member.incarnation and now < paused[1]

    def ping(self, peer: Peer, now: float) -> None:
        """Ping ``peer`` without tracking the ack. If a node is at that address, its reply shows that it is alive."""
        self._sequence += 1
        self._send_ping(peer, self._sequence, now)

    def maybe_ping(self, peer: Peer, now: float) -> None:
        """Ping ``peer`` at random, so that about ``probe_early_peers`` members of the cluster do so."""
        if self._rng.random() * self._membership.size < self._config.probe_early_peers:
            self.ping(peer, now)

    # Incoming messages

    def pinged(self, sender: Peer, ping: Ping, now: float, lacking: Sequence[Claim | Publication]) -> None:
        """Reply to a ping with an ack and with ``lacking``, the updates that the ping's digest shows the sender is
        missing.

        No other membership updates are piggybacked if the sender is then in sync with this node.
        """
        if self._membership.heard_at(sender.node) is None:
            self._rotation.prioritize(sender.node)
        if self._shared.pinged(sender.node, now):
            self._outbox.arm(TimerKind.PROBE, self._shared.next_at - now)
        ack, doubts = Ack(ping.sequence, self._digest.total, self.mark), self._claims_to_refute(sender, now)
        is_in_sync = self._config.tell_lacking and (bool(lacking) or ping.digest == ack.digest)
        self._outbox.send_with_news(sender, [ack, *doubts, *lacking], view_news=not is_in_sync)

    def acked(self, sender: str, ack: Ack) -> None:
        """Handle an ack from a pinged member or a relay: complete the probe, or forward an indirect probe's ack."""
        self._round_trips.acked(sender, ack.sequence, self._outbox.now)
        probe = self._pending.get(sender)
        if probe is None or probe.sequence != ack.sequence:
            probe = self._relayed_to(sender, ack.sequence)
        if probe is not None:
            self._finish(probe)
            self._health.better()
            return
        relayed = self._relayed.get(ack.sequence)
        if relayed is not None and relayed.target == sender:
            self._end_relayed(ack.sequence)
            self._answer(relayed, Ack(relayed.requester_sequence, self._digest.total, self.mark))

    def asked(self, sender: str, request: PingRequest, now: float) -> None:
        """Handle an indirect probe request: ping the target on behalf of ``sender``, within the concurrency limits."""
        target = self._membership.get(request.target)
        of_sender = sum(relayed.requester == sender for relayed in self._relayed.values())
        if len(self._relayed) >= self._config.relayed_probes_max or of_sender >= self._config.relayed_probes_per_member:
            self._counters["drop_relayed_probe"] += 1
            return
        relayed = Relayed(request.target, sender, request.sequence)
        if target is None or target.node == self._membership.node:
            self._answer(relayed, Nack(request.sequence))
            return
        self._sequence += 1
        self._relayed[self._sequence] = relayed
        delay_s = self._config.probe_timeout_s * _NACK_AT * self._round_trips.stretch(target.node)
        self._outbox.arm(TimerKind.RELAY, delay_s, str(self._sequence))
        self._ping_without_gossip(Peer(target.node, target.address), self._sequence, now)

    def nacked(self, sender: str, nack: Nack, now: float) -> None:
        """Handle a nack: the relay ``sender`` is alive, but the target of the indirect probe did not reply to it."""
        probe = self._relayed_to(sender, nack.sequence)
        if probe is not None and sender in probe.silent:
            self._relay_failed(probe, sender, now)

    def hung_up(self, node: str) -> None:
        """Handle a connection that ``node`` closed, as happens when its process exits: a few random members probe it
        early.
        """
        if node in self._membership.live_others:
            self.maybe_probe_early(node)

    def refused(self, node: str, now: float) -> None:
        """Handle a definite failure to deliver a frame to ``node``, and update the probes in which it is target or
        relay.
        """
        probe = self._pending.get(node)
        if probe is None:
            # Only a few relays start their own probe. If every relay asked further relays, the probes would flood the
            # cluster.
            is_relayed = any(relayed.target == node for relayed in self._relayed.values())
            if node in self._membership.live_others:
                (self.maybe_probe_early if is_relayed else self.probe_early)(node)
        else:
            self._refused(probe, now)
        for own_sequence, relayed in list(self._relayed.items()):
            if relayed.target == node and not relayed.nacked:
                self._end_relayed(own_sequence)
                self._answer(relayed, Nack(relayed.requester_sequence))
        for probe in list(self._pending.values()):
            if node in probe.silent:
                self._relay_failed(probe, node, now)

    # Timeouts

    def direct_timeout(self, node: str, now: float) -> None:
        """Handle a direct ping to ``node`` that timed out or was refused: ask relays to ping it, and ping it again."""
        probe = self._pending.get(node)
        if probe is None:
            return
        if not probe.relayed:
            self._ask_relays(probe)
        probe.pings += 1
        if self._shared:  # The next shared probe may be far off, and more members may have failed.
            self._end_sharing()
            self._outbox.arm(TimerKind.PROBE, 0.0)
        self._outbox.arm(TimerKind.PROBE_END, probe.ends_at - now, node)
        member = self._membership.get(node)
        assert member is not None, "a pending probe must target a known member"
        self._ping_without_gossip(Peer(node, member.address), probe.sequence, now)

    def end(self, node: str, now: float) -> None:
        """Fail the probe of ``node``, which timed out without an ack. It is extended once if this process has just
        stalled.
        """
        probe = self._pending.get(node)
        if probe is None:
            return
        if not probe.excused and now < self._health.caught_up_at:
            probe.excused = True
            self._outbox.arm(TimerKind.PROBE_END, self._config.probe_timeout_s, node)
            return
        self._fail(probe, now)

    def relay_timeout(self, sequence: int) -> None:
        """Send a nack for an indirect probe that timed out. An ack that arrives late is still forwarded."""
        relayed = self._relayed.get(sequence)
        if relayed is None:
            return
        if relayed.nacked:
            del self._relayed[sequence]
            return
        relayed.nacked = True
        window_s = self._config.probe_window_s * self._round_trips.stretch(relayed.target)
        self._outbox.arm(TimerKind.RELAY, window_s, str(sequence))
        self._answer(relayed, Nack(relayed.requester_sequence))

    # The steps of one probe

    def _probe(self, node: str, now: float, *, is_doubted: bool = False) -> None:
        member = self._membership.get(node)
        if node in self._pending or member is None or not member.status.live:
            return
        self.probes += 1
        self._sequence += 1
        stretch = max(self._health.scaled(1.0), self._round_trips.stretch(node))
        window_s = stretch * self._config.probe_window_s
        self._round_trips.pinged(node, self._sequence, now)
        self._pending[node] = PendingProbe(node, self._sequence, now + window_s)
        self._outbox.arm(TimerKind.PROBE_DIRECT, stretch * self._config.probe_timeout_s, node)
        peer = Peer(node, member.address)
        if is_doubted:
            self._ping_without_gossip(peer, self._sequence, now)
        else:
            self._send_ping(peer, self._sequence, now)

    def _refused(self, probe: PendingProbe, now: float) -> None:
        if probe.pings > 1:
            probe.refused = True
            self._fail_if_all_refused(probe, now)
        elif not probe.relayed:
            delay_s = self._config.probe_timeout_s * _RETRY_AT
            self._outbox.arm(TimerKind.PROBE_DIRECT, delay_s, probe.node)
            self._ask_relays(probe)

    def _ask_relays(self, probe: PendingProbe) -> None:
        probe.relayed = True
        relays = self._choose_peers(self._config.probe_relays, without=probe.node, suspects_last=True)
        if len(relays) < self._config.probe_relays:
            others = self._membership.live_others
            relays += others.sample(self._rng, self._config.probe_relays - len(relays), (probe.node, *relays))
        probe.relays = tuple(relays)
        probe.silent = dict.fromkeys(relays)
        self._counters["probes_indirect"] += 1
        for relay in relays:
            self._send_to(relay, PingRequest(probe.sequence, probe.node))

    def _relayed_to(self, relay: str, sequence: int) -> PendingProbe | None:
        """Return the pending probe with the number ``sequence`` if ``relay`` was asked to ping its target, or else
        None.
        """
        return next((f for f in self._pending.values() if f.sequence == sequence and relay in f.relays), None)

    def _relay_failed(self, probe: PendingProbe, relay: str, now: float) -> None:
        del probe.silent[relay]
        self._fail_if_all_refused(probe, now)

    def _fail_if_all_refused(self, probe: PendingProbe, now: float) -> None:
        if probe.refused and not probe.silent:
            self._fail(probe, now)

    def _fail(self, probe: PendingProbe, now: float) -> None:
        self._finish(probe)
        if probe.refused and self._is_pausing(probe.node, now):
            self._counters["probes_excused"] += 1
            return
        self._counters["probes_failed"] += 1
        if not probe.relays and not probe.refused:
            self._health.worse()
        for relay in probe.silent:
            if not any(accuser != self._membership.node for accuser in self._suspicions.accusers(relay)):
                self._health.silence(relay)
            self.probe_early(relay)
        self._accuse(probe.node, now)

    def _finish(self, probe: PendingProbe) -> None:
        del self._pending[probe.node]
        self._outbox.disarm(TimerKind.PROBE_DIRECT if probe.pings == 1 else TimerKind.PROBE_END, probe.node)

    def _end_relayed(self, sequence: int) -> None:
        del self._relayed[sequence]
        self._outbox.disarm(TimerKind.RELAY, str(sequence))

    def _cancel_early(self, node: str) -> None:
        if node in self._early:
            del self._early[node]
            self._outbox.disarm(TimerKind.PROBE_EARLY, node)

    def _accuses(self, node: str) -> bool:
        """Whether this node has itself reported ``node`` as suspect.

        Reports by other nodes do not count, because a live suspect learns of the suspicion by being probed.
        """
        return self._membership.node in self._suspicions.accusers(node)

    def _claims_to_refute(self, peer: Peer, now: float) -> tuple[Claim, ...]:
        """Return the claim to send to ``peer`` if it is recorded as down, suspect or at another address, so that it can
        refute it.
        """
        member = self._membership.get(peer.node)
        if member is None or (member.status is Status.ALIVE and member.address == peer.address):
            return ()
        if member.status is Status.SUSPECT and not self._config.buddy:
            return ()
        return (self._claim_about(peer.node, now),)

    def _ping(self, sequence: int) -> Ping:
        myself = self._membership.myself
        return Ping(sequence, self._digest.total, myself.address, myself.incarnation, self.mark)

    def _send_ping(self, peer: Peer, sequence: int, now: float) -> None:
        self._outbox.send_with_news(peer, [self._ping(sequence), *self._claims_to_refute(peer, now)])

    def _ping_without_gossip(self, peer: Peer, sequence: int, now: float) -> None:
        # Do not piggyback updates for a peer that is probably down. Each update is sent only a few times, and a mass
        # failure triggers several of these pings at once.
        self._outbox.send(peer, Lane.PROBE, self._ping(sequence), *self._claims_to_refute(peer, now))

    def _answer(self, relayed: Relayed, message: Ack | Nack) -> None:
        self._send_to(relayed.requester, message)

    def _send_to(self, node: str, message: Message) -> None:
        member = self._membership.get(node)
        if member is not None:
            self._outbox.send(Peer(node, member.address), Lane.PROBE, message)
