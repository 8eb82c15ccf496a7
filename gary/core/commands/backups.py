"""Handles ``gary backup``, ``gary backups`` and ``gary restore``, and the requests between the nodes of a backup.

A restore takes two commands. ``read_backup`` returns the spec to deploy, and the client adds what it adds to any spec:
references to external secrets and shared networks. ``restore`` gets the images and files, and deploys that spec.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from gary import formats
from gary import spec as specs
from gary.core.backup_requests import Access, ListSnapshots, ReadManifest, RestoreContent, Snapshot
from gary.core.backups import catalog
from gary.core.backups.catalog import CompleteBackup, Manifest
from gary.core.backups.coordination import RUN_BACKUP, describe_part, saved_contents
from gary.core.backups.history import backup_of
from gary.core.backups.job import ID_SIZE_BYTES, Job, JobFailed, Steps
from gary.core.backups.job_steps import request
from gary.core.backups.node_interface import POLL_S
from gary.core.backups.planning import coordinator, repository_of
from gary.core.commands.command import Command, Json
from gary.core.commands.deployment_lookup import DeploymentLookup, command_recipients
from gary.core.commands.deployments import check_name_available, parse_spec
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.preconditions import check_not_expelled
from gary.core.commands.restored_specs import RESTORE, check_backup_secret, lost_slots
from gary.core.commands.secrets import SecretCommands
from gary.core.deployments.deployment import Deployment
from gary.errors import CommandError, ErrorCode
from gary.shell_commands import shell_command
from gary.spec import Backup, Restore, Spec
from gary.spec.limits import NAME, SNAPSHOT_ID
from gary.spec.repositories import Backend, backend_of, repository, secret_file

COMMANDS_MAX = 8
"""How many commands may read repositories through this node at once."""
_GIVEN_SECRET = "backup"


class BackupCommands:
    def __init__(self, here: CommandedNode, lookup: DeploymentLookup, secrets: SecretCommands) -> None:
        self._node = here
        self._lookup = lookup
        self._secrets = secrets
        self._reading: list[Job] = []

    def local(self, command: Command) -> None:
        """Run a command from the socket. Like a deploy, it also works for an application that does not exist."""
        if not NAME.fullmatch(command.deployment):
            raise CommandError(ErrorCode.BAD_REQUEST, f"invalid application name {command.deployment[:64]!r}")
        handler = {"backups": self.backups, "read_backup": self.read, RESTORE: self.restore}[command.operation]
        handler(command, self._lookup.to_deploy(command.deployment))

    def run_backup(self, command: Command, deployment: Deployment) -> None:
        command.responder.end(self._node.backups.run_backup(deployment, dict(command.arguments)))

    def save_slots(self, command: Command, deployment: Deployment) -> None:
        command.responder.end(self._node.backups.save_slots(deployment, dict(command.arguments)))

    def _start(self, command: Command, failure: str, steps: Callable[[Job], Steps[None]], hint: str = "") -> Job:
        """Run ``steps`` while the client waits, and stream their ``progress``. ``failure`` begins an error message."""
        here, responder = self._node, command.responder
        job = Job(here.random_hex(ID_SIZE_BYTES), here.clock, here.questions)

        def guarded() -> Steps[None]:
            try:
                yield from steps(job)
            except CommandError as error:
                responder.fail(error)

        def ended() -> None:
            if job.failure:
                responder.fail(CommandError(ErrorCode.UNAVAILABLE, f"{failure}: {job.failure}", hint))

        def report(shown: str, now: float) -> None:
            if responder.is_cancelled:
                job.abort("the client is gone")
            elif job.is_running:
                if (progress := job.progress()) != shown:
                    responder.item({"progress": progress})
                here.clock.after(POLL_S, partial(report, progress))

        responder.item({})
        job.start(guarded(), ended)
        report("", here.clock.now)
        return job

    # Making a backup

    def backup(self, command: Command, deployment: Deployment) -> None:
        """Have the coordinator make a backup, and follow it. It continues if the client disconnects."""
        here = self._node
        check_not_expelled(here)
        _settings_of(deployment)
        node, local = coordinator(deployment.state, deployment.view()), partial(here.backups.run_backup, deployment)

        def follow(job: Job) -> Steps[None]:
            arguments = {"deployment": deployment.id}
            while True:
                response = yield from request(here, node, RUN_BACKUP, arguments, local)
                if "failure" in response:
                    raise JobFailed(str(response["failure"]))
                if isinstance(result := response.get("result"), dict):
                    command.responder.end(result)
                    return
                job.step, arguments = str(response.get("step")), {**arguments, "id": str(response.get("id"))}
                yield from job.sleep(POLL_S)

        self._start(command, f"cannot back up {deployment.name}", follow)

    # Reading a repository

    def backups(self, command: Command, deployment: Deployment | None) -> None:
        """Reply with the application's complete backups, newest first."""
        name, backup = _name(command, deployment), self._settings(command, deployment)

        def list_backups(job: Job, access: Access) -> Steps[None]:
            found = catalog.complete_backups((yield from job.ask(ListSnapshots(access))))
            rows = [self._describe(item) for item in found if item.name.application == name]
            others = sorted({item.name.application for item in found} - {name})
            command.responder.end({"repository": backup.repository, "backups": rows, "other_applications": others})

        self._read(command, name, backup, "opening the repository", list_backups)

    def read(self, command: Command, deployment: Deployment | None) -> None:
        """Reply with the description of a backup, and the ``spec`` that restores it. That includes its secrets."""
        name, backup = _name(command, deployment), self._settings(command, deployment)
        id = command.text("id") if command.arguments.get("id") else ""
        self._check_restorable(name, deployment)

        def read_backup(job: Job, access: Access) -> Steps[None]:
            snapshots = yield from job.ask(ListSnapshots(access))
            chosen = _choose(snapshots, access, id)
            manifest = _checked(chosen, (yield from job.ask(ReadManifest(access, chosen.manifest))), snapshots)
            spec = self._restoring_spec(chosen, manifest, backup, deployment)
            lost = [] if deployment is None else lost_slots(deployment.state, deployment.view(), spec)
            command.responder.end(
                {
                    **self._describe(chosen),
                    "name": name,
                    "repository": backup.repository,
                    "exists": deployment is not None,
                    "pauses_schedule": spec.backup is not None and spec.backup.is_paused,
                    "parts": list(map(describe_part, manifest.parts)),
                    "left_out": list(manifest.left_out),
                    "released": lost,
                    "content": manifest.content,
                    "spec": specs.to_json(spec),
                }
            )

        self._read(command, name, backup, "reading the backup", read_backup)

    def restore(self, command: Command, deployment: Deployment | None) -> None:
        """Get the images and files of a spec from ``read_backup`` out of the snapshot ``content``, and deploy it."""
        here, spec = self._node, parse_spec(command, deployment)
        content, contents = str(command.arguments.get("content") or ""), saved_contents(spec)
        if spec.backup is None or spec.restore is None or (contents and not SNAPSHOT_ID.fullmatch(content)):
            raise CommandError(ErrorCode.BAD_REQUEST, "invalid restore: it names no backup", "use 'gary restore'")
        check_backup_secret(spec, command)
        self._check_restorable(spec.name, deployment)
        self._check_reachable(spec.backup, deployment)
        if deployment is not None:
            check_name_available(deployment, spec, command)

        needed = {part.snapshot for part in spec.restore.parts}

        def deploy(job: Job, access: Access) -> Steps[None]:
            if needed - {snapshot.id for snapshot in (yield from job.ask(ListSnapshots(access)))}:
                raise JobFailed("the backup was removed a moment ago")
            if contents:
                here.supply.stage(access.deployment, contents)
                yield from job.ask(RestoreContent(access, content, contents))
            self._check_restorable(spec.name, self._lookup.to_deploy(spec.name))
            if deployment is None or not command.operator:
                self._secrets.deploy(command)
            else:
                self._secrets.update(command, deployment)

        self._read(command, spec.name, spec.backup, "restoring images and uploaded files", deploy)

    def _read(
        self, command: Command, name: str, backup: Backup, step: str, steps: Callable[[Job, Access], Steps[None]]
    ) -> None:
        self._reading = [job for job in self._reading if job.is_running]
        if len(self._reading) >= COMMANDS_MAX:
            raise CommandError(ErrorCode.UNAVAILABLE, "too many commands are reading backups", "try again in a minute")

        def with_access(job: Job) -> Steps[None]:
            job.step = step
            yield from steps(job, Access(job.id, self._lookup.id_of(name), name, repository_of(backup)))

        failure = f"{self._node.settings.name} cannot read the backups of {name}"
        self._reading.append(self._start(command, failure, with_access, "nothing was changed"))

    def _settings(self, command: Command, deployment: Deployment | None) -> Backup:
        """Return the repository and secret from the command's arguments, or else those of the application."""
        address, secret = command.arguments.get("repository"), command.arguments.get("secret")
        if address is None and secret is None and deployment is not None:
            backup = _settings_of(deployment)
        elif isinstance(address, str) and isinstance(secret, str):
            try:
                repository(address, secret.encode(errors="replace"))
            except ValueError as error:
                raise CommandError(ErrorCode.BAD_REQUEST, str(error)) from error
            backup = Backup(address, secret_file(_GIVEN_SECRET, value=secret.encode(errors="replace")))
        elif address is None and secret is None:
            hint = "to use its backups, add --repository and --secret-file"
            raise CommandError(ErrorCode.NOT_FOUND, f"no such deployment {command.deployment!r}", hint)
        else:
            raise CommandError(ErrorCode.BAD_REQUEST, "the repository and its secret must be given together")
        self._check_reachable(backup, deployment)
        return backup

    def _check_reachable(self, backup: Backup, deployment: Deployment | None) -> None:
        """Send the client to the host that writes the application's directory repository, if that is another one."""
        own = None if deployment is None else backup_of(deployment.state)
        if deployment is None or own is None or own.repository != backup.repository:
            return
        node = coordinator(deployment.state, deployment.view())
        if node != self._node.node and backend_of(own.repository) is Backend.DIRECTORY:
            message = f"the repository is a directory on {self._node.cluster.display_name(node)}"
            found = {"deployment": deployment.id, "holders": command_recipients(self._node, (node,))}
            raise CommandError(ErrorCode.ELSEWHERE, message, "run the command there", found)

    def _check_restorable(self, name: str, deployment: Deployment | None) -> None:
        here = self._node
        check_not_expelled(here)
        older = [] if deployment is None else deployment.unable_to_read(formats.BACKUPS)
        is_in_format = deployment is not None and deployment.state.format >= formats.BACKUPS
        if older or not (is_in_format or here.upgrade.settled >= formats.BACKUPS):
            message = f"cannot restore {name}: the upgrade from Gary {formats.last_version_without(formats.BACKUPS)}"
            hint = "upgrade all nodes, then run 'gary upgrade --finish'"
            raise CommandError(ErrorCode.REFUSED, f"{message} is not finished", hint)
        if deployment is not None and (moves := deployment.state.data_moves.unanswered):
            hint = f"wait for it, or run: {shell_command('gary move {}/{} --cancel', name, moves[0].slots[0])}"
            raise CommandError(ErrorCode.CONFLICT, f"cannot restore {name}: {moves[0].slots[0]} is being moved", hint)

    def _describe(self, backup: CompleteBackup) -> Json:
        name = backup.name
        return {
            "id": name.id,
            "started_at": name.started_s,
            "age_s": max(0, round(self._node.clock.wall_s() - name.started_s)),
            "size_bytes": backup.size_bytes,
            "cluster": name.deployment[:8],
            "is_from_this_cluster": name.deployment == self._lookup.id_of(name.application),
        }

    def _restoring_spec(
        self, chosen: CompleteBackup, manifest: Manifest, used: Backup, deployment: Deployment | None
    ) -> Spec:
        """Return the backup's spec with a new restore. It keeps the current backup settings, if there are any.

        A backup from another cluster or repository pauses all schedules, because the original may still run.
        """
        current = None if deployment is None else backup_of(deployment.state)
        settings = current or manifest.spec.backup or used
        if used.secret.payload != settings.secret.payload:
            settings = replace(settings, secret=replace(used.secret, name=settings.secret.name))
        is_own = chosen.name.deployment == self._lookup.id_of(chosen.name.application)
        is_usual = is_own and settings.repository == used.repository
        acts_outside = any(service.schedule or service.floating_addresses for service in manifest.spec.services)
        is_paused = settings.is_paused if is_usual else bool(settings.schedule) or acts_outside
        return replace(
            manifest.spec,
            backup=replace(settings, repository=used.repository, is_paused=is_paused),
            restore=Restore(self._node.random_hex(catalog.ID_SIZE_BYTES), chosen.name.id, manifest.parts),
            new_directories=(),
        )


def _name(command: Command, deployment: Deployment | None) -> str:
    return command.deployment if deployment is None else deployment.name


def _settings_of(deployment: Deployment) -> Backup:
    if (backup := backup_of(deployment.state)) is None:
        hint = "add x-gary.backup with a repository and a secret at the top of its Compose file, and deploy it"
        raise CommandError(ErrorCode.CONFLICT, f"{deployment.name} has no backup settings", hint)
    return backup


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
        raise JobFailed(f"cannot use the backup {chosen.name.id}: {error}") from error
    is_whole = all(catalog.full_id(snapshots, chosen.name, id) for id in manifest.snapshots)
    if not is_whole or manifest.spec.name != chosen.name.application:
        raise JobFailed(f"the backup {chosen.name.id} is incomplete; choose another one with --backup ID")
    return manifest
