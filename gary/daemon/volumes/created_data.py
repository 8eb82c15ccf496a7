"""Execute the requests of ``gary.core.io.purge_requests``."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable
from pathlib import Path

from gary.core.io.purge_requests import CreatedData, DeleteCreatedData, ListCreatedData
from gary.daemon.data_handlers import HostData
from gary.daemon.io_failures import fails_with
from gary.runtime.base import ContainerRuntime, VolumeRuntime
from gary.runtime.errors import RuntimeFailure
from gary.runtime.volume_store import DataRuntime
from gary.spec.host_data import APPLICATIONS_DIRECTORY, application_directory, is_within
from gary.volumes import paths
from gary.volumes.errors import DataError
from gary.volumes.staging import remove_tree

_handler = fails_with(DataError, RuntimeFailure, OSError, describe=paths.describe)


class HostCreatedData:
    def __init__(self, runtimes: Iterable[ContainerRuntime], data: HostData) -> None:
        engines = (each for each in runtimes if isinstance(each, VolumeRuntime) and isinstance(each, DataRuntime))
        self._engine = next(engines, None)
        self._data = data

    @_handler
    async def find(self, request: ListCreatedData) -> tuple[CreatedData, ...]:
        if self._engine is None:
            return ()
        storage = await self._engine.volume_store().storage()
        others = [each for each in storage.mounts if not each.slot or each.slot.deployment != request.deployment]

        def user_of(path: str) -> str:
            return next((each.container for each in others if path and is_within(each.source, path)), "")

        found = []
        for each in await self._engine.volumes():
            # A volume without labels has an ``application`` only if Gary has adopted it, or by a guess from its name.
            if (stored := storage.volumes.get(each.name)) and each.labels and each.application:
                is_labelled = bool(stored.deployment) or each.is_anonymous
                if is_labelled and each.labels.deployment == request.deployment:
                    kind = each.is_anonymous, not stored.path
                    found.append(CreatedData(each.name, each.application, *kind, user_of(stored.path)))
        directories = {application_directory(name): name for name in await asyncio.to_thread(_applications)}
        return (*found, *(CreatedData(path, name, user=user_of(path)) for path, name in directories.items()))

    @_handler
    async def delete(self, request: DeleteCreatedData) -> None:
        assert self._engine is not None
        host, id = self._data.copies, request.deployment
        if await asyncio.to_thread(host.records.has_copy_for, id):
            raise DataError("its unfinished copy has not been removed")
        volumes = (await host.volume_store().storage()).volumes
        for name in request.names:
            if name.startswith("/"):
                for path in await asyncio.to_thread(_entries, Path(name)):
                    await asyncio.to_thread(host.records.forget_path, id, path)
                await remove_tree(Path(name))
            elif name in volumes:
                await host.holds.release(id, name)
                await asyncio.to_thread(host.records.forget_path, id, Path(volumes[name].path))
                await self._engine.remove_volume(name)


def _applications() -> list[str]:
    """A symbolic link or a mount point is a place that an admin has chosen, so it is left out."""
    if not os.access(APPLICATIONS_DIRECTORY, os.R_OK):
        return []
    found = sorted(Path(APPLICATIONS_DIRECTORY).resolve().iterdir())
    points = paths.mount_points()
    plain = (path for path in found if path.is_dir() and not path.is_symlink())
    return [path.name for path in plain if not any(point.is_relative_to(path) for point in points)]


def _entries(directory: Path) -> list[Path]:
    return sorted(directory.resolve().glob("*"))
