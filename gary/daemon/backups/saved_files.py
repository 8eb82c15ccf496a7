"""Execute the requests of ``gary.core.io.saved_file_requests``. The transfer worker reads the files."""

from __future__ import annotations

from collections.abc import Mapping

from gary.backups.restic import Restic
from gary.backups.restic_tree import ResticTree
from gary.core.io.io_requests import IoFailure
from gary.core.io.saved_file_requests import OfferBackupFiles, OfferedFiles, OfferSnapshotFiles
from gary.daemon.backups.backup_jobs import HostJob
from gary.daemon.data_handlers import HostData
from gary.daemon.images.content import HostContent
from gary.daemon.io_failures import fails_with
from gary.transfer.base import StreamKind
from gary.transfer.containers.saved_files import SavedTree
from gary.transfer.errors import TransferFailed
from gary.transfer.ipc import Admit, ContainerOffer, Revoke
from gary.volumes import paths
from gary.volumes.errors import DataError


class HostSavedFiles:
    def __init__(self, data: HostData, content: HostContent) -> None:
        self._data = data
        self._content = content

    @fails_with(DataError, TransferFailed, OSError, describe=paths.describe)
    async def of_snapshot(self, request: OfferSnapshotFiles) -> OfferedFiles | IoFailure:
        async def offer(job: HostJob) -> OfferedFiles:
            trees = await self._data.live.trees_in(request.snapshot, request.slot, request.mounts)
            return await self._offer(job, request.job, request.snapshot.store.deployment, trees)

        return await self._data.backups.run_in_job(request.job, offer)

    async def of_backup(self, request: OfferBackupFiles) -> OfferedFiles | IoFailure:
        async def offer(job: HostJob, restic: Restic) -> OfferedFiles:
            trees = {target: ResticTree(restic, *place) for target, place in request.places.items()}
            return await self._offer(job, request.access.job, request.access.deployment, trees)

        return await self._data.backups.run(request.access, offer)

    async def _offer(self, job: HostJob, id: str, deployment: str, trees: Mapping[str, SavedTree]) -> OfferedFiles:
        cache, tls = self._content.open_cache(), self._content.credentials
        job.at_end.push_async_callback(cache.revoke, Revoke(deployment, id))
        offer = ContainerOffer("", StreamKind.COPY, False, trees)
        report = await cache.ask_worker(Admit(deployment, (), False, tls.certificate, tls.key, id, offer))
        assert report.ticket is not None
        return OfferedFiles(report.ticket, tuple(sorted(trees)))
