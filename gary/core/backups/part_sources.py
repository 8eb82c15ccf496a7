"""Where a restore reads its parts: the application's own repository or, for a drill, the data of the original."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from gary.core.backups.catalog import path_of
from gary.core.backups.job import Job
from gary.core.backups.planning import data_of
from gary.core.deployments.deployment import Deployment
from gary.core.io.backup_requests import Access, RestoreData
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
