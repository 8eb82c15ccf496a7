"""Connect containers and ordinary volumes to the live data in this host's stores, one operation at a time for each."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

from gary.config import AgentConfig
from gary.core.io.data_requests import DataOwner, FindData
from gary.core.io.io_requests import IoFailure
from gary.core.io.snapshot_requests import (
    DiscardLiveData,
    ExportData,
    ExportedData,
    FindExported,
    ImportData,
    ReserveSpace,
    StartFromSnapshot,
)
from gary.daemon.io_failures import fails_with
from gary.daemon.replication.live_import import Importer, Original, check_parents, measured, size_of
from gary.daemon.replication.live_mounts import LiveMounts, owner_of, remove_helper_volumes
from gary.daemon.replication.snapshot_host import SnapshotHost
from gary.daemon.replication.volume_names import HostVolumeNames
from gary.daemon.volumes.data_host import DataHost
from gary.daemon.volumes.data_locations import covered_targets
from gary.model.identity import is_one_off
from gary.runtime.base import ContainerRuntime, StartRequest
from gary.runtime.errors import RuntimeFailure, StartRefused
from gary.runtime.projects import ProjectRuntime
from gary.spec import Mount, MountType
from gary.volumes import paths
from gary.volumes.base import DataKind, DataMount, FoundData
from gary.volumes.errors import DataError
from gary.volumes.replication.live_data import Entry, LiveData, Origin, covers
from gary.volumes.replication.snapshots import HeldSnapshot, Store, StoreContents
from gary.volumes.replication.store_directory import DATA, StoreDirectory, reading

if TYPE_CHECKING:
    from gary.volumes.replication.snapshot_tree import SnapshotTree

_handler = fails_with(DataError, RuntimeFailure, OSError, describe=paths.describe)
_log = logging.getLogger("gary")


class LiveHost:
    def __init__(self, config: AgentConfig, host: DataHost, snapshots: SnapshotHost) -> None:
        self._host = host
        self._snapshots = snapshots
        self._removing_helpers = asyncio.Lock()
        self._importer = Importer(config, host)
        self._turns: WeakValueDictionary[Store, asyncio.Lock] = WeakValueDictionary()
        self.names = HostVolumeNames(config, host, snapshots, self._importer, self._turn)

    @_handler
    async def start_from(self, request: StartFromSnapshot) -> StoreContents | IoFailure:
        await self._stop_users(request.store)
        return await self._snapshots.start_from(request)

    @_handler
    async def discard_live(self, request: DiscardLiveData) -> StoreContents | IoFailure:
        await self._stop_users(request.store)
        contents = await self._snapshots.discard_live(request)
        await self._remove_helper_volumes()
        return contents

    @_handler
    async def reserve_space(self, request: ReserveSpace) -> StoreContents:
        async with self._opened(request.store) as directory:
            size_bytes = await self._importer.prepare(request.owner, request.mounts)
            await asyncio.to_thread(directory.disk.make_room, size_bytes)
            return await asyncio.to_thread(directory.contents)

    @_handler
    async def import_data(self, request: ImportData) -> StoreContents:
        async with self._opened(request.store) as directory:
            await self._import(directory, request)
            return await asyncio.to_thread(directory.contents)

    @_handler
    async def export_data(self, request: ExportData) -> StoreContents:
        async with self._opened(request.store) as directory:
            await self.names.stop_users(request.store)
            await self._importer.export(await _live(directory), request.owner, request.owned, request.kept)
            return await asyncio.to_thread(directory.contents)

    @_handler
    async def find(self, request: FindData, snapshot: HeldSnapshot) -> tuple[FoundData, ...]:
        """Execute a ``FindData`` request for a snapshot."""
        owner = request.owner
        async with self._reading(snapshot) as data:
            anonymous = (
                mount
                for mount in (entry.mount for entry in await asyncio.to_thread(data.filled))
                if mount.kind is DataKind.ANONYMOUS and mount.slot in owner.services
                if mount.name not in covered_targets(owner.application, owner.services[mount.slot])
            )
            return tuple([await measured(await _entry(data, m), m) for m in sorted({*request.mounts, *anonymous})])

    @_handler
    async def find_exported(self, request: FindExported) -> tuple[ExportedData, ...]:
        async with self._reading(HeldSnapshot(request.store, request.name)) as data:
            return await self._importer.find_exported(data, request.owner)

    @asynccontextmanager
    async def path_in(self, snapshot: HeldSnapshot, mount: DataMount) -> AsyncIterator[Path]:
        """Yield the place of ``mount`` in a snapshot, to read during the block. Raises ``DataError`` or ``OSError``."""
        async with self._reading(snapshot) as data:
            yield await asyncio.to_thread((await _entry(data, mount)).path_of, mount)

    async def trees_in(
        self, snapshot: HeldSnapshot, slot: str, mounts: Mapping[str, tuple[DataMount, str]]
    ) -> dict[str, SnapshotTree]:
        """Return the files that an ``OfferSnapshotFiles`` request names. Raises ``DataError`` or ``OSError``."""
        from gary.volumes.replication.snapshot_tree import trees_of

        async with self._reading(snapshot) as data:
            return await asyncio.to_thread(trees_of, data, slot, mounts)

    async def having(self, stores: Collection[Store], mounts: Collection[DataMount]) -> set[DataMount]:
        """Return those of ``mounts`` that are in the live data of ``stores``. Raises ``DataError`` or ``OSError``."""

        def find() -> set[DataMount]:
            entries = (each for store in stores for each in LiveData(self._snapshots.find(store).live / DATA).entries())
            imported = [each.mount for each in entries if each.stage.is_complete() or each.has_data()]
            return {mount for mount in mounts if any(covers(outer, mount) for outer in imported)}

        await self._snapshots.reopen(stores)
        return await asyncio.to_thread(find)

    async def place_of(self, stores: Collection[Store], path: str) -> Path | None:
        """Return where the live data of ``stores`` has a host path, if at all. Raises ``DataError`` or ``OSError``."""
        mount = DataMount(DataKind.PATH, path, "")

        def find() -> Path | None:
            entries = (LiveData(self._snapshots.find(store).live.resolve() / DATA).covering(mount) for store in stores)
            return next((entry.path_of(mount) for entry in entries if entry), None)

        await self._snapshots.reopen(stores)
        return await asyncio.to_thread(find)

    async def upload_paths(self, request: StartRequest) -> Mapping[str, Path]:
        """Return the place in the live data of each source with initial contents. Raises ``RuntimeFailure``."""
        async with self._mounts(request) as (_, mounts):
            ordinary = [original.stage.mount for original in await self._not_imported(mounts)]
            return await asyncio.to_thread(mounts.upload_paths, ordinary)

    async def redirected(self, runtime: ContainerRuntime, request: StartRequest, *, runs: bool) -> StartRequest:
        """Return the request to give to ``runtime`` for a container with replicated data. Raises ``RuntimeFailure``.

        A mount that is not imported yet is left as it is unless the container ``runs``, because the previous container
        may still write to it. The start then replaces the created container.
        """
        async with self._mounts(request) as (directory, mounts):
            live, owner = mounts.live, mounts.owner
            check_parents(owner, mounts.group)
            shared = [mount for mount in mounts.used_by_name() if mount.target in request.data_targets]
            if shared and (runs or is_one_off(mounts.slot)) and isinstance(runtime, ProjectRuntime):
                await runtime.projects().check_no_instance(request.application, request.service.name, shared)
            if runs and mounts.has_ordinary_container(request.name):
                await runtime.stop(request.name, request.service.stop_grace_period_s)
                mounts = replace(mounts, locator=await self._host.locator())
            pending = await self._not_imported(mounts)
            if runs:
                pending += await self._importer.exported(mounts.locator, live, owner)
                await self._importer.finish(live, await self._stage(directory, live, owner, pending))
            ordinary = [] if runs else [original.stage.mount for original in pending]
            placed = [await asyncio.to_thread(mounts.redirected, mount, ordinary) for mount in request.service.mounts]

        async def image_volume(target: str) -> Mount:
            async with self._mounts(request) as (_, current):
                return await asyncio.to_thread(current.redirected, Mount(MountType.VOLUME, "", target), ordinary)

        return replace(request, service=replace(request.service, mounts=tuple(placed)), image_volume=image_volume)

    async def _stop_users(self, store: Store) -> None:
        directory = await self._snapshots.open(store)
        if await asyncio.to_thread(lambda: directory.has_live_data):
            await self.names.stop_users(store)

    async def _remove_helper_volumes(self) -> None:
        """Remove the helper volumes of discarded live data. They hold no data, so a failure is only logged."""
        try:
            async with self._removing_helpers:  # Otherwise one removal finds that another has been faster.
                await remove_helper_volumes(await self._host.locator(), self._host.volume_store())
        except (DataError, RuntimeFailure, OSError) as error:
            _log.warning("cannot remove the unused volumes of replicated data: %s", paths.describe(error))

    async def _import(self, directory: StoreDirectory, request: ImportData) -> None:
        check_parents(request.owner, request.mounts)
        is_new = not await asyncio.to_thread(lambda: directory.has_live_data)
        live = LiveData(await asyncio.to_thread(directory.begin_live) / DATA) if is_new else await _live(directory)
        originals = await self._importer.replacing(live, request.owner, request.mounts)
        staged = await self._stage(directory, live, request.owner, originals)
        if is_new:  # Only now, so that live data never exists without a complete copy of each mount.
            await asyncio.to_thread(directory.commit_live)
        await self._importer.finish(await _live(directory), staged)

    async def _stage(
        self, directory: StoreDirectory, live: LiveData, owner: DataOwner, originals: Sequence[Original]
    ) -> dict[Origin, Original]:
        if size_bytes := await size_of(originals):
            await asyncio.to_thread(directory.disk.make_room, size_bytes)
        async with _in_thread(directory.disk.expecting(size_bytes)):
            return await self._importer.stage(live, owner, originals)

    @asynccontextmanager
    async def _reading(self, snapshot: HeldSnapshot) -> AsyncIterator[LiveData]:
        directory = await self._snapshots.open(snapshot.store)
        path = await asyncio.to_thread(directory.existing, snapshot.name)
        async with _in_thread(reading(path)):
            yield LiveData(path / DATA)

    async def _not_imported(self, mounts: LiveMounts) -> list[Original]:
        await self._importer.recover(mounts.locator, mounts.live, mounts.owner)
        return await self._importer.originals(mounts.locator, mounts.owner, await asyncio.to_thread(mounts.missing))

    @asynccontextmanager
    async def _mounts(self, request: StartRequest) -> AsyncIterator[tuple[StoreDirectory, LiveMounts]]:
        assert request.replicated is not None
        try:
            async with self._opened(request.replicated.store) as directory:
                live, locator = await _live(directory), await self._host.locator()
                yield directory, LiveMounts(live, locator, owner_of(request), request.replicated.mounts)
        except (DataError, OSError) as error:
            raise StartRefused(paths.describe(error)) from error

    @asynccontextmanager
    async def _opened(self, store: Store) -> AsyncIterator[StoreDirectory]:
        async with self._turn(store):
            yield await self._snapshots.open(store)
        self.names.check_soon()

    def _turn(self, store: Store) -> asyncio.Lock:
        return self._turns.setdefault(store, asyncio.Lock())


@asynccontextmanager
async def _in_thread(blocking: AbstractContextManager[None]) -> AsyncIterator[None]:
    stack = ExitStack()
    await asyncio.to_thread(stack.enter_context, blocking)
    try:
        yield
    finally:
        await asyncio.to_thread(stack.close)


async def _live(directory: StoreDirectory) -> LiveData:
    if not await asyncio.to_thread(lambda: directory.has_live_data):
        raise DataError(f"{directory.path} has no live data")
    return LiveData(directory.live / DATA)


async def _entry(data: LiveData, mount: DataMount) -> Entry:
    if (entry := await asyncio.to_thread(data.covering, mount)) is None:
        raise DataError(f"cannot find {mount} in the replicated data")
    return entry
