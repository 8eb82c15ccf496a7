"""Create the handlers for data, snapshots and backups on first use, so that an agent without data does not import them.

The requests that are handled here need two of them, or may need none.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from gary.config import AgentConfig
from gary.core.host.host_policy import Policy
from gary.core.images.io_requests import PrepareMounts
from gary.core.io.data_requests import (
    CheckReplicationHost,
    CountCopied,
    Feature,
    FindData,
    KeepCopies,
    TryFeatures,
)
from gary.core.io.io_requests import IoFailure
from gary.daemon.images.content import HostContent
from gary.daemon.uploads.mounts import Files
from gary.runtime.base import ContainerRuntime, StartRequest
from gary.runtime.images import ImageRuntime
from gary.spec import Mount
from gary.volumes.base import FoundData

if TYPE_CHECKING:
    from gary.core.io.upload_requests import InspectedUpload, InspectUpload
    from gary.daemon.backups.backup_jobs import BackupJobs
    from gary.daemon.host.feature_trials import FeatureTrials
    from gary.daemon.replication.live_host import LiveHost
    from gary.daemon.replication.snapshot_host import SnapshotHost
    from gary.daemon.volumes.data_host import DataHost
    from gary.volumes.replication.snapshots import Store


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
        self._copies: DataHost | None = None
        self._backups: BackupJobs | None = None
        self._live: LiveHost | None = None
        self._trials: FeatureTrials | None = None
        self._snapshots: SnapshotHost | None = None

    async def check_replication(self, request: CheckReplicationHost) -> tuple[str, ...]:
        return await self._feature_trials().replication_problems()

    async def try_features(self, request: TryFeatures) -> tuple[tuple[Feature, str], ...]:
        return await self._feature_trials().lacking()

    async def prepare_mounts(self, request: PrepareMounts) -> tuple[Mount, ...] | IoFailure:
        return await self._files.prepare(request, self._upload_paths)

    async def inspect_upload(self, request: InspectUpload) -> InspectedUpload | IoFailure:
        return await self._files.inspect_upload(request, self._live_path)

    async def find(self, request: FindData) -> tuple[FoundData, ...] | IoFailure:
        if request.snapshot is not None:
            return await self.live.find(request, request.snapshot)
        return await self.copies.find(request)

    async def count_copied(self, request: CountCopied) -> int | IoFailure:
        return 0 if self._copies is None else await self._copies.count_copied(request)

    async def keep_copies(self, request: KeepCopies) -> IoFailure | None:
        if self._copies is None and not self._has_records():
            return None
        return await self.copies.keep(request)

    async def redirected(self, runtime: ContainerRuntime, request: StartRequest, *, runs: bool) -> StartRequest:
        """Return ``request`` with its replicated mounts, if any, in the live data. Raises ``RuntimeFailure``."""
        if request.replicated is None:
            return request
        return await self.live.redirected(runtime, request, runs=runs)

    async def _upload_paths(self, request: StartRequest) -> Mapping[str, Path]:
        """See ``gary.daemon.uploads.mounts.LivePaths``."""
        return await self.live.upload_paths(request)

    async def _live_path(self, stores: Collection[Store], path: str) -> Path | None:
        """See ``gary.daemon.uploads.mounts.LivePath``."""
        return await self.live.place_of(stores, path)

    async def close(self) -> None:
        if self._backups is not None:
            await self._backups.close()
        if self._live is not None:
            await self._live.names.close()
        if self._snapshots is not None:
            await self._snapshots.close()

    def _has_records(self) -> bool:
        return any(self._config.copies_dir.glob("*")) or any(self._config.holds_dir.glob("*"))

    @property
    def backups(self) -> BackupJobs:
        if self._backups is None:
            from gary.daemon.backups.backup_jobs import BackupJobs

            urls = (runtime.engine_url for runtime in self._runtimes.values() if isinstance(runtime, ImageRuntime))
            self._backups = BackupJobs(self._config, self._policy, self.copies, lambda: self.live, next(urls, ""))
        return self._backups

    def _feature_trials(self) -> FeatureTrials:
        if self._trials is None:
            from gary.daemon.host.feature_trials import FeatureTrials

            self._trials = FeatureTrials(self._config, self._files)
        return self._trials

    @property
    def live(self) -> LiveHost:
        if self._live is None:
            from gary.daemon.replication.live_host import LiveHost

            self._live = LiveHost(self._config, self.copies, self.snapshots)
        return self._live

    @property
    def snapshots(self) -> SnapshotHost:
        if self._snapshots is None:
            from gary.daemon.replication.snapshot_host import SnapshotHost

            self._snapshots = SnapshotHost(self._config, self._content)
        return self._snapshots

    @property
    def copies(self) -> DataHost:
        if self._copies is None:
            from gary.daemon.volumes.data_host import DataHost

            self._copies = DataHost(self._config, self._runtimes, self._policy, self._files, self._content)
        return self._copies
