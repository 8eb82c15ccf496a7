"""What the document says about an application's backups: the last result, and when the next one is due. No IO."""

from __future__ import annotations

import hashlib
import math
from dataclasses import replace

from gary.core.deployments.backups.backup_records import BackupRecord
from gary.core.deployments.documents.state import State
from gary.model.identity import NodeId
from gary.spec import Backup
from gary.spec.schedules import CATCH_UP_S, due_time_s, next_time_s

OVERDUE_S = 6 * 3600
"""How long after its scheduled time a backup must be complete."""


def backup_of(state: State) -> Backup | None:
    """Return the application's own backup settings. A duplicate has those of its original only to read them."""
    return None if state.spec is None or state.original else state.spec.backup


def repository_hash(backup: Backup) -> str:
    return hashlib.blake2b(backup.repository.encode(), digest_size=8).hexdigest()


def last_record(state: State, backup: Backup) -> BackupRecord | None:
    """Return the newest record about the repository of ``backup``, completed with what other records know."""
    found = [record for record in state.backups if record.repository == repository_hash(backup)]
    if not found:
        return None
    good = max(found, key=lambda record: (record.good_at_s, record.good, record.good_ahead_s))
    # The operator has restored another cluster's backup instead, so this one does not have the present data.
    is_passed_over = state.lineage is not None and good.good in state.lineage.passed_over
    return replace(
        max(found, key=lambda record: (record.at_s, record.node)),
        since_s=min(record.since_s for record in found),
        is_opened=any(record.is_opened for record in found),
        good="" if is_passed_over else good.good,
        good_at_s=good.good_at_s,
        good_ahead_s=good.good_ahead_s,
        size_bytes=good.size_bytes,
        check=max(record.check for record in found),
    )


def backup_writer(state: State) -> NodeId:
    """Return the node that has coordinated the last complete backup, or an empty string. Later records repeat it."""
    backup = backup_of(state)
    if backup is None or (last := last_record(state, backup)) is None or not last.good:
        return ""
    records = (each for each in state.backups if (each.repository, each.good) == (last.repository, last.good))
    return min(records, key=lambda record: (bool(record.failure), record.at_s)).node


def is_in_future(time_s: float, now_s: float) -> bool:
    """Whether a recorded time shows that its clock was wrong, or that this host's is."""
    return time_s > now_s + CATCH_UP_S


def due_at_s(backup: Backup, tried_at_s: float, now_s: float) -> float:
    """Return when the next scheduled backup is due, or infinity. ``tried_at_s``: the end of the last attempt."""
    if not backup.schedule or backup.is_paused:
        return math.inf
    # An attempt that is dated far in the future, by a host with a wrong clock, must not suspend the schedule.
    tried_at_s = 0 if is_in_future(tried_at_s, now_s) else tried_at_s
    return due_time_s(backup.schedule, backup.timezone, tried_at_s, now_s)


def age_s(record: BackupRecord, now_s: float) -> float:
    """Return the age of the last complete backup. If there is none, count from the first attempt."""
    return max(0.0, now_s - (record.good_date_s if record.good else record.since_s))


def check_age_s(record: BackupRecord, now_s: float) -> float:
    """Return the age of the repository's last check. If there is none, count from the first attempt."""
    return max(0.0, now_s - (record.check.at_s or record.since_s))


def expects_backups(state: State) -> bool:
    """Whether the application has a backup schedule, even a paused one, and an operator has not stopped it."""
    is_stopped = bool(state.stopped_services) and not any(service.replicas for service in state.services.values())
    return (backup := backup_of(state)) is not None and bool(backup.schedule) and not is_stopped


def is_overdue(state: State, backup: Backup, now_s: float) -> bool:
    """Whether a scheduled backup is missing. A last backup with a date in the future may have any age, so it is too."""
    if state.effective is None or not expects_backups(state):
        return False
    if (record := last_record(state, backup)) is None:
        since_s = min(state.dated(state.effective).wall_s, int(now_s))
    elif is_in_future(record.good_date_s, now_s):
        return True
    else:
        since_s = record.good_date_s if record.good else record.since_s
    return now_s > next_time_s(backup.schedule, since_s, backup.timezone) + OVERDUE_S
