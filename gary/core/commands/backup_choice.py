"""Choose one of an application's backups, and read its manifest."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

from gary.core.backups import catalog
from gary.core.backups.catalog import CompleteBackup, Manifest
from gary.core.backups.job import Job
from gary.core.backups.lineage import default_backup, newest_of_each_cluster
from gary.core.backups.node_interface import POLL_S
from gary.core.backups.planning import coordinator
from gary.core.commands.command import Command, failing_as
from gary.core.commands.deployment_lookup import command_recipients
from gary.core.commands.doctor.findings import format_duration
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.volumes.mounts.initial_contents import shown_size
from gary.core.deployments.backups.backup_history import backup_of, backup_writer
from gary.core.deployments.backups.lineage_records import Lineage
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.scheduling.assignment import live_members
from gary.core.io.backup_requests import Access, ListSnapshots, ReadManifest, ResticSnapshot
from gary.core.tasks import TaskFailed
from gary.model.errors import CommandError, ErrorCode
from gary.model.problem_codes import ProblemCode
from gary.spec import Backup
from gary.spec.repositories import Backend, backend_of
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.backups import BackupRow, JobStep


async def read_backup(
    here: CommandedNode, access: Access, id: str, deployment: Deployment | None
) -> tuple[CompleteBackup, Manifest]:
    """Return the backup ``id``, or the default one if that is empty. Raises ``CommandError`` or ``TaskFailed``.

    This is for reading without replacing any data, so it prefers this cluster's backups until an operator has chosen.
    """
    snapshots, lineage = await here.tasks.io(ListSnapshots(access)), deployment.state.lineage if deployment else None
    if lineage is None and access.deployment in newest_of_each_cluster(backups_of(access.application, snapshots)):
        lineage = Lineage(0, here.node, access.deployment)
    chosen = choose_backup(here, snapshots, access, id, lineage)
    return chosen, await read_manifest(here, access, chosen, snapshots)


def backups_of(application: str, snapshots: Sequence[ResticSnapshot]) -> list[CompleteBackup]:
    return [backup for backup in catalog.complete_backups(snapshots) if backup.name.application == application]


@contextlib.contextmanager
def reporting(command: Command[JobStep], job: Job, failure: str, hint: str = "") -> Iterator[None]:
    """Run ``job`` in the block, and stream its ``progress``. ``failure`` begins an error message."""

    async def report(shown: str) -> None:
        while True:
            if (progress := job.progress()) != shown:
                command.send({"progress": (shown := progress)})
            await job.tasks.sleep(POLL_S)

    command.responder.item({})
    with job.running(), failing_as(ErrorCode.UNAVAILABLE, failure, hint):
        reporter = job.tasks.start(report(""))
        try:
            yield
        finally:
            reporter.cancel()


def backup_settings(deployment: Deployment) -> Backup:
    if (backup := backup_of(deployment.state)) is None:
        hint = (
            "add 'x-gary: {backup: {repository: s3:URL/BUCKET, secret: backup}}' and "
            "'secrets: {backup: {file: backup.env}}' at the top of its Compose file, and deploy it; backup.env "
            "needs RESTIC_PASSWORD=..., and for S3 also AWS_ACCESS_KEY_ID=... and AWS_SECRET_ACCESS_KEY=..."
        )
        raise CommandError(ErrorCode.CONFLICT, f"{deployment.name} has no backup settings", hint)
    return backup


def check_reachable(
    here: CommandedNode, backup: Backup, deployment: Deployment | None, *, restores: bool = False
) -> None:
    """Send the client to the host with the application's directory repository, if that is another one.

    A restore is refused if a failover has taken the data away from that host.
    """
    own = None if deployment is None else backup_of(deployment.state)
    if deployment is None or own is None or own.repository != backup.repository:
        return
    state, view = deployment.state, deployment.view()
    node = coordinator(state, view)
    for each in (
        each for each in state.data_findings if (each.node, each.code) == (node, ProblemCode.BACKUPS_ELSEWHERE)
    ):
        if restores or (node := backup_writer(state)) not in live_members(state, view):
            raise CommandError(ErrorCode.CONFLICT, f"cannot use the backups of {state.name}: {each.cause}", each.fix)
    if node != here.node and backend_of(own.repository) is Backend.DIRECTORY:
        message = f"the repository is a directory on {here.cluster.display_name(node)}"
        found = {"deployment": deployment.id, "holders": command_recipients(here, (node,))}
        raise CommandError(ErrorCode.ELSEWHERE, message, "run the command there", found)


def describe_backup(here: CommandedNode, backup: CompleteBackup) -> BackupRow:
    name = backup.name
    return {
        "id": name.id,
        "started_at": backup.date_s,
        "age_s": max(0, round(here.clock.wall_s() - backup.date_s)),
        "size_bytes": backup.size_bytes,
        "cluster": name.deployment[:8],
        "is_from_this_cluster": name.deployment == here.enrolment.id_of(name.application),
    }


def summarize_backups(here: CommandedNode, backups: Iterable[CompleteBackup]) -> str:
    """Return what an operator needs to tell a few backups apart, for a message."""

    def summarize(row: BackupRow) -> str:
        cluster = "this cluster" if row["is_from_this_cluster"] else "another cluster"
        return f"{row['id']} ({cluster}, {format_duration(row['age_s'])} old, {shown_size(row['size_bytes'])})"

    return listed([summarize(describe_backup(here, backup)) for backup in backups])


def choose_backup(
    here: CommandedNode, snapshots: Sequence[ResticSnapshot], access: Access, id: str, lineage: Lineage | None
) -> CompleteBackup:
    """Return the backup ``id``. Without one, return the newest, unless it is unclear which cluster's is meant."""
    name = access.application
    found = [backup for backup in backups_of(name, snapshots) if id in ("", backup.name.id)]
    if not found:
        others = sorted({backup.name.application for backup in catalog.complete_backups(snapshots)})
        first = f"check its address, or make the first backup with: {shell_command('gary backup {}', name)}"
        listing = shell_command("gary backups {}", name if name in others else others[:1])
        hint = f"it has backups of {listed(others)}; see '{listing}', with the same repository" if others else first
        message = f"the repository has no complete backup {id + ' ' if id else ''}of {name}"
        raise CommandError(ErrorCode.NOT_FOUND, message, hint)
    if chosen := found[0] if id else default_backup(found, access.deployment, lineage):
        return chosen
    newest = newest_of_each_cluster(found).values()
    cause = (
        "has backups from several clusters" if len(newest) > 1 else "has none from the cluster that you chose before"
    )
    hint = f"add --backup ID; the newest of each cluster: {summarize_backups(here, newest)}"
    raise CommandError(ErrorCode.CONFLICT, f"cannot choose a backup of {name}: the repository {cause}", hint)


async def read_manifest(
    here: CommandedNode, access: Access, chosen: CompleteBackup, snapshots: Sequence[ResticSnapshot]
) -> Manifest:
    """Raises ``TaskFailed`` unless the manifest is valid, and ``snapshots`` has all its parts."""
    data = await here.tasks.io(ReadManifest(access, chosen.manifest))
    try:
        manifest = catalog.decode_manifest(data)
    except ValueError as error:
        raise TaskFailed(f"cannot use the backup {chosen.name.id}: {error}") from error
    is_whole = all(catalog.full_id(snapshots, chosen.name, id) for id in manifest.snapshots)
    if not is_whole or manifest.spec.name != chosen.name.application:
        raise TaskFailed(f"the backup {chosen.name.id} is incomplete; choose another one with --backup ID")
    return manifest
