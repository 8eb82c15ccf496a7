"""Choose one of an application's backups, and read its manifest."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence

from gary.core.backups import catalog
from gary.core.backups.catalog import CompleteBackup, Manifest
from gary.core.backups.job import Job
from gary.core.backups.node_interface import POLL_S
from gary.core.backups.planning import coordinator
from gary.core.commands.command import Command, Json, failing_as
from gary.core.commands.deployment_lookup import command_recipients
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.deployments.data.backup_history import backup_of
from gary.core.deployments.deployment import Deployment
from gary.core.io.backup_requests import Access, ListSnapshots, ReadManifest, Snapshot
from gary.core.tasks import TaskFailed
from gary.errors import CommandError, ErrorCode
from gary.spec import Backup
from gary.spec.repositories import Backend, backend_of


async def read_backup(
    here: CommandedNode, access: Access, id: str, deployment: Deployment | None
) -> tuple[CompleteBackup, Manifest]:
    """Return the backup ``id``, or the default one if that is empty. Raises ``CommandError`` or ``TaskFailed``."""
    snapshots = await here.tasks.io(ListSnapshots(access))
    chosen = _choose(snapshots, access, id)
    return chosen, _checked(chosen, await here.tasks.io(ReadManifest(access, chosen.manifest)), snapshots)


@contextlib.contextmanager
def reporting(command: Command, job: Job, failure: str, hint: str = "") -> Iterator[None]:
    """Run ``job`` in the block, and stream its ``progress``. ``failure`` begins an error message."""

    async def report(shown: str) -> None:
        while True:
            if (progress := job.progress()) != shown:
                command.responder.item({"progress": (shown := progress)})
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
        hint = "add x-gary.backup with a repository and a secret at the top of its Compose file, and deploy it"
        raise CommandError(ErrorCode.CONFLICT, f"{deployment.name} has no backup settings", hint)
    return backup


def check_reachable(here: CommandedNode, backup: Backup, deployment: Deployment | None) -> None:
    """Send the client to the host that writes the application's directory repository, if that is another one."""
    own = None if deployment is None else backup_of(deployment.state)
    if deployment is None or own is None or own.repository != backup.repository:
        return
    node = coordinator(deployment.state, deployment.view())
    if node != here.node and backend_of(own.repository) is Backend.DIRECTORY:
        message = f"the repository is a directory on {here.cluster.display_name(node)}"
        found = {"deployment": deployment.id, "holders": command_recipients(here, (node,))}
        raise CommandError(ErrorCode.ELSEWHERE, message, "run the command there", found)


def describe_backup(here: CommandedNode, backup: CompleteBackup) -> Json:
    name = backup.name
    return {
        "id": name.id,
        "started_at": backup.date_s,
        "age_s": max(0, round(here.clock.wall_s() - backup.date_s)),
        "size_bytes": backup.size_bytes,
        "cluster": name.deployment[:8],
        "is_from_this_cluster": name.deployment == here.enrolment.id_of(name.application),
    }


def _choose(snapshots: Sequence[Snapshot], access: Access, id: str) -> CompleteBackup:
    """Return the backup ``id``. Without one, return the newest, unless it is unclear which cluster's is meant."""
    name, complete = access.application, catalog.complete_backups(snapshots)
    found = [backup for backup in complete if backup.name.application == name and id in ("", backup.name.id)]
    if not found:
        others = sorted({backup.name.application for backup in complete})
        hint = f"it has backups of {listed(others)}; 'gary backups' lists them" if others else "it has none of Gary's"
        message = f"the repository has no complete backup {id + ' ' if id else ''}of {name}"
        raise CommandError(ErrorCode.NOT_FOUND, message, hint)
    own = [backup for backup in found if backup.name.deployment == access.deployment]
    if not own and len({backup.name.deployment for backup in found}) > 1:
        hint = "choose one with --backup ID; 'gary backups' lists them"
        raise CommandError(ErrorCode.CONFLICT, f"the repository has backups of {name} from several clusters", hint)
    return (own or found)[0]


def _checked(chosen: CompleteBackup, data: bytes, snapshots: Sequence[Snapshot]) -> Manifest:
    try:
        manifest = catalog.decode_manifest(data)
    except ValueError as error:
        raise TaskFailed(f"cannot use the backup {chosen.name.id}: {error}") from error
    is_whole = all(catalog.full_id(snapshots, chosen.name, id) for id in manifest.snapshots)
    if not is_whole or manifest.spec.name != chosen.name.application:
        raise TaskFailed(f"the backup {chosen.name.id} is incomplete; choose another one with --backup ID")
    return manifest
