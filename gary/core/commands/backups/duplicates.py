"""Turn the spec that restores an application into that of a duplicate with another name. No IO.

A duplicate is cut off like a drill, but is an ordinary application: it is placed as usual, and a deploy replaces its
spec. Its volumes have the names that such a deploy gives them.
"""

from __future__ import annotations

from dataclasses import replace

from gary.core.commands.drills.data.renaming import renamed_mount
from gary.core.deployments.volumes.mount_places import data_of
from gary.core.drills.isolation import Isolated, cut_off, left_out_services, with_own_networks
from gary.core.drills.own_mounts import OwnMounts
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import service_of
from gary.spec import Backup, BackupPart, Partition, PartKind, Service, Spec
from gary.spec.host_data import application_directory, is_within


def duplicate(spec: Spec, name: str) -> tuple[Spec, list[str]]:
    """Return the duplicate of a ``spec`` with a restore, and notes. Raises ``CommandError`` if it would lack data."""
    assert spec.backup is not None
    assert spec.restore is not None
    directory = application_directory(name)
    mounts = OwnMounts(spec.services, f"{directory}/", "", lambda path: False)  # The original may mount any path.
    reasons = left_out_services(spec, mounts)
    services = [_placed(cut_off(each, mounts, reasons, 1), each) for each in spec.services if each.name not in reasons]
    own = with_own_networks(name, services, lambda path: is_within(path, directory))
    notes = [f"{service} is left out, because {reason}" for service, reason in sorted(reasons.items())]
    parts, scheduled = [], {each.name for each in spec.services if each.schedule}
    for part in spec.restore.parts:
        if renamed := _renamed(spec, own, part):
            parts.append(renamed)
        elif (writer := service_of(part.slots[0])) in scheduled:
            notes.append(f"{part} is not restored, because only a scheduled job writes to it")
        else:
            raise _refusal(spec, f"{writer} has data, but {reasons.get(writer, f'it mounts only a part of {part}')}")
    if not services:
        raise _refusal(spec, notes[0])
    source = Backup(spec.backup.repository, replace(spec.backup.secret, external="", origin=""))
    restore = replace(spec.restore, parts=tuple(parts), source=source)
    return replace(own, resilience=spec.resilience, restore=restore, copy_of=spec.name), notes


def _placed(own: Service, original: Service) -> Service:
    kept = ("mode", "constraints", "spread", "replicas_per_node_max")
    partition = Partition.HOLD if original.replicate else original.partition
    return replace(own, partition=partition, **{field: getattr(original, field) for field in kept})


def _renamed(spec: Spec, own: Spec, part: BackupPart) -> BackupPart | None:
    slots = [slot for slot in part.slots if (service := own.service(service_of(slot))) and service.replicas]
    if part.kind is PartKind.DUMP:
        return part if slots else None
    for slot in slots:
        if mount := renamed_mount(spec, Isolated(own, (), (), {}), replace(data_of(part).mount, slot=slot)):
            return replace(part, kind=PartKind(mount.kind), name=mount.name, slots=tuple(dict.fromkeys((slot, *slots))))
    return None


def _refusal(spec: Spec, cause: str) -> CommandError:
    hint = "restore the backup under its own name on another cluster"
    return CommandError(ErrorCode.REFUSED, f"cannot restore {spec.name} under another name: {cause}", hint)
