"""Tells a first deploy about the backups that its repository already has, because a deploy restores nothing."""

from __future__ import annotations

from typing import Final

from gary.core.backups.catalog import CompleteBackup
from gary.core.backups.job import Job
from gary.core.backups.lineage import newest_of_each_cluster
from gary.core.backups.planning import repository_of
from gary.core.commands.backup_choice import backups_of, summarize_backups
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import counted
from gary.core.io.backup_requests import Access, HasRepository, ListSnapshots
from gary.core.tasks import TaskFailed
from gary.spec import Backup
from gary.text.shell_commands import shell_command

WAIT_S: Final = 10.0


async def backup_warnings(here: CommandedNode, name: str, backup: Backup) -> list[str]:
    """A repository that cannot be read within ``WAIT_S`` is a warning too."""
    job, listing = Job(here), shell_command("gary backups {}", name)

    async def find() -> list[CompleteBackup]:
        access = Access(job.id, here.enrolment.id_of(name), name, repository_of(backup))
        exists = await here.tasks.io(HasRepository(access))
        return backups_of(name, await here.tasks.io(ListSnapshots(access))) if exists else []

    if backup.secret.payload is None:  # A dry run does not fetch external secrets.
        return []
    try:
        with job.running():
            found = await here.tasks.timeout(find(), WAIT_S, TaskFailed(f"no answer within {WAIT_S:g} s"))
    except TaskFailed as error:
        return [f"cannot look for earlier backups in {backup.repository}: {error}; after the deploy, run: {listing}"]
    if not found:
        return []
    newest = list(newest_of_each_cluster(found).values())
    restore = shell_command("gary restore {} --backup {}", name, "ID" if newest[1:] else newest[0].name.id)
    return [
        f"{backup.repository} already has {counted(len(found), 'backup')} of {name}, and a deploy restores no data; "
        f"the newest: {summarize_backups(here, newest)}; only if {name} lacks its data after the deploy, "
        f"run: {restore}"
    ]
