"""Handle the core's IO requests for mounted secrets, configs and bind mounts. The work runs in threads."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

from gary.config import AgentConfig
from gary.core.host.host_policy import Policy
from gary.core.images.io_requests import CountUnpacked, GuardFiles, KeepFiles, PrepareMounts
from gary.core.io.io_requests import IoFailure
from gary.core.volumes.path_search import HIDDEN, Search
from gary.daemon.access.host_access import check_paths
from gary.daemon.containers.start_limiter import StartLimiter
from gary.daemon.io_failures import fails_with
from gary.runtime.base import NO_FILES, ContainerRuntime, PathRuntime, StartRequest
from gary.runtime.errors import RuntimeFailure
from gary.spec import Mount, Service
from gary.uploads.directories import MountDirs
from gary.uploads.errors import MountError
from gary.uploads.retention import retained_fingerprints
from gary.volumes.errors import DataError

if TYPE_CHECKING:
    from gary.core.io.upload_requests import InspectedUpload, InspectUpload, ListUpload
    from gary.daemon.uploads.mounted_file_watch import ModeWatch
    from gary.uploads.write_secrets_and_files import HostFiles
    from gary.volumes.replication.snapshots import Store

LivePaths = Callable[[StartRequest], Awaitable[Mapping[str, Path]]]
"""Returns the place in the live data of each source with initial contents. Raises ``RuntimeFailure``."""
LivePath = Callable[[Collection["Store"], str], Awaitable[Path | None]]
"""Returns the place of a host path in the live data of the stores, if it is there. Raises ``DataError``."""

MOUNTS_AT_ONCE = 3
"""Mount operations that run together. Slow ones do not count, so one on a hung disk holds up no other."""

_handler = fails_with(MountError, DataError, RuntimeFailure, OSError)
_log = logging.getLogger(__name__)


class Files:
    """Prepares, searches and cleans up the files on this host that containers mount."""

    def __init__(self, config: AgentConfig, runtimes: Mapping[str, ContainerRuntime], policy: Policy) -> None:
        self.places = MountDirs.of(config.state_dir)
        self._config = config
        self._runtimes = runtimes
        self._policy = policy
        self._needed: dict[str, frozenset[str] | None] = {}
        """For each deployment, the container fingerprints whose files to keep: the last ``KeepFiles`` plus later
        requests.
        """
        self._deployment_locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._mounting = StartLimiter(MOUNTS_AT_ONCE)
        self._searching = StartLimiter(1)
        self._sees_files: dict[str, bool] = {}
        self._guarded: dict[tuple[str, str], Service] = {}
        """The services whose mounted files are watched for permission changes, by deployment and container fingerprint.
        """
        self._watch: ModeWatch | None = None

    async def close(self) -> None:
        if self._watch is not None:
            await self._watch.close()

    @_handler
    async def prepare(self, request: PrepareMounts, live_paths: LivePaths | None = None) -> tuple[Mount, ...]:
        """``live_paths`` is needed for a container with replicated data."""
        from gary.uploads.write_secrets_and_files import plain_mount

        deployment, fingerprint, service = request.deployment, request.fingerprint, request.service
        if (needed := self._needed.get(deployment, frozenset())) is not None:
            self._needed[deployment] = needed | {fingerprint}
        await check_paths(self._policy, request.application, service)  # It may wait, so it holds no lock.
        async with self._deployment_locks.setdefault(deployment, asyncio.Lock()), self._mounting.turn():
            if not await self.is_local(request.runtime):
                if service.files:
                    raise MountError(NO_FILES)
                return tuple(plain_mount(service, mount, request.seedable) for mount in service.mounts)
            live = await live_paths(request.replicated) if live_paths and request.replicated else None
            paths = request.seedable, request.creatable, live, request.edited
            mounts = await asyncio.to_thread(self._host.prepare, deployment, fingerprint, service, *paths)
            self._guard(deployment, fingerprint, service)
            return mounts

    @_handler
    async def count_unpacked(self, request: CountUnpacked) -> Mapping[str, int]:
        return self._host.unpacked(request.deployment)

    @_handler
    async def guard(self, request: GuardFiles) -> None:
        self._guard(request.deployment, request.fingerprint, request.service)
        await self._restore(request.deployment, request.fingerprint, request.service)

    @_handler
    async def search(self, request: Search) -> tuple[str, ...] | IoFailure:
        from gary.uploads.search import search

        try:
            async with self._searching.turn():
                found = await asyncio.to_thread(search, request)
        except OSError as error:
            return IoFailure(str(error.strerror))  # Omit the path: this node may not be a member of the deployment.
        try:
            is_mountable = all([await self.is_local(name) for name in self._runtimes])
        except RuntimeFailure:
            is_mountable = True  # The data still exists while the engine is down.
        return found if is_mountable else (HIDDEN,) * len(found)

    @_handler
    async def inspect_upload(self, request: InspectUpload, live_path: LivePath) -> InspectedUpload:
        from gary.uploads.inspection import inspect_upload

        if not all([await self.is_local(name) for name in self._runtimes]):
            raise MountError("the engine does not see the agent's files")
        live = await live_path(request.stores, request.path.source) if request.stores else None
        async with self._searching.turn():
            return await asyncio.to_thread(inspect_upload, request, live, self._policy)

    @_handler
    async def list_upload(self, request: ListUpload) -> Mapping[str, str]:
        from gary.uploads.inspection import list_upload

        async with self._searching.turn():
            return await asyncio.to_thread(list_upload, request, self._host.open_payload)

    @_handler
    async def keep(self, request: KeepFiles) -> None:
        self._needed = dict(request.needed)
        await self._remove_unused()

    @cached_property
    def _host(self) -> HostFiles:
        """Return the ``HostFiles``, imported on first use to save memory on hosts without mounted files."""
        from gary.transfer.images.blob_store import Store as BlobStore
        from gary.uploads.write_secrets_and_files import HostFiles

        free_bytes = self._config.disk_free_mb * 10**6
        return HostFiles(self.places, BlobStore(self._config.content_dir, free_bytes), free_bytes)

    def _guard(self, deployment: str, fingerprint: str, service: Service) -> None:
        from gary.daemon.uploads.mounted_file_watch import ModeWatch

        if directories := self._host.directories(deployment):
            self._guarded[deployment, fingerprint] = service
            self._watch = self._watch or ModeWatch(self._restore_all)
            self._watch.add(directories)

    async def _restore(self, deployment: str, fingerprint: str, service: Service) -> None:
        async with self._deployment_locks.setdefault(deployment, asyncio.Lock()), self._mounting.turn():
            await asyncio.to_thread(self._host.restore, deployment, fingerprint, service)

    async def _restore_all(self) -> None:
        for (deployment, fingerprint), service in list(self._guarded.items()):
            try:
                await self._restore(deployment, fingerprint, service)
            except (MountError, OSError) as error:
                _log.warning("%s: %s", service.name, error)

    async def is_local(self, name: str) -> bool:
        """Whether the runtime ``name`` sees the same file system as the agent.

        It may not if the agent runs in a container, or if the engine runs in a virtual machine.
        """
        runtime = self._runtimes[name]
        if isinstance(runtime, PathRuntime) and name not in self._sees_files:
            await asyncio.to_thread(self.places.disk.mkdir, 0o700, exist_ok=True)
            marker = self.places.disk / f".{os.urandom(8).hex()}"
            await asyncio.to_thread(marker.touch, 0o600)
            try:
                self._sees_files[name] = await runtime.sees(str(marker))
            finally:
                await asyncio.to_thread(marker.unlink)
        return self._sees_files.get(name, True)

    async def _remove_unused(self) -> None:
        if not self.places.in_use() or not (deployments := await asyncio.to_thread(self._host.deployments)):
            return
        present = [
            container.labels for runtime in self._runtimes.values() for container in await runtime.containers(None)
        ]
        for deployment in deployments:
            async with self._deployment_locks.setdefault(deployment, asyncio.Lock()), self._mounting.turn():
                if (kept := retained_fingerprints(deployment, self._needed, present)) is not None:
                    for key in [key for key in self._guarded if key[0] == deployment and key[1] not in kept]:
                        del self._guarded[key]
                    await asyncio.to_thread(self._host.keep, deployment, kept)
