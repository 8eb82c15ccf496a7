"""Remember which peers store each deployment, so that this node can tell when only down hosts do.

Gossip knows that too, but forgets it after a restart, and after a node has been down for three days. A deployment is
*lost* until a node that stores it returns, or all of them have left or were expelled. Only its ID is kept (rule 2).

A down node also advertises the deployments that were removed in its absence. So a deployment counts as removed when its
last live node stops advertising it, or when a member says so. Nodes that start or join later are told about both.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Protocol

from gary.core.clock import Clock
from gary.core.nodes.cluster import Cluster
from gary.core.storage.enrolment import Enrolment
from gary.core.storage.stored_records import KnownHost, Records, put_known_hosts, read_known_hosts
from gary.core.storage.write_queue import WriteQueue
from gary.core.tasks import Tasks
from gary.model.errors import CommandError
from gary.model.identity import DeploymentId, NodeId
from gary.protocol import operations as ops
from gossip import Swim

HOSTS_MAX = 10_000
REMOVAL_S = 60.0
"""A removed deployment that a live node still advertises after this time may have been deployed again."""
INFORMED_AT_ONCE = 16
SHARED_IDS_MAX = 1024
SHARE_ATTEMPTS = 3
SHARE_TIMEOUT_S = 5.0


class WatchingNode(Protocol):
    node: NodeId
    counters: Counter[str]
    clock: Clock
    tasks: Tasks
    swim: Swim
    cluster: Cluster
    enrolment: Enrolment
    write_queue: WriteQueue

    @property
    def deployments(self) -> Mapping[DeploymentId, object]: ...


class Losses:
    """``hosts``: the peers that store a deployment, that gossip has forgotten, or whose host has a new node ID."""

    def __init__(self, here: WatchingNode, records: Records, expelled: Collection[NodeId]) -> None:
        self._node = here
        self._saved = read_known_hosts(records, here.enrolment.cluster)
        self.hosts = {host.node: host for host in self._saved if host.node not in expelled}
        self._addresses = dict(here.enrolment.peers)
        """The peers at the agent's start. A peer is no longer stored once another node has its address."""
        self._removed_at: dict[DeploymentId, float] = {}
        self._removed_here: dict[DeploymentId, bool] = {}
        """The deployments whose removal this node has seen as a member, and whether it has begun to tell its peers."""
        self._uninformed: dict[NodeId, int] = {}
        """The peers that may not know what is lost or removed, each with the number of attempts to tell it."""

    # Queries

    def lost(self) -> dict[DeploymentId, list[NodeId]]:
        """Return the deployments that only down nodes store, each with those nodes."""
        return {id: nodes for id, nodes in self._only_on_down_nodes().items() if id not in self._removed_at}

    def _only_on_down_nodes(self) -> dict[DeploymentId, list[NodeId]]:
        here = self._node
        found: dict[DeploymentId, list[NodeId]] = {}
        if down := sorted(node for node in self.hosts if node not in here.cluster.alive):
            live = self._on_live_nodes()
            for node in down:
                for id in self.hosts[node].deployments:
                    if id not in live:
                        found.setdefault(id, []).append(node)
        return dict(sorted(found.items()))

    def _on_live_nodes(self) -> set[DeploymentId]:
        alive = (host for host in self.hosts.values() if host.node in self._node.cluster.alive)
        return {*self._node.deployments, *(id for host in alive for id in host.deployments)}

    def _is_advertised(self, id: DeploymentId) -> bool:
        return any(node in self._node.cluster.alive for node in self._node.cluster.responsible(id))

    def name_of(self, node: NodeId) -> str:
        return self.hosts[node].name if node in self.hosts else self._node.enrolment.name_of(node)

    def addresses(self) -> dict[NodeId, str]:
        """Return the last known addresses of the stored peers, including those that gossip has forgotten."""
        needed = {node for nodes in self.lost().values() for node in nodes}
        known = (host for host in self.hosts.values() if not host.is_replaced or host.node in needed)
        return {host.node: host.address for host in known} | self._node.enrolment.peers

    def find_replaced(self) -> set[NodeId]:
        """Return the down nodes whose address another node has taken. They stay replaced if that one goes down too."""
        here = self._node
        down = [self._host(node) for node in sorted({*here.cluster.away(), *self.hosts}) if self._is_down(node)]
        in_use = {member.address for member in here.swim.members() if member.status.live} if down else set()
        for host in down:
            if host.address in in_use:
                self._store(host._replace(is_replaced=True))
        return {host.node for host in down if host.is_replaced or host.address in in_use}

    def _is_down(self, node: NodeId) -> bool:
        return node not in self._node.cluster.alive and node not in self._node.cluster.left

    def _host(self, node: NodeId) -> KnownHost:
        return self.hosts.get(node) or self._new_host(node)

    def _new_host(self, node: NodeId, ids: tuple[DeploymentId, ...] = ()) -> KnownHost:
        here, member = self._node, self._node.swim.member(node)
        address = member.address if member else here.enrolment.peers.get(node) or self._addresses.get(node, "")
        return KnownHost(node, here.cluster.display_name(node), address, ids)

    # Updates

    def _store(self, host: KnownHost) -> None:
        if host.node in self.hosts or len(self.hosts) < HOSTS_MAX:
            self.hosts[host.node] = host
        else:
            self._node.counters["known_hosts_dropped"] += 1

    def node_came(self, node: NodeId) -> None:
        if self.hosts:
            self._uninformed[node] = 0
        if (advertisement := self._node.swim.advertisement(node)) is not None:
            self.advertised(node, advertisement.names)

    def advertised(self, node: NodeId, ids: tuple[DeploymentId, ...]) -> None:
        here = self._node
        if ids and (profile := here.cluster.profile(node)) is not None and profile.drills:
            ids = tuple(id for id in ids if id not in profile.drills)
        if not (ids or node in self.hosts) or node not in here.cluster.alive:
            return
        before = set(self.hosts.pop(node).deployments if node in self.hosts else ())
        if ids:
            self._store(self._new_host(node, ids))
        for id in before.difference(ids):
            if not self._is_advertised(id):
                self._removed_at[id] = here.clock.now
        if self._removed_at:  # During a removal, the members stop advertising the deployment one after another.
            self._end_removals(lambda id: id in ids and (id not in before or id not in self._removed_here))

    def removed_here(self, id: DeploymentId) -> None:
        self._removed_at[id], self._removed_here[id] = self._node.clock.now, False

    def _end_removals(self, has_ended: Callable[[DeploymentId], bool]) -> None:
        for id in list(filter(has_ended, self._removed_at)):
            del self._removed_at[id]
            self._removed_here.pop(id, None)

    def node_forgotten(self, node: NodeId) -> None:
        """Keep a down node that gossip forgets, so that an operator can still expel it."""
        if self._is_down(node):
            host = self._host(node)
            lost = self.lost() if host.deployments else {}
            self._store(host._replace(deployments=tuple(id for id in host.deployments if id in lost)))

    def node_left(self, node: NodeId) -> None:
        self.hosts.pop(node, None)

    def merge(self, hosts: Iterable[KnownHost], removed: Collection[DeploymentId]) -> None:
        """Take what a peer knows about deployments that only down nodes store."""
        lost: set[DeploymentId] = set()
        for host in (host for host in hosts if self._is_down(host.node)):
            known = self.hosts.get(host.node, host)
            if len(ids := {*known.deployments, *host.deployments}) <= SHARED_IDS_MAX:
                self._store(known._replace(deployments=tuple(sorted(ids))))
            lost.update(host.deployments)
        self._end_removals(lambda id: id in lost and id not in self._removed_here)
        self._removed_at.update((id, self._node.clock.now) for id in self.lost() if id in removed)
        self.save()

    # Saving and sharing

    def review(self) -> None:
        """Save and share what has changed. The agent calls this regularly."""
        here, down = self._node, self._only_on_down_nodes()
        live = self._on_live_nodes() if self._removed_at else set()
        old_at = here.clock.now - REMOVAL_S
        self._end_removals(lambda id: id not in down and (id not in live or self._removed_at[id] < old_at))
        self.save()
        removed = [id for id in self._removed_here if id in down][:SHARED_IDS_MAX]
        if not all(self._removed_here[id] for id in removed):
            self._removed_here |= dict.fromkeys(removed, True)
            self._uninformed = {node: 0 for node in here.cluster.alive if node != here.node}
        lost = [id for id in down if id not in self._removed_at][:SHARED_IDS_MAX]
        owners = sorted({node for id in lost for node in down[id]})
        hosts = [_without(self.hosts[node], set(self.hosts[node].deployments).difference(lost)) for node in owners]
        self._uninformed = {
            node: attempts
            for node, attempts in self._uninformed.items()
            if (hosts or removed) and node in here.cluster.alive and attempts < SHARE_ATTEMPTS
        }
        for node in sorted(self._uninformed)[:INFORMED_AT_ONCE]:
            self._uninformed[node] += 1
            here.tasks.start(self._inform(node, hosts, removed))

    def save(self) -> None:
        """A node that is a member of every deployment writes nothing while its peers are up."""
        here = self._node
        unsaved = {*here.deployments, *self._removed_at}
        others = (_without(self.hosts[node], unsaved) for node in sorted(self.hosts))
        hosts = [host for host in others if host.deployments or host.is_replaced or not here.cluster.knows(host.node)]
        if hosts != self._saved and not here.write_queue.failure:
            self._saved = hosts
            here.write_queue.add([put_known_hosts(here.enrolment.cluster, hosts)], lambda now: None)

    async def _inform(self, node: NodeId, hosts: Sequence[KnownHost], removed: list[DeploymentId]) -> None:
        arguments = {"hosts": list(map(list, hosts)), "removed": removed}
        try:
            await self._node.tasks.call(node, ops.SHARE_LOSSES, arguments, SHARE_TIMEOUT_S)
        except CommandError:
            self._node.counters["losses_unshared"] += 1
        else:
            self._uninformed.pop(node, None)


def _without(host: KnownHost, ids: set[DeploymentId]) -> KnownHost:
    if ids.isdisjoint(host.deployments):
        return host
    return host._replace(deployments=tuple(id for id in host.deployments if id not in ids))
