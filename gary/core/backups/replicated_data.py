"""The steps of backups and restores that concern replicated groups."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING, Protocol

from gary.core.backups.job import Job
from gary.core.backups.node_interface import STOP_POLL_S, BackupNode
from gary.core.deployments.data.replicated_groups import is_replicating
from gary.core.deployments.deployment import Deployment
from gary.core.failover.records import Stage, name_of
from gary.core.io.data_requests import DataOwner
from gary.core.replication.manager import ReplicationManager
from gary.core.replication.operations import SnapshotHold
from gary.core.tasks import TaskFailed
from gary.data.base import DataMount
from gary.data.snapshots import HeldSnapshot
from gary.errors import CommandError
from gary.identity import Slot

if TYPE_CHECKING:
    from gary.core.replication.group import Group


class NodeWithGroups(Protocol):
    @property
    def replicator(self) -> ReplicationManager: ...


def groups_with(here: NodeWithGroups, deployment: Deployment, slots: Collection[Slot]) -> list[Group]:
    """Return the groups that have data of ``slots``. Before a group has begun, its slots use ordinary volumes."""
    return [
        group
        for group in here.replicator.groups(deployment.id).values()
        if any(slot in slots for slot in group.local.data_slots) and _has_data(group)
    ]


async def hold_snapshot(job: Job, group: Group, holds: list[SnapshotHold]) -> HeldSnapshot:
    """Take a snapshot of the group. Its hold is added to ``holds``, and the caller must end it."""
    store = group.local.saved.store
    try:
        holds.append(hold := group.home.hold_snapshot())
    except CommandError as error:
        raise TaskFailed(f"cannot take a snapshot of {store.name}: {error.message}") from error
    while hold.position is None:
        if hold.is_over:
            raise TaskFailed(f"cannot take a snapshot of {store.name}: {hold.error}")
        await job.tasks.sleep(STOP_POLL_S)
    return HeldSnapshot(store, name_of(hold.position))


def are_settled(here: BackupNode, deployment: Deployment, slots: Collection[Slot]) -> bool:
    """Whether no import, export or takeover is due that would replace data of ``slots`` that is restored now."""
    groups = here.replicator.groups(deployment.id).values()
    is_exporting = any(group.local.spec is None and _has_data(group) for group in groups)
    return not is_exporting and all(
        group.local.voter.is_home and group.local.saved.stage is group.local.durable.stage is Stage.READY
        for group in groups_with(here, deployment, slots)
    )


async def import_restored(job: Job, group: Group, owner: DataOwner, mounts: tuple[DataMount, ...]) -> None:
    """Replace the group's data with the ordinary volumes and paths that a restore has put in place."""
    try:
        operation = group.home.import_restored(owner, mounts)
    except CommandError as error:
        raise TaskFailed(error.message) from error
    try:
        while not operation.is_over:
            await job.tasks.sleep(STOP_POLL_S)
    finally:
        operation.cancel("the restore was cancelled")
        group.local.wake(group.local.now)
    if operation.error:
        raise TaskFailed(operation.error)


def _has_data(group: Group) -> bool:
    local = group.local
    is_live = local.voter.live is not None or local.durable.voter.live is not None
    return is_live or (local.spec is not None and is_replicating(local.state, local.id))
