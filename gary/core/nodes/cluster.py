"""This node's view of the cluster: which nodes are alive, since when the others are down, and each node's profile."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from enum import Enum, auto
from typing import Final

from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.placement import ignores_drain, is_suitable, supports, unmet_constraint
from gary.core.deployments.scheduling.zones import Zones
from gary.core.host.conditions import Conditions
from gary.core.host.engines import Engines
from gary.core.host.host_policy import Access
from gary.core.host.path_reports import NO_REPORT, PathReport
from gary.core.host.resources import AvailableResources
from gary.core.nodes.advertising import Advertising
from gary.core.nodes.node_profile import Profile
from gary.model.errors import CommandError, ErrorCode
from gary.model.host_faults import HostFault, Overload
from gary.model.identity import DeploymentId, NodeId
from gary.model.versions import UPGRADE_THAT_NODE, too_old
from gary.spec import Mode, Service, has_template
from gossip import Layered, RoundTrip, Status, Swim

VANISHED_TOGETHER_S = 15.0
ENTRIES_MAX = 64
"""The maximum number of ingress nodes. Each must be a member of the deployment, and a document allows 128 members."""
FORGOTTEN_MAX = 10_000
"""The maximum number of nodes whose downtime is still tracked after gossip has forgotten them."""
_FORECAST: Final = Overload.MEMORY_FALLING


class NodeChange(Enum):
    """A change in a peer's status that may affect deployments.

    ``CAME``: it joined, returned or restarted. ``WENT``: it is no longer alive. ``OFFERS``: its labels, runtimes or
    other features changed. ``CAPACITY``: only its free CPUs, memory or number of containers changed.
    """

    CAME = auto()
    WENT = auto()
    OFFERS = auto()
    CAPACITY = auto()
    NONE = auto()


class Cluster:
    """The known status of all nodes, including this one (``node``).

    ``alive`` maps every node that is considered alive to its boot epoch, in order of arrival. ``revision`` grows
    with every change other than of free capacity or suspicion, so that results derived from ``view`` can be cached.
    ``faults``, ``overloads`` and ``unreachable``: see ``ClusterView``. ``tell(kind, message, node, status)`` logs an
    event about a node, with its status if that has changed.
    """

    def __init__(
        self,
        node: NodeId,
        boot_epoch: int,
        swim: Swim,
        engines: Engines,
        advertising: Advertising,
        tell: Callable[[str, str, NodeId, str], None],
        stored_name: Callable[[NodeId], str],
        awaits_purge: Callable[[DeploymentId, NodeId], bool] = lambda deployment, node: False,
    ) -> None:
        self._awaits_purge = awaits_purge
        self.alive: Layered[NodeId, int] = Layered()
        self.alive[node] = boot_epoch
        self.revision = 0
        self.faults: Mapping[NodeId, tuple[HostFault, ...]] = {}
        self.overloads: Mapping[NodeId, tuple[Overload, ...]] = {}
        self.unreachable: Mapping[NodeId, tuple[NodeId, ...]] = {}
        self.paths: Mapping[NodeId, PathReport] = {}
        self.left: frozenset[NodeId] = frozenset()
        """The nodes that left the cluster deliberately."""
        self.unresponsive: set[NodeId] = set()
        """The nodes that gossip suspects or has declared dead."""
        self.status_changes = 0
        self.awaited: frozenset[NodeId] = frozenset()
        """The nodes whose agent is down but whose host is up, so that they may be back soon."""
        self.given_up: frozenset[NodeId] = frozenset()
        """The nodes whose agent did not restart within the grace period, and that are still down."""
        self.expelled: frozenset[NodeId] = frozenset()
        self.refused: dict[NodeId, str] = {}
        """The version of each node, up or down, whose last profile shows another data format.

        Such a node counts as alive, so its replicas are not replaced. It gets no work, and cannot learn of a change.
        """
        self.zones = Zones(node, self.room)
        self._node = node
        self._swim = swim
        self._engines = engines
        self._advertising = advertising
        self._log_event = tell
        self._stored_name = stored_name
        self._started_at = 0.0
        self._missing: dict[NodeId, float] = {}
        self._forgotten: dict[NodeId, float] = {}
        """When each node that gossip has forgotten went down. Deployments remember nodes for longer than gossip does.
        """
        self._silent: set[NodeId] = set()
        self._returned: set[NodeId] = set()
        """Nodes that restarted after their host was unreachable, and have not yet reported whether the host rebooted.
        """
        self._vanished: dict[NodeId, float] = {}
        self._known_before: frozenset[NodeId] = frozenset()
        """The peers known before this agent restarted. They count as having become unreachable together."""
        self._profiles: Layered[NodeId, Profile] = Layered()
        self._draining: frozenset[NodeId] = frozenset()
        self._vote_only: frozenset[NodeId] = frozenset()
        self._published_overloads: dict[NodeId, tuple[Overload, ...]] = {}
        self._unnamed: set[NodeId] = set()
        self._owners: dict[DeploymentId, set[NodeId]] = {}

    # Updates

    def start(self, known: Iterable[NodeId], expelled: Iterable[NodeId], now: float) -> None:
        """Initialize the cluster view when the agent starts.

        ``known``: the peers from before the restart, which count as down until they make contact. ``expelled``: the
        nodes that were permanently banned.
        """
        self._started_at = now
        for node in expelled:
            self.expel(node)
        self._missing = dict.fromkeys(known, now)
        self._known_before = frozenset(self._missing)

    def adopt(self, epochs: dict[NodeId, int], profiles: dict[NodeId, Profile]) -> None:
        """Mark all given nodes as alive with known profiles, for simulations that begin with a formed cluster.

        The arguments are shared and must not be modified.
        """
        self.revision += 1
        self.alive, self._profiles = Layered(epochs), Layered(profiles)
        self.zones.note_peers(profile.room for profile in profiles.values())

    def set_boot_epoch(self, boot_epoch: int) -> None:
        """Set this node's own boot epoch (the count of agent starts)."""
        self.revision += 1
        self.alive[self._node] = boot_epoch

    def update(self, node: NodeId, status: Status, boot_epoch: int, now: float) -> NodeChange:
        """Record a peer's status as reported by gossip, and return how it changed."""
        self.status_changes += 1
        if status in (Status.SUSPECT, Status.DEAD):
            self.unresponsive.add(node)
        else:
            self.unresponsive.discard(node)
        before = self.alive.get(node)
        if not status.live or before != boot_epoch:
            self.revision += 1
        if (status is Status.LEFT) is not (node in self.left):
            self.left ^= {node}
        if status is not Status.DEAD:
            self._clear_wait(node)
        if status in (Status.ALIVE, Status.SUSPECT):
            if node in self._silent and self._profile_epoch(node) < boot_epoch:
                self._returned.add(node)
            self._silent.discard(node)
            self._missing.pop(node, None)
            self._forgotten.pop(node, None)
            if before == boot_epoch:
                return NodeChange.NONE
            if before is None and node in self._vanished:
                self.zones.note_return(node, now)
            self.alive[node] = boot_epoch
            return NodeChange.CAME
        was_alive = self.alive.pop(node) is not None
        if was_alive:
            self._missing[node] = self._vanished[node] = now
        else:
            self._missing.setdefault(node, now)
        return NodeChange.WENT if was_alive else NodeChange.NONE

    def update_profile(self, node: NodeId, profile: Profile) -> NodeChange:
        """Store a peer's profile, and return how it changed."""
        before = self._profiles.get(node)
        if before is not None and before.apart_from_free == profile.apart_from_free and node not in self._returned:
            self._profiles[node] = profile  # The common case: a replica has started or stopped there.
            return NodeChange.NONE if before.free == profile.free else NodeChange.CAPACITY
        host_epoch = self.host_epoch(node)
        self._profiles[node] = profile
        self.zones.note_peers([profile.room])
        self.update_conditions(node, profile)
        if node in self._returned and self._profile_epoch(node) >= (self.alive.get(node) or 0):
            self._returned.discard(node)
        self._update_owners(node, () if before is None else before.keeps, profile.keeps)
        if profile.room.accepting is (node in self._draining):
            self._draining ^= {node}
        if profile.room.only_votes is not (node in self._vote_only):
            self._vote_only ^= {node}
        if before is None or (before.version, before.reads) != (profile.version, profile.reads):
            self._judge_format(node, profile)
        if node in self._unnamed:
            self._unnamed.discard(node)
            self._log_event("member", f"node {profile.name} is {Status.ALIVE.value}", node, Status.ALIVE.value)
        if before is None or before.features != profile.features or host_epoch != self.host_epoch(node):
            self.revision += 1
            return NodeChange.OFFERS
        return NodeChange.NONE if before.free == profile.free else NodeChange.CAPACITY

    def _judge_format(self, node: NodeId, profile: Profile) -> None:
        if profile.reads != self._advertising.format:
            self.refused[node] = profile.version
            cause = too_old(profile.name, profile.version)
            self._log_event("upgrade", f"refusing to work with a node: {cause}; {UPGRADE_THAT_NODE}", node, "")
        elif self.refused.pop(node, None) is not None:
            self._log_event(
                "upgrade", f"working with node {profile.name} again: it runs Gary {profile.version}", node, ""
            )

    def update_conditions(self, node: NodeId, report: Profile | Conditions | None) -> None:
        """Store what ``node`` reports about its host and its paths. Views share the mappings, so they are replaced."""
        paths = NO_REPORT if report is None else report.paths
        if paths != self.paths.get(node, NO_REPORT):
            self.paths = {each: found for each, found in {**self.paths, node: paths}.items() if found != NO_REPORT}
        self._update_overloads(node, () if report is None else report.overloads)
        faults, unreachable = ((), ()) if report is None else (report.faults, report.unreachable)
        if (faults, unreachable) != (self.faults.get(node, ()), self.unreachable.get(node, ())):
            self.revision += 1
            if report is not None:
                self._log_faults(node, faults, report.errors if isinstance(report, Conditions) else {})
            self.faults = {each: found for each, found in {**self.faults, node: faults}.items() if found}
            self.unreachable = {each: found for each, found in {**self.unreachable, node: unreachable}.items() if found}

    def _update_overloads(self, node: NodeId, published: tuple[Overload, ...]) -> None:
        if published == self._published_overloads.get(node, ()):
            return
        self._published_overloads.pop(node, None)
        self._published_overloads |= {node: published} if published else {}
        # A host without memory can be silent for seconds although its agent runs.
        self._swim.expect_delays(node, is_slow=Overload.OUT_OF_MEMORY in published or _FORECAST in published)
        overloads = tuple(each for each in published if each is not _FORECAST)
        if overloads != (before := self.overloads.get(node, ())):
            self.revision += 1
            self.overloads = {each: found for each, found in {**self.overloads, node: overloads}.items() if found}
            for new in (each for each in overloads if each not in before):
                message = f"node {self.display_name(node)}: {new.cause}; on that host, {new.fix}"
                self._log_event("condition", message, node, "")

    def _log_faults(self, node: NodeId, faults: Sequence[HostFault], errors: Mapping[HostFault, str]) -> None:
        name, before = self.display_name(node), self.faults.get(node, ())
        for fault in HostFault:
            if fault in faults and fault not in before:
                detail = f" ({errors[fault]})" if fault in errors else ""
                self._log_event("condition", f"node {name}: {fault.cause}{detail}; on that host, {fault.fix}", node, "")
            elif fault in before and fault not in faults:
                self._log_event("condition", f"node {name} has recovered from this fault: {fault.cause}", node, "")

    def _profile_epoch(self, node: NodeId) -> int:
        """Return the boot epoch (agent start count) in which ``node`` last published its profile, or 0."""
        publication = self._swim.publication(node)
        return 0 if publication is None else publication.version.epoch

    def _update_owners(self, node: NodeId, before: Sequence[DeploymentId], now: Sequence[DeploymentId]) -> None:
        if before == now:
            return
        for id in before:
            self._owners[id].discard(node)
            if not self._owners[id]:
                del self._owners[id]
        for id in now:
            self._owners.setdefault(id, set()).add(node)

    def wait_for(self, node: NodeId) -> None:
        """Mark ``node`` as expected back soon: its agent is down, but its host is up."""
        self.revision += 1
        self.awaited |= {node}

    def found_silent(self, node: NodeId) -> None:
        """Record that ``node`` is down and that its host is unreachable too."""
        self._silent.add(node)

    def give_up(self, node: NodeId, now: float) -> None:
        """Stop waiting for the agent of ``node`` to restart. Its replicas fail over as if it had just died."""
        self.revision += 1
        self.awaited -= {node}
        self.given_up |= {node}
        self._missing[node] = now

    def _clear_wait(self, node: NodeId) -> None:
        if node in self.awaited or node in self.given_up:
            self.awaited -= {node}
            self.given_up -= {node}

    def expel(self, node: NodeId) -> None:
        """Mark ``node`` as permanently banned from the cluster, so that no deployment waits for its replicas."""
        self.revision += 1
        self._clear_wait(node)
        self.expelled |= {node}
        self.left |= {node}

    def forget(self, node: NodeId) -> None:
        self.revision += 1
        self._clear_wait(node)
        since = self._missing.pop(node, None)
        if since is not None:
            self._forgotten[node] = since
            if len(self._forgotten) > FORGOTTEN_MAX:
                del self._forgotten[next(iter(self._forgotten))]
        self._silent.discard(node)
        self._returned.discard(node)
        self._vanished.pop(node, None)
        self.unresponsive.discard(node)
        self.zones.forget(node)
        self._known_before -= {node}
        profile = self._profiles.pop(node)
        self.update_conditions(node, None)
        self._update_owners(node, () if profile is None else profile.keeps, ())
        self._draining -= {node}
        self._vote_only -= {node}
        self.refused.pop(node, None)
        self.left -= {node} - self.expelled
        self._unnamed.discard(node)

    def log_status_change(self, node: NodeId, status: Status, before: Status | None) -> None:
        """Log an event when a node joins, dies or leaves. For a new node, the event waits until its name is known."""
        is_news = before is not status and status is not Status.SUSPECT
        if not is_news or (before is Status.SUSPECT and status is Status.ALIVE):
            return
        if status is Status.ALIVE and node not in self._profiles:
            self._unnamed.add(node)
            return
        self._unnamed.discard(node)
        self._log_event("member", f"node {self.display_name(node)} is {status.value}", node, status.value)

    # Queries

    @property
    def is_isolated(self) -> bool:
        return len(self.alive) == 1

    @property
    def has_accepting_peer(self) -> bool:
        """Whether any other live node may take new work."""
        excluded = self._draining | self._vote_only
        return any(node != self._node and node not in excluded for node in self.alive)

    @property
    def vote_only(self) -> frozenset[NodeId]:
        """The nodes, up or down, that run no replicas and keep no copies."""
        return self._vote_only | {self._node} if self._advertising.only_votes else self._vote_only

    def is_expecting_others(self, now: float, within_s: float) -> bool:
        """Whether this agent started less than ``within_s`` ago and has not yet reached any of its previous peers."""
        return self.is_isolated and bool(self._known_before) and self.is_starting(now, within_s)

    def is_starting(self, now: float, within_s: float) -> bool:
        """Whether this agent started less than ``within_s`` ago."""
        return now < self._started_at + within_s

    @property
    def is_well(self) -> bool:
        """Whether this node's failure detector sees no sign that the node itself is slow or cut off."""
        return self._swim.local_health == 0

    def round_trip(self, node: NodeId) -> RoundTrip | None:
        """Return the round-trip time to ``node`` as measured by probes, or None if there is no sample yet."""
        return self._swim.round_trip(node)

    def round_trip_s(self, nodes: Iterable[NodeId]) -> float:
        """Return the longest smoothed round-trip time to any of ``nodes``, or 0 if none has been measured."""
        return max((found.smoothed_s for found in map(self.round_trip, nodes) if found is not None), default=0.0)

    def last_heard(self, node: NodeId) -> float | None:
        return self._swim.last_heard(node)

    def is_silent(self, node: NodeId) -> bool:
        """Whether a probe from this node found the host of ``node`` unreachable, not only its agent."""
        return node in self._silent

    def host_epoch(self, node: NodeId) -> int:
        """Return the boot epoch of the node's first agent start since its host booted, or 0 if no reboot is known.

        A host that was unreachable counts as rebooted until its node reports otherwise. This costs nothing, because it
        received no traffic while it was unreachable.
        """
        if node == self._node:
            return self._advertising.host_epoch
        if node in self._returned:
            return self.alive.get(node) or 0
        profile = self._profiles.get(node)
        return 0 if profile is None else profile.host_epoch

    def knows(self, node: NodeId) -> bool:
        """Whether gossip has reported on ``node`` since this agent started, even if only that it is dead."""
        return self._swim.member(node) is not None

    def observers(self, node: NodeId) -> frozenset[NodeId]:
        """Return the nodes, possibly including this one, whose probes of the dead ``node`` are known to have failed."""
        evidence = self._swim.evidence(node)
        return frozenset() if evidence is None else frozenset(evidence.observers)

    def responsible(self, deployment: DeploymentId) -> tuple[NodeId, ...]:
        """Return the nodes that advertise being members of ``deployment``, sorted."""
        return self._swim.directory.responsible(deployment)

    def owners(self, deployment: DeploymentId) -> list[NodeId]:
        """Return the nodes, alive or not, that advertise leftover volumes of ``deployment`` without being members."""
        left = self.left - self.expelled
        owners = sorted(self._owners.get(deployment, ()))
        return [node for node in owners if node not in left and not self._awaits_purge(deployment, node)]

    def away(self) -> list[NodeId]:
        """Return the nodes that are down but may return, as far as gossip remembers them."""
        return sorted(self._missing.keys() - self.left - self.expelled)

    def missing_since(self, node: NodeId) -> float:
        """Return the time when ``node`` went down, or this agent's start time if the node was never seen."""
        return self._missing.get(node, self._forgotten.get(node, self._started_at))

    def died_at(self, node: NodeId) -> float:
        """Like ``missing_since``, but giving up the wait for the node's agent does not restart this time."""
        return self._vanished.get(node, self.missing_since(node))

    def saw_go_down(self, node: NodeId) -> bool:
        """Whether ``died_at`` is when ``node`` went down. Otherwise it was already down when this agent heard of it."""
        return node in self._vanished

    def vanished_with(self, node: NodeId) -> frozenset[NodeId]:
        """Return ``node`` and all nodes that went down at about the same time, even if they have since returned."""
        at = self._vanished.get(node)
        if at is None:
            return self._known_before - self.left | {node}
        times = ((other, since) for other, since in self._vanished.items() if other not in self.left)
        return frozenset(other for other, since in times if abs(since - at) <= VANISHED_TOGETHER_S)

    def profile(self, node: NodeId) -> Profile | None:
        return self._advertising.profile() if node == self._node else self._profiles.get(node)

    def reads(self, node: NodeId) -> int:
        """Return the data format of ``node``, or 0 if it has not published its profile."""
        if node == self._node:
            return self._advertising.format
        profile = self._profiles.get(node)
        return 0 if profile is None else profile.reads

    def is_compatible(self, node: NodeId) -> bool:
        """Whether ``node`` is known to have this node's data format."""
        return node == self._node or (node in self._profiles and node not in self.refused)

    def refusal(self, node: NodeId) -> CommandError | None:
        """Return the error for requests to and from ``node`` if it is refused. Callers handle it like an outage."""
        if node not in self.refused:
            return None
        return CommandError(
            ErrorCode.UNAVAILABLE, too_old(self.display_name(node), self.refused[node]), UPGRADE_THAT_NODE
        )

    def refused_members(self, state: State) -> dict[NodeId, str]:
        """Return the version of each refused member of a deployment that is up, or whose agent is awaited."""
        members = (node for node in sorted(self.refused) if node in state.holders)
        return {node: self.refused[node] for node in members if node in self.alive or node in self.awaited}

    def advertised(self, node: NodeId) -> AvailableResources | None:
        """Return the free resources that a peer last advertised, or None if they are unknown."""
        profile = self._profiles.get(node)
        return None if profile is None else profile.room

    def ca_key_holders(self, among: Iterable[NodeId] = ()) -> list[NodeId]:
        """Return the live peers that report holding the cluster's CA key, or being entitled to a new one, sorted.

        ``among``: the live nodes to consider, if not all.
        """
        others = ((node, self._profiles.get(node)) for node in sorted(among or self.alive) if node != self._node)
        return [node for node, profile in others if profile is not None and profile.vouches]

    def unreachable_ca_key_holders(self) -> list[NodeId]:
        """Return the nodes that may hold the cluster's CA key but are down or have not published their profile yet.

        A node may hold the key if it did when last seen, or if this agent has no profile of it. Nodes that left are
        excluded.
        """
        unheard = (node for node in self.alive if node != self._node and node not in self._profiles)
        away = [node for node in self._missing if node not in self.alive and node not in self.left]
        profiles = ((node, self._profiles.get(node)) for node in sorted([*unheard, *away]))
        return [node for node, profile in profiles if profile is None or profile.vouches]

    def display_name(self, node: NodeId) -> str:
        if node == self._node:
            return self._advertising.name
        profile = self._profiles.get(node)
        return self._stored_name(node) if profile is None else profile.name

    def address_error(self, node: NodeId) -> str:
        """Return the cause and the fix if ``node`` says that it cannot be dialled, or an empty string."""
        gone = HostFault.ADDRESS_GONE
        return f"{gone.cause}; there, {gone.fix}" if gone in self.faults.get(node, ()) else ""

    def view(self, state: State) -> ClusterView:
        """Return a snapshot of the cluster for the placement decisions of the deployment with this ``state``."""
        eligible = {
            service.name: self._eligible(service, state)
            for service in state.services.values()
            if service.mode is Mode.GLOBAL
        }
        draining = self._draining | {self._node} if self._advertising.is_draining else self._draining
        entries = {name: self._entries(service) for name, service in state.services.items() if service.entries}
        return ClusterView(
            self._node,
            self.alive,
            self.left,
            eligible,
            draining,
            frozenset(node for node in self.refused if node in self.alive),
            awaited=self.awaited,
            entries=entries,
            entries_of=self._entries,
            vote_only=self.vote_only,
            node_names=self._node_names(state),
            host_epoch=self.host_epoch,
            drained=frozenset(filter(self.is_drained, draining)),
            faults=self.faults,
            overloads=self.overloads,
            unreachable=self.unreachable,
            cannot_hold=self._cannot_hold,
            zones=self.zones,
            refused_members=self.refused_members(state) if self.refused else {},
        )

    def address_objection(self, node: NodeId, service: Service, address: str) -> str:
        """Return why the node's policy or subnets rule out that it holds ``address``; empty if they may allow it."""
        room = self.room(node)
        if room is None:
            return ""
        if room.policy.forbids_address(address):
            return f"the node declines {Access.ADDRESSES}"
        return "" if service.address_claim else room.abilities.lack_of_subnet([address]) or ""

    def _cannot_hold(self, node: NodeId, service: Service, address: str) -> str:
        taken = self.paths.get(node, NO_REPORT).taken_ports
        if any((port.protocol, port.host) in taken for port in service.ingress):
            return "one of its ingress ports is closed"
        return self.address_objection(node, service, address)

    def is_drained(self, node: NodeId) -> bool:
        """Whether an operator has drained ``node``, according to its last known profile."""
        if node == self._node:
            return self._advertising.is_drained and not self._advertising.is_leaving
        profile = self._profiles.get(node)
        return profile is not None and profile.is_drained

    def _node_names(self, state: State) -> dict[NodeId, str]:
        if not any(has_template(service) for spec in state.specs.values() for service in spec.services):
            return {}
        return {node: self.display_name(node) for node in (self._node, *state.members)}

    def _entries(self, service: Service) -> tuple[NodeId, ...]:
        """Return the live nodes that should, and can, accept ingress traffic on the published ports of ``service``."""
        found = []
        for node in sorted(self.alive):
            room, profile = self.room(node), self.profile(node)
            if room and profile and profile.tunnel_port and not unmet_constraint(service.entries, room):
                found.append(node)
        return tuple(found[:ENTRIES_MAX])

    def room(self, node: NodeId) -> AvailableResources | None:
        """Return the free resources of ``node``: current values for this node, or the advertised ones for a peer."""
        return self._advertising.room() if node == self._node else self.advertised(node)

    def _eligible(self, service: Service, state: State) -> tuple[NodeId, ...]:
        """Return the nodes that should run the global ``service``, sorted."""
        known = self._eligible_peers(service, state)
        return tuple(sorted((*known, self._node))) if self._is_eligible(self._node, service, state) else known

    def _eligible_peers(self, service: Service, state: State) -> tuple[NodeId, ...]:
        """A peer is judged once per state and profile, and the list is kept until the cluster changes."""
        revision, found, judged = state.eligible_peers.get((self._node, service.name), (-1, (), {}))
        if revision != self.revision:
            peers = sorted(node for node in self.alive if node != self._node)
            for node in peers:
                profile = self._profiles.get(node)
                if node not in judged or judged[node][0] is not profile:
                    judged[node] = profile, self._is_eligible(node, service, state)
            found = tuple(node for node in peers if judged[node][1])
            state.eligible_peers[self._node, service.name] = self.revision, found, judged
        return found

    def _is_eligible(self, node: NodeId, service: Service, state: State) -> bool:
        """Whether ``node`` should run the global ``service``. A node keeps its replica while its engine is down."""
        room = self.room(node)
        if room is None:
            return False
        kept = state.promise(node, f"{service.name}/{node}")
        is_running_there = kept is not None and kept.state is not PromiseState.WITHDRAWN
        if node in self.refused:
            return is_running_there
        if not room.accepting and not (is_running_there and ignores_drain(service) and self.is_drained(node)):
            return False
        if not is_suitable(service, room, is_running_there=is_running_there):
            return False
        has_engine = node != self._node or self._engines.runtime_for(service) is not None
        return (is_running_there and has_engine) or supports(service.runtime, room)
