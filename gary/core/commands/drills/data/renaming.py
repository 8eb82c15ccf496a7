"""Find the place in a drill for each part of the original's data. No IO.

Isolation renames volumes, paths and some slots, but each mount keeps its target in the container.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field, replace

from gary.core.deployments.volumes.mount_places import data_of, place_of
from gary.core.drills.isolation import Isolated
from gary.model.identity import Slot, service_of
from gary.spec import BackupPart, PartKind, Service, Spec, has_home
from gary.spec.host_data import is_within, written_data
from gary.volumes.base import DataKind, DataMount


@dataclass(frozen=True, slots=True)
class RenamedParts:
    """``origins`` maps the drill's parts to the original's. The other fields are those of ``DrillSource``."""

    origins: dict[BackupPart, BackupPart] = field(default_factory=dict)
    left_out: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


def renamed_parts(spec: Spec, isolated: Isolated, parts: Iterable[BackupPart]) -> RenamedParts:
    result = RenamedParts()
    for part in parts:
        users = [service for slot in part.slots if (service := spec.service(service_of(slot)))]
        if (own := _renamed_part(spec, isolated, part)) is None:
            lines = result.notes if all(service.schedule for service in users) else result.left_out
            lines.append(f"{part} is not restored, because no service of the drill writes to it")
        elif any(_is_shared(own) and _is_shared(other) and _overlap(own.name, other.name) for other in result.origins):
            lines = result.left_out if any(map(has_home, users)) else result.notes
            lines.append(f"{part} of {part.slots[0]} is not restored, because another host's data takes its place")
        else:
            result.origins[own] = part
    return result


def renamed_mount(spec: Spec, isolated: Isolated, mount: DataMount) -> DataMount | None:
    """Return the drill's counterpart of ``mount``, or None unless its slot runs in the drill and writes all of it."""
    slot = isolated.slot(mount.slot)
    service, own = spec.service(service_of(mount.slot)), _slots(isolated.spec).get(slot)
    if service is None or own is None:
        return None
    if mount.kind is DataKind.ANONYMOUS:
        return replace(mount, slot=slot)
    whole = (each for each in service.mounts if not (each.subpath and mount.kind is DataKind.PATH))
    targets = {each.target for each in whole if place_of(spec.name, each) == (mount.kind, mount.name)}
    found = next((each for each in written_data(own) if each.target in targets), None)
    return None if found is None else DataMount(*place_of(isolated.spec.name, found), slot)


def _renamed_part(spec: Spec, isolated: Isolated, part: BackupPart) -> BackupPart | None:
    slots = _slots(isolated.spec)
    if part.kind is PartKind.DUMP:
        slot = isolated.slot(part.name)
        return replace(part, name=slot, slots=(slot,)) if slot in slots else None
    mounts = (renamed_mount(spec, isolated, replace(data_of(part).mount, slot=slot)) for slot in part.slots)
    if (own := next(filter(None, mounts), None)) is None:
        return None
    # On one host, more slots may mount the data than in the original. All of them must wait for it.
    users = (
        slot
        for slot, service in slots.items()
        for mount in service.mounts
        if _is_shared(part) and (name := place_of(isolated.spec.name, mount)[1]) and _overlap(name, own.name)
    )
    return replace(part, kind=PartKind(own.kind), name=own.name, slots=tuple(dict.fromkeys((own.slot, *users))))


def _slots(spec: Spec) -> dict[Slot, Service]:
    return {f"{each.name}/{index + 1}": each for each in spec.services for index in range(each.replicas)}


def _is_shared(part: BackupPart) -> bool:
    return part.kind in (PartKind.VOLUME, PartKind.PATH)


def _overlap(one: str, other: str) -> bool:
    return is_within(one, other) or is_within(other, one)
