"""Find the place in an isolated instance for each part of the original's data. No IO.

Isolation renames volumes, paths and some slots, but each mount keeps its target in the container.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field, replace

from gary.core.deployments.volumes.mount_places import data_of, place_of
from gary.core.isolation.isolated_spec import Isolated
from gary.model.identity import Slot, service_of
from gary.spec import BackupPart, Mount, PartKind, Service, Spec, has_home
from gary.spec.host_data import is_within, written_data
from gary.volumes.base import DataKind, DataMount


@dataclass(frozen=True, slots=True)
class RenamedParts:
    """``origins`` maps the instance's parts to the original's.

    ``left_out`` has a sentence about each part that is lacking, and ``notes`` about each harmless omission.
    """

    origins: dict[BackupPart, BackupPart] = field(default_factory=dict)
    left_out: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


def renamed_parts(spec: Spec, isolated: Isolated, parts: Iterable[BackupPart]) -> RenamedParts:
    result, reasons = RenamedParts(), {each.service: each.reason for each in isolated.left_out}
    for part in parts:
        writers = _writers(spec, part)
        if (own := _renamed_part(spec, isolated, part)) is None:
            if all(service.schedule for service in writers):
                result.notes.append(f"{part} is not restored, because only a scheduled job writes to it")
            elif name := next((each.name for each in writers if each.name in reasons), ""):
                result.left_out.append(f"{name} has data, but {reasons[name]}")
            else:
                result.left_out.append(f"{part} is not restored, because no isolated service writes all of it")
        elif isolated.spec.drill and any(_overlap(own, other.name) for other in result.origins if _is_shared(other)):
            users = filter(None, (spec.service(service_of(slot)) for slot in part.slots))
            lines = result.left_out if any(map(has_home, users)) else result.notes
            lines.append(f"{part} of {part.slots[0]} is not restored, because another host's data takes its place")
        else:
            result.origins[own] = part
    return result


def renamed_mount(spec: Spec, isolated: Isolated, mount: DataMount) -> DataMount | None:
    """Return the instance's counterpart of ``mount``, or None unless its slot runs there and writes all of it."""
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
    users = [slot for slot in map(isolated.slot, part.slots) if slot in slots]
    if part.kind is PartKind.DUMP:
        return replace(part, name=users[0], slots=(users[0],)) if users else None
    mounts = (renamed_mount(spec, isolated, replace(data_of(part).mount, slot=slot)) for slot in part.slots)
    if (mount := next(filter(None, mounts), None)) is None:
        return None
    own = replace(part, kind=PartKind(mount.kind), name=mount.name)
    if isolated.spec.drill:  # On one host, more slots may mount the data than in the original. All must wait for it.
        users = [slot for slot, service in slots.items() if _is_mounted(isolated.spec, service.mounts, own)]
    return replace(own, slots=tuple(dict.fromkeys((mount.slot, *users))))


def _slots(spec: Spec) -> dict[Slot, Service]:
    return {f"{each.name}/{index + 1}": each for each in spec.services for index in range(each.replicas)}


def _writers(spec: Spec, part: BackupPart) -> list[Service]:
    users = [service for slot in part.slots if (service := spec.service(service_of(slot)))]
    return [each for each in users if each is users[0] or _is_mounted(spec, written_data(each), part)]


def _is_mounted(spec: Spec, mounts: Iterable[Mount], part: BackupPart) -> bool:
    return any(_overlap(part, name) for mount in mounts if (name := place_of(spec.name, mount)[1]))


def _is_shared(part: BackupPart) -> bool:
    return part.kind in (PartKind.VOLUME, PartKind.PATH)


def _overlap(part: BackupPart, name: str) -> bool:
    return _is_shared(part) and (is_within(part.name, name) or is_within(name, part.name))
