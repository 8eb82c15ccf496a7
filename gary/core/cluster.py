"""The cluster as this node sees it: who is alive, since when others are not, and what each says of itself."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from enum import Enum, auto

from gary import formats
from gary.core.advertisements import Profile
from gary.core.advertising import Advertising
from gary.core.deployments.cluster_view import ClusterView
from gary.core.deployments.placement import AvailableResources, suits, supports, unmet_constraint
from gary.core.deployments.state import PromiseState, State
from gary.core.engines import Engines
from gary.identity import DeploymentId, NodeId
from gary.spec import Mode, Service, has_template
from gossip import Layered, Status, Swim

VANISHED_TOGETHER_S = 15.0
ENTRIES_MAX = 64
"""Entries are members, and a document has at most 128."""
FORGOTTEN_MAX = 10_000
"""Of so many nodes that gossip has forgotten it is known how long they have been away."""


class NodeChange(Enum):
    """What news of a node means for those that count on it. ``CAME``: alive, anew or after a restart. ``OFFERS``:
    something else than before.
    """

    CAME = auto()
    WENT = auto()
    OFFERS = auto()
    NONE = auto()


class Cluster:
    """All nodes, this one (``node``) among them.

    ``alive``: the boot epoch of every node that this one holds alive, itself included, in the order in which they came.
    """

    def __init__(
        self,
        node: NodeId,
        boot_epoch: int,
        swim: Swim,
        engines: Engines,
        advertising: Advertising,
        tell: Callable[[str, str], None],
    ) -> None:
        self.alive: Layered[NodeId, int] = Layered()
        self.alive[node] = boot_epoch
        self._node = node
        self._swim = swim
        self._engines = engines
        self._advertising = advertising
        self._tell = tell
        self._started_at = 0.0
        self._left: frozenset[NodeId] = frozenset()
        self._expelled: frozenset[NodeId] = frozenset()
        self._missing: dict[NodeId, float] = {}
        self._forgotten: dict[NodeId, float] = {}
        """Since when nodes are missing that gossip has forgotten. Deployments remember them for longer."""
        self._awaited: frozenset[NodeId] = frozenset()
        self._given_up: frozenset[NodeId] = frozenset()
        self._silent: set[NodeId] = set()
        self._returned: set[NodeId] = set()
        """Nodes that are back from silence in a later epoch, and have not said yet whether their hosts rebooted."""
        self._vanished: dict[NodeId, float] = {}
        self._known_before: frozenset[NodeId] = frozenset()
        """Who was there before this one's restart: then they were all out of sight at once."""
        self._profiles: Layered[NodeId, Profile] = Layered()
        self._draining: frozenset[NodeId] = frozenset()
        self._unnamed: set[NodeId] = set()
        self._owners: dict[DeploymentId, set[NodeId]] = {}
        self._older: frozenset[NodeId] = frozenset()
        """Who reads less than this node."""

    # What comes in

    def start(self, known: Iterable[NodeId], expelled: Iterable[NodeId], now: float) -> None:
        """``known``: the nodes that were there before this one's restart. They are missing until they are heard of.
        ``expelled``: those that are out for ever.
        """
        self._started_at = now
        for node in expelled:
            self.expel(node)
        self._missing = dict.fromkeys(known, now)
        self._known_before = frozenset(self._missing)

    def adopt(self, epochs: dict[NodeId, int], profiles: dict[NodeId, Profile], older: frozenset[NodeId]) -> None:
        """Everybody is alive and has introduced itself; ``older`` read less than this node. All are shared, and must
        not change from now on.
        """
        self.alive, self._profiles, self._older = Layered(epochs), Layered(profiles), older

    def live_in(self, boot_epoch: int) -> None:
        """This node's own boot epoch is another one from now on."""
        self.alive[self._node] = boot_epoch

    def update(self, node: NodeId, status: Status, boot_epoch: int, now: float) -> NodeChange:
        """What gossip says of another node."""
        before = self.alive.get(node)
        if (status is Status.LEFT) is not (node in self._left):
            self._left ^= {node}
        if status is not Status.DEAD:
            self._await_nothing_of(node)
        if status in (Status.ALIVE, Status.SUSPECT):
            if node in self._silent and self._introduced_in(node) < boot_epoch:
                self._returned.add(node)
            self._silent.discard(node)
            self._missing.pop(node, None)
            self._forgotten.pop(node, None)
            if before == boot_epoch:
                return NodeChange.NONE
            self.alive[node] = boot_epoch
            return NodeChange.CAME
        was_alive = self.alive.pop(node) is not None
        if was_alive:
            self._missing[node] = self._vanished[node] = now
        else:
            self._missing.setdefault(node, now)
        return NodeChange.WENT if was_alive else NodeChange.NONE

    def introduced(self, node: NodeId, profile: Profile) -> bool:
        """What another node says of itself. Whether its offer, its format or its ``host_epoch`` changed."""
        before, host_epoch = self._profiles.get(node), self.host_epoch(node)
        self._profiles[node] = profile
        if self._introduced_in(node) >= (self.alive.get(node) or 0):
            self._returned.discard(node)
        self._owns(node, () if before is None else before.keeps, profile.keeps)
        if profile.room.accepting is (node in self._draining):
            self._draining ^= {node}
        if (profile.reads < formats.READS) is not (node in self._older):
            self._older ^= {node}
        if node in self._unnamed:
            self._unnamed.discard(node)
            self._tell("member", f"{profile.name} is {Status.ALIVE.value}")
        is_same = before is not None and (before.room, before.reads) == (profile.room, profile.reads)
        return not is_same or host_epoch != self.host_epoch(node)

    def _introduced_in(self, node: NodeId) -> int:
        """The boot epoch of its last advertisement."""
        publication = self._swim.publication(node)
        return 0 if publication is None else publication.version.epoch

    def _owns(self, node: NodeId, before: Sequence[DeploymentId], now: Sequence[DeploymentId]) -> None:
        if before == now:
            return
        for id in before:
            self._owners[id].discard(node)
            if not self._owners[id]:
                del self._owners[id]
        for id in now:
            self._owners.setdefault(id, set()).add(node)

    def wait_for(self, node: NodeId) -> None:
        """It is not alive, and its host is: its agent may be back soon."""
        self._awaited |= {node}

    def found_silent(self, node: NodeId) -> None:
        """It is not alive, and its host does not answer either."""
        self._silent.add(node)

    def give_up(self, node: NodeId, now: float) -> None:
        """Wait for it no longer. What it kept is missing from now on, and replaced as if it had just died."""
        self._awaited -= {node}
        self._given_up |= {node}
        self._missing[node] = now

    def _await_nothing_of(self, node: NodeId) -> None:
        if node in self._awaited or node in self._given_up:
            self._awaited -= {node}
            self._given_up -= {node}

    def expel(self, node: NodeId) -> None:
        """It is out for ever; nobody waits for what it has promised."""
        self._await_nothing_of(node)
        self._expelled |= {node}
        self._left |= {node}

    def forget(self, node: NodeId) -> None:
        self._await_nothing_of(node)
        since = self._missing.pop(node, None)
        if since is not None:
            self._forgotten[node] = since
            if len(self._forgotten) > FORGOTTEN_MAX:
                del self._forgotten[next(iter(self._forgotten))]
        self._silent.discard(node)
        self._returned.discard(node)
        self._vanished.pop(node, None)
        self._known_before -= {node}
        profile = self._profiles.pop(node)
        self._owns(node, () if profile is None else profile.keeps, ())
        self._draining -= {node}
        self._older -= {node}
        self._left -= {node} - self._expelled
        self._unnamed.discard(node)

    def tell_of(self, node: NodeId, status: Status, before: Status | None) -> None:
        """Say who came and who went. A node that has not introduced itself yet is told of when it has."""
        is_news = before is not status and status is not Status.SUSPECT
        if not is_news or (before is Status.SUSPECT and status is Status.ALIVE):
            return
        if status is Status.ALIVE and node not in self._profiles:
            self._unnamed.add(node)
            return
        self._unnamed.discard(node)
        self._tell("member", f"{self.display_name(node)} is {status.value}")

    # What others ask

    @property
    def left(self) -> frozenset[NodeId]:
        """Who has gone on purpose."""
        return self._left

    @property
    def awaited(self) -> frozenset[NodeId]:
        """Who is not alive, has a host that is, and may be back soon."""
        return self._awaited

    @property
    def given_up(self) -> frozenset[NodeId]:
        """Who was awaited in vain since it was last alive."""
        return self._given_up

    @property
    def expelled(self) -> frozenset[NodeId]:
        return self._expelled

    @property
    def is_isolated(self) -> bool:
        return len(self.alive) == 1

    def is_expecting_others(self, now: float, within_s: float) -> bool:
        """This agent started less than ``within_s`` ago, and has heard of none of the nodes that were there before."""
        return self.is_isolated and bool(self._known_before) and self.is_starting(now, within_s)

    def is_starting(self, now: float, within_s: float) -> bool:
        """Whether this agent started less than ``within_s`` ago."""
        return now < self._started_at + within_s

    @property
    def is_well(self) -> bool:
        """This node answers others, and is answered, as it should be."""
        return self._swim.local_health == 0

    def is_silent(self, node: NodeId) -> bool:
        """Whether it is gone with its host, as far as anybody here has tried."""
        return node in self._silent

    def host_epoch(self, node: NodeId) -> int:
        """Its first boot epoch since its host booted; 0: no reboot is known.

        A host that was silent counts as rebooted until its node says otherwise. It got no traffic before, either.
        """
        if node == self._node:
            return self._advertising.host_epoch
        if node in self._returned:
            return self.alive.get(node) or 0
        profile = self._profiles.get(node)
        return 0 if profile is None else profile.host_epoch

    def knows(self, node: NodeId) -> bool:
        """Whether anybody has told of ``node`` since this agent's start, be it that it is dead."""
        return self._swim.member(node) is not None

    def observers(self, node: NodeId) -> frozenset[NodeId]:
        """The nodes, this one perhaps among them, that are known to have found ``node``, which is not alive, silent."""
        evidence = self._swim.evidence(node)
        return frozenset() if evidence is None else frozenset(evidence.observers)

    def responsible(self, deployment: DeploymentId) -> tuple[NodeId, ...]:
        """The nodes that advertise to hold that document, sorted."""
        return self._swim.directory.responsible(deployment)

    def owners(self, deployment: DeploymentId) -> list[NodeId]:
        """The nodes, alive or not, that have data of the deployment and not its document, as far as they say so."""
        left = self._left - self._expelled
        return [node for node in sorted(self._owners.get(deployment, ())) if node not in left]

    def away(self) -> list[NodeId]:
        """The nodes that are missing and may come back, as far as gossip remembers them."""
        return sorted(self._missing.keys() - self._left - self._expelled)

    def missing_since(self, node: NodeId) -> float:
        """Since when ``node`` has not been alive; the agent's start if it was never seen."""
        return self._missing.get(node, self._forgotten.get(node, self._started_at))

    def vanished_with(self, node: NodeId) -> frozenset[NodeId]:
        """``node`` and all that stopped being alive at about the same time, whether they have come back or not."""
        at = self._vanished.get(node)
        if at is None:
            return self._known_before - self._left | {node}
        times = ((other, since) for other, since in self._vanished.items() if other not in self._left)
        return frozenset(other for other, since in times if abs(since - at) <= VANISHED_TOGETHER_S)

    def profile(self, node: NodeId) -> Profile | None:
        return self._advertising.profile() if node == self._node else self._profiles.get(node)

    def reads(self, node: NodeId) -> int:
        """The latest format that its Gary reads; 0 of a node that has not introduced itself."""
        if node == self._node:
            return formats.READS
        profile = self._profiles.get(node)
        return 0 if profile is None else profile.reads

    def advertised(self, node: NodeId) -> AvailableResources | None:
        """What another node last advertised."""
        profile = self._profiles.get(node)
        return None if profile is None else profile.room

    def vouchers(self) -> list[NodeId]:
        """The other live nodes that say that they vouch for the cluster's root, or will soon if it is new; sorted."""
        others = ((node, self._profiles.get(node)) for node in sorted(self.alive) if node != self._node)
        return [node for node, profile in others if profile is not None and profile.vouches]

    def vouchers_away(self) -> list[NodeId]:
        """The nodes that have not left, are not alive or have not introduced themselves yet, and may vouch: those that
        did when they were there, and those of which this node, since its own start, has not heard.
        """
        unheard = (node for node in self.alive if node != self._node and node not in self._profiles)
        away = [node for node in self._missing if node not in self.alive and node not in self._left]
        profiles = ((node, self._profiles.get(node)) for node in sorted([*unheard, *away]))
        return [node for node, profile in profiles if profile is None or profile.vouches]

    def display_name(self, node: NodeId) -> str:
        profile = self.profile(node)
        return node[:8] if profile is None else profile.name

    def view(self, state: State) -> ClusterView:
        """The cluster as the decisions about one deployment see it."""
        eligible = {
            service.name: tuple(sorted(node for node in self.alive if self._is_eligible(node, service, state)))
            for service in state.services.values()
            if service.mode is Mode.GLOBAL
        }
        draining = self._draining | {self._node} if self._advertising.is_draining else self._draining
        behind = self._behind(state.format) if state.format > formats.FIRST else frozenset[NodeId]()
        entries = {name: self._entries(service) for name, service in state.services.items() if service.entries}
        return ClusterView(
            self._node,
            self.alive,
            self._left,
            eligible,
            draining,
            behind,
            awaited=self._awaited,
            entries=entries,
            node_names=self._node_names(state),
            host_epoch=self.host_epoch,
        )

    def _node_names(self, state: State) -> dict[NodeId, str]:
        if not any(has_template(service) for spec in state.specs.values() for service in spec.services):
            return {}
        return {node: self.display_name(node) for node in (self._node, *state.members)}

    def _entries(self, service: Service) -> tuple[NodeId, ...]:
        """The live nodes that ought to answer at the service's ports, and can."""
        found = []
        for node in sorted(self.alive):
            room, profile = self.room(node), self.profile(node)
            if room and profile and profile.tunnel_port and not unmet_constraint(service.entries, room):
                found.append(node)
        return tuple(found[:ENTRIES_MAX])

    def room(self, node: NodeId) -> AvailableResources | None:
        """What this node has to offer, or another one last advertised."""
        return self._advertising.room() if node == self._node else self.advertised(node)

    def _behind(self, format: int) -> frozenset[NodeId]:
        return frozenset(node for node in self._older if node in self.alive and self.reads(node) < format)

    def _is_eligible(self, node: NodeId, service: Service, state: State) -> bool:
        """Whether ``node`` ought to run the global service. An engine that is away takes no slot from its keeper."""
        room = self.room(node)
        if room is None or not room.accepting or self.reads(node) < state.format:
            return False
        kept = state.promise(node, f"{service.name}/{node}")
        is_kept = kept is not None and kept.state is not PromiseState.WITHDRAWN
        if not suits(service, room, is_kept=is_kept):
            return False
        has_engine = node != self._node or self._engines.runtime_for(service) is not None
        return (is_kept and has_engine) or supports(service.runtime, room)
