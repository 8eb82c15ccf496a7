"""Readers for backup settings and restores."""

from __future__ import annotations

from dataclasses import fields

from gary.spec import limits
from gary.spec.backups import Backup, BackupMethod, BackupPart, DumpRecipe, PartKind, Restore, Retention
from gary.spec.model import (
    SpecError,
)
from gary.spec.readers import (
    Record,
    flag,
    instance_of,
    integer,
    list_of,
    matching,
    one_of,
)
from gary.spec.repositories import checked_address
from gary.spec.schedules import checked_schedule
from gary.spec.schema.mounts import FILE
from gary.spec.schema.scalars import BYTES, LONG, NON_EMPTY, SECONDS, parsed
from gary.spec.schema.schedules import TIME_ZONE

_BACKUP_METHOD = instance_of(
    BackupMethod, Record({"live": flag, "dump": list_of(LONG), "load": list_of(LONG), "recipe": one_of(DumpRecipe)})
)


def read_backup_method(value: object, path: str) -> BackupMethod:
    method = _BACKUP_METHOD(value, path)
    if bool(method.dump) != bool(method.load) or sum(map(bool, (method.live, method.dump, method.recipe))) > 1:
        raise SpecError(path, "must have either live, or recipe, or both dump and load")
    return method


_RETENTION = instance_of(
    Retention, Record({field.name: integer(0, limits.BACKUPS_KEPT_MAX) for field in fields(Retention)})
)
BACKUP = instance_of(
    Backup,
    Record(
        {
            "repository": parsed(checked_address),
            "secret": FILE,
            "schedule": parsed(checked_schedule),
            "keep": _RETENTION,
            "max_downtime_s": SECONDS,
            "is_paused": flag,
            "timezone": TIME_ZONE,
        },
        required=("repository", "secret"),
    ),
)
_PART = instance_of(
    BackupPart,
    Record(
        {
            "kind": one_of(PartKind),
            "name": NON_EMPTY,
            "slots": list_of(matching(limits.SLOT, "a replica, such as db/1")),
            "snapshot": matching(limits.SNAPSHOT_ID, "the ID of a restic snapshot"),
            "size_bytes": BYTES,
            "files": BYTES,
            "is_file": flag,
            "owner_offset": integer(0, limits.OWNER_MAX),
        },
        required=("kind", "name", "slots", "snapshot"),
    ),
)


def part_from_json(value: object, path: str = "part") -> BackupPart:
    """Validate and return a part of a backup from parsed JSON. Any invalid value raises ``SpecError``."""
    part = _PART(value, path)
    if not part.slots:
        raise SpecError(f"{path}.slots", "must not be empty")
    if part.kind is PartKind.VOLUME:
        is_valid = limits.VOLUME_NAME.fullmatch(part.name) is not None
    elif part.kind is PartKind.DUMP:
        is_valid = (part.name,) == part.slots
    else:
        is_valid = part.name.startswith("/") and ".." not in part.name.split("/")
    if not is_valid:
        raise SpecError(f"{path}.name", f"invalid name for the kind {part.kind}")
    return part


_BACKUP_ID = matching(limits.BACKUP_ID, "8 hexadecimal digits")
RESTORE = instance_of(
    Restore,
    Record(
        {"id": _BACKUP_ID, "backup": _BACKUP_ID, "parts": list_of(part_from_json), "source": BACKUP},
        required=("id", "backup"),
    ),
)
