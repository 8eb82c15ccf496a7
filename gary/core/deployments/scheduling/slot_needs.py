"""Decide what a host must already have before slots can start there. No IO.

Slots that run together need the same, so a service that is tied to another one cannot leave without it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from gary.core.deployments.backups.backup_history import backup_of, last_record
from gary.core.deployments.backups.restores import unfinished
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.data_places import has_any_data
from gary.core.deployments.volumes.home_nodes import home_of, slots_on_same_host
from gary.core.deployments.volumes.missing_mount_directories import creatable
from gary.core.deployments.volumes.volume_locations import overlaps
from gary.model.identity import NodeId, Slot
from gary.spec import Mode, Service
from gary.spec.derived import derived
from gary.spec.host_data import host_path_of, source_of, written_data
from gary.spec.host_needs import Need, NeedKind, address_needs, host_needs
from gary.spec.path_index import PathIndex
from gary.spec.repositories import Backend, backend_of

WITHOUT_FILES = "list the path in its x-gary.exclude_data"
"""How a file lets a service run where a path is empty."""


def needs_of(state: State, slots: Sequence[Slot]) -> list[Need]:
    """Return the sorted needs of ``slots`` on a new host. Those exclude what Gary creates or brings along."""
    if not state.has_host_needs or state.drill:  # A drill has chosen its host, and gets copies of its data.
        return []
    known, together = _known_needs(state), _with_companions(state, slots)
    if together not in known:
        known[together] = _needs(state, _services(state, together))
    return known[together]


@derived
def _known_needs(state: State) -> dict[frozenset[Slot], list[Need]]:
    """Tied slots have the same needs, which are computed for the first of them."""
    return {}


def _needs(state: State, together: Mapping[Slot, Service]) -> list[Need]:
    restoring, needs, provided = unfinished(state), set[Need](), set[str]()
    for slot, service in together.items():
        needs |= host_needs(service)
        provided.update(path for path, _ in creatable(state, "", slot, service))
        if service.replicate is not None or home_of(state, slot) or slot in restoring:
            provided.update(host_path_of(mount) or source_of(mount) for mount in written_data(service))
    index = PathIndex(provided)
    needs = _without_own_files(state, together, needs)
    return sorted(need for need in needs if not index.around(need.name))


def files_of(state: State, slot: Slot) -> list[Need]:
    """Return the files among the needs of ``slot``. Like addresses, they can leave a running container."""
    return [need for need in needs_of(state, [slot]) if need.kind is NeedKind.PATH_FILES]


def hosts_with_files(states: Iterable[State], path: str) -> set[NodeId]:
    """Return the members that have said that they have files in ``path``, and may be down now."""
    promises = ((state, promise) for state in states if not state.is_removed for promise in state.promises)
    return {each.node for state, each in promises if path in each.filled_paths and not state.is_gone(each.node)}


def _without_own_files(state: State, together: Mapping[Slot, Service], needs: set[Need]) -> set[Need]:
    """Leave out the files that the slots write themselves, or that a claim places: those may begin empty."""
    if not any(need.kind is NeedKind.PATH_FILES for need in needs):
        return needs
    writable = (
        m
        for each in together.values()
        for m in each.mounts
        if not m.read_only and source_of(m) not in each.same_everywhere
    )
    claims = (claim for slot in together if has_any_data(state) for claim in state.data.locations.needed_by(slot))
    own = [*filter(None, map(host_path_of, writable)), *(claim.name for claim in claims)]
    return {need for need in needs if need.kind is not NeedKind.PATH_FILES or not overlaps([need.name], own)}


def addresses_of(state: State, slot: Slot) -> list[Need]:
    """Return the addresses among the needs of ``slot``. Unlike the others, they can leave a running container."""
    services = _services(state, _with_companions(state, [slot]))
    return sorted({need for service in services.values() for need in address_needs(service)})


def backup_needs(state: State) -> list[Need]:
    """Return what a host with data needs for its backups: the repository, if that is a directory and was created."""
    backup = backup_of(state)
    if backup is None or backend_of(backup.repository) is not Backend.DIRECTORY:
        return []
    record = last_record(state, backup)
    return [Need(NeedKind.BACKUPS, backup.repository)] if record is not None and record.is_opened else []


def all_needs(state: State) -> list[Need]:
    slots = state.current_replicas if state.has_host_needs else ()
    return sorted({need for slot in slots for need in needs_of(state, [slot])})


def _with_companions(state: State, slots: Sequence[Slot]) -> frozenset[Slot]:
    return frozenset(slots).union(*(slots_on_same_host(state, slot) for slot in slots))


def _services(state: State, slots: Iterable[Slot]) -> dict[Slot, Service]:
    """A global service has no choice of hosts."""
    found = ((slot, state.service(slot)) for slot in slots)
    return {slot: service for slot, service in found if service is not None and service.mode is Mode.REPLICATED}
