"""Execute the requests of ``gary.core.io.drill_requests``."""

from __future__ import annotations

import asyncio
from pathlib import Path

from gary.core.io.drill_requests import CopyFromSnapshots, DeleteDrillData, DrillDisk, InspectDrillDisk
from gary.core.io.io_requests import IoFailure
from gary.daemon.data_handlers import HostData
from gary.daemon.io_failures import fails_with
from gary.daemon.replication.live_import import copy_to_stage
from gary.model.identity import DeploymentId
from gary.runtime.errors import RuntimeFailure
from gary.spec.drills import Drill
from gary.spec.host_data import application_directory
from gary.spec.isolation import owns
from gary.volumes import paths
from gary.volumes.errors import DataError
from gary.volumes.sandbox_check import check_copying
from gary.volumes.staging import remove_tree

_handler = fails_with(DataError, RuntimeFailure, OSError, describe=paths.describe)


class DrillData:
    def __init__(self, data: HostData) -> None:
        self._data = data
        self._volumes_dir: Path | None = None

    @_handler
    async def inspect(self, request: InspectDrillDisk) -> DrillDisk:
        volumes = await self._volumes(request.deployment) if request.deployment else {}
        # The space is measured twice a second while a drill exists, which is too often to ask the engine.
        if request.deployment or self._volumes_dir is None:
            self._volumes_dir = (await self._data.copies.locator()).volumes_dir
        return DrillDisk(await self._data.copies.staging.free_bytes(self._volumes_dir), tuple(volumes))

    @_handler
    async def copy(self, request: CopyFromSnapshots) -> IoFailure | None:
        return await self._data.backups.run_in_job(request.job, lambda job: self._copy(request))

    @_handler
    async def delete(self, request: DeleteDrillData) -> None:
        host = self._data.copies
        if await asyncio.to_thread(host.records.has_copy_for, request.deployment):
            raise DataError("its unfinished copy has not been removed")
        for name, path in (await self._volumes(request.deployment)).items():
            await host.holds.release(request.deployment, name)
            await asyncio.to_thread(host.records.forget_path, request.deployment, path)
            await host.volume_store().remove(name)
        directory = Path(application_directory(request.drill.name))
        for path in await asyncio.to_thread(_own_paths, directory, request.drill):
            await asyncio.to_thread(host.records.forget_path, request.deployment, path)
            await remove_tree(path)
        await asyncio.to_thread(_remove_if_empty, directory)

    async def _volumes(self, deployment: DeploymentId) -> dict[str, Path]:
        volumes = (await self._data.copies.volume_store().storage()).volumes
        return {name: Path(each.path) for name, each in sorted(volumes.items()) if each.deployment == deployment}

    async def _copy(self, request: CopyFromSnapshots) -> None:
        await check_copying("rsync")
        async with self._data.copies.staging.filling(request.job, is_final=True) as copy:
            for stage in copy.stages:
                snapshot, mount = request.sources[stage.mount]
                async with self._data.live.path_in(snapshot, mount) as path:
                    await copy_to_stage(path, stage)
                # A snapshot that is deleted while it is read can look like one with fewer files.
                await asyncio.to_thread(self._data.snapshots.find(snapshot.store).existing, snapshot.name)


def _own_paths(directory: Path, drill: Drill) -> list[Path]:
    own = [directory.resolve() / path.name for path in sorted(directory.glob("*")) if owns(drill, str(path))]
    for point in paths.mount_points():
        if any(point.is_relative_to(path) for path in own):
            raise DataError(f"{point} is a mount point; unmount it")
    return own


def _remove_if_empty(directory: Path) -> None:
    if directory.is_dir() and not (directory.is_symlink() or directory.is_mount() or any(directory.iterdir())):
        directory.rmdir()
