"""Keep the home records of a replicated group's slots on the node that the group has elected. No IO.

A group's entry notes the ``turn`` of those records. A higher turn in the document then means that an operator has
released the data (``replicated_groups.is_released``), so each function that writes them returns the turn for the entry.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.state import State
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.replication.replicated_groups import GroupSpec, is_released, turn_of
from gary.core.deployments.volumes.data_moves import services_of
from gary.core.deployments.volumes.home_records import add_sources, take_home
from gary.core.replication.failover.records import GroupEntry
from gary.model.identity import NodeId, Slot
from gary.spec import sources


def has_group(state: State, node: NodeId, spec: GroupSpec) -> bool:
    """Whether the document already has the data of all the group's writers on ``node``."""
    homes = (state.data.home_by_slot.get(slot) for slot in services_of(state, spec.writers))
    turn = turn_of(state, spec)
    return all(home and (home.node, home.turn) == (node, turn) for home in homes) and not is_released(state, spec)


def take_group(here: MemberNode, state: State, draft: Draft, spec: GroupSpec) -> int:
    """Record that the data of the group's writers is on this node, unless the document has that."""
    turn, services = turn_of(state, spec), services_of(state, spec.writers)
    # The first writer also claims the data of writers that are stopped, because it is in the same store.
    unclaimed = set(spec.sources).difference(spec.joined, *map(sources, services.values()))
    written = {slot: {*sources(each), *(unclaimed if slot == spec.name else ())} for slot, each in services.items()}
    if not has_group(state, here.node, spec):
        for slot in services:
            take_home(here, state, draft, slot, tuple(sorted(written[slot])), turn + 1)
        return turn + 1
    for slot in services:
        if not written[slot].issubset((home := state.data.home_by_slot[slot]).sources):
            add_sources(draft, home, written[slot])
    return turn


def take_former_group(here: MemberNode, state: State, draft: Draft, entry: GroupEntry, stored: set[str]) -> int:
    """Record that the ``stored`` data of a group that the spec no longer has is on this node."""
    turn = max(map(state.data.next_turn, entry.slots))
    for home in filter(None, map(state.data.recorded_homes.get, entry.slots)):
        take_home(here, state, draft, home.slot, tuple(sorted(stored.intersection(home.sources))), turn)
    return turn


def take_stopped_slots(
    here: MemberNode, state: State, draft: Draft, group: str, slots: Iterable[Slot], stored: set[str]
) -> None:
    """Take over the home records that a former home of the group still has, because their slots were stopped."""
    turns = {entry.record.home: entry.turn for entry in state.groups if entry.group == group}
    for slot in sorted(slots):
        home = state.data.recorded_homes.get(slot)
        if home is not None and home.node != here.node and home.turn <= turns.get(home.node, -1):
            take_home(here, state, draft, slot, tuple(sorted(stored.intersection(home.sources))))


def turn_on(state: State, node: NodeId, slots: Collection[Slot]) -> int:
    """Return the highest turn of the records that ``node`` has for ``slots``."""
    return max((home.turn for slot, home in state.data.data_at(node).items() if slot in slots), default=0)


def recorded_sources(state: State, slots: Iterable[Slot]) -> set[str] | None:
    """Return the volumes and paths in the home records of ``slots``, or None if they have none."""
    homes = [*filter(None, map(state.data.recorded_homes.get, slots))]
    return {source for home in homes for source in home.sources} if homes else None


def is_placed_by(state: State, entry: GroupEntry, node: NodeId) -> bool:
    """Whether the record that was written with ``entry`` still places the group's first slot on ``node``."""
    home = state.data.home_by_slot.get(entry.slots[0]) if state.data.has_data(entry.slots[0]) else None
    return home is not None and (home.node, home.turn) == (node, entry.turn)


def has_started_since_removal(state: State, slot: Slot) -> bool:
    """Whether ``slot`` got its home node in this deployment, and not in an earlier one with the same name."""
    home = state.data.recorded_homes.get(slot)
    return home is not None and home.since >= state.first_clock
