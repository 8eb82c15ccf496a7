"""What Gary stores in a restic repository: tags, paths and the manifest, and which backups retention keeps. No IO.

A backup is a set of snapshots with the same ``backup`` tag. Its *manifest* is written last, and lists the others. A
backup is complete if its manifest and as many parts as the manifest's tag counts exist. Nothing else is ever restored,
or counted by retention.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, field
from enum import StrEnum

from gary import spec as specs
from gary.core.io.backup_requests import Snapshot
from gary.identity import DeploymentId, Slot
from gary.spec import BackupPart, PartKind, Retention, Spec, SpecError
from gary.spec.codec import part_from_json, part_to_json
from gary.spec.hostnames import is_hostname
from gary.spec.limits import BACKUP_ID
from gary.spec.readers import list_of
from gary.spec.schedules import periods_of

MANIFEST_FORMAT = 1
ID_SIZE_BYTES = 4


class Role(StrEnum):
    FIRST_PASS = "first-pass"
    PART = "part"
    MANIFEST = "manifest"


@dataclass(frozen=True, slots=True)
class BackupName:
    """The tags that all snapshots of one backup have. ``deployment`` is different in each cluster."""

    id: str
    application: str
    deployment: DeploymentId
    started_s: int

    def tags(self, role: Role) -> tuple[str, ...]:
        named = {"app": self.application, "deployment": self.deployment, "backup": self.id, "started": self.started_s}
        return ("gary", *(f"{key}={value}" for key, value in named.items()), f"role={role}")

    def manifest_tags(self, parts: int, size_bytes: int) -> tuple[str, ...]:
        return (*self.tags(Role.MANIFEST), f"parts={parts}", f"bytes={size_bytes}")


@dataclass(frozen=True, slots=True)
class CompleteBackup:
    name: BackupName
    manifest: str
    size_bytes: int


@dataclass(frozen=True, slots=True)
class Manifest:
    """The contents of a backup. ``content``: the snapshot of its images and uploaded files, if it has any.

    ``hosts``: the names of the hosts that had the parts. ``left_out``: what the backup lacks, with the reasons.
    ``hostnames``: the hostnames that slots keep with their data.
    """

    spec: Spec = field(repr=False)
    parts: tuple[BackupPart, ...]
    content: str = ""
    hosts: tuple[str, ...] = ()
    left_out: tuple[str, ...] = ()
    hostnames: tuple[tuple[Slot, str], ...] = ()

    @property
    def snapshots(self) -> list[str]:
        return [*(part.snapshot for part in self.parts), *filter(None, (self.content,))]


def path_of(part: BackupPart) -> str:
    """Return the part's path in its snapshot. It does not depend on the host, so restic finds the previous snapshot."""
    if part.kind is PartKind.DUMP:
        return f"/{part.name.replace('/', '.')}.dump"
    return "/".join(filter(None, ("/backup", part.slots[0], part.kind, *part.name.split("/"), "data")))


def encode_manifest(name: BackupName, manifest: Manifest) -> bytes:
    plain = {
        "format": MANIFEST_FORMAT,
        **asdict(name),
        "parts": [part_to_json(part) for part in manifest.parts],
        "content": manifest.content,
        "hosts": manifest.hosts,
        "left_out": manifest.left_out,
        "hostnames": dict(manifest.hostnames),
        "spec": specs.to_json(manifest.spec),
    }
    return json.dumps(plain, indent=1).encode()


def decode_manifest(data: bytes) -> Manifest:
    """Decode the result of ``encode_manifest``. Raises ``ValueError`` if it is malformed or too new."""
    try:
        plain = json.loads(data)
    except (ValueError, RecursionError):
        raise ValueError("its manifest is not valid JSON") from None
    match plain:
        case {"format": int(format)} if format > MANIFEST_FORMAT:
            raise ValueError("a newer version of Gary made it")
        case {"spec": spec, "parts": parts, "content": str(content), "hosts": [*hosts], "left_out": [*left_out]}:
            try:
                read = specs.from_json(spec), list_of(part_from_json)(parts, "parts")
            except SpecError as error:
                raise ValueError(f"its manifest is invalid: {error}") from error
            named = plain["hostnames"].items() if isinstance(plain.get("hostnames"), dict) else ()
            hostnames = tuple((slot, name) for slot, name in named if is_hostname(name))
            return Manifest(*read, content, tuple(map(str, hosts)), tuple(map(str, left_out)), hostnames)
    raise ValueError("its manifest is incomplete")


def _tags(snapshot: Snapshot) -> dict[str, str]:
    return {key: value for key, _, value in (tag.partition("=") for tag in snapshot.tags)}


def _number(text: str) -> int | None:
    return int(text) if text.isascii() and text.isdecimal() and len(text) < 20 else None


def name_of(snapshot: Snapshot) -> BackupName | None:
    """Return the backup that a snapshot belongs to, or None if Gary did not make it."""
    match _tags(snapshot):
        case {"gary": "", "app": application, "deployment": deployment, "backup": id, "started": started} if (
            BACKUP_ID.fullmatch(id) and (started_s := _number(started)) is not None and started_s < 2**36
        ):
            return BackupName(id, application, deployment, started_s)
    return None


def complete_backups(snapshots: Sequence[Snapshot]) -> list[CompleteBackup]:
    """Return the complete backups of all applications and clusters, newest first."""
    parts = Counter(name_of(snapshot) for snapshot in snapshots if _tags(snapshot).get("role") == Role.PART)
    found = [
        CompleteBackup(name, snapshot.id, _number(tags.get("bytes", "")) or 0)
        for snapshot in snapshots
        if (tags := _tags(snapshot)).get("role") == Role.MANIFEST and (name := name_of(snapshot)) is not None
        if (expected := _number(tags.get("parts", ""))) is not None and parts[name] >= expected
    ]
    return sorted(found, key=lambda backup: (backup.name.started_s, backup.name.id), reverse=True)


def full_id(snapshots: Iterable[Snapshot], name: BackupName, short: str) -> str:
    """Return the ID of the part of the backup ``name`` that begins with ``short``, or an empty string."""
    matching = (snapshot for snapshot in snapshots if snapshot.id.startswith(short))
    return next((snapshot.id for snapshot in matching if name_of(snapshot) == name), "")


def kept_backups(newest_first: Sequence[BackupName], keep: Retention) -> set[BackupName]:
    """Return the backups that ``keep`` keeps. The rules are those of ``restic forget``, in UTC."""
    if keep == Retention():
        return set(newest_first)
    kept = set(newest_first[: keep.last])
    for index, count in enumerate((keep.hourly, keep.daily, keep.weekly, keep.monthly, keep.yearly)):
        newest: dict[object, BackupName] = {}
        for name in newest_first:
            newest.setdefault(periods_of(name.started_s)[index], name)
        kept.update(list(newest.values())[:count])
        if count > len(newest):  # A rule with unused slots also keeps the oldest backup.
            kept.update(newest_first[-1:])
    return kept


def obsolete_snapshots(snapshots: Sequence[Snapshot], latest: BackupName, keep: Retention) -> tuple[str, ...]:
    """Return the snapshots to remove now that the backup ``latest`` is complete.

    These are the deployment's expired backups, its first passes, and the remains of its failed backups. A backup that
    began later is left alone and does not count: it may be in progress, or a host's clock was wrong.
    """

    def is_earlier(name: BackupName) -> bool:
        is_own = (name.deployment, name.application) == (latest.deployment, latest.application)
        return is_own and name.started_s < latest.started_s

    earlier = [backup.name for backup in complete_backups(snapshots) if is_earlier(backup.name)]
    kept = kept_backups([latest, *earlier], keep)
    return tuple(
        snapshot.id
        for snapshot in snapshots
        if (name := name_of(snapshot)) is not None and (is_earlier(name) or name == latest)
        if name not in kept or _tags(snapshot).get("role") == Role.FIRST_PASS
    )
