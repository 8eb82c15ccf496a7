"""Start the backups and restores of all deployments on this node, and answer other members' requests about them."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from gary.core.backups.catalog import BackupName
from gary.core.backups.coordination import BackupRun
from gary.core.backups.history import age_s, backup_of, due_at_s, is_overdue, last_record
from gary.core.backups.node_interface import POLL_S, BackupNode, Json
from gary.core.backups.planning import coordinator, obstacle
from gary.core.backups.restoring import Restorer
from gary.core.backups.slot_backup import SlotBackup
from gary.core.deployments.assignment import current_assignments, is_believed_healthy
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.restores import restore_of
from gary.errors import CommandError, ErrorCode
from gary.identity import DeploymentId, Slot
from gary.spec import Backup
from gary.spec.limits import BACKUP_ID

_EXITING = "the agent was stopped during the backup"


@dataclass(slots=True)
class _Work:
    """This node's current or last work for one deployment.

    ``seen_s``: when it first saw backup settings. ``tried_s``: when its last backup ended. ``opened``: the settings
    with which it last tried to open the repository. ``timer``: the ID of the schedule's timer, and its time.
    """

    deployment: Deployment
    seen_s: float
    tried_s: float = 0.0
    opened: Backup | None = None
    timer: tuple[int, float] | None = None
    run: BackupRun | None = None
    slots: SlotBackup | None = None
    restorer: Restorer | None = None


class BackupManager:
    """This node's part in backups and restores. It does nothing for a deployment without backup settings."""

    def __init__(self, here: BackupNode) -> None:
        self._node = here
        self._work: dict[DeploymentId, _Work] = {}
        self._touched: dict[DeploymentId, None] = {}
        self._is_exiting = False

    @property
    def copies(self) -> frozenset[str]:
        """The IDs of the staging areas that restores are filling."""
        restorers = (work.restorer for work in self._work.values() if work.restorer is not None)
        return frozenset(restorer.job.id for restorer in restorers if restorer.job is not None)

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
        work = self._work.get(deployment)
        run = None if work is None or work.run is None or work.run.only_opens else work.run
        return work is not None and any(task is not None and task.job.is_running for task in (run, work.slots))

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
                failing += bool(record.failure) or is_overdue(backup, record, now_s)
        return int(max(ages)), failing

    def prepare_exit(self, ready: Callable[[], None]) -> None:
        """Abort this node's share of all backups. Call ``ready`` once the slots that they had stopped serve again."""
        self._is_exiting = True
        shares = [work.slots for work in self._work.values() if work.slots is not None]
        for share in shares:
            share.job.abort(_EXITING)

        def check(was_resuming: bool, now: float) -> None:
            is_resuming = any(share.is_resuming() for share in shares)
            if is_resuming or was_resuming:  # The last pause lets the other members learn that the slots are back.
                self._node.clock.after(POLL_S, partial(check, is_resuming))
            else:
                ready()

        check(False, self._node.clock.now)

    def look_soon(self, deployment: DeploymentId) -> None:
        held = self._node.deployments.get(deployment)
        if deployment in self._work or (held is not None and backup_of(held.state) is not None):
            self._touched[deployment] = None

    def consider(self) -> None:
        if not self._touched:
            return
        touched, self._touched = self._touched, {}
        for id in touched:
            deployment = self._node.deployments.get(id)
            backup = None if deployment is None else backup_of(deployment.state)
            if id in self._work and (backup is None or self._work[id].deployment is not deployment):
                self._drop(self._work.pop(id))
            if deployment is not None and backup is not None:
                self._advance(self._work_for(deployment), backup)

    def _work_for(self, deployment: Deployment) -> _Work:
        return self._work.setdefault(deployment.id, _Work(deployment, self._node.clock.wall_s()))

    def _drop(self, work: _Work) -> None:
        self._set_timer(work, math.inf)
        for task in (work.run, work.slots, work.restorer):
            if task is not None and task.job is not None:
                task.job.abort("the application or its backup settings were removed")

    def _advance(self, work: _Work, backup: Backup) -> None:
        deployment = work.deployment
        if work.slots is not None and work.slots.job.is_running:
            work.slots.check()
        restore = restore_of(deployment.state)
        if work.restorer is not None and (restore is None or restore.id != work.restorer.restore):
            if work.restorer.job is not None:
                work.restorer.job.abort("a newer restore replaced it")
            work.restorer = None
        if self._node.is_expelled or not (
            deployment.replication.is_synced and deployment.replication.is_synced_with_all
        ):
            return
        if restore is not None:
            work.restorer = work.restorer or Restorer(self._node, deployment, restore.id)
            work.restorer.advance(backup)
        if work.run is None or not work.run.job.is_running:
            self._follow_schedule(work, backup)

    def _follow_schedule(self, work: _Work, backup: Backup) -> None:
        """Begin a backup if one is due. Open a new repository once the application runs, to show errors early."""
        state, view, now_s = work.deployment.state, work.deployment.view(), self._node.clock.wall_s()
        if coordinator(state, view) != self._node.node:
            self._set_timer(work, math.inf)
            return
        last = last_record(state, backup)
        due_s = due_at_s(backup, max(work.tried_s, work.seen_s if last is None else last.at_s), now_s)
        self._set_timer(work, due_s if due_s > now_s else math.inf)
        if obstacle(state):
            return
        if due_s <= now_s:
            self._begin(work, backup, only_opens=False)
        elif (last is None or not last.is_opened) and work.opened != backup and not backup.is_paused:
            holders = (assignment.holder for assignment in current_assignments(state, view).values())
            if all(holder is not None and is_believed_healthy(holder, view) for holder in holders):
                self._begin(work, backup, only_opens=True)

    def _set_timer(self, work: _Work, at_s: float) -> None:
        clock = self._node.clock

        def due(now: float) -> None:
            work.timer = None
            self._node.evaluate(work.deployment.id)

        if work.timer is not None and work.timer[1] != at_s:
            clock.forget(work.timer[0])
            work.timer = None
        if work.timer is None and at_s < math.inf:
            work.timer = clock.after(max(0.01, at_s - clock.wall_s()), due), at_s

    def _begin(self, work: _Work, backup: Backup, *, only_opens: bool) -> BackupRun:
        def ended() -> None:
            work.tried_s = self._node.clock.wall_s()
            self._node.evaluate(work.deployment.id)

        save_here = partial(self.save_slots, work.deployment)
        work.opened = backup
        work.run = BackupRun(self._node, work.deployment, backup, save_here, only_opens=only_opens)
        work.run.start(ended)
        return work.run

    # Requests from members, including this node. Each is repeated until the work has ended.

    def run_backup(self, deployment: Deployment, arguments: Json) -> Json:
        """Report on the backup with the given ``id``. Without one, begin a backup unless one is running."""
        backup = backup_of(deployment.state)
        if backup is None:
            raise CommandError(ErrorCode.CONFLICT, "the application has no backup settings")
        work = self._work_for(deployment)
        run = work.run
        if "id" in arguments:
            if run is None or run.name.id != arguments["id"]:
                raise CommandError(ErrorCode.NOT_FOUND, "the agent was restarted during the backup")
        elif run is not None and run.job.is_running:
            run.only_opens = False
        else:
            run = self._begin(work, backup, only_opens=False)
        return run.report()

    def save_slots(self, deployment: Deployment, arguments: Json) -> Json:
        """Report on this node's share of the backup ``id``. With ``slots``, begin it. With ``cancel``, abort it."""
        work = self._work_for(deployment)
        if work.slots is None or work.slots.name.id != arguments.get("id"):
            if work.slots is not None and work.slots.job.is_running:
                raise CommandError(ErrorCode.CONFLICT, "another backup of the application is running")
            work.slots = self._begin_slots(deployment, arguments)
        if arguments.get("cancel") is True:
            work.slots.job.abort("the backup has failed on another node")
        return work.slots.report()

    def _begin_slots(self, deployment: Deployment, arguments: Json) -> SlotBackup:
        if self._is_exiting:
            raise CommandError(ErrorCode.CONFLICT, _EXITING)
        match arguments:
            case {"id": str(id), "started_s": int(started_s), "slots": [*slots], "generation": generation} if (
                BACKUP_ID.fullmatch(id) and all(isinstance(slot, str) for slot in slots)
            ):
                if generation != str(deployment.state.effective):
                    raise CommandError(ErrorCode.CONFLICT, "the application was changed during the backup")
                name = BackupName(id, deployment.name, deployment.id, started_s)
                return SlotBackup(self._node, deployment, name, slots)
        raise CommandError(ErrorCode.NOT_FOUND, "the agent was restarted during the backup")
