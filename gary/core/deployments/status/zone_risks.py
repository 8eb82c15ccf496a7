"""Find the zones whose loss a deployment would not survive, although the cluster has enough other zones. No IO."""

from __future__ import annotations

from collections.abc import Iterator

from gary.core.deployments.documents.state import State
from gary.core.deployments.replication.replicated_groups import is_replicating, replicated_groups
from gary.core.deployments.scheduling.assignment import nodes_outside, zone_with_all_members
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.placement import is_suitable
from gary.core.deployments.volumes.data_moves import services_of
from gary.core.replication.failover.protocol import VOTERS_MAX, VOTERS_PER_ZONE_MAX, Record
from gary.core.replication.failover.records import GroupEntry

ZONES_MIN = 3
"""With fewer zones, one of them has at least half of the voters however many hosts there are."""
_WAIT = "Gary adds a node in another zone; if this lasts, run 'gary doctor' on the hosts there"
_ADD_VOTER = "bring back or add a host in another zone; 'gary setup --voter HOST' and a zone label are enough"


def zone_risks(state: State, view: ClusterView) -> Iterator[tuple[str, str, str]]:
    """Yield each such zone, with what it has too much of, and the fix."""
    if not view.zones.are_several:
        return
    if (zone := zone_with_all_members(state, view)) is not None and nodes_outside(view, zone):
        yield zone, "every node that stores the application", _WAIT
    for id, entry in state.data.group_entries.items():
        group = replicated_groups(state).get(id)
        if group is not None and is_replicating(state, id) and entry.record.home in view.alive:
            if (zone := _with_all_copies(state, view, entry)) is not None:
                yield zone, f"every copy of {group.name}", _WAIT
            if (zone := _with_most_voters(view, entry.record)) is not None:
                yield zone, f"most voters of {group.name}", _WAIT
            for zone, count in _with_irreplaceable_voters(view, entry.record):
                yield zone, f"{count} of the {len(entry.record.all_voters)} voters of {group.name}", _ADD_VOTER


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


def _with_irreplaceable_voters(view: ClusterView, record: Record) -> Iterator[tuple[str, int]]:
    """Yield the zone that the other voters cannot do without, and its number of voters, if all other nodes vote."""
    voters = record.all_voters
    zones = {node: room.zone for node in voters if node in view.alive and (room := view.zones.room(node))}
    names = sorted(set(zones.values()))
    if len(record.voters) > 1 or len(zones) < len(voters) or len(names) < ZONES_MIN:
        return
    for zone in names:
        others = [node for node in voters if zones[node] != zone]
        survives = record.has_half(others) if record.home in others else record.has_majority(others)
        if not survives and voters.issuperset(nodes_outside(view, zone)):
            yield zone, len(voters) - len(others)
