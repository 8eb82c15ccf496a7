"""Plan ``gary rebalance``: find the replicas that violate constraints, or would be spread better elsewhere. No IO.

A replica moves for balance only if the node that ``distribute`` chooses for it ranks strictly better than its own node
would without it. Each such move lowers a sum of squared replica counts, and raises none that ranks higher. So moves
cannot form a cycle, and a deployment that is balanced stays as it is.

Between nodes that rank equally, a measured replica moves if the target with it has clearly less of its memory in use
than the source has now. That lowers the higher of the two loads, so it cannot form a cycle either.

The request to yield expires after 10 s, so an interrupted command leaves no state behind.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Protocol

from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.traffic_targets import serves
from gary.core.deployments.node_interface import PrivateNetworks
from gary.core.deployments.scheduling.assignment import is_believed_healthy, live_promises
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.handover import recorded_anonymous
from gary.core.deployments.scheduling.loopback_hosts import loopback_slots
from gary.core.deployments.scheduling.memory_needs import group_need, memory_need, slot_requirement
from gary.core.deployments.scheduling.placement import (
    NO_NETWORKS,
    Vacancy,
    after,
    distribute,
    unmet_constraint,
)
from gary.core.deployments.scheduling.replica_counts import ReplicaCounts
from gary.core.deployments.scheduling.slot_needs import needs_of
from gary.core.deployments.scheduling.suitability import fault_fitness
from gary.core.deployments.updates.choose_settings import is_job
from gary.core.deployments.volumes.home_nodes import follows_owner, is_stateful, slots_on_same_host
from gary.core.host.memory_room import LOAD_STEP, MemoryNeed
from gary.core.host.resources import AvailableResources
from gary.core.nodes.cluster import Cluster
from gary.core.nodes.inventory import Inventory
from gary.model.identity import NodeId, Slot, service_of
from gary.spec import Service, needs_network

Rooms = Mapping[NodeId, AvailableResources]
UNEVEN = "the replicas are spread unevenly"
UNEVEN_MEMORY = "another host has more free memory"
_ENGINE_ATTRIBUTES = ("engine.", "node.platform.")


class RebalancingNode(Protocol):
    @property
    def cluster(self) -> Cluster: ...

    @property
    def networks(self) -> PrivateNetworks: ...

    @property
    def inventory(self) -> Inventory: ...


@dataclass(frozen=True, slots=True)
class Violation:
    """A replica on a node which does not satisfy its constraints. ``is_stateful``: only ``gary move`` moves it."""

    slot: Slot
    node: NodeId
    reason: str
    is_stateful: bool


@dataclass(frozen=True, slots=True)
class Relocation:
    """A planned handover of ``slots``, which run together. ``target`` is the node that will probably take them."""

    slots: tuple[Slot, ...]
    source: NodeId
    target: NodeId
    reason: str


def violations(state: State, view: ClusterView, rooms: Rooms) -> list[Violation]:
    """Return the replicas on live nodes that violate a placement constraint. ``rooms``: what the nodes advertise."""
    found, anonymous = [], recorded_anonymous(state)
    for slot in state.current_replicas:
        constraints = state.services[service_of(slot)].constraints
        for promise in live_promises(state, view, slot) if constraints else ():
            if (room := rooms.get(promise.node)) is None:
                continue
            # A node reports its platform and engine labels only once its engine has responded.
            known = (
                c for c in constraints if room.abilities.platform or not c.attribute.startswith(_ENGINE_ATTRIBUTES)
            )
            if reason := unmet_constraint(known, room):
                is_bound = is_stateful(state, slot, anonymous) or bool(loopback_slots(state, slot))
                found.append(Violation(slot, promise.node, reason, is_bound))
    return found


def relocations(
    state: State,
    view: ClusterView,
    rooms: Rooms,
    skipped: Collection[Slot] = (),
    unconnected: Collection[NodeId] = (),
    lacking: Callable[[Slot], Collection[NodeId]] = lambda slot: (),
) -> Iterator[Relocation]:
    """Yield the moves that rebalance the deployment, in order. Each assumes that the earlier ones were made.

    No slot moves twice, and the slots in ``skipped`` do not move. ``unconnected``: the nodes without private networks.
    ``lacking(slot)``: the nodes that may not have its ``slot_needs``.
    """
    violated = {violation.slot: violation.reason for violation in violations(state, view, rooms)}
    groups = [group for group in _movable_groups(state, view, violated) if not any(s in skipped for s in group)]
    plan = _Plan(state, view, rooms, unconnected, lacking)
    for group in groups:
        reason = next((violated[slot] for slot in group if slot in violated), "")
        if reason and (target := plan.best_target(group)):
            yield plan.move(group, target, reason)
    pending: dict[str, list[tuple[Slot, ...]]] = {}
    # Services with many replicas come first, because single replicas can then fill the gaps.
    for group in sorted(groups, key=lambda group: -state.services[service_of(group[0])].replicas):
        if violated.keys().isdisjoint(group):
            pending.setdefault(service_of(group[0]), []).append(group)
    has_moved = True
    while has_moved:
        has_moved = False
        for of_service in pending.values():
            while (found := plan.improvement(of_service)) is not None:
                has_moved = True
                of_service.remove(found[0])
                yield plan.move(*found)


def advertised_relocations(
    here: RebalancingNode, state: State, view: ClusterView, skipped: Collection[Slot] = ()
) -> Iterator[Relocation]:
    """Return the ``relocations`` for the resources that the live nodes advertise."""
    alive, inventory = sorted(view.alive), here.inventory
    rooms = {node: room for node in alive if (room := here.cluster.room(node)) is not None}

    def lacking(slot: Slot) -> list[NodeId]:
        needs = needs_of(state, [slot])
        for node in alive if needs else ():
            inventory.renew(node, needs)
        return [node for node in alive if needs and (inventory.is_unasked(node, needs) or inventory.lack(node, needs))]

    return relocations(state, view, rooms, skipped, here.networks.lacking(alive), lacking)


def _movable_groups(state: State, view: ClusterView, violated: Collection[Slot]) -> Iterator[tuple[Slot, ...]]:
    """Yield each group of stateless slots that run together on one node, a sidecar after its owner."""
    anonymous, seen = recorded_anonymous(state), set[Slot]()
    for slot in state.current_replicas:
        if (
            slot in seen
            or follows_owner(state, slot)
            or is_stateful(state, slot, anonymous)
            or loopback_slots(state, slot)
        ):
            continue
        group = (slot, *slots_on_same_host(state, slot))
        seen.update(group)
        # A job that has completed follows the others.
        group = tuple(each for each in group if not _has_completed(state, view, each)) or group
        nodes = {_settled_node(state, view, each, must_serve=not any(s in violated for s in group)) for each in group}
        if len(nodes) == 1 and "" not in nodes:
            yield group


def _has_completed(state: State, view: ClusterView, slot: Slot) -> bool:
    return any(state.has_completed(slot, promise.node) for promise in live_promises(state, view, slot))


def _settled_node(state: State, view: ClusterView, slot: Slot, *, must_serve: bool) -> NodeId:
    """Return the node of a slot that is up to date and is not moving already; otherwise an empty string."""
    assert state.spec is not None
    promises = live_promises(state, view, slot)
    if (
        len(promises) != 1
        or promises[0].yielding
        or not state.versions.is_current(promises[0])
        or not state.versions.is_understood(slot)
    ):
        return ""
    is_job_slot = is_job(state.spec, state.services[service_of(slot)])
    is_serving = is_believed_healthy(promises[0], view) and serves(promises[0]) and not is_job_slot
    return promises[0].node if is_serving or not must_serve else ""


class _Plan:
    """Where the replicas would run, and how much room the nodes would have, after the moves so far."""

    def __init__(
        self,
        state: State,
        view: ClusterView,
        rooms: Rooms,
        unconnected: Collection[NodeId],
        lacking: Callable[[Slot], Collection[NodeId]],
    ) -> None:
        self._lacking = lacking
        self._state = state
        self._view = view
        self._rooms = {node: room for node, room in sorted(rooms.items()) if node not in view.behind}
        self._zones = {node: room.zone for node, room in rooms.items()}
        self._unconnected = dict.fromkeys(unconnected, NO_NETWORKS)
        self._nodes = {
            slot: promise.node
            for slot in state.active_promises
            for promise in reversed(live_promises(state, view, slot))
            if not promise.yielding
        }

    def move(self, group: tuple[Slot, ...], target: NodeId, reason: str) -> Relocation:
        source = self._nodes[group[0]]
        for slot in group:
            self._nodes[slot] = target
            self._rooms[target] = after(self._rooms[target], slot_requirement(self._state, slot))
        if (room := self._rooms.get(source)) and room.memory:
            freed = MemoryNeed(-group_need(self._state, group).expected_bytes)
            self._rooms[source] = replace(room, memory=room.memory.after(freed))
        return Relocation(group, source, target, reason)

    def improvement(self, groups: Sequence[tuple[Slot, ...]]) -> tuple[tuple[Slot, ...], NodeId, str] | None:
        """Return one of a service's ``groups`` with a better node and the reason, or None. Crowded nodes go first."""
        if not groups:
            return None
        by_node = {self._nodes[group[0]]: group for group in groups}
        crowded = self._ranks(groups[0], self._kept(()), by_node)
        for source in sorted(by_node, key=crowded.__getitem__, reverse=True):
            group = by_node[source]
            if target := self.best_target(group):
                ranks = self._ranks(group, self._kept(group), (source, target))
                if ranks[target] < ranks[source]:
                    return group, target, UNEVEN
                if ranks[target] == ranks[source] and self._evens_out_memory(group, source, target):
                    return group, target, UNEVEN_MEMORY
        return None

    def _evens_out_memory(self, group: tuple[Slot, ...], source: NodeId, target: NodeId) -> bool:
        need = group_need(self._state, group)
        old, new = (self._rooms[node].memory if node in self._rooms else None for node in (source, target))
        if not need.must_fit or old is None or new is None:
            return False
        # A guess is no reason to move a replica.
        return new.after(need).load + LOAD_STEP <= replace(old, guessed_bytes=0).load

    def best_target(self, group: tuple[Slot, ...]) -> NodeId:
        """Return the other node on which the scheduler would place the whole ``group``; empty if there is none."""
        vacancies = [
            Vacancy(
                slot,
                self._service(slot),
                barred=self._state.failed_at(slot) | {self._nodes[slot], *self._faulty(slot), *self._lacking(slot)},
                group=group[0],
                unconnected=self._unconnected if needs_network(self._service(slot)) else {},
                memory=memory_need(self._state, slot),
            )
            for slot in group
        ]
        kept = self._kept(group)
        members = {node: self._zones.get(node, "") for node in kept}
        distribution = distribute(vacancies, list(self._rooms.values()), kept, members)
        return "" if distribution.declined else next(iter(distribution.invited))

    def _ranks(
        self, group: tuple[Slot, ...], kept: Mapping[NodeId, Sequence[Slot]], nodes: Collection[NodeId]
    ) -> dict[NodeId, tuple[tuple[int, ...], ...]]:
        counts, attributes = ReplicaCounts(kept, self._zones), {n: room.attribute for n, room in self._rooms.items()}
        crowding = counts.crowding([self._service(slot) for slot in group], attributes)
        return {node: (crowding.get(node, ()), counts.rank(node, service_of(group[0]))) for node in nodes}

    def _faulty(self, slot: Slot) -> list[NodeId]:
        return [node for node in self._view.faults if fault_fitness(self._view, node, self._service(slot)).reason]

    def _kept(self, without: Collection[Slot]) -> dict[NodeId, list[Slot]]:
        kept: dict[NodeId, list[Slot]] = {}
        for slot, node in self._nodes.items():
            if slot not in without:
                kept.setdefault(node, []).append(slot)
        return kept

    def _service(self, slot: Slot) -> Service:
        return self._state.services[service_of(slot)]
