"""The facts about a host that ``gary doctor`` checks."""

from __future__ import annotations

from dataclasses import dataclass
from ipaddress import IPv4Network
from typing import TYPE_CHECKING

from gary.core.host.engines import EngineFacts
from gary.core.io.data_requests import Feature
from gary.core.io.io_requests import DiskFacts
from gary.core.nodes.node_profile import Amounts
from gary.model.host_faults import Condition

if TYPE_CHECKING:
    from gary.protocol.replies.problems import ProblemRow
    from gary.protocol.replies.status import LostRow, Verdict

    class NamedVerdict(Verdict):
        name: str


@dataclass(frozen=True, slots=True)
class SocketFacts:
    """Whether an agent responds on the API socket.

    ``what`` describes the agent or the connection error, and ``remedy`` says how to fix that error.
    """

    answers: bool
    what: str
    remedy: str = ""


@dataclass(frozen=True, slots=True)
class PeerFacts:
    """The version and reachability of another node.

    ``away_s`` is how long the node has been unreachable, or None if it is alive. ``lost_at`` is its last known address,
    and is set only if the node is known from disk but not from gossip. ``may_be_longer``: the node was already down
    when this agent started or joined. ``is_refused``: it has another data format.
    """

    name: str
    version: str
    protocol: int
    away_s: float | None = None
    lost_at: str = ""
    may_be_longer: bool = False
    is_refused: bool = False


@dataclass(frozen=True, slots=True)
class ReplicationFacts:
    """The copies of one replicated group, whose ``slot`` has the form ``APP/SERVICE/INDEX``.

    ``current``: the hosts of its copies, unless the group has a problem.
    ``kept``: the number of snapshots that only an operator removes.
    ``unordered``: each host whose snapshots do not keep the order of writes, and the remedy.
    ``slow_sync_ms``: how long a synced write takes on ``home`` if its disk is too slow for the services, or None.
    """

    slot: str
    current: tuple[str, ...] = ()
    kept: int = 0
    unordered: tuple[tuple[str, str], ...] = ()
    home: str = ""
    slow_sync_ms: int | None = None


@dataclass(frozen=True, slots=True)
class BackupFacts:
    """The backups of one application. ``age_s`` is that of the last complete one, or None if there is none."""

    application: str
    age_s: float | None
    warning: str = ""
    is_paused: bool = False
    check_age_s: float | None = None
    was_restored: bool = False


@dataclass(frozen=True, slots=True)
class NameFacts:
    """The name, ID and address of a live node, for finding duplicate names."""

    name: str
    node: str
    address: str


@dataclass(frozen=True, slots=True)
class CapacityFacts:
    """The limits of a live node, and how much of them it uses at least.

    ``is_accepting``: the node is not draining, and one of its engines responds.
    """

    name: str
    total: Amounts
    used: Amounts
    is_accepting: bool = True


@dataclass(frozen=True, slots=True)
class ClockFacts:
    """The clock skew between a peer and this host.

    ``ahead_s`` is how far the peer's clock is ahead. ``error_s`` is the measurement error: half the round-trip time.
    """

    peer: str
    ahead_s: float
    error_s: float


@dataclass(frozen=True, slots=True)
class DialFacts:
    """The result of a peer's attempt to connect to this node's address. ``failures`` has one error per failed port."""

    peer: str
    failures: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class TrustFacts:
    """The state of this node's TLS certificate, of the cluster's root CA, and of expelled nodes.

    - ``is_present``: the current root CA issued the certificate.
    - ``vouches``: this node holds the CA key.
    - ``others_until_s``: how much longer each old root CA is trusted.
    - ``is_refused``: every peer rejects the certificate.
    - ``contested``: pairs of names of nodes that have expelled each other.
    - ``lacks_secret``: this node is configured to hold the CA key, but the key is missing from its disk.
    """

    is_present: bool
    vouches: bool
    others_until_s: tuple[float, ...] = ()
    is_refused: bool = False
    is_expelled: bool = False
    expelled: tuple[str, ...] = ()
    contested: tuple[tuple[str, str], ...] = ()
    lacks_secret: bool = False


@dataclass(frozen=True, slots=True)
class HealthFacts:
    """The node's estimate of its own health.

    ``score`` is ``gossip.Swim.local_health``, where 0 is best. ``stalls`` counts how often the agent has stalled.
    """

    score: int
    stalls: int


@dataclass(frozen=True, slots=True)
class NetworkFacts:
    """The state of private networks on this host.

    ``obstacles`` lists the prerequisites that the host is missing. ``failure`` is the last error in setting them up.
    """

    obstacles: tuple[str, ...] = ()
    failure: str = ""


@dataclass(frozen=True, slots=True)
class PathFacts:
    """The result of an MTU probe through the WireGuard tunnel to a live peer, which listens on UDP ``port``.

    ``size_bytes`` is the largest packet that made the round trip, or 0 if none did. ``limit_bytes`` is the largest
    that Gary sends, if the route to the peer has a low MTU.
    """

    peer: str
    port: str
    size_bytes: int
    limit_bytes: int = 0


@dataclass(frozen=True, slots=True)
class TunnelFacts:
    """This host's tunnel port and MTU, with the probe result for each peer. ``failure`` says why no probe was sent."""

    port: int
    mtu: int
    paths: tuple[PathFacts, ...] = ()
    failure: str = ""


@dataclass(frozen=True, slots=True)
class RangeFacts:
    """The address ranges to check for conflicts between private networks and the host's routes.

    ``space`` is the ``network_range`` setting, ``used`` the ranges of the private networks on this host, and ``routes``
    the host's other routes. ``failure`` says why the routes could not be read.
    """

    space: IPv4Network
    used: tuple[IPv4Network, ...] = ()
    routes: tuple[IPv4Network, ...] = ()
    failure: str = ""


@dataclass(frozen=True, slots=True)
class LogFacts:
    """A container log on this host that its engine never rotates. ``size_bytes`` is None if it is unknown."""

    application: str
    service: str
    size_bytes: int | None


@dataclass(frozen=True, slots=True)
class HostFacts:
    """Everything that ``gary doctor`` knows about a host. A field is None if that fact is unknown."""

    socket: SocketFacts | None = None
    settings: tuple[str, ...] | None = None
    """The errors in the agent's settings."""
    host_problems: tuple[tuple[ProblemRow, str], ...] | None = None
    """The problems of all live hosts. Those of this host come with the text of their error."""
    failed_conditions: frozenset[Condition] = frozenset()
    """Those of this host."""
    applications: tuple[NamedVerdict, ...] = ()
    """Those that this node is a member of."""
    lost: tuple[LostRow, ...] = ()
    """The deployments that only down hosts store."""
    is_on_hold: bool = False
    disk: DiskFacts | None = None
    write_failure: str | None = None
    """The error of the last disk write, or empty if the write succeeded."""
    engines: tuple[EngineFacts, ...] | None = None
    lacking_features: tuple[tuple[Feature, str], ...] | None = None
    """Each with its cause. None if Docker does not answer."""
    unrotated_logs: tuple[LogFacts, ...] = ()
    version: str = ""
    protocol: int = 0
    unsupported_frames: int | None = None
    """The number of frames received with an unsupported protocol version."""
    peers: tuple[PeerFacts, ...] | None = None
    clocks: tuple[ClockFacts, ...] | None = None
    """None if there is no live peer to compare clocks with."""
    """How far the clock is behind the issue time of the node's certificate, if that isolates the node."""
    names: tuple[NameFacts, ...] = ()
    health: HealthFacts | None = None
    address: str = ""
    dials: tuple[DialFacts, ...] | None = None
    trust: TrustFacts | None = None
    network: NetworkFacts | None = None
    """None if private networks are disabled on this host."""
    tunnel: TunnelFacts | None = None
    ranges: RangeFacts | None = None
    failed_downloads: tuple[str, ...] = ()
    """The images and files that this host cannot download, each with the error."""
    transfer_ports: tuple[tuple[str, str], ...] = ()
    """The peers whose transfer port was probed, each with the error or an empty string."""
    backups: tuple[BackupFacts, ...] = ()
    """Covers only the deployments that this node is a member of."""
    replication: tuple[ReplicationFacts, ...] = ()
    """Covers only the deployments that this node is a member of."""
    drained: tuple[str, ...] = ()
    """The names of the nodes that an operator has drained."""
    capacities: tuple[CapacityFacts, ...] = ()
    accepting_host_access: tuple[str, ...] | None = None
    """The names of the live nodes that do not decline all host access."""
