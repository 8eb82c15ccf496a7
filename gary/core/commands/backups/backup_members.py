"""Answers the requests between the nodes of a backup."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.backups.creation import CreationLock
from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.backups.backup_history import backup_of
from gary.core.deployments.deployment import Deployment
from gary.model.errors import CommandError, ErrorCode

if TYPE_CHECKING:
    from gary.protocol.replies.backups import BackupSlotsReply, LockRepositoryCreationReply, RunBackupReply


async def run_backup(here: CommandedNode, command: Command, deployment: Deployment) -> RunBackupReply:
    if (backup := backup_of(deployment.state)) is None:
        raise CommandError(ErrorCode.CONFLICT, "the application has no backup settings")
    return here.backups.work_for(deployment).run_backup(backup, dict(command.arguments))


async def save_slots(here: CommandedNode, command: Command, deployment: Deployment) -> BackupSlotsReply:
    return here.backups.work_for(deployment).save_slots(command.asker or here.node, dict(command.arguments))


class Locks(CreationLock):
    async def lock_creation(self, here: CommandedNode, command: Command) -> LockRepositoryCreationReply:
        return self.answer(command.asker or here.node, dict(command.arguments), here.cluster.alive.get, here.clock.now)
