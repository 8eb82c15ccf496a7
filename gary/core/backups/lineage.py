"""Which backup a restore means if the operator names none. No IO.

A cluster that replaces a lost one may have backed up the application while it was still empty. So neither the date nor
the cluster says which backup is wanted, and the operator chooses once, by restoring one.

``backups`` are always the complete ones of one application, newest first. ``own`` is its ID in this cluster.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile

from gary.core.backups.catalog import CompleteBackup
from gary.core.deployments.backups.lineage_records import Lineage
from gary.model.identity import DeploymentId, NodeId

PASSED_OVER_MAX = 64


def newest_of_each_cluster(backups: Sequence[CompleteBackup]) -> dict[DeploymentId, CompleteBackup]:
    newest: dict[DeploymentId, CompleteBackup] = {}
    for backup in backups:
        newest.setdefault(backup.name.deployment, backup)
    return newest


def default_backup(
    backups: Sequence[CompleteBackup], own: DeploymentId, lineage: Lineage | None
) -> CompleteBackup | None:
    """Return None if the operator must choose."""
    newest = newest_of_each_cluster(backups)
    if lineage is None:
        return backups[0] if len(newest) == 1 else None
    return next(iter(_made_since(backups, own, lineage)), newest.get(lineage.deployment))


def lineage_after(
    restored: CompleteBackup, backups: Sequence[CompleteBackup], own: DeploymentId, old: Lineage | None, node: NodeId
) -> Lineage | None:
    """Return what ``node`` must record for a restore, or None if that is no choice between clusters."""
    turn = 0 if old is None else old.turn + 1
    if restored.name.deployment != own:
        passed_over = tuple(backup.name.id for backup in backups if backup.name.deployment == own)
        return Lineage(turn, node, restored.name.deployment, passed_over[:PASSED_OVER_MAX])
    is_choice = (
        len(newest_of_each_cluster(backups)) > 1 if old is None else restored not in _made_since(backups, own, old)
    )
    return Lineage(turn, node, own) if is_choice else None


def _made_since(backups: Sequence[CompleteBackup], own: DeploymentId, lineage: Lineage) -> list[CompleteBackup]:
    made_here = (backup for backup in backups if backup.name.deployment == own)
    return list(takewhile(lambda backup: backup.name.id not in lineage.passed_over, made_here))
