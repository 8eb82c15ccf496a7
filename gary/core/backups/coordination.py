"""Coordinate one backup: open the repository, have each node save its slots, and write the manifest last."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING

from gary.core.backups import catalog
from gary.core.backups.catalog import BackupName, Manifest, SnapshotRole
from gary.core.backups.checking import check_repository, damage_message, is_check_due
from gary.core.backups.coverage import left_out, stopped_slots_with_data, unsaved_services
from gary.core.backups.creation import create_repository
from gary.core.backups.job import Job
from gary.core.backups.node_interface import POLL_S, BackupNode
from gary.core.backups.planning import coordinators, obstacle, slots_by_node
from gary.core.deployments.backups.backup_history import last_record, repository_hash
from gary.core.deployments.backups.backup_records import REASON_LENGTH_MAX, BackupRecord, RepositoryCheck
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.jobs.restored_jobs import completed_jobs
from gary.core.images.artifacts import artifacts_of, contents_in, key_of
from gary.core.images.io_requests import Fetch
from gary.core.images.node_interface import ContentNode
from gary.core.images.peer_requests import PeerRequests
from gary.core.io.backup_requests import (
    Access,
    ForgetSnapshots,
    HasRepository,
    ListSnapshots,
    ResticSnapshot,
    SaveContent,
    SaveManifest,
)
from gary.core.tasks import Cancelled, Future, TaskFailed
from gary.model.identity import NodeId, Slot, service_of
from gary.protocol import operations as ops
from gary.spec import Backup, BackupPart, Origin, PartKind, Spec, SpecError
from gary.spec.codec import part_from_json
from gary.spec.readers import list_of
from gary.spec.repositories import Backend
from gary.spec.stops import started
from gary.transfer.base import Content, Image, Source
from gary.transfer.images.image_identity import variant_of

if TYPE_CHECKING:
    from gary.protocol.replies.backups import BackupReply, BackupSlotsReply, PartRow, RunBackupReply, StoppedSlot

DURATION_S_MAX = 24 * 3600.0
"""A dump or a backend that hangs must not prevent all later backups."""
_ONE_DIRECTORY = "a directory repository must be on storage that all hosts with data share; otherwise use SFTP or S3"


def saved_contents(spec: Spec) -> tuple[Content, ...]:
    """Return the images and uploaded files that a new cluster could not get from a public registry.

    An image without an ID cannot be verified, so a forged backup could pass it off as any other.
    """
    contents = contents_in(item for item in artifacts_of(spec) if item.origin is not Origin.PUBLIC)
    return tuple(dict.fromkeys(each for each in contents if not isinstance(each, Image) or variant_of(each).id))


async def fetch_content(here: ContentNode, deployment: Deployment, content: Content) -> None:
    """Get an image or file into this host's content store, from its engine or else from a member."""
    peers, reasons = PeerRequests(here, deployment), []

    async def source_on(node: NodeId) -> Source:
        source = Future[Source]()
        peers.ask_for_ticket(node, key_of(content), lambda given, after: source.set(given), source.fail)
        return await source

    for node in (here.node, *peers.to_ask()):
        try:
            sources = () if node == here.node else (await source_on(node),)
            await here.tasks.io(Fetch(deployment.id, content, sources))
            return
        except TaskFailed as error:
            reasons.append(str(error))
    raise TaskFailed(f"cannot get an image or uploaded file: {'; '.join(reasons)}")


class BackupRun:
    """One attempt to back up an application.

    While ``only_opens`` is true, the run ends once the repository is open.
    ``is_manual``: an operator has asked for the backup, so the repository is checked even if that is not due.
    """

    def __init__(self, here: BackupNode, deployment: Deployment, backup: Backup, *, only_opens: bool) -> None:
        last = last_record(deployment.state, backup)
        self._date_s = int(here.clock.wall_s())
        # Backups are ordered by this time, so it must grow even if this host's clock is behind.
        started_s = max(self._date_s, 0 if last is None else last.good_at_s + 1)
        self.name = BackupName(here.random_hex(catalog.ID_SIZE_BYTES), deployment.name, deployment.id, started_s)
        self.job = Job(here)
        self.only_opens = only_opens
        self.is_manual = False
        self._node = here
        self._deployment = deployment
        self._backup = backup
        self._check = RepositoryCheck() if last is None else last.check
        self._state = deployment.state
        self._is_opened = last is not None and last.is_opened
        self._manifest: Manifest | None = None
        self._size_bytes = 0
        self._stopped: list[StoppedSlot] = []
        self._removed = 0
        self._warning = ""
        self._slot_warnings: list[str] = []
        self._small_dumps: list[Slot] = []

    @property
    def is_saving(self) -> bool:
        """Whether the run still needs the application's data to stay where it is."""
        return self.job.is_running and not self.only_opens and self._manifest is None

    @property
    def _warnings(self) -> list[str]:
        return list(filter(None, (self._warning, *self._slot_warnings)))

    def start(self, ended: Callable[[], None]) -> None:
        late = f"gave up after {DURATION_S_MAX / 3600:g} hours"
        deadline = self._node.clock.after(DURATION_S_MAX, lambda now: self.job.abort(late))

        def record() -> None:
            self._node.clock.forget(deadline)
            self._record()
            ended()

        self.job.start(self._run(), record)

    def report(self) -> RunBackupReply:
        """Return the response to ``run_backup``: the current ``step``, the ``failure``, or the ``result``."""
        if self.job.is_running:
            return {"id": self.name.id, "step": self.job.progress()}
        if self._manifest is None or self.job.failure:
            return {"id": self.name.id, "failure": self.job.failure}
        result: BackupReply = {
            "name": self.name.application,
            "id": self.name.id,
            "started_at": self._date_s,
            "repository": self._backup.repository,
            "size_bytes": self._size_bytes,
            "parts": list(map(describe_part, self._manifest.parts)),
            "stopped": self._stopped,
            "left_out": list(self._manifest.left_out),
            "removed_backups": self._removed,
            "warnings": self._warnings,
        }
        return {"id": self.name.id, "result": result}

    async def _run(self) -> None:
        job, state = self.job, self._state
        access = job.access(self._deployment, self._backup)
        job.step = "opening the repository"
        # Two hosts that create a repository at once corrupt it. All sides of a partition agree on the first node.
        may_create = not self._is_opened and coordinators(state)[:1] == [self._node.node]
        with self._naming_host():
            if may_create and not await job.tasks.io(HasRepository(access)):
                await create_repository(self._node, job, access)
            else:
                self.name = catalog.ordered_last(self.name, await job.tasks.io(ListSnapshots(access)))
        self._is_opened = True
        if self.only_opens:
            return
        self._state = state = self._deployment.state
        if state.spec is None or state.spec.backup is None or obstacle(state):
            raise TaskFailed(obstacle(state) or "the application has no backup settings any more")
        names, spec = self._node.cluster.display_name, replace(state.spec, restore=None)
        # A restore places data only for services that run.
        spec = started(spec, {service_of(slot) for slot in stopped_slots_with_data(state)})
        shares = slots_by_node(state, self._deployment.view(), names)
        with self._naming_host():
            content = await self._save_content(access, saved_contents(spec))
        parts = await self._save_slots(access, shares)
        hosts = tuple(sorted(names(node) for node in parts if parts[node]))
        saved = tuple(part for node in sorted(parts) for part in parts[node])
        hostnames = tuple((slot, record.name) for slot, record in sorted(state.hostnames.items()))
        manifest = Manifest(spec, saved, content, hosts, left_out(state), hostnames, completed_jobs(state))
        snapshots = await self._finish(access, manifest)
        if await self._verify(access, snapshots):
            await self._apply_retention(access, snapshots)

    @contextmanager
    def _naming_host(self) -> Iterator[None]:
        """Add this host's name to a failure. The operator may have run the command on any other."""
        try:
            yield
        except TaskFailed as error:
            raise TaskFailed(f"{self._node.cluster.display_name(self._node.node)}: {error}") from error

    async def _save_content(self, access: Access, contents: tuple[Content, ...]) -> str:
        if not contents:
            return ""
        self.job.step = "saving images and uploaded files"
        for content in contents:
            await fetch_content(self._node, self._deployment, content)
        saved = await self.job.tasks.io(SaveContent(access, self.name.tags(SnapshotRole.PART), contents))
        self._size_bytes += saved.size_bytes
        return saved.snapshot

    async def _save_slots(
        self, access: Access, shares: Mapping[NodeId, Sequence[Slot]]
    ) -> dict[NodeId, tuple[BackupPart, ...]]:
        """Ask the nodes until each has saved its slots. If one fails, tell the others to stop."""
        here, names = self._node, self._node.cluster.display_name
        common = {"deployment": self._deployment.id, "id": self.name.id, "started_s": self.name.started_s}
        parts: dict[NodeId, tuple[BackupPart, ...]] = {}
        steps: dict[NodeId, str] = {}
        try:
            while True:
                for node in (node for node in shares if node not in parts):
                    beginning = {"slots": list(shares[node]), "generation": str(self._state.effective)}
                    arguments = {**common, **({} if node in steps else beginning)}
                    response = await self.job.request(node, ops.BACKUP_SLOTS, arguments)
                    steps[node] = str(response.get("step", ""))
                    if "failure" in response:
                        is_remote = access.repository.backend is Backend.DIRECTORY and node != here.node
                        hint = f" ({_ONE_DIRECTORY})" if is_remote else ""
                        raise TaskFailed(f"{names(node)}: {response['failure']}{hint}")
                    if "parts" in response:
                        parts[node] = self._take(node, response)
                if len(parts) == len(shares):
                    return parts
                self.job.step = "; ".join(f"{names(node)}: {steps[node]}" for node in steps if node not in parts)
                await self.job.tasks.sleep(POLL_S)
        except (TaskFailed, Cancelled):
            for node in (node for node in steps if node not in parts and node in here.cluster.alive):
                self.job.notify(node, ops.BACKUP_SLOTS, {**common, "cancel": True})
            raise

    def _take(self, node: NodeId, response: BackupSlotsReply) -> tuple[BackupPart, ...]:
        match response.get("stopped"), response.get("stopped_s"), response.get("warnings"):
            case [*slots], float(stopped_s), [*warnings]:
                self._stopped += [{"slot": str(slot), "seconds": round(stopped_s, 1)} for slot in slots]
                self._slot_warnings += map(str, warnings)
                try:
                    saved = list_of(part_from_json)(response["parts"], "parts")
                except SpecError as error:
                    raise TaskFailed(f"{self._node.cluster.display_name(node)}: invalid response: {error}") from error
                dumps = [part.name for part in saved if part.kind is PartKind.DUMP]
                small = response.get("small_dumps")
                self._small_dumps += (slot for slot in dumps if isinstance(small, list) and slot in small)
                return saved
        raise TaskFailed(f"{self._node.cluster.display_name(node)}: invalid response")

    async def _finish(self, access: Access, manifest: Manifest) -> tuple[ResticSnapshot, ...]:
        """Write the manifest, if the repository has all its parts. Return the snapshots from before that."""
        self.job.step = "writing the manifest"
        if self._deployment.state.effective != self._state.effective:
            raise TaskFailed("the application was changed during the backup")
        with self._naming_host():
            snapshots = await self.job.tasks.io(ListSnapshots(access))
        ids = {short: catalog.full_id(snapshots, self.name, short) for short in manifest.snapshots}
        if not all(ids.values()):
            hint = f" ({_ONE_DIRECTORY})" if access.repository.backend is Backend.DIRECTORY else ""
            raise TaskFailed(f"the repository lacks a snapshot that was just saved{hint}")
        parts = tuple(replace(part, snapshot=ids[part.snapshot]) for part in manifest.parts)
        manifest = replace(manifest, parts=parts, content=ids.get(manifest.content, ""))
        self._size_bytes += sum(part.size_bytes for part in parts)
        tags = self.name.manifest_tags(len(ids), self._size_bytes, self._date_s, self._small_dumps)
        with self._naming_host():
            await self.job.tasks.io(SaveManifest(access, tags, catalog.encode_manifest(self.name, manifest)))
        self._manifest = manifest
        return snapshots

    async def _verify(self, access: Access, snapshots: Sequence[ResticSnapshot]) -> bool:
        """Check the repository if that is due. Return False if the check cannot run. Damage raises ``TaskFailed``."""
        now_s = int(self._node.clock.wall_s())
        if self.is_manual or is_check_due(self._check, now_s):
            size_bytes = self._size_bytes + sum(backup.size_bytes for backup in catalog.complete_backups(snapshots))
            try:
                with self._naming_host():
                    self._check = await check_repository(self.job, access, self._check, size_bytes, now_s)
            except (TaskFailed, Cancelled) as error:  # The backup is complete, even if the job is aborted now.
                self._warning = f"cannot check the repository, so no old backup was removed: {error}"
        if self._check.damage:
            raise TaskFailed(damage_message(self._check.damage))
        return not self._warning

    async def _apply_retention(self, access: Access, snapshots: Sequence[ResticSnapshot]) -> None:
        obsolete = catalog.obsolete_snapshots(snapshots, self.name, self._date_s, self._backup.keep, self._small_dumps)
        if not obsolete:
            return
        if unsaved := unsaved_services(self._state):
            self._warning = f"no old backup was removed, because this one lacks {unsaved[0]}, which is scaled to 0"
            return
        self.job.step = "removing old snapshots"
        try:
            with self._naming_host():
                await self.job.tasks.io(ForgetSnapshots(access, obsolete))
        except (TaskFailed, Cancelled) as error:
            self._warning = f"cannot remove old snapshots: {error}"
        else:
            self._removed = sum(backup.manifest in obsolete for backup in catalog.complete_backups(snapshots))

    def _record(self) -> None:
        """Write the result to the document, unless it is the same failure as last time, and log it."""
        here, deployment, now_s = self._node, self._deployment, int(self._node.clock.wall_s())
        if here.deployments.get(deployment.id) is not deployment or deployment.state.is_removed:
            return
        failure, last = self.job.failure[:REASON_LENGTH_MAX], last_record(deployment.state, self._backup)
        record = last or BackupRecord(here.node, repository_hash(self._backup), now_s, now_s)
        record = replace(record, is_opened=record.is_opened or self._is_opened, failure=failure)
        record = replace(record, check=max(record.check, self._check))
        if self._manifest is not None and not failure:
            record = replace(record, good=self.name.id, good_at_s=self.name.started_s, size_bytes=self._size_bytes)
            record = replace(record, warning="; ".join(self._warnings), good_ahead_s=self.name.started_s - self._date_s)
            message = "; ".join(filter(None, (f"backup {self.name.id} is complete", record.warning)))
            here.events.tell("backup", message, deployment=deployment.name)
        elif failure:
            here.counters["backups_failed"] += 1
            here.events.tell("backup", f"cannot back up: {failure}", deployment=deployment.name)
        if record != last:
            draft, at_s = deployment.document.draft(), max(now_s, record.at_s + (last is not None))
            date_s = record.date_s if self.only_opens else now_s  # Opening must not replace a scheduled backup.
            draft.record_backup(replace(record, node=here.node, at_s=at_s, ahead_s=at_s - date_s))
            deployment.write(draft, here.clock.now)


def describe_part(part: BackupPart) -> PartRow:
    return {"kind": part.kind.value, "name": part.name, "slots": list(part.slots), "size_bytes": part.size_bytes}
