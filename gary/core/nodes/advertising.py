"""Compute this node's free capacity, and publish it to the cluster with the list of the node's deployments."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Network

from gary.core.access.trust.state import TrustState
from gary.core.clock import Clock, DelayedCall
from gary.core.deployments.documents.document_compaction import CHANGES_PER_EPOCH
from gary.core.deployments.networks.addresses import SPACE
from gary.core.deployments.scheduling.placement import objection, requirement, supports
from gary.core.host.capabilities import Capabilities, capabilities_of
from gary.core.host.conditions import Conditions
from gary.core.host.engines import Engines
from gary.core.host.host_policy import SERVICES, Policy
from gary.core.host.memory_room import MemoryRoom, MemorySample
from gary.core.host.resources import AvailableResources
from gary.core.nodes.node_profile import Profile, encode_profile
from gary.core.nodes.reservations import HeldDeployment, Reservations
from gary.core.volumes.retained_data import RetainedData
from gary.model import formats
from gary.model.identity import DeploymentId, NodeId
from gary.runtime.base import Capacity
from gary.spec import Service
from gossip import VERSIONS, Advertisement, VersionRange

ADVERTISE_S = 1.0
"""Changes within this interval are published together."""
LARGE_CLUSTER = 100
RESERVATIONS_WAIT_S = 0.1
"""How long a node of a large cluster waits for the reservations of a new deployment before it advertises both."""
DRAIN_POLL_S_MAX = 2.0
"""If ``gary drain`` has not asked for the progress for this long, it has ended."""
KEEPS_MAX = 500
"""The maximum number of removed deployments whose leftover volumes a node advertises. The list takes 8 KB."""


@dataclass(frozen=True, slots=True)
class Settings:
    """The operator's configuration of this node.

    - ``vouches``: the node may hold the cluster's CA key.
    - ``speaks``: the supported versions of the protocol between nodes.
    - ``names_runtimes``: the runtimes were configured explicitly, so each one is expected to work.
    - ``tunnel_port``: see ``Profile``.
    - ``network_mtu``: the MTU of private networks.
    - ``network_obstacles``: the reasons why private networks are enabled but cannot work on this host.
    - ``network_range``: the address pool for private networks.
    - ``emulates``, ``has_gpus``: see ``capabilities_of``.
    - ``content_port``: the port for image and file transfers; 0 picks a free one.
    - ``subnets``: see ``Capabilities``. These are the ones at the start; ``Advertising.set_subnets`` changes them.
    """

    name: str
    labels: Mapping[str, str]
    containers_max: int = 100
    version: str = ""
    changes_per_epoch: int = CHANGES_PER_EPOCH
    vouches: bool = True
    speaks: VersionRange = VERSIONS
    names_runtimes: bool = True
    tunnel_port: int = 0
    network_mtu: int = 1420
    network_obstacles: tuple[str, ...] = ()
    network_range: IPv4Network = SPACE
    policy: Policy = field(default_factory=Policy)
    emulates: tuple[str, ...] = ()
    has_gpus: bool | None = None
    content_port: int = 0
    subnets: tuple[str, ...] = ()
    format: int = formats.READS
    """The data format that the node claims. Only simulations choose another one."""


class Advertising:
    """The publisher of this node's advertisement: its profile and the ids of its deployments.

    ``key`` is the node's public key. ``deployments`` is a live view of the node's deployments. ``publish`` sends an
    advertisement to the cluster. ``host_epoch``: see ``Boot``. ``has_unmoved()``: see ``has_unmoved_replicas``.

    The node has three reasons to drain: an operator has drained it (``is_drained``), its host is shutting down, or it
    is leaving the cluster. Call ``Node.announce_offers`` after changing one.
    """

    def __init__(
        self,
        node: NodeId,
        key: bytes,
        standing: TrustState,
        settings: Settings,
        engines: Engines,
        deployments: Mapping[DeploymentId, HeldDeployment],
        publish: Callable[[Advertisement], None],
        clock: Clock,
        retained_data: RetainedData,
        conditions: Conditions,
        host_epoch: int = 0,
        has_unmoved: Callable[[], bool] = bool,
    ) -> None:
        self.name = settings.name
        self.only_votes = SERVICES in settings.policy.declines
        self.conditions = conditions
        self.host_epoch = host_epoch
        self.is_drained = False
        self.is_shutting_down = False
        self.shutdown_epoch = 0
        """The epoch of the last agent before this one that has seen the host shut down."""
        self.is_leaving = False
        self.reservations = Reservations(deployments)
        self.memory_sample: MemorySample | None = None
        self._published_memory: MemoryRoom | None = None
        self._clock = clock
        self._has_unmoved = has_unmoved
        self._drain_timer = 0
        self._retained_data = retained_data
        self._node = node
        self._key = key
        self._standing = standing
        self._settings = settings
        self._engines = engines
        self._deployments = deployments
        self._publish = publish
        self._published: Advertisement | None = None
        self._next_publication = DelayedCall(clock, ADVERTISE_S, self.publish)
        self._with_reservations = DelayedCall(clock, RESERVATIONS_WAIT_S, self.publish)
        self._engine: Capacity | None = None
        self._known_capabilities = Capabilities(subnets=settings.subnets)
        self._objection: tuple[object, str] = None, ""

    @property
    def is_draining(self) -> bool:
        """Whether this node takes no new work, and hands over its stateless replicas."""
        return self.is_drained or self.is_shutting_down or self.is_leaving

    def drain_polled(self) -> None:
        """Note that a command still waits for the drain, which therefore has not failed."""
        self._clock.forget(self._drain_timer)
        self._drain_timer = self._clock.after(DRAIN_POLL_S_MAX, self._drain_command_ended)
        self.publish()

    def _drain_command_ended(self, now: float) -> None:
        self._drain_timer = 0
        self.publish()

    def _has_drain_failed(self) -> bool:
        is_planned = self._drain_timer or self.is_shutting_down or self.is_leaving
        return self.is_drained and not is_planned and self._has_unmoved()

    def room(self) -> AvailableResources:
        """Return this node's free CPUs, memory and container count, with its labels and the ports in use."""
        answering = self._engines.answering()
        cpus, memory = self._engines.capacity(answering)
        reserved = self.reservations.total()
        return AvailableResources(
            node=self._node,
            name=self._settings.name,
            labels=self._settings.labels,
            runtimes=tuple(answering),
            free_cpus=cpus - reserved.cpus,
            free_memory_bytes=memory - reserved.memory_bytes,
            free_containers=self._settings.containers_max - reserved.containers,
            ports=reserved.ports | {(port, "udp")} if (port := self._settings.tunnel_port) else reserved.ports,
            accepting=not self.is_draining,
            abilities=self.abilities(),
            policy=self._settings.policy,
            memory=self._memory(),
        )

    def _memory(self) -> MemoryRoom | None:
        if (sample := self.memory_sample) is None:
            return None
        measured = MemoryRoom(sample.total_bytes, sample.available_bytes, 0, sample.free_swap_bytes)
        return measured.after(self.reservations.total().arriving)

    def has_memory_changed(self) -> bool:
        """Whether the host's free memory is far enough from the published figure to replace it."""
        published, memory = self._published_memory, self._memory()
        return not published.is_close_to(memory) if published and memory else published != memory

    def objection(self, service: Service) -> str:
        """Return why this node cannot run ``service`` regardless of free capacity, or an empty string if it can."""
        runtimes, abilities, policy = tuple(self._engines.answering()), self.abilities(), self._settings.policy
        if (service, runtimes, abilities) != self._objection[0]:  # Each replica of a service asks several times.
            needed = requirement(service)
            room = AvailableResources(self._node, runtimes=runtimes, abilities=abilities, policy=policy)
            # The engine's capabilities are unknown until it responds.
            reason = objection(needed, room) if supports(needed.runtime, room) else policy.objection(needed.use)
            self._objection = (service, runtimes, abilities), reason or ""
        return self._objection[1]

    def forget(self, deployment: DeploymentId) -> None:
        """Drop what was derived from a deployment that has left this node. The last service may have its secrets."""
        self.reservations.invalidate(deployment)
        self._objection = None, ""

    def abilities(self) -> Capabilities:
        engine = self._engines.main_engine()
        if engine is not self._engine:
            self._engine = engine
            found = capabilities_of(engine, self._settings.emulates, self._settings.has_gpus)
            self._known_capabilities = replace(found, subnets=self._known_capabilities.subnets)
        return self._known_capabilities

    def set_subnets(self, subnets: tuple[str, ...]) -> None:
        self._known_capabilities = replace(self._known_capabilities, subnets=subnets)

    @property
    def format(self) -> int:
        return self._settings.format

    def profile(self) -> Profile:
        room = self.room()
        if room.memory is not None and not self.has_memory_changed():
            room = replace(room, memory=self._published_memory)
        cpus, memory = self._engines.capacity(self._engines.names)
        return Profile(
            name=self._settings.name,
            key=self._key,
            room=room,
            cpus=cpus,
            memory_bytes=memory,
            containers=self._settings.containers_max - room.free_containers,
            containers_max=self._settings.containers_max,
            version=self._settings.version,
            vouches=not self._standing.lacks_secret,
            reads=self._settings.format,
            keeps=self._retained_data.deployments[:KEEPS_MAX],
            tunnel_port=self._settings.tunnel_port,
            host_epoch=self.host_epoch,
            is_drained=self.is_drained and not self.is_leaving,
            faults=self.conditions.faults,
            overloads=self.conditions.overloads,
            unreachable=self.conditions.unreachable,
            paths=self.conditions.paths,
            has_drain_failed=self._has_drain_failed(),
            drills=tuple(sorted(id for id, each in self._deployments.items() if each.state.drill)),
        )

    def publish_soon(self) -> None:
        self._next_publication.schedule()

    def publish_new_deployment(self, cluster_size: int) -> None:
        """Every node handles each advertisement, so a large cluster gets one for a new deployment instead of two."""
        if cluster_size < LARGE_CLUSTER:
            self.publish()
        else:
            self._with_reservations.schedule()

    def publish(self) -> None:
        """Publish this node's advertisement to the cluster if it has changed."""
        profile = self.profile()
        self._published_memory = profile.room.memory
        advertisement = Advertisement(tuple(sorted(self._deployments)), encode_profile(profile))
        if advertisement != self._published:
            self._published = advertisement
            self._publish(advertisement)

    def publish_again(self) -> None:
        """Publish this node's advertisement even if it is unchanged, for a cluster that the node has just joined."""
        self._published = None
        self.publish()
