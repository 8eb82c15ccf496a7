"""Find the replicas that do not start or move because they would exhaust every host that could run them."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from gary.core.deployments.documents.state import State
from gary.core.deployments.replication.replicated_groups import is_replicating, replicated_groups
from gary.core.deployments.scheduling.assignment import SlotAssignment
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.grades import Grade
from gary.core.deployments.scheduling.memory_needs import group_need, memory_need
from gary.core.deployments.scheduling.placement import per_node_max, refusal, requirement
from gary.core.deployments.scheduling.suitability import fault_fitness
from gary.core.host.memory_room import MemoryNeed
from gary.core.host.resources import AvailableResources
from gary.model.identity import NodeId, Slot, service_of
from gary.spec import Partition

RoomOf = Callable[[NodeId], AvailableResources | None]


def awaited_bytes(state: State, view: ClusterView, assignment: SlotAssignment, room_of: RoomOf) -> int:
    """Return the memory for which the slot waits, with the rest of its replicated group; 0 if it does not."""
    slot, service = assignment.slot, state.service(assignment.slot)
    is_waiting = assignment.is_needed or assignment.held
    if service is None or not is_waiting or not (need := memory_need(state, slot)).must_fit:
        return 0

    def rooms(nodes: Iterable[NodeId]) -> list[AvailableResources]:
        able = (n for n in nodes if n in view.alive and fault_fitness(view, n, service).grade is not Grade.UNABLE)
        return [room for room in map(room_of, able) if room is not None]

    def could_take(room: AvailableResources) -> bool:
        if assignment.holder and assignment.holder.node == room.node:
            return False
        siblings = sum(service_of(each.slot) == service.name for each in state.promises_of(room.node))
        return not (0 < per_node_max(service) <= siblings or refusal(requirement(service), room))

    for id, group in replicated_groups(state).items():
        if assignment.held and slot in group.slots and group.mode is not Partition.HOLD and is_replicating(state, id):
            if assignment.awaited and group.mode is not Partition.FAILOVER:
                return 0  # It serves without its agent, because it needs no lease.
            return _need_if_all_are_short(
                group_need(state, group.slots), rooms(state.data.group_entries[id].record.holders)
            )
    return _need_if_all_are_short(need, [*filter(could_take, rooms(assignment.places or view.alive))])


def _need_if_all_are_short(need: MemoryNeed, rooms: list[AvailableResources]) -> int:
    """A host decides by its exact figures, which may be lower than those that it has published."""
    are_short = (
        room.memory
        and room.is_exhausted_by(need._replace(expected_bytes=need.expected_bytes + room.memory.drift_bytes))
        for room in rooms
    )
    return need.expected_bytes if rooms and all(are_short) else 0


def lacking_bytes(state: State, slots: Iterable[Slot], room: AvailableResources | None) -> int:
    """Return how much of the measured need of ``slots`` does not fit into ``room``; 0 if either is unknown."""
    need_bytes = group_need(state, slots).expected_bytes
    return max(0, need_bytes - room.memory.usable_bytes) if need_bytes and room and room.memory else 0
