"""Where a restore reads its parts: the application's own repository or the data of its original."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from gary.core.backups.catalog import complete_backups, decode_manifest, path_of
from gary.core.backups.job import Job
from gary.core.deployments.backups.restores import restore_of
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.volumes.mount_places import data_of
from gary.core.io.backup_requests import Access, ListSnapshots, ReadManifest, RestoreData
from gary.core.tasks import TaskFailed
from gary.spec import Backup, BackupPart


class PartSource(Protocol):
    """Methods raise ``TaskFailed``."""

    def access(self, job: Job) -> Access:
        """Return the access to the repository that has the dumps."""

    def path_of(self, part: BackupPart) -> str:
        """Return the part's path in its restic snapshot."""

    async def fill(self, job: Job, parts: Sequence[BackupPart]) -> None:
        """Write the files of ``parts`` to the job's staging area."""


class DrillPartSource(PartSource, Protocol):
    removal: str
    """What the drill reports if its instance is removed."""


@dataclass(frozen=True, slots=True)
class OwnRepository:
    deployment: Deployment
    backup: Backup

    def access(self, job: Job) -> Access:
        return job.access(self.deployment, self.backup)

    def path_of(self, part: BackupPart) -> str:
        return path_of(part)

    async def fill(self, job: Job, parts: Sequence[BackupPart]) -> None:
        sources = {data_of(part).mount: (part.snapshot, path_of(part)) for part in parts}
        await job.tasks.io(RestoreData(self.access(job), sources))


class LentRepository(OwnRepository):
    """The volumes and paths of a duplicate have other names, so only the manifest knows their paths in the backup."""

    async def fill(self, job: Job, parts: Sequence[BackupPart]) -> None:
        access, restore = self.access(job), restore_of(self.deployment.state)
        backups = complete_backups(await job.tasks.io(ListSnapshots(access)))
        chosen = next((each for each in backups if restore and each.name.id == restore.backup), None)
        if chosen is None:
            raise TaskFailed("the backup is no longer in the repository")
        try:
            manifest = decode_manifest(await job.tasks.io(ReadManifest(access, chosen.manifest)))
            paths = {part.snapshot: path_of(part) for part in manifest.parts}
            sources = {data_of(part).mount: (part.snapshot, paths[part.snapshot]) for part in parts}
        except (ValueError, KeyError) as error:
            raise TaskFailed(f"cannot use the manifest of the backup {chosen.name.id}: {error}") from error
        await job.tasks.io(RestoreData(access, sources))
