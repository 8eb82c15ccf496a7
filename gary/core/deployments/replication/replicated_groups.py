"""Derive the replicated groups of a deployment from its document. No IO.

A group is the slots that must run on one node because they share replicated data or a ``group_name``. Its ID depends on
the group names of the services that write the data. If those change, the old group ends and a new one begins, so the
data is exported and imported again. The same happens, under the same ID, when a group loses a volume or a writer, or
gains one that may already have data.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Mapping
from dataclasses import dataclass

from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.data_mounts import data_left_behind
from gary.core.deployments.volumes.home_nodes import home_of, slots_on_same_host
from gary.core.replication.failover.records import GroupEntry
from gary.model.identity import NodeId, Slot, index_of, service_of, slot_order
from gary.spec import MountType, Partition, Service, has_home, sources
from gary.spec.host_data import group_name, source_of, written_data
from gary.spec.replication import Replicate

STOPPED_FOR_RESTORE = "stopped to go back to a snapshot"


@dataclass(frozen=True, slots=True)
class GroupSpec:
    """A group in the current spec. ``slots`` begins with the ``writers``, the first of which names the group.

    ``sources``: the volumes and paths in its store. So that they also reveal a change of the anonymous volumes, they
    include the ``joined`` slots: those by which the writers differ from the names in the ID.
    """

    id: str
    slots: tuple[Slot, ...]
    writers: tuple[Slot, ...]
    settings: Replicate
    mode: Partition
    sources: tuple[str, ...] = ()
    stopped: tuple[Slot, ...] = ()
    """The slots of stopped writers. Their data is in the store too."""
    joined: tuple[Slot, ...] = ()

    @property
    def name(self) -> Slot:
        return self.slots[0]


def replicated_groups(state: State) -> Mapping[str, GroupSpec]:
    """Return the groups of the current spec by ID.

    A service that is scaled down keeps the groups that have begun, so that their copies and snapshots stay.
    """
    if replicated_groups not in state.view_results:
        is_used = any(service.replicate is not None for service in state.services.values())
        # A group begins by importing its data, so it waits until Compose has stopped.
        state.view_results[replicated_groups] = None, _find_groups(state) if is_used and not state.take_over else {}
    found = state.view_results[replicated_groups][1]
    assert isinstance(found, dict)
    return found


def _find_groups(state: State) -> dict[str, GroupSpec]:
    found: dict[str, GroupSpec] = {}
    grouped: set[Slot] = set()
    begun = (entry.slots[0] for entry in state.data.group_entries.values() if not entry.record.is_ended)
    for slot in (*state.current_replicas, *begun):
        service = state.service(slot)
        if slot in grouped or service is None or service.replicate is None or not has_home(service):
            continue
        has_company = state.wants(slot) or index_of(slot) == "1"  # Readers may run while the writers are stopped.
        together = sorted({slot, *slots_on_same_host(state, slot)}, key=slot_order) if has_company else [slot]
        writing = (other for other in together if has_home(state.services[service_of(other)]))
        writers = tuple(sorted(writing, key=lambda other: _has_joined(state.services[service_of(other)])))
        sharing = state.data.sharing.get(service.name, {service.name})
        names = sorted(name for name in sharing if has_home(state.services[name]))
        named, index = {group_name(state.services[name]) for name in names}, index_of(writers[0])
        id = hashlib.blake2b(repr((state.name, sorted(named), index)).encode(), digest_size=8).hexdigest()
        slots = (*writers, *(other for other in together if other not in writers))
        mode = Partition.HOLD if data_left_behind(state, slots) else service.partition
        written = {source for name in names for source in sources(state.services[name])}
        stopped = tuple(f"{name}/{index}" for name in names if name not in map(service_of, writers))
        joined = tuple(f"{name}/{index}" for name in sorted(named.symmetric_difference(names)))
        group = GroupSpec(
            id, slots, writers, service.replicate, mode, tuple(sorted({*written, *joined})), stopped, joined
        )
        entry = state.data.group_entries.get(id)
        if (
            entry is None
            or entry.record.is_ended
            or (not joined if entry.sources is None else can_continue(state, group, stored_sources(state, entry)))
        ):
            found.setdefault(id, group)
        grouped.update(slots)
    return found


def _has_joined(service: Service) -> bool:
    return group_name(service) != service.name


def stored_sources(state: State, entry: GroupEntry) -> set[str]:
    """Return the volumes and paths in a group's store. An elected home may not have seen the last entry before its own.

    The result is empty if no entry has recorded them.
    """
    same = (each for each in state.groups if (each.group, each.record.term[:2]) == (entry.group, entry.record.term[:2]))
    return {source for each in same for source in each.sources or ()}


def can_continue(state: State, group: GroupSpec, stored: Collection[str]) -> bool:
    """Whether a store with the sources ``stored`` has exactly the group's data. It may lack new volumes and slots."""
    if not (changed := set(group.sources).symmetric_difference(stored)):
        return True
    mounts = (mount for slot in group.writers for mount in written_data(state.services[service_of(slot)]))
    plain = {source_of(m) for m in mounts if m.type is MountType.VOLUME and not (m.external_name or m.options)}
    new = {slot for slot in group.joined if slot in group.writers and not _may_have_written(state, slot)}
    return changed <= plain | new and not state.data.locations.claims_to(changed, index_of(group.name))


def _may_have_written(state: State, slot: Slot) -> bool:
    has_run = any(promise.once_healthy or promise.has_anonymous_data for promise in state.by_slot.get(slot, ()))
    return has_run or slot in state.data.own_claims


def group_with(state: State, slot: Slot) -> GroupSpec | None:
    return next(
        (group for group in replicated_groups(state).values() if slot in group.slots or slot in group.stopped), None
    )


def turn_of(state: State, group: GroupSpec) -> int:
    """Return the highest turn of the group's home records and moves."""
    return max(state.data.next_turn(slot) for slot in group.writers) - 1


def is_replicating(state: State, group: str) -> bool:
    """Whether the group has begun and not ended."""
    entry = state.data.group_entries.get(group)
    return entry is not None and not entry.record.is_ended


def replicated_slots(state: State) -> frozenset[Slot]:
    """Return the slots whose data is in replicated storage, even if the spec no longer asks for that."""
    entries = (entry for entry in state.data.group_entries.values() if not entry.record.is_ended)
    return frozenset(slot for entry in entries for slot in entry.slots)


def is_released(state: State, group: GroupSpec) -> bool:
    """Whether an operator has released the group's data since its home last wrote an entry."""
    turns = (entry.turn for entry in state.groups if entry.group == group.id)
    return is_replicating(state, group.id) and turn_of(state, group) > max(turns)


def is_former_released(state: State, entry: GroupEntry) -> bool:
    """Whether an operator has released all the data that services still want from a group that the spec lacks."""
    locations, index = state.data.locations, index_of(entry.slots[0])
    used = {name for service in state.services.values() for name in locations.names_used(service)}
    wanted = used.intersection(locations.names(stored_sources(state, entry)))
    if claims := [claim for name in wanted if (claim := locations.find(name, index))]:
        return all(claim.node != entry.record.home for claim in claims)
    return state.data.next_turn(entry.slots[0]) > entry.turn + 1


def mode_of(state: State, group: str) -> Partition:
    """Return the mode of a group that has begun. One that the spec lacks has that of its data's present writers."""
    if (spec := replicated_groups(state).get(group)) is not None:
        return spec.mode
    stored = stored_sources(state, state.data.group_entries[group])
    writers = (service for service in state.services.values() if not stored.isdisjoint(sources(service)))
    modes = {Partition.HOLD if service.replicate is None else service.partition for service in writers}
    return modes.pop() if len(modes) == 1 and not would_split(state, group) else Partition.HOLD


def would_split(state: State, group: str) -> bool:
    """Whether a service needs the data of a group that an edit is ending, together with other data."""
    stored = state.data.locations.names(stored_sources(state, state.data.group_entries[group]))
    needs = map(state.data.locations.needed_by, state.current_replicas)
    return any(len({claim.name in stored for claim in needed}) > 1 for needed in needs)


def belongs_elsewhere(state: State, group: GroupSpec, node: NodeId) -> bool:
    """Whether the document has placed the group away from ``node`` without an election."""
    home = home_of(state, group.name)
    if is_replicating(state, group.id):
        return is_released(state, group) and home != node
    return home not in ("", node)


def replica_with_same_paths(state: State, slots: Collection[Slot]) -> Slot:
    """Return an earlier replica, outside ``slots``, that has the same home as one of them; empty if there is none.

    Replicated, each has its own data. In ordinary volumes and paths, they would share it.
    """
    for slot in slots:
        service, home = state.service(slot), home_of(state, slot)
        for other in sorted(state.data.home_by_slot, key=slot_order) if service and home and sources(service) else ():
            is_earlier = service_of(other) == service_of(slot) and slot_order(other) < slot_order(slot)
            if is_earlier and other not in slots and home_of(state, other) == home:
                return other
    return ""


def held_services(state: State, node: NodeId) -> list[Service]:
    """Return the services whose data ``node`` keeps copies of. It needs their images and files to take over."""
    entries = (entry for entry in state.data.group_entries.values() if node in entry.record.holders & entry.nodes)
    names = sorted({service_of(slot) for entry in entries for slot in entry.slots})
    return [state.services[name] for name in names if name in state.services]
