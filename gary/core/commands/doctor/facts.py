"""The facts about a host that ``gary doctor`` checks."""

from __future__ import annotations

from dataclasses import dataclass
from ipaddress import IPv4Network

from gary.core.engines import EngineFacts
from gary.core.io_requests import DiskFacts


@dataclass(frozen=True, slots=True)
class SocketFacts:
    """Whether an agent answers there; ``what``: who, or what happened instead."""

    answers: bool
    what: str
    remedy: str = ""


@dataclass(frozen=True, slots=True)
class PeerFacts:
    """Another node. ``away_s``: for how long it has not been alive; None: it is. ``lost_at``: where it was last seen,
    if nothing has been heard of it since.
    """

    name: str
    version: str
    protocol: int
    away_s: float | None = None
    lost_at: str = ""


@dataclass(frozen=True, slots=True)
class HeldSlot:
    """A slot, as ``APP/SERVICE/INDEX``, that does not run because the ``hosts`` with its data are away."""

    slot: str
    hosts: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class NameFacts:
    """What a live node, this one or another, calls itself."""

    name: str
    node: str
    address: str


@dataclass(frozen=True, slots=True)
class ClockFacts:
    """By how much the clock of ``peer`` is ahead of this host's; ``error_s``: how much of that may be the way there."""

    peer: str
    ahead_s: float
    error_s: float


@dataclass(frozen=True, slots=True)
class DialFacts:
    """What became of the connections that ``peer`` made to this node's address; ``failures``: one for each port."""

    peer: str
    failures: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class TrustFacts:
    """How the node stands in its cluster. ``age_s``: of its certificate, which is good for ``lasts_s``. ``is_present``:
    it is of the cluster's present root. ``others_until_s``: for how long other roots are trusted still. ``is_refused``:
    no peer trusts it. ``contested``: pairs of names that have expelled each other. ``lacks_secret``: it ought to vouch
    for the cluster, and its disk has lost what that takes.
    """

    age_s: float
    lasts_s: float
    is_present: bool
    vouches: bool
    others_until_s: tuple[float, ...] = ()
    is_refused: bool = False
    is_expelled: bool = False
    expelled: tuple[str, ...] = ()
    contested: tuple[tuple[str, str], ...] = ()
    lacks_secret: bool = False


@dataclass(frozen=True, slots=True)
class UpgradeFacts:
    """``has_ended``: no node goes back to an older Gary. ``older``: nodes that have one; ``is_older``: so does this."""

    has_ended: bool
    older: tuple[str, ...] = ()
    is_older: bool = False


@dataclass(frozen=True, slots=True)
class HealthFacts:
    """How well the node finds itself (``gossip.Swim.local_health``, 0 is well), and how often it stood still."""

    score: int
    stalls: int


@dataclass(frozen=True, slots=True)
class NetworkFacts:
    """``obstacles``: what the host lacks to have private networks. ``failure``: why they are not as they should be."""

    obstacles: tuple[str, ...] = ()
    failure: str = ""


@dataclass(frozen=True, slots=True)
class PathFacts:
    """The largest packet that got to a live ``peer``, whose tunnel ends at ``port``, and back; 0: none did."""

    peer: str
    port: str
    size_bytes: int


@dataclass(frozen=True, slots=True)
class TunnelFacts:
    """``port`` and ``mtu``: this host's settings. ``failure``: why no path could be tried."""

    port: int
    mtu: int
    paths: tuple[PathFacts, ...] = ()
    failure: str = ""


@dataclass(frozen=True, slots=True)
class RangeFacts:
    """``space``: the setting. ``used``: the ranges of the networks here. ``routes``: what the host has otherwise.
    ``failure``: why those cannot be seen.
    """

    space: IPv4Network
    used: tuple[IPv4Network, ...] = ()
    routes: tuple[IPv4Network, ...] = ()
    failure: str = ""


@dataclass(frozen=True, slots=True)
class HostFacts:
    """All that is known of a host. None: this fact is not known."""

    socket: SocketFacts | None = None
    settings: tuple[str, ...] | None = None
    """What is wrong with them."""
    disk: DiskFacts | None = None
    write_failure: str | None = None
    """Why the last write failed; empty: it did not."""
    engines: tuple[EngineFacts, ...] | None = None
    version: str = ""
    protocol: int = 0
    unspoken: int | None = None
    """Frames of a protocol that this node does not speak."""
    peers: tuple[PeerFacts, ...] | None = None
    clocks: tuple[ClockFacts, ...] | None = None
    """None: there is nobody to compare with."""
    clock_behind_s: float = 0.0
    """By how much the clock is before the making of the node's certificate, if that keeps the node alone."""
    names: tuple[NameFacts, ...] = ()
    health: HealthFacts | None = None
    address: str = ""
    dials: tuple[DialFacts, ...] | None = None
    trust: TrustFacts | None = None
    upgrade: UpgradeFacts | None = None
    network: NetworkFacts | None = None
    """None: the host is not to have any."""
    tunnel: TunnelFacts | None = None
    ranges: RangeFacts | None = None
    lacks: tuple[str, ...] = ()
    """The images and files that this host fails to get, each with the reason."""
    couriers: tuple[tuple[str, str], ...] = ()
    """The peers whose port for content was tried, each with why that failed, if it did."""
    held: tuple[HeldSlot, ...] = ()
    """Only of the deployments that this node is a member of."""
