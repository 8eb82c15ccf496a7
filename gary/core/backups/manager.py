"""Start the backups and restores of all deployments on this node."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from gary.core.backups.drills.removal import ends_with_command, remove_drill
from gary.core.backups.node_interface import EXITING, POLL_S, BackupNode
from gary.core.deployments.backups.backup_history import age_s, backup_of, check_age_s, last_record
from gary.core.deployments.backups.restores import missing_files, record_of, restore_of
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.status.problems import of_backups
from gary.core.tasks import Future
from gary.model.identity import DeploymentId, Slot

if TYPE_CHECKING:
    from gary.core.backups.part_sources import DrillPartSource, PartSource
    from gary.core.backups.work import BackupWork


class BackupManager:
    """This node's part in backups and restores. It does nothing for a deployment without backup settings."""

    def __init__(self, here: BackupNode) -> None:
        self._node = here
        self._work: dict[DeploymentId, BackupWork] = {}
        self._touched: dict[DeploymentId, None] = {}
        self._is_exiting = False
        self._deletions: dict[Deployment, Future[None]] = {}
        self._watched_drills: set[Deployment] = set()
        self.drill_sources: dict[DeploymentId, DrillPartSource] = {}
        """The data of the running drills. Their instances have no backup settings, and so no repository's secret."""

    @property
    def copies(self) -> frozenset[str]:
        """The IDs of the staging areas that restores are filling, or have begun to switch to."""
        restorers = (work.restorer for work in self._work.values() if work.restorer is not None)
        states, node = (each.state for each in self._node.deployments.values() if each.state.restores), self._node.node
        switching = (record_of(state, node).copy for state in states if missing_files(state, node))
        return frozenset((*(each.job.id for each in restorers if each.job is not None), *filter(None, switching)))

    @property
    def slots(self) -> frozenset[tuple[DeploymentId, Slot]]:
        """This node's slots in the deployments whose data it is saving or restoring."""
        return frozenset(
            (id, promise.slot)
            for id, work in self._work.items()
            if any(
                task is not None and task.job is not None and task.job.is_running
                for task in (work.slots, work.restorer)
            )
            for promise in work.deployment.state.promises_of(self._node.node)
        )

    def is_saving(self, deployment: DeploymentId) -> bool:
        """Whether this node is reading the deployment's data for a backup, or coordinating one."""
        if (work := self._work.get(deployment)) is None:
            return False
        return (work.run is not None and work.run.is_saving) or (work.slots is not None and work.slots.job.is_running)

    def progress(self, deployment: DeploymentId) -> dict[Slot, str]:
        """Return a progress line for each replica whose data is being restored on this node."""
        work = self._work.get(deployment)
        return {} if work is None or work.restorer is None else work.restorer.progress()

    def summary(self) -> tuple[int, int]:
        """Return the highest age of an application's last complete backup, and how many failed or are overdue."""
        ages, failing, now_s = [0.0], 0, self._node.clock.wall_s()
        for work in self._work.values():
            backup = backup_of(work.deployment.state)
            if backup is not None and (record := last_record(work.deployment.state, backup)) is not None:
                ages.append(age_s(record, now_s))
            failing += any(of_backups(work.deployment.state, now_s))
        return int(max(ages)), failing

    def highest_check_age_s(self) -> int:
        """Return the longest time for which an application's repository has not been checked, or 0."""
        states, now_s = (work.deployment.state for work in self._work.values()), self._node.clock.wall_s()
        records = (last_record(state, backup) for state in states if (backup := backup_of(state)) is not None)
        return int(max((check_age_s(record, now_s) for record in records if record is not None), default=0))

    def prepare_exit(self, ready: Callable[[], None]) -> None:
        """Abort this node's share of all backups. Call ``ready`` once the slots that they had stopped serve again."""
        self._is_exiting = True
        shares = [work.slots for work in self._work.values() if work.slots is not None]
        for share in shares:
            share.job.abort(EXITING)

        def check(was_resuming: bool, now: float) -> None:
            is_resuming = any(share.is_resuming() for share in shares)
            if is_resuming or was_resuming:  # The last pause lets the other members learn that the slots are back.
                self._node.clock.after(POLL_S, partial(check, is_resuming))
            else:
                ready()

        check(False, self._node.clock.now)

    def delete_drill_data(self, deployment: DeploymentId) -> bool:
        """Begin or continue to delete the data of a removed drill. Return whether it is gone."""
        from gary.core.backups.drills.cleanup import delete_drill_data

        instance = self._node.deployments[deployment]
        if instance not in self._deletions:
            self._deletions[instance] = self._node.tasks.start(delete_drill_data(self._node, instance))
        if is_gone := self._deletions[instance].is_done:
            self._deletions.pop(instance).result()
        return is_gone

    def look_soon(self, deployment: DeploymentId) -> None:
        held = self._node.deployments.get(deployment)
        is_known = deployment in self._work or deployment in self.drill_sources
        if is_known or (held is not None and (backup_of(held.state) is not None or held.state.original)):
            self._touched[deployment] = None

    def consider(self) -> None:
        if not self._touched:
            return
        touched, self._touched = self._touched, {}
        for id in touched:
            deployment = self._node.deployments.get(id)
            backup = None if deployment is None else backup_of(deployment.state)
            source = None if deployment is None or deployment.state.is_removed else self._source_for(deployment)
            if id in self._work and (not (backup or source) or self._work[id].deployment is not deployment):
                self._work.pop(id).end()
            if deployment is not None and backup is not None:
                self.work_for(deployment).advance(backup)
            elif deployment is not None and source is not None:
                self.work_for(deployment).advance_restore(source)
            elif deployment is not None and ends_with_command(deployment.state):
                remove_drill(deployment, self._node.clock.now)
                self._node.evaluate(id)
            if deployment is not None and deployment.state.drill is not None:
                self._watch_disk(deployment)

    def _source_for(self, deployment: Deployment) -> PartSource | None:
        """Return where a drill or a duplicate reads its restore."""
        if (restore := restore_of(deployment.state)) is None or restore.source is None:
            return self.drill_sources.get(deployment.id)
        from gary.core.backups.part_sources import LentRepository

        return LentRepository(deployment, restore.source)

    def _watch_disk(self, instance: Deployment) -> None:
        from gary.core.backups.drills.disk_guard import watch_disk

        async def watch() -> None:
            await watch_disk(self._node, instance, self.drill_sources.get(instance.id))
            self._watched_drills.remove(instance)

        if instance not in self._watched_drills:
            self._watched_drills.add(instance)
            self._node.tasks.start(watch())

    def work_for(self, deployment: Deployment) -> BackupWork:
        if deployment.id not in self._work:
            from gary.core.backups.work import BackupWork  # An agent without backups never loads it.

            self._work[deployment.id] = BackupWork(self._node, deployment, lambda: self._is_exiting)
        return self._work[deployment.id]
