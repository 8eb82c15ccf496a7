"""Decide whether a host can take some work. Every choice of a host begins with the answers here. No IO.

There are two questions, because a fault is only a preference, and a missing resource is not:

- *Does the work fit?* ``refusal_to_take`` and ``incompatibility`` check version, networks, constraints and capacity.
- *Would it work there?* ``fault_fitness`` grades the faults that the host reports.

``assess`` combines them into one grade. Replication adds its holders' reports to that (``replication.fitness``).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, Protocol

from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.addresses import networks_of
from gary.core.deployments.scheduling.cluster_view import BootEpochs
from gary.core.deployments.scheduling.grades import Fitness, Grade, worst
from gary.core.deployments.scheduling.memory_needs import slot_requirement
from gary.core.deployments.scheduling.placement import (
    NO_NETWORKS,
    after,
    objection,
    per_node_max,
    refusal,
    requirement,
    supports,
    why_full,
)
from gary.core.deployments.scheduling.slot_needs import needs_of
from gary.core.deployments.volumes.data_mounts import share_data
from gary.core.deployments.volumes.data_places import data_on
from gary.core.host.resources import AvailableResources
from gary.core.nodes.inventory import Inventory
from gary.model.host_faults import Condition, HostFault
from gary.model.identity import NodeId, Slot, service_of
from gary.spec import RuntimeName, Service, needs_network

TOO_OLD = "the node's Gary version has another data format"
NOT_REPORTED = "it has not reported its resources yet"

FAULT_GRADES: Final = {
    HostFault.ENGINE_NOT_RESPONDING: Grade.UNABLE,
    HostFault.CANNOT_START_CONTAINERS: Grade.UNABLE,
    # A promise must be on disk before its container starts (rule 3).
    HostFault.STATE_UNWRITABLE: Grade.UNABLE,
    # The engine cannot attach a new container to its networks, or publish its ports.
    HostFault.NETWORK_NOT_CONFIGURED: Grade.UNABLE,
    HostFault.ENGINE_NETWORKS_BROKEN: Grade.UNABLE,
    # A container starts, but its writes or its traffic may fail.
    HostFault.DATA_UNWRITABLE: Grade.FAULTY,
    HostFault.TUNNEL_BLOCKED: Grade.FAULTY,
    HostFault.FORWARDING_BLOCKED: Grade.FAULTY,
    HostFault.ADDRESS_GONE: Grade.FAULTY,
}


class FaultReports(Protocol):
    """A ``ClusterView``, or the ``Cluster`` that it was taken from."""

    @property
    def faults(self) -> Mapping[NodeId, tuple[HostFault, ...]]: ...


class KnownHosts(FaultReports, Protocol):
    """What the ``Cluster`` knows from the nodes' profiles."""

    @property
    def alive(self) -> BootEpochs: ...

    @property
    def unreachable(self) -> Mapping[NodeId, tuple[NodeId, ...]]: ...

    def room(self, node: NodeId) -> AvailableResources | None: ...

    def is_compatible(self, node: NodeId) -> bool: ...


class KnownNetworks(Protocol):
    def lacking(self, nodes: Iterable[NodeId]) -> Iterable[NodeId]: ...


class AssessingNode(Protocol):
    @property
    def cluster(self) -> KnownHosts: ...

    @property
    def networks(self) -> KnownNetworks: ...

    @property
    def inventory(self) -> Inventory: ...


def faults_for(reports: FaultReports, node: NodeId, service: Service | None) -> tuple[HostFault, ...]:
    """Return the faults of ``node`` in the parts of its host that ``service`` uses; all for an unknown service."""
    faults = reports.faults.get(node, ())
    if not faults or service is None:
        return faults
    needs_no_engine = service.runtime is RuntimeName.PROCESS or not service.image
    if needs_no_engine:
        return tuple(fault for fault in faults if fault is HostFault.STATE_UNWRITABLE)
    return tuple(fault for fault in faults if fault.condition is not Condition.NETWORK or networks_of(service))


def fault_fitness(reports: FaultReports, node: NodeId, *services: Service | None) -> Fitness:
    """Return the worst fault of ``node`` that affects one of ``services``."""
    if node not in reports.faults:
        return Fitness()
    affecting = (fault for service in services for fault in faults_for(reports, node, service))
    return worst(Fitness(FAULT_GRADES[fault], fault.cause) for fault in affecting)


def incompatibility(here: AssessingNode, services: Iterable[Service], node: NodeId) -> str:
    """Return why the agent on ``node`` cannot run ``services``, whatever its host offers; empty if it can."""
    if not here.cluster.is_compatible(node):
        return TOO_OLD
    lacks_networks = any(map(needs_network, services)) and node in here.networks.lacking([node])
    return NO_NETWORKS if lacks_networks else ""


def lack_of_needs(here: AssessingNode, state: State, slots: Sequence[Slot], node: NodeId) -> str:
    """Return what ``node`` has last said that it lacks for ``slots``, and ask it again if that was long ago."""
    if not (needs := needs_of(state, slots)):
        return ""
    if node in here.cluster.alive:
        here.inventory.renew(node, needs)
    return lack.refusal if (lack := here.inventory.lack(node, needs)) else ""


def refusal_to_take(here: AssessingNode, state: State, slots: Sequence[Slot], node: NodeId) -> str:
    """Return why ``slots`` and their data do not fit on ``node`` according to its profile; empty if they fit."""
    if (room := here.cluster.room(node)) is None:
        return NOT_REPORTED
    unable = incompatibility(here, _services(state, slots), node) or lack_of_needs(here, state, slots, node)
    return unable or refusal_to_receive(state, slots, room)


def refusal_to_receive(state: State, slots: Sequence[Slot], room: AvailableResources) -> str:
    """Return why the node with the free resources ``room`` cannot take ``slots``, or an empty string if it can."""
    promised = [promise.slot for promise in state.promises_of(room.node)]
    stored = [slot for slot in data_on(state, room.node) if slot not in slots]
    for other in sorted({*promised, *stored}):
        if any(slot == other or share_data(state, slot, other) for slot in slots):
            return f"{other} uses the same volumes or paths there"
    replicas = [service_of(slot) for slot in promised]
    for slot in filter(state.wants, slots):
        service = state.services[service_of(slot)]
        limit, needed = per_node_max(service), slot_requirement(state, slot)
        if limit and replicas.count(service.name) >= limit:
            return why_full(service)
        if reason := refusal(needed, room):
            return reason
        room = after(room, needed)
        replicas.append(service.name)
    return ""


def assess(here: AssessingNode, state: State, slots: Sequence[Slot], node: NodeId) -> Fitness:
    """Return the worst that the profile of ``node`` shows about it as the host of ``slots``."""
    return worst(_findings(here, state, slots, node))


def _findings(here: AssessingNode, state: State, slots: Sequence[Slot], node: NodeId) -> Iterator[Fitness]:
    cluster, services = here.cluster, _services(state, slots)
    yield fault_fitness(cluster, node, *services)
    # Either end of a broken path may be the cause, so it is no fault of this host.
    misses_a_peer = any(peer in cluster.alive for peer in cluster.unreachable.get(node, ()))
    if misses_a_peer and any(map(networks_of, services)):
        yield Fitness(Grade.LIMITED, "its container traffic does not reach every host")
    if (room := cluster.room(node)) is None:
        yield Fitness(Grade.LIMITED, NOT_REPORTED)
        return
    yield Fitness(Grade.UNABLE, incompatibility(here, services, node))
    for needed in map(requirement, services):
        if supports(needed.runtime, room):  # Otherwise its engine is down, and its capabilities are unknown.
            yield Fitness(Grade.UNABLE, objection(needed, room) or "")
    # A node that runs the slots has already reserved their capacity. A full one still takes over in a failover.
    runs_them = any(promise.slot in slots for promise in state.promises_of(node))
    if not runs_them:
        yield Fitness(Grade.UNABLE, lack_of_needs(here, state, slots, node))
        yield Fitness(Grade.LIMITED, refusal_to_receive(state, slots, room))


def _services(state: State, slots: Iterable[Slot]) -> list[Service]:
    return [service for service in map(state.service, slots) if service is not None]
