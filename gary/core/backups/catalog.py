"""What Gary stores in a restic repository: tags, paths and the manifest, and which backups retention keeps. No IO.

A backup is a set of snapshots with the same ``backup`` tag. Its *manifest* is written last, and lists the others. A
backup is complete if its manifest and as many parts as the manifest's tag counts exist. Nothing else is ever restored,
or counted by retention.

A wrong clock must not change the order of backups. So the tag ``started`` is the Unix time, raised above every earlier
value in the document and the repository. It can therefore lie in the future, and listings and retention use the
manifest's tag ``date`` instead. A manifest without that tag is dated by the lower of ``started``
and restic's own time.
"""

from __future__ import annotations

import json
from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from enum import StrEnum
from itertools import groupby, pairwise

from gary import spec as specs
from gary.core.io.backup_requests import ResticSnapshot
from gary.model.identity import DeploymentId, Slot
from gary.spec import BackupPart, PartKind, Retention, Spec, SpecError
from gary.spec.codec import part_from_json, part_to_json
from gary.spec.hostnames import is_hostname
from gary.spec.limits import BACKUP_ID
from gary.spec.readers import list_of
from gary.spec.schedules import periods_of

MANIFEST_FORMAT = 2
ID_SIZE_BYTES = 4
GAP_S_MIN, GAP_S_MAX = 60 * 3600, 35 * 86_400
"""A backup that follows over twice the previous gap, within these limits, may come from a clock that has jumped."""
_SMALL_DUMP = "small-dump="


class SnapshotRole(StrEnum):
    FIRST_PASS = "first-pass"
    PART = "part"
    MANIFEST = "manifest"


@dataclass(frozen=True, slots=True)
class BackupName:
    """The tags that all snapshots of one backup have. ``deployment`` is different in each cluster.

    ``started_s`` orders a deployment's backups. It is the Unix time of the start, or higher if an earlier backup has a
    higher one. So it is not a date.
    """

    id: str
    application: str
    deployment: DeploymentId
    started_s: int

    def tags(self, role: SnapshotRole) -> tuple[str, ...]:
        named = {"app": self.application, "deployment": self.deployment, "backup": self.id, "started": self.started_s}
        return ("gary", *(f"{key}={value}" for key, value in named.items()), f"role={role}")

    def manifest_tags(
        self, parts: int, size_bytes: int, date_s: int, small_dumps: Iterable[Slot] = ()
    ) -> tuple[str, ...]:
        small = (f"{_SMALL_DUMP}{slot}" for slot in small_dumps)
        return (*self.tags(SnapshotRole.MANIFEST), f"parts={parts}", f"bytes={size_bytes}", f"date={date_s}", *small)


@dataclass(frozen=True, slots=True)
class CompleteBackup:
    """``date_s``: the Unix time of its start, on the clock of its coordinator.

    ``small_dumps``: the slots whose dumps were implausibly small.
    """

    name: BackupName
    manifest: str
    size_bytes: int
    date_s: int
    small_dumps: frozenset[Slot] = frozenset()


@dataclass(frozen=True, slots=True)
class Manifest:
    """The contents of a backup. ``content``: the snapshot of its images and uploaded files, if it has any.

    ``hosts``: the names of the hosts that had the parts. ``left_out``: what the backup lacks, with the reasons.
    ``hostnames``: the hostnames that slots keep with their data. ``completed_jobs``: those that had run on it.
    """

    spec: Spec = field(repr=False)
    parts: tuple[BackupPart, ...]
    content: str = ""
    hosts: tuple[str, ...] = ()
    left_out: tuple[str, ...] = ()
    hostnames: tuple[tuple[Slot, str], ...] = ()
    completed_jobs: tuple[str, ...] = ()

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
        "completed_jobs": manifest.completed_jobs,
        "spec": specs.to_json(manifest.spec),
    }
    return json.dumps(plain, indent=1).encode()


def has_earlier_format(data: bytes) -> bool:
    """Whether ``data`` is a manifest that must be migrated before it is decoded."""
    try:
        return bool(json.loads(data)["format"] < MANIFEST_FORMAT)
    except (ValueError, TypeError, KeyError, RecursionError):
        return False


def decode_manifest(data: bytes) -> Manifest:
    """Decode the result of ``encode_manifest``. Raises ``ValueError`` if it is malformed or too new."""
    try:
        plain = json.loads(data)
    except (ValueError, RecursionError):
        raise ValueError("its manifest is not valid JSON") from None
    match plain:
        case {"format": int(format)} if format > MANIFEST_FORMAT:
            raise ValueError("a newer version of Gary made it")
        case {
            "format": int(format),
            "spec": spec,
            "parts": parts,
            "content": str(content),
            "hosts": [*hosts],
            "left_out": [*left_out],
            "hostnames": dict(named),
            "completed_jobs": [*completed],
        } if format == MANIFEST_FORMAT:
            try:
                read = specs.from_json(spec), list_of(part_from_json)(parts, "parts")
            except SpecError as error:
                raise ValueError(f"its manifest is invalid: {error}") from error
            hostnames = tuple((slot, name) for slot, name in named.items() if is_hostname(name))
            jobs = tuple(map(str, completed))
            return Manifest(*read, content, tuple(map(str, hosts)), tuple(map(str, left_out)), hostnames, jobs)
    raise ValueError("its manifest is incomplete")


def _tags(snapshot: ResticSnapshot) -> dict[str, str]:
    return {key: value for key, _, value in (tag.partition("=") for tag in snapshot.tags)}


def _number(text: str) -> int | None:
    return int(text) if text.isascii() and text.isdecimal() and len(text) < 20 else None


def name_of(snapshot: ResticSnapshot) -> BackupName | None:
    """Return the backup that a snapshot belongs to, or None if Gary did not make it."""
    match _tags(snapshot):
        case {"gary": "", "app": application, "deployment": deployment, "backup": id, "started": started} if (
            BACKUP_ID.fullmatch(id) and (started_s := _number(started)) is not None and started_s < 2**36
        ):
            return BackupName(id, application, deployment, started_s)
    return None


def _date_s(name: BackupName, manifest: ResticSnapshot) -> int:
    """Without a ``date`` tag, only restic has recorded the time on the clock."""
    known = (name.started_s, _number(_tags(manifest).get("date", "")), manifest.time_s)
    return min(time_s for time_s in known if time_s is not None)


def _small_dumps(manifest: ResticSnapshot) -> frozenset[Slot]:
    return frozenset(tag.removeprefix(_SMALL_DUMP) for tag in manifest.tags if tag.startswith(_SMALL_DUMP))


def _is_same_deployment(one: BackupName, other: BackupName) -> bool:
    return (one.deployment, one.application) == (other.deployment, other.application)


def ordered_last(new: BackupName, snapshots: Iterable[ResticSnapshot]) -> BackupName:
    """Return ``new`` with a ``started_s`` above those of its deployment's backups, which a document may not know."""
    later = (name.started_s + 1 for name in map(name_of, snapshots) if name and _is_same_deployment(name, new))
    return replace(new, started_s=max((new.started_s, *later)))


def complete_backups(snapshots: Sequence[ResticSnapshot]) -> list[CompleteBackup]:
    """Return the complete backups of all applications and clusters, newest first."""
    parts = Counter(name_of(snapshot) for snapshot in snapshots if _tags(snapshot).get("role") == SnapshotRole.PART)
    found = [
        CompleteBackup(
            name, snapshot.id, _number(tags.get("bytes", "")) or 0, _date_s(name, snapshot), _small_dumps(snapshot)
        )
        for snapshot in snapshots
        if (tags := _tags(snapshot)).get("role") == SnapshotRole.MANIFEST and (name := name_of(snapshot)) is not None
        if (expected := _number(tags.get("parts", ""))) is not None and parts[name] >= expected
    ]
    return sorted(found, key=lambda backup: (backup.name.started_s, backup.name.id), reverse=True)


def full_id(snapshots: Iterable[ResticSnapshot], name: BackupName, short: str) -> str:
    """Return the ID of the part of the backup ``name`` that begins with ``short``, or an empty string."""
    matching = (snapshot for snapshot in snapshots if snapshot.id.startswith(short))
    return next((snapshot.id for snapshot in matching if name_of(snapshot) == name), "")


def kept_backups(dates_s: Mapping[BackupName, int], keep: Retention) -> set[BackupName]:
    """Return the backups that ``keep`` keeps. ``dates_s`` has the date of each backup, newest first.

    The rules are those of ``restic forget``, in UTC. They are applied to all backups, and again to those with plausible
    dates. So a backup with a wrong date expires like any other, but does not take another one's place.
    """
    if keep == Retention():
        return set(dates_s)
    kept = set(list(dates_s)[: keep.last])
    for names in (list(dates_s), _plausibly_dated(dates_s)):
        for index, count in enumerate((keep.hourly, keep.daily, keep.weekly, keep.monthly, keep.yearly)):
            periods = {name: periods_of(dates_s[name])[index] for name in names}
            newest = [next(group) for _, group in groupby(names, periods.get)]
            kept.update(newest[:count])
            if count > len(newest):  # A rule with unused slots also keeps the oldest backup.
                kept.update(names[-1:])
    return kept


def _plausibly_dated(dates_s: Mapping[BackupName, int]) -> list[BackupName]:
    """Return the longest series of backups whose dates agree with their order, newest first (patience sorting).

    The newest is left out after a long gap, because no later backup has confirmed its date yet.
    """
    ends: list[BackupName] = []
    previous: dict[BackupName, list[BackupName]] = {}
    for name in reversed(list(dates_s)):
        length = bisect_right(ends, dates_s[name], key=dates_s.__getitem__)
        previous[name] = [ends[length - 1]] if length else []
        ends[length : length + 1] = [name]
    series = ends[-1:]
    while len(series) < len(ends):
        series += previous[series[-1]]
    gaps_s = (dates_s[newer] - dates_s[older] for newer, older in pairwise(series))
    gap_s, previous_gap_s = next(gaps_s, 0), next(gaps_s, GAP_S_MAX)
    return series[1:] if gap_s > min(max(GAP_S_MIN, 2 * previous_gap_s), GAP_S_MAX) else series


def obsolete_snapshots(
    snapshots: Sequence[ResticSnapshot],
    latest: BackupName,
    date_s: int,
    keep: Retention,
    small_dumps: Iterable[Slot] = (),
) -> tuple[str, ...]:
    """Return the snapshots to remove now that the backup ``latest``, dated ``date_s``, is complete.

    These are the deployment's expired backups, its first passes, and the remains of its failed backups. A backup that
    began later is left alone and does not count: it may be in progress.

    A backup with one of the ``small_dumps`` may lack that slot's data. So ``keep`` is applied again for each such slot,
    to the other backups. The doubtful ones expire as usual, but take no good one's place.
    """

    def is_earlier(name: BackupName) -> bool:
        return _is_same_deployment(name, latest) and name.started_s < latest.started_s

    backups = [CompleteBackup(latest, "", 0, date_s, frozenset(small_dumps))]
    backups += (backup for backup in complete_backups(snapshots) if is_earlier(backup.name))
    kept = kept_backups({backup.name: backup.date_s for backup in backups}, keep)
    for slot in {slot for backup in backups for slot in backup.small_dumps}:
        kept |= kept_backups({backup.name: backup.date_s for backup in backups if slot not in backup.small_dumps}, keep)
    return tuple(
        snapshot.id
        for snapshot in snapshots
        if (name := name_of(snapshot)) is not None and (is_earlier(name) or name == latest)
        if name not in kept or _tags(snapshot).get("role") == SnapshotRole.FIRST_PASS
    )
