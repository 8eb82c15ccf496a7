"""Settings of the SWIM membership protocol: intervals, timeouts, fanout and size limits."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, fields
from types import MappingProxyType
from typing import Final

from gossip.errors import InvalidConfig


@dataclass(frozen=True, slots=True, kw_only=True)
class SwimConfig:
    """Settings for failure detection and gossip between nodes.

    The defaults suit a LAN and fast failover: in a cluster of five, a node that stops responding is declared dead
    within about 3 s. Times are in seconds and sizes in bytes. All nodes should use the same timing, but different
    values are safe. Raises ``InvalidConfig`` if a field is out of range.
    """

    probe_interval_s: float = 1.0
    """Time between two probes (pings) by one node, in clusters of nine or more. Smaller clusters probe more often, down
    to ``probe_window_s``, so that each member is probed equally often. A failed node is probed after this time on
    average, and occasionally after several times as long. Each probe costs one frame in each direction.
    """

    probe_window_s: float = 0.5
    """Total time allowed for one probe; a probe without an ack by then has failed. Lower values detect failures sooner.
    Must be above ``probe_timeout_s`` and at most ``probe_interval_s``.
    """

    probe_timeout_s: float = 0.2
    """Time to wait for the ack of a direct ping before asking other members (relays) to ping the target. Allow at least
    a few network round trips. A low value causes needless indirect probes, and a high value leaves too little time for
    them.
    """

    probe_subset: int = 24
    """Number of members that this node probes in round-robin order, at least 1. In larger clusters, gossip and indirect
    probe requests also go to this subset. Higher values spread the traffic over more connections. The transport keeps
    about twice this number open, because as many other members probe this node.
    """

    probe_rotation_rounds: int = 3
    """Number of probe rounds after which one member of the probed subset is replaced, at least 1. Lower values open
    more connections; one TLS handshake costs as many bytes as half a minute of probes.
    """

    probe_relays: int = 3
    """Number of members that are asked to ping a target that missed a direct ping, at least 0. Each one costs up to
    four frames per failed ping and makes a false suspicion less likely.
    """

    probe_early_jitter_s: float = 0.1
    """Maximum random delay before this node probes a member that another node suspects. Lower values confirm a failure
    sooner but concentrate the load on the suspect.
    """

    probe_early_peers: int = 10
    """Average number of members in a large cluster that probe a suspect ahead of schedule. Higher values confirm a
    failure sooner but put more load on the suspect. With 0, confirmations come only from regular probes. Also limits
    the early probes that are pending on one node.
    """

    relayed_probes_max: int = 256
    """Maximum number of concurrent indirect probes on behalf of other members. Further requests are dropped."""

    relayed_probes_per_member: int = 32
    """Maximum number of concurrent indirect probes on behalf of one member. Exceeds what one member normally requests.
    """

    pause_max_s: float = 10.0
    """Grace period for a node that announced a restart. It is not suspected during this time as long as its host
    refuses connections, which shows that the host is up. Higher values tolerate slower restarts but detect a failed
    restart later.
    """

    awareness_max: int = 8
    """Number of local health levels (Lifeguard, LHA-Probe). The score ranges from 0 (healthy) to this value minus 1,
    and the probe interval and timeout are multiplied by score + 1. With higher values, an overloaded node raises fewer
    false suspicions but detects failures later. 0 disables local health.
    """

    stall_s: float = 0.25
    """Timer delay above which this node considers its own process stalled. A stall worsens the local health score and
    does not count against peers, whose acks may still be unread. Lower values detect shorter stalls, down to the normal
    latency of the event loop. 0 disables stall detection.
    """

    buddy: bool = True
    """Whether every ping and ack to a suspect notifies it of the suspicion (Lifeguard, Buddy System). This costs
    nothing while there are no suspects. Without it, a suspect has to wait for gossip.
    """

    deaths_on_trust: bool = False
    """Whether to accept another node's report that a member is dead immediately, as plain SWIM does. Otherwise each
    node gives the member the minimum suspicion timeout to refute it, so real deaths spread slightly later and false
    ones do not spread.
    """

    suspicion_min_s: float = 1.25
    """Minimum suspicion timeout: the time a suspect has to prove that it is alive once enough members confirm the
    suspicion. Applies to clusters of up to 10 and grows with log10 of the cluster size. Lower values mean faster
    failover and more false deaths. Keep it above ``probe_window_s``.
    """

    suspicion_max_factor: float = 6.0
    """Timeout of an unconfirmed suspicion, as a multiple of the minimum timeout; at least 1. Higher values protect
    against an accuser that is itself slow, but delay detection when confirmations are lost.
    """

    suspicion_confirmations: int = 3
    """Number of independent confirmations that reduce the suspicion timeout to its minimum, 0 to 7. Higher values
    require more members to agree. With 0, every suspicion uses the minimum (SWIM without Lifeguard's LHA-Suspicion).
    """

    gossip_interval_s: float = 0.1
    """Time between gossip rounds while updates are queued. Lower values spread updates faster but send more frames."""

    gossip_fanout: int = 3
    """Number of members that receive the queued updates in each gossip round, at least 1."""

    gossip_membership_bytes: int = 1024
    """Byte budget for membership updates in one frame. One update is about 40 bytes."""

    gossip_advertisement_bytes: int = 4096
    """Byte budget for advertisements (node metadata) in one frame. A larger advertisement gets a frame of its own."""

    gossip_news_bytes: int = 2048
    """Byte budget for application broadcasts in one frame. A larger broadcast gets a frame of its own."""

    gossip_news_max: int = 256
    """Maximum number of queued application broadcasts, at least 1. A full queue drops the one that was sent most often.
    """

    gossip_dead_window_s: float = 10.0
    """Time for which a member still receives gossip after it was declared dead, so that it can refute a false report.
    """

    retransmit_mult: int = 4
    """Retransmission multiplier, at least 1. In a cluster of N members, each node sends an update mult x ceil(log10(N +
    1)) times. Higher values tolerate more packet loss.
    """

    retransmit_max: int = 3
    """Maximum number of times a node sends a membership or advertisement update, at least 1. With the default, gossip
    reaches 94 % of the nodes, and the rest receive the update after their next ping or ack. Applies only with
    ``tell_lacking``.
    """

    tell_lacking: bool = True
    """Whether to send the latest updates to a peer whose ping or ack digest shows that it is missing only those. This
    costs nothing while all nodes agree. If False, only a full sync repairs updates that gossip lost.
    """

    sync_interval_s: float = 1.0
    """Minimum time between two full state syncs (anti-entropy) that this node starts. It doubles while the states
    differ and syncs bring no new data.
    """

    sync_interval_max_s: float = 60.0
    """Maximum backoff between two full state syncs while this node's state differs from a peer's."""

    sync_piece_bytes: int = 64 * 1024
    """Size of one message in a sync reply. Larger messages need fewer frames but block the bulk lane for longer."""

    sync_pieces_max: int = 64
    """Maximum number of messages in one sync reply. Records that do not fit wait for the next sync."""

    sync_answers_max: int = 8
    """Maximum number of replies per second to each step of a state sync. Further requests are dropped."""

    sync_answers_per_member: int = 2
    """Maximum number of replies per second to each step of a state sync, for one member."""

    redial_interval_s: float = 2.0
    """Time between pings to dead members, in clusters of up to five. It grows with the cluster size, so that a dead
    host sees a constant rate. Lower values heal network partitions sooner.
    """

    redial_interval_max_s: float = 30.0
    """Maximum time between pings to dead members, regardless of the cluster size."""

    redial_peers: int = 3
    """Number of dead members that are pinged in each reconnection attempt, at least 1."""

    forget_after_s: float = 72 * 3600.0
    """Time for which a down member is remembered, pinged and listed in the directory. Costs memory per dead member. If
    most members are down, this node keeps pinging their addresses afterwards, because it may be the one that is cut
    off.
    """

    join_timeout_s: float = 5.0
    """Time after which a join request without any reply fails."""

    join_retry_s: float = 0.5
    """Time between retries of a join request."""

    joins_answered_max: int = 64
    """Maximum number of join requests answered per half ``join_retry_s``, with at most one per node. The other nodes
    retry. Each reply contains the full membership state.
    """

    answer_interval_s: float = 1.0
    """Minimum time between two notices to a member that is marked dead but still sends frames."""

    advertisement_bytes_max: int = 64 * 1024
    """Maximum encoded size of one advertisement (node metadata). Every node stores the advertisements of all nodes."""

    news_bytes_max: int = 16 * 1024
    """Maximum size of one application broadcast. Larger broadcasts are neither sent nor accepted."""

    frame_size_bytes_max: int = 4 * 1024 * 1024
    """Maximum size of a frame that is sent or decoded. Must not exceed the transport's own limit."""

    members_max: int = 20_000
    """Maximum number of known members, including down ones. At the limit, a new live member replaces a dead one; other
    new members are ignored.
    """

    directory_bytes_max: int = 64 * 1024 * 1024
    """Maximum total size of all advertisements. At the limit, dead members are evicted first, and then new
    advertisements are dropped.
    """

    orphans_max: int = 64
    """Maximum number of advertisements that are buffered for nodes that are not known members yet."""

    def __post_init__(self) -> None:
        for field in fields(self):
            value = getattr(self, field.name)
            if not math.isfinite(value) or value < 0:
                raise InvalidConfig(field.name, f"must be a finite number of at least 0, got {value}")
            if value == 0 and field.name not in _MAY_BE_ZERO:
                raise InvalidConfig(field.name, "must be above 0")
        if self.probe_timeout_s >= self.probe_window_s:
            raise InvalidConfig("probe_timeout_s", "must be below probe_window_s, to leave time for indirect probes")
        if self.probe_window_s > self.probe_interval_s:
            raise InvalidConfig("probe_window_s", "must be at most probe_interval_s, so that probes do not overlap")
        if self.suspicion_max_factor < 1:
            raise InvalidConfig("suspicion_max_factor", "must be at least 1")
        if self.suspicion_confirmations > _CONFIRMATIONS_MAX:
            raise InvalidConfig("suspicion_confirmations", f"must be at most {_CONFIRMATIONS_MAX}")
        if self.advertisement_bytes_max + self.news_bytes_max + 2048 > self.frame_size_bytes_max:
            raise InvalidConfig(
                "frame_size_bytes_max", "must be at least advertisement_bytes_max + news_bytes_max + 2048"
            )

        if 0 < self.stall_s <= _STALL_S_MIN:
            raise InvalidConfig(
                "stall_s", f"must be above {_STALL_S_MIN:g} (normal timer latency), or 0 to disable stall detection"
            )

    def probe_period_s(self, members: int) -> float:
        """Return the time between two probes by one node in a cluster of ``members`` nodes."""
        share = (members - 1) / _FULL_INTERVAL_PEERS
        return max(self.probe_window_s, min(1.0, share) * self.probe_interval_s)

    def suspicion_bounds_s(self, members: int) -> tuple[float, float]:
        """Return the minimum and maximum suspicion timeout in a cluster of ``members`` nodes."""
        shortest = self.suspicion_min_s * max(1.0, math.log10(max(1, members)))
        return shortest, shortest * self.suspicion_max_factor

    def retransmit_limit(self, members: int) -> int:
        """Return how many times each node sends one application broadcast in a cluster of ``members`` nodes."""
        return self.retransmit_mult * math.ceil(math.log10(members + 1))

    def view_retransmit_limit(self, members: int) -> int:
        """Return how often each node gossips one membership or advertisement update in a cluster of ``members``."""
        limit = self.retransmit_limit(members)
        return min(limit, self.retransmit_max) if self.tell_lacking else limit


# One claim has to hold the first accuser and all confirmations.
_CONFIRMATIONS_MAX = 7
_STALL_S_MIN = 0.01
# Number of other members from which on a cluster uses the full probe interval.
_FULL_INTERVAL_PEERS = 8
_MAY_BE_ZERO = frozenset(
    {
        "probe_relays",
        "probe_early_jitter_s",
        "probe_early_peers",
        "awareness_max",
        "stall_s",
        "buddy",
        "tell_lacking",
        "deaths_on_trust",
        "suspicion_confirmations",
        "gossip_dead_window_s",
    }
)

PROFILES: Final[Mapping[str, SwimConfig]] = MappingProxyType(
    {
        "lan": SwimConfig(),
        "wan": SwimConfig(
            probe_interval_s=4.0,
            probe_window_s=2.0,
            probe_timeout_s=0.8,
            probe_early_jitter_s=0.4,
            stall_s=0.5,
            suspicion_min_s=6.0,
            gossip_interval_s=0.25,
            gossip_fanout=4,
            gossip_dead_window_s=60.0,
            sync_interval_s=4.0,
            redial_interval_s=5.0,
            join_timeout_s=15.0,
            join_retry_s=2.0,
        ),
    }
)
"""Preset settings by name: ``lan``, and ``wan`` for fewer probes and more patience. Both follow the round trip."""
