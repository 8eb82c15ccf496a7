"""Describes an application's backups and its restore, for ``gary status``, ``gary doctor`` and ``gary deploy``."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import TYPE_CHECKING

from gary.core.backups.coverage import left_out, stopping_services
from gary.core.commands.node_names import listed
from gary.core.deployments.backups import restores
from gary.core.deployments.backups.backup_history import (
    age_s,
    backup_of,
    check_age_s,
    due_at_s,
    is_overdue,
    last_record,
)
from gary.core.deployments.documents.state import State
from gary.core.replication.failover.records import short_id
from gary.model.identity import Generation, NodeId
from gary.spec import BackupMethod, Spec
from gary.spec.repositories import Backend, backend_of

if TYPE_CHECKING:
    from gary.protocol.replies.backups import (
        BackupStatus,
        LastCheck,
        PastBackup,
        ReplacedSnapshot,
        RestoreFailure,
        SetAsideRow,
        StatusOfBackups,
    )


def backup_status(state: State, now_s: float, names: Callable[[NodeId], str]) -> StatusOfBackups:
    """Return the ``backup`` and ``restore`` fields of a status, each only if it applies."""
    if (backup := backup_of(state)) is None:
        return _restore_status(state, names) if state.original and not state.drill else {}
    record, next_s = last_record(state, backup), due_at_s(backup, now_s, now_s)
    good: PastBackup | None = None
    check: LastCheck | None = None
    if record is not None and record.check.number:
        age = round(check_age_s(record, now_s))
        check = {"started_at": record.check.at_s, "age_s": age, "damage": record.check.damage}
    if record is not None and record.good:
        age = round(age_s(record, now_s))
        good = {"id": record.good, "started_at": record.good_date_s, "age_s": age, "size_bytes": record.size_bytes}
    status: BackupStatus = {
        "repository": backup.repository,
        "schedule": backup.schedule,
        "timezone": backup.timezone.name,
        "is_paused": backup.is_paused,
        "next_at": None if next_s == math.inf else int(next_s),
        "last": good,
        "check": check,
        "is_overdue": is_overdue(state, backup, now_s),
        "failure": "" if record is None else record.failure,
        "warning": "" if record is None else record.warning,
    }
    return {"backup": status, **_restore_status(state, names)}


def _restore_status(state: State, names: Callable[[NodeId], str]) -> StatusOfBackups:
    if (restore := restores.restore_of(state)) is None:
        return {}
    pending, records = restores.unfinished(state), restores.records(state)
    failures: list[RestoreFailure] = []
    for record in records:
        own = [promise.slot for promise in state.promises_of(record.node) if promise.slot in pending]
        missing = restores.missing_files(state, record.node)
        retried = [(slot, record.failure, True) for slot in own if record.failure and slot in missing]
        failures += [
            {"slot": slot, "node_name": names(record.node), "reason": reason, "is_retried": is_retried}
            for slot, reason, is_retried in (*retried, *((slot, why, False) for slot, why in record.failed))
            if slot in own
        ]
    set_aside: list[SetAsideRow] = [
        {"node_name": names(record.node), "name": name, "is_partial": is_partial}
        for record in records
        for kept, is_partial in ((record.set_aside, False), (record.partial, True))
        for name in kept
    ]
    snapshots: list[ReplacedSnapshot] = [
        {
            "node_name": names(record.node),
            "slot": kept.slot,
            "id": short_id(kept.position),
            "is_partial": kept.is_partial,
        }
        for record in records
        for kept in record.kept
    ]
    clashing = sorted(slot for node in state.holders for slot in restores.clashing_slots(state, node))
    return {
        "restore": {
            "id": restore.id,
            "backup": restore.backup,
            "waiting": list(pending),
            "needs_host": clashing,
            "failures": failures,
            "set_aside": set_aside,
            "snapshots": snapshots,
        }
    }


def deploy_notes(old: Spec | None, new: Spec) -> list[str]:
    """Return what an operator must know about the backups of ``new``, unless ``old`` had the same notes."""
    known = [] if old is None else _notes(old)
    return [note for note in _notes(new) if note not in known]


def _notes(spec: Spec) -> list[str]:
    if spec.backup is None:
        has_methods = any(service.backup != BackupMethod() for service in spec.services)
        return ["no backups are made: x-gary.backup is missing at the top of the file"] if has_methods else []
    state = State({Generation("", 0, "0"): spec})
    stopped = f"{listed(names)}, and " if (names := stopping_services(state)) else ""
    replicated = [service.name for service in spec.services if service.replicate is not None]
    stopped += "any service without replicate that has" if replicated else "any service with"
    notes = [
        f"keep a copy of the secret {spec.backup.secret.name} outside the cluster: without its password, the backups "
        f"in {spec.backup.repository} cannot be restored",
        f"each backup stops {stopped} an anonymous volume, for at most "
        f"{spec.backup.max_downtime_s:g} s; a service's x-gary.backup can avoid that",
        *(f"backups leave out {line}" for line in left_out(state)),
    ]
    if as_files := [name for name in replicated if not state.services[name].backup.has_dump]:
        notes.append(f"backups do not stop {listed(as_files)}: replicated data is read from a snapshot")
    if dumping := [service.name for service in spec.services if service.backup.dump]:
        notes.append(f"backups have a dump of {listed(dumping)} instead of the writable volumes and directories")
    if databases := [service.name for service in spec.services if service.backup.recipe]:
        notes.append(f"backups have a dump of {listed(databases)}, and read all other files there without a stop")
    if backend_of(spec.backup.repository) is Backend.DIRECTORY:
        notes.append(
            f"the backups are in {spec.backup.repository} on the host that has the data, and are lost with its disk "
            "unless other storage is mounted there; hosts with data must all share that storage"
        )
    return notes
