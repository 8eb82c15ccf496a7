"""A simulated host. Its disk and container engine keep their state when its agent restarts."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from gary.core.agent import Agent
from gary.core.host.host_policy import VOTE_ONLY, Policy
from gary.core.io.data_requests import GroupNames
from gary.core.io.effects import Reply
from gary.model import formats
from gary.model.host_faults import HostFault
from gary.model.identity import NodeId
from gary.network.cluster_socket.base import Listing
from gary.network.memory import MemoryNetwork
from gary.runtime.base import Container, StartRequest
from gary.runtime.memory import MemoryEngine
from gary.spec.platforms import platform
from gary.storage.base import Write
from gary.storage.memory import MemoryStorage
from gossip import VERSIONS, VersionRange
from gossip.transport import Credentials
from simulations.content.fences import Fence
from simulations.content.files import Files
from simulations.content.host_content import HostContent
from simulations.content.host_data import HostData, replicated_keys
from simulations.content.past import PastFiles
from simulations.content.projects import Projects
from simulations.timing import Timing

WALL_S = 1_700_000_000.0
"""The Unix time at which virtual time starts."""
NO_CREDENTIALS = Credentials("", "", ())


@dataclass(eq=False)
class HungRequest:
    """An unanswered request to a hung container engine. ``go_on(is_awaited)`` runs it when the engine recovers."""

    go_on: Callable[[bool], None]
    is_awaited: bool = True


@dataclass(eq=False)
class Host:
    """A simulated host with its agent, disk, container engine, clock and injected faults.

    Identity:

    - ``life`` increases with each agent start or exit, and ``boots`` with each power loss.
    - ``machine`` increases when the host is replaced by an empty one.
    - ``release``: the released Gary version that runs from the next start; empty for the current version.
    - ``mark``: the host's name in the trace. ``credentials``: the certificates that its transport presents.

    Disk:

    - ``storage.failing`` makes writes fail, and ``backup`` is an old copy of the disk.
    - ``rollbacks``: its contents before and after each time that a fault restored an old copy.
    - ``unwritten``: pending writes, which complete by ``written_at``.
    - ``content_store``: images and blobs. ``files``: files that containers mount. ``data``: what they wrote.
    - ``past``: its usage samples and the logs of its removed containers.
    - ``journals``: the file of each journal.
    - ``volume_names``: the groups in the last ``KeepVolumeNames``.
    - ``lacks_btrfs``: the host cannot keep snapshots. ``fails_transfers``: other hosts cannot pull them.
    - ``free_disk_share``: how much of its disk is reported as free.
    - ``kept_state_until_s``: when its state from before an upgrade expires, if it has one.
    - ``is_joining``: the operator is trying to join it to the cluster.

    Container engine:

    - ``engine.go_down`` stops it. While ``engine_hangs``, requests wait in ``hanging``.
    - ``outside_writes``: the directories outside their mounts in which its containers keep changing files.
    - ``oom_victims``: whether the agent has made each container the first victim when memory runs out.
    - ``canary_error``: why the canary fails even while other containers start.
    - ``findings``: the error that each periodic check of the daemon would find now.
    - ``engine_error_chance``: the probability of a false response.
    - ``engine_down_since``: when the engine stopped responding, or None.
    - ``projects``: the containers and volumes that Docker Compose has created.
    - ``sees_processes``: whether the agent can still see the containers' processes meanwhile.

    Time:

    - ``wall_skew_s``: the error of the wall clock. ``drift`` makes the clock run fast or slow.
    - ``is_paused``: the agent is paused.
    - ``operator_pauses``: the ID and the start time of each container that an operator has paused.
    - ``late_s``: the maximum delay of each input. ``late_at``: when all inputs so far will have been handled.
    - ``timers``: the tokens of the active gossip timers. ``long_timers``: the very long timers and alarms.

    Network:

    - ``private_network``: the driver that connects its containers to those of other hosts, if any.
    - ``sockets``: the identity and the last listing of each cluster socket, by key. They outlive the agent.
    - ``public_key``: the node key for which that driver was made.
    - ``lacks_network``: the host does not support private networks.
    - ``has_clients``: its answer when a member asks whether a drained container is still in use.
    - ``fences``: the fences in its kernel, by ID.
    - ``lacking``: the IP addresses, devices and paths that it says it does not have, when asked for a service's needs.
    - ``subnets``: those in which it can hold a floating address. ``floating``: when each one expires, on its clock.
    """

    name: str
    address: str
    engine: MemoryEngine
    storage: MemoryStorage
    timing: Timing
    # Fields that every input reads are adjacent, because CPU cache use matters with thousands of hosts.
    agent: Agent | None = None
    life: int = 0
    is_paused: bool = False
    operator_pauses: set[tuple[str, float]] = field(default_factory=set)
    late_s: float = 0.0
    late_at: float = 0.0
    wall_skew_s: float = 0.0
    clock_rate: float = 1.0
    clock_ahead_s: float = 0.0
    timers: set[int] = field(default_factory=set)
    mark: bytes = field(init=False, repr=False)
    labels: Mapping[str, str] = field(default_factory=dict)
    version: str = "simulated"
    format: int = formats.READS
    speaks: VersionRange = VERSIONS
    containers_max: int = 100
    vouches: bool = True
    policy: Policy = field(default_factory=Policy)
    machine: int = 0
    boots: int = 0
    credentials: Credentials = NO_CREDENTIALS
    backup: MemoryStorage | None = None
    rollbacks: list[tuple[MemoryStorage, MemoryStorage]] = field(default_factory=list)
    engine_hangs: bool = False
    has_clients: bool = True
    canary_error: str = ""
    oom_victims: dict[str, bool] = field(default_factory=dict)
    outside_writes: tuple[str, ...] = ()
    findings: dict[HostFault, str] = field(default_factory=dict)
    engine_error_chance: float = 0.0
    overdue: list[Callable[[], None]] = field(default_factory=list)
    long_timers: list[tuple[float, Callable[[], None]]] = field(default_factory=list)
    waiting: list[Callable[[], None]] = field(default_factory=list)
    look_at: float | None = None
    engine_down_since: float | None = None
    sees_processes: bool = True
    written_at: float = 0.0
    unwritten: list[Sequence[Write]] = field(default_factory=list)
    hanging: list[HungRequest] = field(default_factory=list)
    replies: dict[int, list[Reply]] = field(default_factory=dict)
    private_network: MemoryNetwork | None = None
    sockets: dict[str, tuple[str, Listing | None]] = field(default_factory=dict)
    sockets_created: int = 0
    public_key: bytes = b""
    lacks_network: bool = False
    content_store: HostContent = field(default_factory=HostContent)
    files: Files = field(default_factory=Files)
    data: HostData = field(default_factory=HostData)
    past: PastFiles = field(default_factory=PastFiles)
    journals: dict[str, bytes] = field(default_factory=dict)
    volume_names: tuple[GroupNames, ...] = ()
    lacks_btrfs: bool = False
    kept_state_until_s: float | None = None
    free_disk_share: float = 0.5
    fails_transfers: bool = False
    is_joining: bool = False
    fences: dict[str, Fence] = field(default_factory=dict)
    subnets: tuple[str, ...] = ()
    floating: dict[str, float] = field(default_factory=dict)
    lacking: set[str] = field(default_factory=set)
    projects: Projects = field(default_factory=Projects)

    def __post_init__(self) -> None:
        self.mark = self.name.encode()

    @property
    def only_votes(self) -> bool:
        return self.policy is VOTE_ONLY

    @property
    def wall_offset_s(self) -> float:
        """Return the offset to add to the host's own time to get Unix time."""
        return WALL_S + self.wall_skew_s

    @property
    def platform(self) -> str:
        """Return the host's platform in image notation, such as ``linux/amd64``."""
        return platform(self.engine.architecture)

    @property
    def has_fault(self) -> bool:
        """Whether its agent, its engine or its disk cannot do its work in the usual time."""
        has_bad_engine = self.engine.is_down or self.engine_hangs or self.timing.engine_late_s
        return bool(has_bad_engine or self.is_paused or self.late_s or self.storage.failing)

    def is_paused_by_operator(self, container: Container) -> bool:
        return container.is_paused and (container.id, container.started_at_s) in self.operator_pauses

    def local_s(self, now: float) -> float:
        """Convert virtual time to the host's monotonic clock, which may run fast or slow."""
        return now * self.clock_rate + self.clock_ahead_s

    def drift(self, rate: float, now: float) -> None:
        """Make the host's clock advance ``rate`` seconds per virtual second, starting at ``now``."""
        self.clock_ahead_s = self.local_s(now) - now * rate
        self.clock_rate = rate

    def serve_sockets(self, listings: Mapping[str, Listing | None]) -> dict[str, str]:
        """Answer ``ServeSockets``."""
        before, self.sockets = self.sockets, {}
        for key, listing in listings.items():
            self.sockets_created += key not in before
            identity, last = before.get(key, (str(self.sockets_created), None))
            self.sockets[key] = identity, listing or last
        return {key: identity for key, (identity, _) in self.sockets.items()}

    def imprints_for(self, request: StartRequest | None, path: str) -> dict[str, str]:
        """Return the content hashes among which a container of ``request`` finds ``path``.

        A replicated path that only the host has is imported first, as in ``LiveHost.redirected``.
        """
        live = self.data.live(request.replicated.store) if request and request.replicated else None
        if request is None or live is None or path not in replicated_keys(request):
            return self.files.own
        if path in self.files.own and path not in live.imprints:
            live.imprints[path] = self.files.own.pop(path)
        return live.imprints

    def fenced_from_s(self, container_id: str) -> float:
        """Return the virtual time from which a fence drops the container's traffic, unless something changes.

        A container without a network can be reached only through the others of its group.
        """
        request = self.data.requests[container_id]
        mode, _, owner = request.service.network_mode.partition(":")
        if owner in self.data.requests:
            return self.fenced_from_s(owner)
        if mode == "none" and request.replicated and (own := self.fences.get(request.replicated.store.group)):
            return (own.ends_s - self.clock_ahead_s) / self.clock_rate
        addresses = {attachment.address for attachment in request.attachments}
        ends = {address: fence.ends_s for fence in self.fences.values() for address in fence.addresses}
        end_s = max((ends.get(address, math.inf) for address in addresses), default=math.inf)
        return (end_s - self.clock_ahead_s) / self.clock_rate

    @property
    def node(self) -> NodeId:
        assert self.agent is not None
        return self.agent.node
