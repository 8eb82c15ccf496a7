"""The data model of a scenario: hosts, deployments, faults and expected results.

Each class is a table in a scenario file, and its fields are the table's keys. Unit suffixes are dropped:
``memory_bytes`` is written as ``memory``, with the unit in the value (see ``reader``).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from gary.spec import Spec
from gossip import VERSIONS
from simulations.content.image_builder import DeclaredImage
from simulations.faults.base import Fault
from simulations.units import Bytes, BytesPerSecond, Seconds, Share, Span


@dataclass(frozen=True, slots=True)
class Hosts:
    """A group of ``count`` identical hosts.

    - ``zone``: if empty, the hosts are spread over all zones. Within a zone they are spread over its racks.
    - ``joins_s``: when they start joining, all within ``within_s``. None means they are members from the start.
    - ``version``: the version of Gary that they report.
    - ``speaks``: the highest node-to-node protocol version that they support.
    - ``vouch``: whether they may hold the cluster's CA key. ``btrfs``: whether they can keep snapshots.
    - ``clients``: whether their clients keep using a replica that is about to stop, for the whole drain time.
    """

    count: int = 1
    zone: str = ""
    cpus: float = 4.0
    memory_bytes: Bytes = 8_000_000_000
    containers: int = 100
    labels: Mapping[str, str] = field(default_factory=dict)
    joins_s: Seconds | None = None
    within_s: Seconds = 0.0
    version: str = "simulated"
    speaks: int = VERSIONS.highest
    vouch: bool = True
    btrfs: bool = True
    clients: bool = True
    architecture: str = "x86_64"


@dataclass(frozen=True, slots=True)
class LinkSettings:
    """The properties of a network link in a scenario (see ``simulations.network.Link``).

    ``delay_s`` is the range of the uniformly distributed latency. With probability ``tails``, a frame is delayed
    further, by ``tail_s`` on average. ``loss`` is the probability that a frame is dropped, and ``stalls`` that of a
    retransmission, which also delays later frames.
    """

    delay_s: Span = (0.0002, 0.001)
    tails: Share = 0.0
    tail_s: Seconds = 0.01
    loss: Share = 0.0
    stalls: Share = 0.0


@dataclass(frozen=True, slots=True)
class ZoneLink:
    """The network link ``way`` between two particular ``zones``, in both directions."""

    zones: tuple[str, ...] = ()
    way: LinkSettings = LinkSettings()


_IN_RACK = LinkSettings(delay_s=(0.0001, 0.0003))
_IN_ZONE = LinkSettings(delay_s=(0.0002, 0.0006))
_FAR = LinkSettings(delay_s=(0.0005, 0.0015))


@dataclass(frozen=True, slots=True)
class Topology:
    """The zones and racks of a scenario, and the network links between them.

    Each zone has ``racks`` racks. ``in_rack`` is the link within a rack, ``in_zone`` between racks, and ``far`` between
    zones, unless ``between`` overrides it. ``handshake_s`` is the CPU time for a new connection at both ends.
    ``uplink_bytes_per_s`` is each host's upload bandwidth; 0 means unlimited.
    """

    zones: tuple[str, ...] = ("z0", "z1", "z2")
    racks: int = 2
    in_rack: LinkSettings = _IN_RACK
    in_zone: LinkSettings = _IN_ZONE
    far: LinkSettings = _FAR
    between: tuple[ZoneLink, ...] = ()
    handshake_s: Seconds = 0.005
    uplink_bytes_per_s: BytesPerSecond = 0.0


@dataclass(frozen=True, slots=True)
class Engines:
    """The time that container engines need to pull a missing image, and to start and stop a container."""

    pull_s: Span = (0.5, 3.0)
    start_s: Span = (0.1, 0.4)
    stop_s: Span = (0.05, 0.2)


@dataclass(frozen=True, slots=True)
class Disks:
    """Disk latency: a write takes ``write_s``, and with probability ``stalls`` it takes ``stall_s`` longer.

    ``changed_bytes``: the difference between two successive snapshots of replicated data.
    """

    write_s: Span = (0.001, 0.004)
    stalls: Share = 0.0
    stall_s: Seconds = 0.5
    changed_bytes: Bytes = 100_000


@dataclass(frozen=True, slots=True)
class Deployments:
    """A group of ``count`` deployments, each with ``replicas`` containers or defined by the ``compose`` file.

    - ``name``: gets a numeric suffix if there are several deployments.
    - ``volume``: the volume name or directory to which each container writes; empty for none.
    - ``anonymous_volume``: each container writes to an anonymous volume, unless ``volume`` is set.
    - ``readers``: the number of containers of a second service that mounts the volume read-only.
    - ``replicate``: if set, the data is replicated, with this value of ``partition``.
    - ``networks``: the number of private networks, each with one extra service that is only in that network. With 0,
      containers use the default network, if any deployment has networks.
    - ``frontends``: the number of containers of a stateless service that has an ingress port and calls the others.
    - ``address``: one of ``ADDRESS_KINDS`` gives a floating address to the frontends, or else to the services with
      ``replicas`` and ``readers``.
    - ``files``: whether containers mount secrets, a config and an uploaded directory.
    - ``at_s``: when they are deployed, each through a random host, all within ``within_s``.
    """

    name: str = "app"
    count: int = 1
    replicas: int = 3
    image: str = "registry.example/app:1"
    volume: str = ""
    anonymous_volume: bool = False
    readers: int = 0
    networks: int = 0
    files: bool = False
    compose: Spec | None = None
    at_s: Seconds = 0.0
    within_s: Seconds = 0.0
    replicate: str = ""
    frontends: int = 0
    address: str = ""

    @property
    def title(self) -> str:
        """Return the deployment's name, which is the name prefix if the group has several deployments."""
        return self.compose.name if self.compose else self.name


@dataclass(frozen=True, slots=True)
class HostSelector:
    """Selects the hosts that match all given conditions, or a random ``count`` or ``share`` of them."""

    zone: str = ""
    rack: str = ""
    hosts: tuple[str, ...] = ()
    holding: str = ""
    count: int = 0
    share: Share = 0.0
    running: str = ""


@dataclass(frozen=True, slots=True)
class PlannedFault:
    """A scheduled fault that starts at ``at_s`` and lasts ``lasts_s`` (None: until all faults are ended).

    It is injected ``times`` times, at intervals of ``every_s``.
    """

    fault: Fault
    where: HostSelector = HostSelector()
    at_s: Seconds = 0.0
    lasts_s: Seconds | None = None
    times: int = 1
    every_s: Seconds = 0.0


@dataclass(frozen=True, slots=True)
class RandomFaults:
    """The settings for random faults, which are injected from ``from_s`` for a period of ``for_s``.

    ``pause_s`` is the time between two faults, and ``lasts_s`` the duration of each. ``kinds`` gives the relative
    frequency of each kind; if it is empty, the weights in ``faults.catalogue`` apply. ``hosts``: the most hosts
    that one fault affects, or 0 for the limit of its kind and of a large cluster (see ``fault_schedule``).
    """

    for_s: Seconds = 0.0
    from_s: Seconds = 0.0
    pause_s: Span = (0.5, 5.0)
    lasts_s: Span = (2.0, 30.0)
    kinds: Mapping[str, int] = field(default_factory=dict)
    hosts: int = 0


@dataclass(frozen=True, slots=True)
class Expect:
    """A scenario's own pass criteria, in addition to the checks of every run.

    - ``whole_within_s``: the time within which the cluster must converge after the last fault.
    - ``kept``: the share of slots that must be running at all times, once they have started.
    - ``recovery_s``: the longest time that a slot may be without a running container.
    - ``sent_bytes_per_s``: the traffic limit per agent, averaged over all agents and the whole run.
    - ``served``: whether to send requests to the ingress ports (see ``checkers.requests``).
    """

    whole_within_s: Seconds = 120.0
    kept: Share = 0.0
    recovery_s: Seconds | None = None
    sent_bytes_per_s: BytesPerSecond | None = None
    served: bool = False


@dataclass(frozen=True, slots=True)
class Scenario:
    """A complete description of a simulation run.

    - ``name``: defaults to the file name.
    - ``for_s``: how long faults are injected. The cluster must then converge within ``expect.whole_within_s``.
    - ``forming``: ``at once`` starts with an established cluster; ``by tokens`` runs the full join protocol.
    - ``profile``: the gossip timing profile.
    - ``epoch_changes``: the number of changes after which a document is compacted.
    """

    name: str = ""
    about: str = ""
    for_s: Seconds = 60.0
    seed: int = 1
    forming: str = "at once"
    profile: str = "lan"
    epoch_changes: int = 1000
    hosts: tuple[Hosts, ...] = (Hosts(20),)
    topology: Topology = Topology()
    engines: Engines = Engines()
    disks: Disks = Disks()
    deployments: tuple[Deployments, ...] = (Deployments(),)
    faults: tuple[PlannedFault, ...] = ()
    chance: RandomFaults = RandomFaults()
    expect: Expect = Expect()
    images: tuple[DeclaredImage, ...] = ()

    @property
    def nodes(self) -> int:
        return sum(hosts.count for hosts in self.hosts)
