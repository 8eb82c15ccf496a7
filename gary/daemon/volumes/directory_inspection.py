"""Execute ``InspectDirectories``. It is imported when the first container has data."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from concurrent.futures import Future
from dataclasses import replace
from threading import Thread
from typing import Final

from gary.core.io.directory_requests import Contents, Directory, InspectDirectories
from gary.daemon.data_handlers import HostData
from gary.daemon.io_failures import fails_with
from gary.daemon.uploads.mounts import Files
from gary.daemon.volumes.read_directories import is_from_image, read_directory
from gary.runtime.base import ContainerRuntime, VolumeLabels
from gary.runtime.errors import RuntimeFailure
from gary.runtime.projects import ProjectRuntime, VolumePath
from gary.volumes.base import DataKind, DataMount
from gary.volumes.errors import DataError

ANSWER_S: Final = 15.0
"""Enough for a sleeping disk to spin up."""


class DirectoryInspector:
    def __init__(self, runtimes: Mapping[str, ContainerRuntime], files: Files, data: HostData) -> None:
        self._engines = {name: each for name, each in runtimes.items() if isinstance(each, ProjectRuntime)}
        self._files = files
        self._data = data
        self._overdue: dict[str, asyncio.Future[Directory | None]] = {}

    @fails_with(RuntimeFailure, DataError, OSError)
    async def inspect(self, request: InspectDirectories) -> dict[DataMount, Directory]:
        is_local = all([await self._files.is_local(name) for name in self._engines])
        paths = (mount for mount in request.mounts if mount.kind is DataKind.PATH and is_local)
        places = {mount: VolumePath(mount.name) for mount in paths} | dict(await self._volumes(request))
        reads = (self._read(place, request.awaited.get(mount), is_local=is_local) for mount, place in places.items())
        found = {mount: each for mount, each in zip(places, await asyncio.gather(*reads), strict=True) if each}
        # This comes last, because an import completes its copy before it removes the original.
        replicated = await self._data.live.having(request.stores, found) if request.stores else ()
        return {
            mount: replace(each, is_replicated=mount in replicated)
            for mount, each in found.items()
            if mount not in replicated or mount.kind is DataKind.PATH
        }

    async def _volumes(self, request: InspectDirectories) -> Mapping[DataMount, VolumePath]:
        names = [mount.name for mount in request.mounts if mount.kind is DataKind.VOLUME]
        slots = {VolumeLabels(request.deployment, slot, request.node): own for slot, own in request.anonymous.items()}
        engine = next(iter(self._engines.values()), None)
        return await engine.projects().locate(request.application, names, slots) if engine and (names or slots) else {}

    async def _read(self, place: VolumePath, awaited: str | None, *, is_local: bool) -> Directory | None:
        seen = await self._read_in_thread(place, awaited) if is_local else Directory(Contents.FILLED, place.path)
        if not place.exists:
            return Directory(Contents.MISSING, place.path, seen.disk if seen else "")
        return seen and replace(seen, volume=place.anonymous_name)

    async def _read_in_thread(self, place: VolumePath, awaited: str | None) -> Directory | None:
        """A dead network mount blocks its thread for good. It must neither fill a pool nor delay the agent's exit."""
        path = place.path
        if (reading := self._overdue.pop(path, None)) is None or reading.done():
            result = Future[Directory | None]()
            Thread(target=lambda: result.set_result(_read_place(place, awaited)), daemon=True).start()
            reading = asyncio.wrap_future(result)
            await asyncio.wait([reading], timeout=ANSWER_S)
        if reading.done():
            return reading.result()
        self._overdue[path] = reading
        return Directory(Contents.SILENT, path)


def _read_place(place: VolumePath, awaited: str | None) -> Directory | None:
    seen = read_directory(place.path, awaited)
    return replace(seen, is_from_image=is_from_image(seen.path)) if seen and place.anonymous_name else seen
