"""Handles ``gary cp --snapshot`` and ``--backup``. Any member passes the command on to one that can read the data.

That node sends a ticket, and then keeps the response open. The ticket, the hold on the snapshot and the access to the
repository all end with it: when the client leaves or loses access, and after ``DURATION_S_MAX`` in any case.
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from gary.core.backups.catalog import Manifest, path_of
from gary.core.backups.job import Job
from gary.core.backups.planning import coordinator
from gary.core.commands.backup_choice import backup_settings, describe_backup, read_backup
from gary.core.commands.command import Command, failing_as
from gary.core.commands.containers.container_streams import describe_owner, forwarded_owner
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.preconditions import check_is_application
from gary.core.commands.replication.survey import Survey, hosts_of, readers_of, survey_held, surveys_named
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.volumes.mount_places import place_of
from gary.core.io.saved_file_requests import OfferBackupFiles, OfferedFiles, OfferSnapshotFiles
from gary.core.tasks import TaskFailed
from gary.core.volumes.moves.node_interface import REQUEST_TIMEOUT_S
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import Slot, service_of
from gary.protocol import operations as ops
from gary.spec import BackupPart, MountType, PartKind, Spec
from gary.spec.host_data import is_within
from gary.spec.repositories import Backend, backend_of
from gary.volumes.base import DataMount
from gary.volumes.replication.snapshots import HeldSnapshot

if TYPE_CHECKING:
    from gary.protocol.replies.common import Empty
    from gary.protocol.replies.containers import SavedFilesItem

COPIES_MAX = 8
DURATION_S_MAX = 24 * 3600.0
POLL_S = 1.0
DUMP_PATH = "/backup.dump"


class SavedFiles:
    def __init__(self) -> None:
        self._running = 0

    async def route(self, here: CommandedNode, command: Command[SavedFilesItem], deployment: Deployment) -> Empty:
        check_is_application(deployment)
        if command.operation is ops.SNAPSHOT_FILES:
            nodes = readers_of(deployment.name, await _surveys(here, command, deployment), command["id"])
        else:
            is_local = backend_of(backup_settings(deployment).repository) is Backend.DIRECTORY
            nodes = [coordinator(deployment.state, deployment.view()) if is_local else here.node]
        arguments = {"deployment": deployment.id, "slot": command["slot"], "id": command["id"]}
        arguments |= {"operator": command.operator, "relay": command.asker}
        if here.node in nodes:
            return await self.serve(here, replace(command, arguments=arguments), deployment)
        operation: ops.Operation[Empty, SavedFilesItem] = command.operation
        command.responder.item({})
        return await here.tasks.stream(nodes[0], operation, arguments, REQUEST_TIMEOUT_S, command.send)

    async def serve(self, here: CommandedNode, command: Command[SavedFilesItem], deployment: Deployment) -> Empty:
        if self._running >= COPIES_MAX:
            message = f"{here.settings.name} is already serving {COPIES_MAX} copies from snapshots and backups"
            raise CommandError(ErrorCode.CONFLICT, message, "try again when one has ended")
        command.responder.item({})
        reading = _Reading(here, command, deployment)
        is_snapshot = command.operation is ops.SNAPSHOT_FILES
        failure = f"cannot read the {'snapshot' if is_snapshot else 'backup'} on {here.settings.name}: "
        self._running += 1
        try:
            with reading.job.running(), failing_as(ErrorCode.UNAVAILABLE, failure):
                await (reading.of_snapshot() if is_snapshot else reading.of_backup())
        finally:
            self._running -= 1
        return {}


class _Reading:
    """One command on the node that reads the data. Its methods end only with an error, or if they are cancelled."""

    def __init__(self, here: CommandedNode, command: Command[SavedFilesItem], deployment: Deployment) -> None:
        self.job, self._node, self._command, self._deployment = Job(here), here, command, deployment
        self._is_readable: Callable[[], bool] = lambda: True

    async def of_snapshot(self) -> None:
        """Offer the mounts that the service has now, so that a key reads no other data than in its container."""
        here, deployment, id = self._node, self._deployment, self._command["id"]
        survey, hosts = hosts_of(deployment.name, await _surveys(here, self._command, deployment), id)
        slot = next(each for each in survey.slots if self._command["slot"] in (each, service_of(each)))
        group, position = here.replicator.groups(deployment.id).get(survey.id), next(iter(hosts.values())).position
        if group is None or (snapshot := group.local.store.find(position)) is None:
            raise TaskFailed("it has just been deleted")
        held, store = HeldSnapshot(group.local.saved.store, snapshot.name), group.local.store
        with group.reading(position):
            request = OfferSnapshotFiles(self.job.id, held, slot, _mounts(deployment.state.spec, slot))
            self._is_readable = lambda: store.find(position) is not None
            age_s = here.clock.wall_s() - snapshot.taken_s
            await self._offer(await here.tasks.io(request), slot, "snapshot", id, age_s)
        raise TaskFailed("it was deleted, because its store needs the space or an operator has removed it")

    async def of_backup(self) -> None:
        here, deployment = self._node, self._deployment
        access = self.job.access(deployment, backup_settings(deployment))
        backup, manifest = await read_backup(here, access, self._command["id"] or "", deployment)
        slot = _saved_slot(manifest, self._command["slot"])
        offered = await here.tasks.io(OfferBackupFiles(access, backup_places(manifest, slot)))
        await self._offer(offered, slot, "backup", backup.name.id, describe_backup(here, backup)["age_s"])

    async def _offer(self, offered: OfferedFiles, slot: Slot, source: str, id: str, age_s: float) -> None:
        """Repeat the ticket. A node that has lost its client, for example in a restart, answers with a cancellation."""
        here = self._node
        message = f"{describe_owner(here, forwarded_owner(self._command))} copied files of {slot} from {source} {id}"
        here.events.tell("cp", message, deployment=self._deployment.name, slot=slot)
        item: SavedFilesItem = {
            "node": here.node,
            "node_name": here.settings.name,
            "slot": slot,
            "ticket": offered.ticket.to_json(),
            "id": id,
            "age_s": max(0, round(age_s)),
            "paths": list(offered.paths),
        }
        until = here.clock.now + DURATION_S_MAX
        while self._is_readable():
            if here.clock.now >= until:
                raise TaskFailed("the copy has taken more than a day")
            if not self._command.responder.is_full:
                self._command.send(item)
            await here.tasks.sleep(POLL_S)


async def _surveys(here: CommandedNode, command: Command, deployment: Deployment) -> Sequence[Survey]:
    return surveys_named(await survey_held(here, deployment), deployment.name, command["slot"])


def _mounts(spec: Spec | None, slot: Slot) -> dict[str, tuple[DataMount, str]]:
    """Return the named volumes and host paths of ``slot`` by their targets."""
    if spec is None or (service := spec.service(service_of(slot))) is None:
        raise CommandError(ErrorCode.NOT_FOUND, f"no such service {service_of(slot)!r}", "deploy it again")
    places = ((each, *place_of(spec.name, each)) for each in service.mounts if each.type is not MountType.TMPFS)
    return {mount.target: (DataMount(kind, name, slot), mount.subpath) for mount, kind, name in places if name}


def _saved_slot(manifest: Manifest, wanted: str) -> Slot:
    """Return the replica that a user means. Those of a service count as one if they share all their data."""
    saved = sorted({slot for part in manifest.parts for slot in part.slots})
    slots = [slot for slot in saved if wanted in (slot, service_of(slot))]
    if not slots:
        hint = f"it has data of {listed(saved)}" if saved else "it has only images and settings"
        raise CommandError(ErrorCode.NOT_FOUND, f"the backup has no data of {wanted!r}", hint)
    if any(backup_places(manifest, slot) != backup_places(manifest, slots[0]) for slot in slots):
        hint = f"name one of them, such as {manifest.spec.name}/{slots[0]}"
        raise CommandError(ErrorCode.BAD_REQUEST, f"{wanted} has {len(slots)} replicas with their own data", hint)
    return slots[0]


def backup_places(manifest: Manifest, slot: Slot) -> dict[str, tuple[str, str, int]]:
    """Return the ``places`` of ``OfferBackupFiles``. They leave out a directory that a dump replaces: it is empty."""

    def place(part: BackupPart, *inside: str) -> tuple[str, str, int]:
        return part.snapshot, posixpath.normpath(posixpath.join(path_of(part), *inside)), part.owner_offset

    dumps = {part.name: part for part in manifest.parts if part.kind is PartKind.DUMP}
    parts = [p for p in manifest.parts if slot in p.slots and (p.files or p.is_file or p.slots[0] not in dumps)]
    places = {part.name: place(part) for part in parts if part.kind is PartKind.ANONYMOUS}
    for target, (mount, subpath) in _mounts(manifest.spec, slot).items():
        for part in (each for each in parts if each.kind is PartKind(mount.kind) and is_within(mount.name, each.name)):
            places[target] = place(part, mount.name.removeprefix(part.name).lstrip("/"), subpath)
    return places | ({DUMP_PATH: place(dumps[slot])} if slot in dumps else {})
