"""The steps of backups and restores that concern replicated groups."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from typing import TYPE_CHECKING, Protocol

from gary.core.backups.job import Job
from gary.core.backups.node_interface import STOP_POLL_S, BackupNode
from gary.core.deployments.backups import restores
from gary.core.deployments.backups.backup_records import KeptState
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.replication.replicated_groups import is_replicating
from gary.core.io.data_requests import DataOwner
from gary.core.replication.failover.records import LiveStage, name_of
from gary.core.replication.manager import ReplicationManager
from gary.core.replication.operations import COPYING, SnapshotHold
from gary.core.tasks import TaskFailed
from gary.model.errors import CommandError
from gary.model.identity import NodeId, Slot
from gary.volumes.base import DataMount
from gary.volumes.replication.snapshots import HeldSnapshot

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
        holds.append(hold := group.home.operations.hold_snapshot())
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
        group.local.voter.is_home and group.local.saved.stage is group.local.durable.stage is LiveStage.READY
        for group in groups_with(here, deployment, slots)
    )


async def import_restored(
    job: Job,
    group: Group,
    owner: DataOwner,
    mounts: tuple[DataMount, ...],
    store: Callable[[KeptState], Awaitable[None]],
) -> None:
    """Replace the group's data with the ordinary volumes and paths that a restore has put in place.

    The state before is kept as a snapshot, once in each term. ``store`` must add it to this node's record, durably.
    """
    local = group.local
    record, name, term = restores.record_of(local.state, local.here.node), local.saved.store.name, local.record.term
    taken = [
        each.position
        for other in restores.records(local.state)
        for each in other.kept
        if (each.restore, each.slot) == (record.restore, name)
    ]
    kept = next((each for each in taken if each.term == term and local.store.find(each)), None)
    has_continued = any(end.term == each.term and end > each for each in taken for end in local.record.ancestors)
    writers = {slot for slot in local.data_slots if local.state.data.has_data(slot)}
    is_partial = bool(writers) and writers <= _half_restored(local.state, local.here.node, has_continued=has_continued)
    try:
        operation = group.home.operations.import_restored(owner, mounts, kept, is_partial=is_partial)
    except CommandError as error:
        raise TaskFailed(error.message) from error
    try:
        while not operation.is_over:
            if (position := operation.unstored) is not None:
                await store(KeptState(record.restore, name, position, is_partial))
                operation.note_stored()
            await job.tasks.sleep(STOP_POLL_S)
    finally:
        operation.cancel("the restore was cancelled")
        local.wake(local.now)
    if operation.error:
        raise TaskFailed(operation.error)


def _half_restored(state: State, node: NodeId, *, has_continued: bool) -> set[Slot]:
    """``has_continued``: the data is from a former home that had begun this restore, so its record counts too."""
    records = (restores.record_of(state, node), *(restores.records(state) if has_continued else ()))
    return {slot for record in records for slot in record.half_restored if slot in restores.unfinished(state)}


async def make_lasting(job: Job, group: Group) -> None:
    """Wait until no failover can bring back the data that the group had before its last replacement."""
    job.step = COPYING
    while not group.home.replaced.is_lasting:
        if not group.local.voter.is_home:
            raise TaskFailed("another node has taken over")
        await job.tasks.sleep(STOP_POLL_S)


def _has_data(group: Group) -> bool:
    local = group.local
    is_live = local.voter.live is not None or local.durable.voter.live is not None
    return is_live or (local.spec is not None and is_replicating(local.state, local.id))
