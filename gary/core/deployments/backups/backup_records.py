"""The document entries about backups and restores. Each node has at most one of each kind."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from gary.core.replication.failover.protocol import Position
from gary.core.replication.failover.records import decode_position
from gary.model.identity import NodeId, Slot, is_node_id

REASON_LENGTH_MAX = 1000
_COPY_ID = re.compile("[0-9a-f]{0,64}")
"""It becomes the name of a directory."""


@dataclass(frozen=True, slots=True, order=True)
class RepositoryCheck:
    """The last ``restic check`` that had a result. ``damage`` is what it found, if anything.

    ``number`` counts the checks, and so orders them. ``passed`` counts those that found nothing.
    """

    number: int = 0
    passed: int = 0
    at_s: int = 0
    damage: str = ""


@dataclass(frozen=True, slots=True)
class BackupRecord:
    """What a node knew when the last backup that it coordinated ended. Times are Unix time.

    - ``repository``: a hash of the repository's address. ``is_opened``: the repository has existed.
    - ``since_s``, ``at_s``: when backups to this repository began, and when the last attempt ended.
    - ``good``, ``good_at_s``, ``size_bytes``: the last complete backup, if any.
    - ``failure``: why the last attempt failed. ``warning``: small dumps, or why no old backup was removed.
    - ``ahead_s``, ``good_ahead_s``: how far ``at_s`` and ``good_at_s`` were ahead of the clock. Those two order the
      records, so they grow even if a clock is set back.
    """

    node: NodeId
    repository: str
    since_s: int
    at_s: int
    is_opened: bool = False
    good: str = ""
    good_at_s: int = 0
    size_bytes: int = 0
    failure: str = ""
    warning: str = ""
    check: RepositoryCheck = RepositoryCheck()
    ahead_s: int = 0
    good_ahead_s: int = 0

    @property
    def date_s(self) -> int:
        return self.at_s - self.ahead_s

    @property
    def good_date_s(self) -> int:
        return self.good_at_s - self.good_ahead_s


class KeptState(NamedTuple):
    """The snapshot of the group ``slot`` that ``restore`` has taken before replacing its data.

    ``is_partial``: it has only what an unfinished restore has left.
    """

    restore: str
    slot: Slot
    position: Position
    is_partial: bool


@dataclass(frozen=True, slots=True)
class RestoreRecord:
    """A node's progress with the restore that has the ID ``restore``.

    - ``placed``: the indexes of the parts whose files are in place on this node.
    - ``done``: the slots that have begun to use their restored data, so that no node restores it again.
    - ``loading``: the slot whose dump is being loaded. ``failed``: the slots whose load failed, with the reasons.
    - ``failure``: why the last attempt to restore files failed. ``set_aside``: the new names of the replaced data.
    - ``repeated``: a slot for each load that failed and is repeated. ``partial``: the new names of those loads' data.
    - ``copy``: the staging area to which it has begun to switch, until the parts ``staged`` in it are placed.
    - ``unused``: the slots whose data a restore has replaced, and no client has used since.
    - ``loaded``: the slots whose dumps are loaded for good. They are done once clients can reach them.
    - ``kept``: the snapshots of the replicated data that it has replaced.
    """

    node: NodeId
    restore: str
    placed: tuple[int, ...] = ()
    done: tuple[Slot, ...] = ()
    loading: Slot = ""
    failed: tuple[tuple[Slot, str], ...] = ()
    failure: str = ""
    set_aside: tuple[str, ...] = ()
    repeated: tuple[Slot, ...] = ()
    partial: tuple[str, ...] = ()
    copy: str = ""
    staged: tuple[int, ...] = ()
    unused: tuple[Slot, ...] = ()
    loaded: tuple[Slot, ...] = ()
    kept: tuple[KeptState, ...] = ()

    @property
    def half_restored(self) -> set[Slot]:
        """The slots whose data in place is not the user's, but that of an unfinished restore."""
        return {self.loading, *dict(self.failed), *self.repeated, *self.unused} - {"", *self.loaded, *self.done}


def encode_backup(record: BackupRecord) -> list[object]:
    good = [record.good, record.good_at_s, record.size_bytes]
    reasons = [record.failure[:REASON_LENGTH_MAX], record.warning[:REASON_LENGTH_MAX]]
    check = [record.check.number, record.check.passed, record.check.at_s, record.check.damage[:REASON_LENGTH_MAX]]
    ahead = [record.ahead_s, record.good_ahead_s]
    return [record.repository, record.since_s, record.at_s, record.is_opened, *good, *reasons, check, ahead]


def decode_backup(node: str, fields: object) -> BackupRecord:
    """Decode the result of ``encode_backup``. Raises ``ValueError`` if it is malformed."""
    match fields:
        case [
            str(repository),
            int(since_s),
            int(at_s),
            bool(is_opened),
            str(good),
            int(good_at_s),
            int(size_bytes),
            str(failure),
            str(warning),
            [int(number), int(passed), int(checked_s), str(damage), *_],
            [int(ahead_s), int(good_ahead_s), *_],
            *_,
        ] if (
            is_node_id(node)
            and all(0 <= each < 2**36 for each in (since_s, at_s, good_at_s, number, passed, checked_s))
            and 0 <= ahead_s <= at_s
            and 0 <= good_ahead_s <= good_at_s
        ):
            record = BackupRecord(
                node, repository, since_s, at_s, is_opened, good, good_at_s, size_bytes, failure, warning
            )
            check = RepositoryCheck(number, passed, checked_s, damage)
            return replace(record, check=check, ahead_s=ahead_s, good_ahead_s=good_ahead_s)
    raise ValueError("invalid record of a backup")


def encode_restore(record: RestoreRecord) -> list[object]:
    failed = {slot: reason[:REASON_LENGTH_MAX] for slot, reason in record.failed}
    failure = record.failure[:REASON_LENGTH_MAX]
    repeats = [record.repeated, record.partial]
    steps = [record.copy, record.staged, record.unused, record.loaded, record.kept]
    first = [record.restore, record.placed, record.done, record.loading]
    return [*first, failed, failure, record.set_aside, repeats, steps]


def decode_restore(node: str, fields: object) -> RestoreRecord:
    """Decode the result of ``encode_restore``. Raises ``ValueError`` if it is malformed."""
    match fields:
        case [
            str(restore),
            [*placed],
            [*done],
            str(loading),
            dict(failed),
            str(failure),
            [*set_aside],
            [[*repeated], [*partial], *_],
            [str(copy), [*staged], [*unused], [*loaded], [*kept], *_],
            *_,
        ] if is_node_id(node) and _COPY_ID.fullmatch(copy):
            reasons = tuple((str(slot), str(reason)) for slot, reason in failed.items())
            first = (node, restore, _indexes(placed), _texts(done), loading, reasons, failure, _texts(set_aside))
            steps = (copy, _indexes(staged), _texts(unused), _texts(loaded), tuple(map(_kept_state, kept)))
            return RestoreRecord(*first, _texts(repeated), _texts(partial), *steps)
    raise ValueError("invalid record of a restore")


def _indexes(values: Sequence[object]) -> tuple[int, ...]:
    return tuple(index for index in values if isinstance(index, int))


def _texts(values: Sequence[object]) -> tuple[str, ...]:
    return tuple(map(str, values))


def _kept_state(fields: object) -> KeptState:
    match fields:
        case [str(restore), str(slot), position, bool(is_partial), *_]:
            return KeptState(restore, slot, decode_position(position), is_partial)
    raise ValueError("invalid record of a restore")
