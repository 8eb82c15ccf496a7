"""Handles ``gary backup``, ``gary backups`` and ``gary restore``.

A restore takes two commands. ``read_backup`` returns the spec to deploy, and the client adds what it adds to any spec:
references to external secrets and shared networks. ``restore`` gets the images and files, and deploys that spec.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from gary import spec as specs
from gary.core.access.trust.hold_texts import HOLD_OVERRIDE, ON_HOLD
from gary.core.backups import catalog
from gary.core.backups.catalog import CompleteBackup, Manifest
from gary.core.backups.coordination import describe_part, saved_contents
from gary.core.backups.job import Job
from gary.core.backups.lineage import lineage_after
from gary.core.backups.node_interface import POLL_S
from gary.core.backups.planning import coordinator, repository_of
from gary.core.commands.backup_choice import (
    backup_settings,
    backups_of,
    check_reachable,
    choose_backup,
    describe_backup,
    read_manifest,
    reporting,
)
from gary.core.commands.command import Command, deployment_name
from gary.core.commands.deploy.deploy import deploy_restored
from gary.core.commands.deploy.earlier_specs import check_name_available
from gary.core.commands.deploy.given_spec import parse_spec, permitted
from gary.core.commands.deploy.restored_specs import check_backup_secret, lost_slots
from gary.core.commands.deployment_lookup import to_deploy
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.preconditions import check_not_expelled
from gary.core.commands.volumes.mounts.project_search import search_project
from gary.core.deployments.backups.backup_history import backup_of, last_record
from gary.core.deployments.backups.restores import restore_of
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.jobs.restored_jobs import with_done_jobs
from gary.core.deployments.volumes.layer_data import listed_databases
from gary.core.io.backup_requests import Access, ListSnapshots, RestoreContent
from gary.core.tasks import Cancelled, TaskFailed
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.runtime.base import volume_names
from gary.spec import Backup, Restore, Spec
from gary.spec.hostnames import with_hostnames
from gary.spec.isolation import is_isolated
from gary.spec.limits import NAME, SNAPSHOT_ID
from gary.spec.repositories import repository, restore_source, secret_file
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.backups import BackupReply, BackupsReply, JobStep, ReadBackupReply
    from gary.protocol.replies.deploy import DeployReply

COMMANDS_MAX = 8
"""How many commands may read repositories through this node at once."""
_GIVEN_SECRET = "backup"


async def backup(here: CommandedNode, command: Command[JobStep], deployment: Deployment) -> BackupReply:
    """Have the coordinator make a backup, and follow it. It continues if the client disconnects."""
    check_not_expelled(here)
    if here.is_on_hold:
        hint = f"run the command on another node; {HOLD_OVERRIDE}"
        raise CommandError(ErrorCode.REFUSED, f"cannot back up {deployment.name}: {ON_HOLD}", hint)
    backup_settings(deployment)
    job, node, arguments = Job(here), coordinator(deployment.state, deployment.view()), {"deployment": deployment.id}
    with reporting(command, job, f"cannot back up {deployment.name}: "):
        while "failure" not in (response := await job.request(node, ops.RUN_BACKUP, arguments)):
            if isinstance(result := response.get("result"), dict):
                return result
            job.step, arguments = str(response.get("step")), {**arguments, "id": str(response.get("id"))}
            await here.tasks.sleep(POLL_S)
        raise TaskFailed(str(response["failure"]))


class Repositories:
    """The commands that read a repository. Like a deploy, they also work for an application that does not exist."""

    def __init__(self) -> None:
        self._reading = 0

    async def backups(
        self, here: CommandedNode, command: Command[JobStep], granted: Deployment | None = None
    ) -> BackupsReply:
        """Reply with the application's complete backups, newest first."""
        name, deployment = _application(here, command, granted)
        backup = _settings(here, command, name, deployment)
        with self._open(here, command, name, backup, "opening the repository") as access:
            found = catalog.complete_backups(await here.tasks.io(ListSnapshots(access)))
        rows = [describe_backup(here, item) for item in found if item.name.application == name]
        others = [] if command.is_confined else sorted({item.name.application for item in found} - {name})
        return {"repository": backup.repository, "backups": rows, "other_applications": others}

    async def read(
        self, here: CommandedNode, command: Command[JobStep], granted: Deployment | None = None
    ) -> ReadBackupReply:
        """Reply with the description of a backup, and the ``spec`` that restores it. That includes its secrets."""
        name, deployment = _application(here, command, granted)
        backup = _settings(here, command, name, deployment)
        _check_restorable(here, name, deployment)
        with self._open(here, command, name, backup, "reading the backup") as access:
            snapshots = await here.tasks.io(ListSnapshots(access))
            lineage = None if deployment is None else deployment.state.lineage
            chosen = choose_backup(here, snapshots, access, command["id"] or "", lineage)
            manifest = await read_manifest(here, access, chosen, snapshots)
        others = sorted({each.name.application for each in catalog.complete_backups(snapshots)} - {name})
        record = None if deployment is None else last_record(deployment.state, backup)
        spec = _restoring_spec(here, chosen, manifest, backup, deployment)
        return {
            **describe_backup(here, chosen),
            "name": name,
            "repository": backup.repository,
            "exists": deployment is not None,
            "pauses_schedule": spec.backup is not None and spec.backup.is_paused,
            "parts": list(map(describe_part, manifest.parts)),
            "left_out": list(manifest.left_out),
            "released": [] if deployment is None else lost_slots(deployment.state, deployment.view(), spec),
            "databases": [] if deployment is None else list(listed_databases(deployment.state)),
            "missing_applications": [each for each in others if not command.is_confined and _is_missing(here, each)],
            "damage": "" if record is None else record.check.damage,
            "content": manifest.content,
            "spec": specs.to_json(spec),
        }

    async def restore(
        self, here: CommandedNode, command: Command[JobStep], granted: Deployment | None = None
    ) -> DeployReply:
        """Get the images and files of a spec from ``read_backup`` out of the snapshot ``content``, and deploy it."""
        name, deployment = _application(here, command, granted)
        spec = parse_spec(command, deployment)
        content, contents, source = command["content"] or "", saved_contents(spec), restore_source(spec)
        if source is None or spec.restore is None or (contents and not SNAPSHOT_ID.fullmatch(content)):
            raise CommandError(ErrorCode.BAD_REQUEST, "invalid restore: it names no backup", "use 'gary restore'")
        check_backup_secret(spec, is_dry_run=command.has_flag("dry_run"))
        _check_restorable(here, name, deployment)
        await _check_may_overwrite(here, spec, deployment)
        check_reachable(here, source, deployment, restores=True)
        if deployment is not None:
            check_name_available(deployment.state.spec, spec, command)
        await permitted(here, command, deployment, spec)  # The images of a refused backup must not be loaded.
        if command["dry_run"]:
            return await deploy_restored(here, command, spec, granted)
        with self._open(here, command, name, source, "restoring images and uploaded files") as access:
            if contents:
                here.supply.stage(access.deployment, contents)
                await here.tasks.io(RestoreContent(access, content, contents))
            snapshots = await here.tasks.io(ListSnapshots(access))
            if not {each.id for each in snapshots}.issuperset(part.snapshot for part in spec.restore.parts):
                raise TaskFailed("the backup was removed a moment ago")
        _check_restorable(here, name, deployment := to_deploy(here, name))
        await _check_may_overwrite(here, spec, deployment)
        try:
            answer = await deploy_restored(here, command, spec, granted)
        except (CommandError, Cancelled):  # A restore that has begun continues after a timeout, or without its client.
            _record_choice(here, name, spec.restore, backups_of(name, snapshots))
            raise
        _record_choice(here, name, spec.restore, backups_of(name, snapshots))
        return answer

    @contextlib.contextmanager
    def _open(
        self, here: CommandedNode, command: Command[JobStep], name: str, backup: Backup, step: str
    ) -> Iterator[Access]:
        if self._reading >= COMMANDS_MAX:
            raise CommandError(ErrorCode.UNAVAILABLE, "too many commands are reading backups", "try again in a minute")
        job, failure = Job(here), f"{here.settings.name} cannot read the backups of {name}: "
        job.step, self._reading = step, self._reading + 1
        try:
            with reporting(command, job, failure, "nothing was changed"):
                yield Access(job.id, here.enrolment.id_of(name), name, repository_of(backup))
        finally:
            self._reading -= 1


def _record_choice(here: CommandedNode, name: str, restore: Restore, backups: Sequence[CompleteBackup]) -> None:
    """Record whose backup was chosen, if ``restore`` has begun."""
    deployment = here.deployments.get(here.enrolment.id_of(name))
    restored = next((backup for backup in backups if backup.name.id == restore.backup), None)
    if deployment is None or restored is None or restore_of(deployment.state) != restore:
        return
    if lineage := lineage_after(restored, backups, deployment.id, deployment.state.lineage, here.node):
        draft = deployment.document.draft()
        draft.record_lineage(lineage)
        deployment.write(draft, here.clock.now)


def _is_missing(here: CommandedNode, name: str) -> bool:
    try:
        return to_deploy(here, name) is None
    except CommandError:  # Other nodes store it, or it is being removed.
        return False


def _application(here: CommandedNode, command: Command, granted: Deployment | None) -> tuple[str, Deployment | None]:
    if granted is not None:
        return granted.name, granted
    if not NAME.fullmatch(name := deployment_name(command.arguments)):
        raise CommandError(ErrorCode.BAD_REQUEST, f"invalid application name {name[:64]!r}")
    return name, to_deploy(here, name)


def _settings(here: CommandedNode, command: Command, name: str, deployment: Deployment | None) -> Backup:
    """Return the repository and secret from the command's arguments, or else those of the application."""
    address, secret = command["repository"], command["secret"]
    if address is None and secret is None and deployment is not None:
        backup = backup_settings(deployment)
    elif isinstance(address, str) and isinstance(secret, str):
        try:
            repository(address, secret.encode(errors="replace"))
        except ValueError as error:
            raise CommandError(ErrorCode.BAD_REQUEST, str(error)) from error
        backup = Backup(address, secret_file(_GIVEN_SECRET, value=secret.encode(errors="replace")))
    elif address is None and secret is None:
        hint = "to use its backups, add --repository and --secret-file"
        raise CommandError(ErrorCode.NOT_FOUND, f"no such deployment {name!r}", hint)
    else:
        raise CommandError(ErrorCode.BAD_REQUEST, "the repository and its secret must be given together")
    check_reachable(here, backup, deployment)
    return backup


def _check_restorable(here: CommandedNode, name: str, deployment: Deployment | None) -> None:
    check_not_expelled(here)
    if deployment is not None and (moves := deployment.state.data_moves.unanswered):
        hint = f"wait for it, or run: {shell_command('gary move {}/{} --cancel', name, moves[0].slots[0])}"
        raise CommandError(ErrorCode.CONFLICT, f"cannot restore {name}: {moves[0].slots[0]} is being moved", hint)


async def _check_may_overwrite(here: CommandedNode, spec: Spec, deployment: Deployment | None) -> None:
    """A duplicate may replace only an earlier duplicate of the same application."""
    original, present = spec.copy_of, None if deployment is None else deployment.state.spec
    if not is_isolated(spec) or (present is not None and present.copy_of == original):
        return
    id, remove = here.enrolment.id_of(spec.name), shell_command("gary remove {} --volumes", spec.name)
    cause = f"that application exists, and is not a duplicate of {original}"
    hint = f"choose another name; or, if nobody needs the data of {spec.name}, first delete it with '{remove}'"
    if deployment is None:
        nodes = {*here.cluster.owners(id), *(home.node or here.node for home in here.retained_data.of(id))}
        if not nodes:  # The volumes may be those of a Compose project.
            names = {name for service in spec.services for name in volume_names(spec.name, service)}
            nodes = {node for node, each in (await search_project(here, id, spec)).volumes() if each.name in names}
            hint = "choose another name"
        if not nodes:
            return
        cause = (
            f"an application with that name has left data on {listed(sorted(map(here.cluster.display_name, nodes)))}"
        )
    raise CommandError(ErrorCode.REFUSED, f"cannot restore {original} as {spec.name}: {cause}", hint)


def _restoring_spec(
    here: CommandedNode, chosen: CompleteBackup, manifest: Manifest, used: Backup, deployment: Deployment | None
) -> Spec:
    """Return the backup's spec with a new restore. It keeps the current backup settings, if there are any.

    A backup from another cluster or repository pauses all schedules, because the original may still run.
    """
    current = None if deployment is None else backup_of(deployment.state)
    settings = current or manifest.spec.backup or used
    if used.secret.payload != settings.secret.payload:
        settings = replace(settings, secret=replace(used.secret, name=settings.secret.name))
    is_own = chosen.name.deployment == here.enrolment.id_of(chosen.name.application)
    is_usual = is_own and settings.repository == used.repository
    acts_outside = any(service.schedule or service.floating_addresses for service in manifest.spec.services)
    is_paused = settings.is_paused if is_usual else bool(settings.schedule) or acts_outside
    spec = with_done_jobs(manifest.spec, manifest.completed_jobs, manifest.parts)
    return replace(
        with_hostnames(spec, dict(manifest.hostnames)),
        backup=replace(settings, repository=used.repository, is_paused=is_paused),
        restore=Restore(here.random_hex(catalog.ID_SIZE_BYTES), chosen.name.id, manifest.parts),
        new_directories=(),
    )
