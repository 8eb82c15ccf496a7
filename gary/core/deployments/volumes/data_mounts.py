"""List the data that slots write, for commands that copy it, and the writable mounts that are left out. No IO.

Anonymous volumes are not listed here, because an image can declare them: only the engine knows them all.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.home_nodes import home_of, slots_on_same_host
from gary.core.deployments.volumes.mount_places import place_of
from gary.model.identity import NodeId, Slot, service_of, slot_order
from gary.spec import Mode, Mount, MountType, Service, sources
from gary.spec.host_data import host_path_of, is_network_volume, is_within, source_of, written_data
from gary.spec.path_index import PathIndex
from gary.volumes.base import DataKind, DataMount

_HAS_DRIVER = "it has a volume driver or driver options"


@dataclass(frozen=True, slots=True)
class OmittedMount:
    """A writable mount that is not copied, with the reason. ``is_data``: another host would lack its contents."""

    slot: Slot
    name: str
    reason: str
    is_data: bool = False


def data_mounts(state: State, slots: Iterable[Slot]) -> tuple[DataMount, ...]:
    """Return the named volumes and host paths that ``slots`` write to, sorted. Paths inside others are merged."""
    found: dict[tuple[DataKind, str], Slot] = {}
    for slot, service, mount in _writable(state, slots):
        if not _reason_to_omit(service, mount) and (place := place_of(state.name, mount))[1]:
            found.setdefault(place, slot)
    paths = PathIndex(name for kind, name in found if kind is DataKind.PATH)
    return tuple(
        DataMount(kind, name, slot)
        for (kind, name), slot in sorted(found.items())
        if paths.around(name) in ([], [name])
    )


def written_in_any_spec(state: State, slots: Iterable[Slot]) -> set[str]:
    """Return the names of the volumes and paths that ``slots`` write to in any spec that the document still has."""
    names = set(map(service_of, slots))
    services = (service for spec in state.specs.values() for service in spec.services if service.name in names)
    mounts = (mount for each in services for mount in _writable_mounts(each) if not _reason_to_omit(each, mount))
    return {place_of(state.name, mount)[1] for mount in mounts} - {""}


def omitted_mounts(state: State, slots: Iterable[Slot]) -> tuple[OmittedMount, ...]:
    """Return the writable mounts of ``slots`` that are not copied, and the data that they no longer mount."""
    slots = tuple(slots)
    omitted = [
        OmittedMount(slot, source_of(mount) or mount.target, reason, source_of(mount) in sources(service))
        for slot, service, mount in _writable(state, slots)
        if (reason := _reason_to_omit(service, mount))
    ]
    mounted = {source_of(mount) for _, _, mount in _writable(state, slots)}
    homes = (state.data.home_by_slot[slot] for slot in slots if slot in state.data.home_by_slot)
    former = ((home.slot, source) for home in homes for source in home.sources if source not in mounted)
    return (*omitted, *(OmittedMount(slot, source, "the service no longer writes to it") for slot, source in former))


def uncopied_data(services: Iterable[Service | None]) -> str:
    """Return a sentence about data of ``services`` that no other host can get, or an empty string if there is none."""
    for service in filter(None, services):
        for mount in written_data(service):
            if _reason_to_omit(service, mount) == _HAS_DRIVER:
                return f"the volume {source_of(mount)} of {service.name} is not copied, because {_HAS_DRIVER}"
    return ""


def data_left_behind(state: State, slots: Sequence[Slot]) -> str:
    """Return a sentence about data that ``slots`` would lack on another host, or an empty string if there is none."""
    return uncopied_data(map(state.service, slots)) or data_without_writer(state, slots)


def data_without_writer(state: State, slots: Iterable[Slot]) -> str:
    """Return a sentence about data that one of ``slots`` reads, and that only an earlier version has written."""
    for slot in slots:
        for claim in state.data.locations.needed_by(slot):
            if claim.lender and not state.data.locations.is_covered(claim.name):
                return f"it runs where another application has {claim.name}"
            if not state.data.locations.is_covered(claim.name):
                return (
                    f"{claim.name} is not copied, because it is only mounted read-only; list it in the reader's "
                    "x-gary.include_data, or in x-gary.same_everywhere"
                )
    return ""


def data_group(state: State, node: NodeId, slots: Iterable[Slot]) -> tuple[Slot, ...]:
    """Return ``slots`` and the other slots on ``node`` that share data or a network namespace with them, in order.

    Replicas of one service share their named volumes if they are on the same host.
    """
    promised = (promise.slot for promise in state.promises_of(node))
    stored = (slot for slot in state.data.home_by_slot if home_of(state, slot) == node)
    local = {slot for slot in (*promised, *stored) if (s := state.service(slot)) and s.mode is Mode.REPLICATED}
    group, pending = set(slots), list(slots)
    while pending:
        slot = pending.pop()
        together = slots_on_same_host(state, slot)
        added = [other for other in local - group if other in together or share_data(state, slot, other)]
        group.update(added)
        pending += added
    return tuple(sorted(group, key=slot_order))


def share_data(state: State, one: Slot, other: Slot) -> bool:
    """Whether one of the slots would use data that the other one writes, if they ran on the same host."""
    return _uses_written(state, one, other) or _uses_written(state, other, one)


def uses_mount(state: State, slot: Slot, mount: DataMount, *, writes: bool = False) -> bool:
    """Whether ``slot`` mounts the named volume or path ``mount``, or a path inside or around it."""
    if (service := state.service(slot)) is None or mount.kind is DataKind.ANONYMOUS:
        return False
    used = (own for own in service.mounts if _is_data(service, own) and not (writes and own.read_only))
    names = (place_of(state.name, own)[1] for own in used)
    return any(is_within(name, mount.name) or is_within(mount.name, name) for name in names)


def is_replicated_path(state: State, path: str) -> bool:
    """Whether the host path is, or is inside, one whose data is replicated. It is then not at that path on any host."""
    slots = (f"{name}/1" for name, service in state.services.items() if service.replicate is not None)
    return any(mount.kind is DataKind.PATH and is_within(path, mount.name) for mount in data_mounts(state, slots))


def _uses_written(state: State, user: Slot, writer: Slot) -> bool:
    return any(uses_mount(state, user, written) for written in data_mounts(state, (writer,)))


def _is_data(service: Service, mount: Mount) -> bool:
    return mount.target in service.include_data or source_of(mount) in sources(service, read_only=mount.read_only)


def _writable(state: State, slots: Iterable[Slot]) -> Iterator[tuple[Slot, Service, Mount]]:
    for slot in sorted(slots, key=slot_order):
        if (service := state.service(slot)) is not None:
            yield from ((slot, service, mount) for mount in _writable_mounts(service))


def _writable_mounts(service: Service) -> Iterator[Mount]:
    return (mount for mount in service.mounts if not mount.read_only or mount.target in service.include_data)


def _reason_to_omit(service: Service, mount: Mount) -> str:
    if mount.type is MountType.TMPFS or dict(mount.options).get("type") == "tmpfs":
        return "it is in memory"
    if source_of(mount) in service.same_everywhere or is_network_volume(mount):
        return "it is the same on every host"
    if mount.target in service.exclude_data:
        return "it is excluded from the service's data"
    if mount.type is MountType.BIND:
        return "" if _is_data(service, mount) else "it is a socket or a system path of the host"
    if mount.driver not in ("", "local") or (mount.options and not host_path_of(mount)):
        return _HAS_DRIVER
    return ""
