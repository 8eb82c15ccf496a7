"""Pass the core's requests about data and backups to their handlers, which are not imported until they are needed."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from gary.config import AgentConfig
from gary.core.host.host_policy import Policy
from gary.core.io.data_requests import CheckReplicationHost, CountCopied, DataRequest, FindData, KeepCopies, TryFeatures
from gary.core.io.io_requests import DataIoRequest
from gary.daemon.content import HostContent
from gary.daemon.mounts import Files
from gary.runtime.base import ContainerRuntime, StartRequest
from gary.runtime.images import ImageRuntime

if TYPE_CHECKING:
    from gary.daemon.backup_jobs import BackupJobs
    from gary.daemon.data_host import DataHost
    from gary.daemon.feature_trials import FeatureTrials
    from gary.daemon.live_host import LiveHost
    from gary.daemon.snapshot_host import SnapshotHost


class HostData:
    def __init__(
        self,
        config: AgentConfig,
        runtimes: Mapping[str, ContainerRuntime],
        policy: Policy,
        files: Files,
        content: HostContent,
    ) -> None:
        self._config = config
        self._runtimes = runtimes
        self._policy = policy
        self._files = files
        self._content = content
        self._host: DataHost | None = None
        self._backups: BackupJobs | None = None
        self._live: LiveHost | None = None
        self._trials: FeatureTrials | None = None
        self._snapshots: SnapshotHost | None = None

    async def answer(self, request: DataIoRequest[object]) -> object:
        """Execute a request about data, and return its result or an ``IoFailure`` for ``Agent.answered``."""
        if isinstance(request, CheckReplicationHost):
            from gary.data.sandbox_check import replication_problems

            return await replication_problems()
        if isinstance(request, TryFeatures):
            return await self._feature_trials().lacking()
        if not isinstance(request, DataRequest):
            return await self._answer_about_snapshot_or_backup(request)
        if isinstance(request, FindData) and request.snapshot is not None:
            return await self._live_host().find(request, request.snapshot)
        if self._host is None and isinstance(request, CountCopied):
            return 0
        if self._host is None and isinstance(request, KeepCopies) and not self._has_records():
            return None
        return await self.host().answer(request)

    async def _answer_about_snapshot_or_backup(self, request: DataIoRequest[object]) -> object:
        from gary.core.io import snapshot_requests as snapshots

        if isinstance(request, snapshots.ReserveSpace | snapshots.ImportData | snapshots.ExportData):
            return await self._live_host().answer(request)
        if isinstance(request, snapshots.FindExported):
            return await self._live_host().find_exported(request)
        if isinstance(request, snapshots.SnapshotRequest | snapshots.ListStores):
            answer = await self.snapshots().answer(request)
            if isinstance(request, snapshots.DiscardLiveData):
                await self._live_host().remove_helper_volumes()
            return answer
        from gary.core.io.backup_requests import BackupRequest

        assert isinstance(request, BackupRequest)
        return await self._backup_jobs().answer(request)

    async def redirected(self, runtime: ContainerRuntime, request: StartRequest, *, runs: bool) -> StartRequest:
        """Return ``request`` with its replicated mounts, if any, in the live data. Raises ``RuntimeFailure``."""
        if request.replicated is None:
            return request
        return await self._live_host().redirected(runtime, request, runs=runs)

    async def upload_paths(self, request: StartRequest) -> Mapping[str, Path]:
        """See ``gary.daemon.mounts.LivePaths``."""
        return await self._live_host().upload_paths(request)

    async def close(self) -> None:
        if self._backups is not None:
            await self._backups.close()
        if self._snapshots is not None:
            await self._snapshots.close()

    def _has_records(self) -> bool:
        return any(self._config.copies_dir.glob("*")) or any(self._config.holds_dir.glob("*"))

    def _backup_jobs(self) -> BackupJobs:
        if self._backups is None:
            from gary.daemon.backup_jobs import BackupJobs

            urls = (runtime.engine_url for runtime in self._runtimes.values() if isinstance(runtime, ImageRuntime))
            self._backups = BackupJobs(self._config, self._policy, self.host(), self._live_host, next(urls, ""))
        return self._backups

    def _feature_trials(self) -> FeatureTrials:
        if self._trials is None:
            from gary.daemon.feature_trials import FeatureTrials

            self._trials = FeatureTrials(self._config, self._files)
        return self._trials

    def _live_host(self) -> LiveHost:
        if self._live is None:
            from gary.daemon.live_host import LiveHost

            self._live = LiveHost(self._config, self.host(), self.snapshots())
        return self._live

    def snapshots(self) -> SnapshotHost:
        if self._snapshots is None:
            from gary.daemon.snapshot_host import SnapshotHost

            self._snapshots = SnapshotHost(self._config, self._content)
        return self._snapshots

    def host(self) -> DataHost:
        if self._host is None:
            from gary.daemon.data_host import DataHost

            self._host = DataHost(self._config, self._runtimes, self._policy, self._files, self._content)
        return self._host
