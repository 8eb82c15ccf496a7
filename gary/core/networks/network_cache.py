"""Cache what each deployment adds to this host's network configuration, so that only changed ones are computed."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from ipaddress import IPv4Network

from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.host_networks import clients, private_networks
from gary.core.deployments.networks.ingress_ports import ingress_versions
from gary.core.deployments.networks.network_shares import Shared, Shares, shares_of
from gary.core.deployments.networks.preview_isolation import with_previews_enclosed
from gary.core.deployments.networks.range_set import RangeSet
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.nodes.cluster import Cluster
from gary.model.identity import DeploymentId, NodeId
from gary.network.base import Client, PrivateNetwork


def _networks_on(node: NodeId, state: State) -> list[str]:
    return [network for network in state.network.own if node in state.network.allocation.subnets(network)]


class NetworkPart:
    """One deployment's networks on the host of ``node``. Each property is computed when it is first needed."""

    def __init__(self, node: NodeId, id: DeploymentId, state: State, shares: Shares, view: ClusterView) -> None:
        self.state = state
        self.shares = shares
        self.view = view
        self._node = node
        self._id = id

    @cached_property
    def hosts(self) -> list[Mapping[NodeId, Sequence[str]]]:
        """For each network that exists on this host, each node's subnets in it."""
        return [self.state.network.allocation.subnets(network) for network in _networks_on(self._node, self.state)]

    @cached_property
    def subnets(self) -> Mapping[NodeId, Sequence[str]]:
        """Each node's subnets in the networks that exist on this host."""
        found: dict[NodeId, list[str]] = {}
        for hosts in self.hosts:
            for node, subnets in hosts.items():
                found.setdefault(node, []).extend(subnets)
        return found

    @cached_property
    def clients(self) -> list[tuple[str, Client]]:
        """This host's containers, each with the id of its network. That may be another deployment's shared network."""
        return list(clients(self._id, self.state, self.view, self.shares))

    @cached_property
    def networks(self) -> tuple[PrivateNetwork, ...]:
        """The deployment's networks, with only its own containers as clients."""
        own = private_networks(self.state, self.view, self._id, self.clients)
        return tuple(with_previews_enclosed(self.state, each) for each in own)

    @cached_property
    def served_ports(self) -> set[tuple[str, int | None]]:
        """The ingress ports on this host, except those of stopped services."""
        here = {(port.protocol, port.host_port) for network in self.networks for port in network.ingress}
        running = (service for service in ingress_versions(self.state, self.view) if service.replicas) if here else ()
        return {(port.protocol, port.host) for service in running for port in service.ingress} & here

    @cached_property
    def seniority(self) -> int:
        """The clock at which an application that serves a port got its first network. Updates do not change it.

        A network with a ``subnet`` claims no range. If there is no other, the oldest kept generation counts.
        """
        clocks = [claim.since for claim in self.state.ranges] or [each.clock for each in self.state.specs]
        return min(clocks) if self.served_ports else 0

    def configures_same(self, other: NetworkPart) -> bool:
        is_same = (self.networks, self.clients, self.subnets) == (other.networks, other.clients, other.subnets)
        return is_same and (self.served_ports, self.seniority) == (other.served_ports, other.seniority)


@dataclass(frozen=True, slots=True)
class Combined:
    """The private networks on this host, and each node's subnets in them, sorted by node id."""

    networks: tuple[PrivateNetwork, ...]
    subnets: Mapping[NodeId, Sequence[str]]


class NetworkCache:
    """The ``NetworkPart`` of each of ``deployments``, which is a live view.

    ``invalidate`` announces that a deployment may have changed. A part is computed again only if its state, its view or
    its share of a shared network differs, and after a change in the cluster. ``shared_of`` returns the shared
    networks of an application.
    """

    def __init__(
        self,
        node: NodeId,
        cluster: Cluster,
        deployments: Mapping[DeploymentId, Deployment],
        shared_of: Callable[[State], Shared],
    ) -> None:
        self._node = node
        self._cluster = cluster
        self._deployments = deployments
        self._shared_of = shared_of
        self._parts: dict[DeploymentId, NetworkPart] = {}
        self._invalid: set[DeploymentId] = set()
        self._revision = cluster.revision
        self._ranges = RangeSet()
        self._ranges_by_id: dict[DeploymentId, list[IPv4Network]] = {}
        self._invalid_ranges: set[DeploymentId] = set()
        self._combined: Combined | None = None
        self._replaced: dict[DeploymentId, NetworkPart] = {}
        """The outdated parts from which ``_combined`` was computed."""

    def invalidate(self, deployment: DeploymentId) -> None:
        if deployment in self._parts:
            self._invalid.add(deployment)
        if deployment in self._ranges_by_id:
            self._invalid_ranges.add(deployment)

    def ranges(self) -> RangeSet:
        """Return the IP ranges of the networks on this host, each owned by its deployment."""
        known, invalid, self._invalid_ranges = self._ranges_by_id, self._invalid_ranges, set()
        has_changed = False
        if known.keys() != self._deployments.keys():
            invalid |= known.keys() ^ self._deployments.keys()
        for id in invalid:
            before = known.pop(id, [])
            if id in self._deployments:
                known[id] = self._ranges_in(self._deployments[id].network_state)
            has_changed |= before != known.get(id, [])
        if has_changed:
            self._ranges = RangeSet.owned((range, id) for id in self._deployments for range in known[id])
        return self._ranges

    def _ranges_in(self, state: State) -> list[IPv4Network]:
        return [state.network.allocation.ranges[network] for network in _networks_on(self._node, state)]

    def combined(self) -> Combined:
        """Return what all deployments configure on this host. It is computed again only if that differs for one."""
        parts = self.parts()
        replaced, self._replaced = self._replaced, {}
        if self._combined is None or not all(parts[id].configures_same(old) for id, old in replaced.items()):
            subnets: dict[NodeId, list[str]] = {}
            for part in parts.values():
                for node, own in part.subnets.items():
                    subnets.setdefault(node, []).extend(own)
            self._combined = Combined(combined_networks(parts.values()), dict(sorted(subnets.items())))
        return self._combined

    def parts(self) -> Mapping[DeploymentId, NetworkPart]:
        """Return the current part of each deployment, sorted by id."""
        invalid, self._invalid = self._invalid, set()
        if self._revision != self._cluster.revision:
            self._revision, self._parts = self._cluster.revision, {}
            self._combined = None
        if self._parts.keys() != self._deployments.keys():
            invalid |= self._parts.keys() ^ self._deployments.keys()
            self._combined = None
        guests = (
            [id for id, part in self._parts.items() if part.state.network.shared]
            if any(map(self._has_network_changed, invalid))
            else []
        )
        is_sorted = invalid <= self._parts.keys()
        for id in invalid:
            if (deployment := self._deployments.get(id)) is None:
                self._parts.pop(id, None)
            else:
                self._update(id, deployment.network_state, deployment.view())
        for id in guests:
            if id not in invalid:
                self._update(id, self._parts[id].state, self._parts[id].view)
        if not is_sorted:
            self._parts = dict(sorted(self._parts.items()))
        return self._parts

    def _update(self, id: DeploymentId, state: State, view: ClusterView) -> None:
        part, shares = self._parts.get(id), shares_of(id, state, self._shared_of(state))
        if part is None or part.state is not state or part.shares != shares or part.view != view:
            self._parts[id] = NetworkPart(self._node, id, state, shares, view)
            if part is not None:
                self._replaced.setdefault(id, part)

    def compute(self, deployment: Deployment, view: Callable[[], ClusterView]) -> NetworkPart:
        """Return the deployment's part for the given view of the cluster, without caching it."""
        id, state = deployment.id, deployment.network_state
        return NetworkPart(self._node, id, state, shares_of(id, state, self._shared_of(state)), view())

    def _has_network_changed(self, id: DeploymentId) -> bool:
        """Whether ``id`` is or was a shared network, and has changed since its part was computed."""
        deployment, part = self._deployments.get(id), self._parts.get(id)
        if deployment is not None and part is not None and deployment.state is part.state:
            return False
        return any(known.state.is_network for known in (deployment, part) if known)


def combined_networks(parts: Iterable[NetworkPart]) -> tuple[PrivateNetwork, ...]:
    """Return the networks of all parts. A shared network gets the clients of the applications that use it.

    The first network with a port keeps it, so older applications come first. A stopped service gives up its port.
    """
    parts = sorted(parts, key=lambda part: part.seniority)
    used = {port for part in parts for port in part.served_ports}
    networks: list[PrivateNetwork] = []
    guests: dict[str, list[Client]] = {}
    for part in parts:
        for each in part.networks:
            others = used - part.served_ports if each.ingress else ()
            kept = tuple(port for port in each.ingress if (port.protocol, port.host_port) not in others)
            used.update((port.protocol, port.host_port) for port in kept)
            networks.append(each if kept == each.ingress else replace(each, ingress=kept))
        if part.shares:
            own = {network.id for network in part.networks}
            for network, client in part.clients:
                if network not in own:
                    guests.setdefault(network, []).append(client)
    return tuple(replace(each, clients=tuple(guests[each.id])) if each.id in guests else each for each in networks)
