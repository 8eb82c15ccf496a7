"""Follow the backup schedule of one deployment, and start its backups and restores on this node."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from gary.core.access.trust.hold_texts import ON_HOLD
from gary.core.backups.catalog import BackupName
from gary.core.backups.closed_slots import ClosedSlots
from gary.core.backups.coordination import BackupRun
from gary.core.backups.node_interface import EXITING, BackupNode, Json
from gary.core.backups.part_sources import OwnRepository, PartSource
from gary.core.backups.planning import coordinator, obstacle, would_interrupt_start
from gary.core.backups.restoring import Restorer
from gary.core.backups.slot_backup import SlotBackup
from gary.core.deployments.backups.backup_history import due_at_s, is_in_future, last_record, repository_hash
from gary.core.deployments.backups.backup_records import BackupRecord
from gary.core.deployments.backups.restores import restore_of
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.jobs.scheduled_slots import CLOCK_CHECK_S
from gary.core.deployments.scheduling.assignment import current_assignments, is_believed_healthy
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.spec import Backup
from gary.spec.limits import BACKUP_ID

if TYPE_CHECKING:
    from gary.protocol.replies.backups import BackupSlotsReply, RunBackupReply


class BackupWork:
    """This node's current or last work for one deployment. ``is_exiting`` tells whether the agent is being stopped."""

    def __init__(self, here: BackupNode, deployment: Deployment, is_exiting: Callable[[], bool]) -> None:
        self._node = here
        self._is_exiting = is_exiting
        self.deployment = deployment
        self.run: BackupRun | None = None
        self.slots: SlotBackup | None = None
        self._coordinator: NodeId = ""
        """The node that has asked for ``slots``."""
        self.restorer: Restorer | None = None
        self._closed = ClosedSlots(here, deployment)
        self._tried_s = 0.0
        """When its last backup ended."""
        self._opened: Backup | None = None
        """The settings with which it last tried to open the repository."""
        self._timer: tuple[int, float] | None = None
        """The ID of the schedule's timer, and its time."""

    def end(self) -> None:
        self._abort("the application or its backup settings were removed")
        self._closed.end()

    def _abort(self, reason: str) -> None:
        self._set_timer(math.inf)
        for task in (self.run, self.slots, self.restorer):
            if task is not None and task.job is not None:
                task.job.abort(reason)

    def advance(self, backup: Backup) -> None:
        if self.slots is not None and self.slots.job.is_running:
            self.slots.check()
        self.advance_restore(OwnRepository(self.deployment, backup))
        if self._may_act and (self.run is None or not self.run.job.is_running):
            self._follow_schedule(backup)

    @property
    def _may_act(self) -> bool:
        here, document = self._node, self.deployment.sync
        return not (here.is_on_hold or here.is_expelled) and document.is_synced and document.is_synced_with_all

    def advance_restore(self, source: PartSource) -> None:
        deployment = self.deployment
        restore = restore_of(deployment.state)
        if self.restorer is not None and (restore is None or restore.id != self.restorer.restore):
            if self.restorer.job is not None:
                self.restorer.job.abort("a newer restore replaced it")
            self.restorer = None
        if self._node.is_on_hold:
            self._abort(ON_HOLD)
        self._closed.advance()
        if self._may_act and restore is not None:
            self.restorer = self.restorer or Restorer(self._node, deployment, restore.id, self._closed)
            self.restorer.advance(source)

    def _follow_schedule(self, backup: Backup) -> None:
        """Begin a backup if one is due. Open a new repository once the application runs, to show errors early."""
        state, view, now_s = self.deployment.state, self.deployment.view(), self._node.clock.wall_s()
        if coordinator(state, view) != self._node.node:
            self._set_timer(math.inf)
            return
        last = last_record(state, backup)
        if backup.schedule and (last is None or is_in_future(last.since_s, now_s)):
            last = self._record_start(backup, last, int(now_s))
        tried_s = (self._tried_s, now_s if last is None else last.date_s)
        due_s = max(due_at_s(backup, time_s, now_s) for time_s in tried_s)
        self._set_timer(due_s)
        if obstacle(state) or would_interrupt_start(state, view):
            return
        if due_s <= now_s:
            self._begin(backup, only_opens=False)
        elif (last is None or not last.is_opened) and self._opened != backup and not backup.is_paused:
            holders = (assignment.holder for assignment in current_assignments(state, view).values())
            if all(holder is not None and is_believed_healthy(holder, view) for holder in holders):
                self._begin(backup, only_opens=True)

    def _record_start(self, backup: Backup, last: BackupRecord | None, now_s: int) -> BackupRecord:
        """Record since when backups are expected, so that the first one becomes overdue even if it never begins."""
        node, draft = self._node.node, self.deployment.document.draft()
        record = replace(last or BackupRecord(node, repository_hash(backup), now_s, now_s), node=node, since_s=now_s)
        draft.record_backup(record)
        self.deployment.write(draft, self._node.clock.now)
        return record

    def _set_timer(self, at_s: float) -> None:
        """Look again at the Unix time ``at_s``, and regularly in case the clock is set."""
        clock = self._node.clock

        def due(now: float) -> None:
            self._timer = None
            self._node.evaluate(self.deployment.id)

        if self._timer is not None and self._timer[1] != at_s:
            clock.forget(self._timer[0])
            self._timer = None
        if self._timer is None and at_s < math.inf:
            wait_s = at_s - clock.wall_s()
            self._timer = clock.after(max(0.01, wait_s) if 0 < wait_s < CLOCK_CHECK_S else CLOCK_CHECK_S, due), at_s

    def _begin(self, backup: Backup, *, only_opens: bool) -> BackupRun:
        def ended() -> None:
            if not run.only_opens:
                self._tried_s = self._node.clock.wall_s()
            self._node.evaluate(self.deployment.id)

        self._opened = backup
        self.run = run = BackupRun(self._node, self.deployment, backup, only_opens=only_opens)
        run.start(ended)
        return run

    # Requests from members, including this node. Each is repeated until the work has ended.

    def run_backup(self, backup: Backup, arguments: Json) -> RunBackupReply:
        """Report on the backup with the given ``id``. Without one, begin a backup unless one is running."""
        run = self.run
        if "id" in arguments:
            if run is None or run.name.id != arguments["id"]:
                raise CommandError(ErrorCode.NOT_FOUND, "the agent was restarted during the backup")
        elif reason := obstacle(self.deployment.state):
            return {"failure": reason}
        elif run is not None and run.job.is_running:
            run.only_opens = False
        else:
            run = self._begin(backup, only_opens=False)
        run.is_manual = True
        return run.report()

    def save_slots(self, asker: NodeId, arguments: Json) -> BackupSlotsReply:
        """Report on this node's share of the backup ``id``. With ``slots``, begin it. With ``cancel``, abort it."""
        if self.slots is None or self.slots.name.id != arguments.get("id"):
            # A node coordinates one backup at a time. If it begins another, it was killed or has given up this one.
            is_abandoned = asker == self._coordinator or self._coordinator not in self._node.cluster.alive
            if self.slots is not None and is_abandoned and "slots" in arguments:
                self.slots.job.abort("a newer backup has begun")
            if self.slots is not None and self.slots.job.is_running:
                raise CommandError(ErrorCode.CONFLICT, "another backup of the application is running")
            self.slots, self._coordinator = self._begin_slots(arguments), asker
        if arguments.get("cancel") is True:
            self.slots.job.abort("the backup has failed on another node")
        return self.slots.report()

    def _begin_slots(self, arguments: Json) -> SlotBackup:
        if self._is_exiting():
            raise CommandError(ErrorCode.CONFLICT, EXITING)
        deployment = self.deployment
        match arguments:
            case {"id": str(id), "started_s": int(started_s), "slots": [*slots], "generation": generation} if (
                BACKUP_ID.fullmatch(id) and all(isinstance(slot, str) for slot in slots)
            ):
                if generation != str(deployment.state.effective):
                    raise CommandError(ErrorCode.CONFLICT, "the application was changed during the backup")
                name = BackupName(id, deployment.name, deployment.id, started_s)
                return SlotBackup(self._node, deployment, name, slots)
        raise CommandError(ErrorCode.NOT_FOUND, "the agent was restarted during the backup")
