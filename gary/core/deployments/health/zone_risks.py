"""Find the zones whose loss a deployment would not survive, although live nodes elsewhere could change that. No IO."""

from __future__ import annotations

from collections.abc import Iterator

from gary.core.deployments.data.data_moves import services_of
from gary.core.deployments.data.replicated_groups import is_replicating, replicated_groups
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.assignment import nodes_outside, zone_with_all_members
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.placement import is_suitable
from gary.core.failover.protocol import VOTERS_MAX, VOTERS_PER_ZONE_MAX, Record
from gary.core.failover.records import GroupEntry


def zone_risks(state: State, view: ClusterView) -> Iterator[tuple[str, str]]:
    """Yield each such zone, with what it has too much of."""
    if not view.zones.are_several:
        return
    if (zone := zone_with_all_members(state, view)) is not None and nodes_outside(view, zone):
        yield zone, "every node that stores the application"
    for id, entry in state.group_entries.items():
        group = replicated_groups(state).get(id)
        if group is not None and is_replicating(state, id) and entry.record.home in view.alive:
            if (zone := _with_all_copies(state, view, entry)) is not None:
                yield zone, f"every copy of {group.name}"
            if (zone := _with_most_voters(view, entry.record)) is not None:
                yield zone, f"most voters of {group.name}"


def _with_all_copies(state: State, view: ClusterView, entry: GroupEntry) -> str | None:
    record = entry.record
    if not record.holders or (zone := view.zones.with_all({record.home, *record.holders})) is None:
        return None
    services, rooms = services_of(state, entry.slots).values(), map(view.zones.room, nodes_outside(view, zone))
    can_hold = (room and all(is_suitable(each, room, is_running_there=False) for each in services) for room in rooms)
    return zone if any(can_hold) else None


def _with_most_voters(view: ClusterView, record: Record) -> str | None:
    zones, home, voters = view.zones, record.home, record.all_voters
    if len(voters) != VOTERS_MAX or (zone := zones.with_more_than(VOTERS_PER_ZONE_MAX, voters)) is None:
        return None
    others = (node for node in dict.fromkeys((*sorted(voters), *nodes_outside(view, zone))) if node != home)
    best = home, *zones.spread([home], others, VOTERS_PER_ZONE_MAX, home)[: VOTERS_MAX - 1]
    return None if zones.with_more_than(VOTERS_PER_ZONE_MAX, best) == zone else zone
