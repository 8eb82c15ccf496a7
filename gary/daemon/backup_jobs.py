"""Execute the requests of ``gary.core.io.backup_requests``. The daemon imports this module for the first of them."""

from __future__ import annotations

import asyncio
import posixpath
import shutil
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final

from gary.backup.container_commands import ContainerCommand
from gary.backup.contents import adopt_contents, link_contents
from gary.backup.restic import Restic
from gary.config import AgentConfig
from gary.core.host.host_policy import HostUse, Policy
from gary.core.io.backup_requests import (
    Access,
    BackupRequest,
    CheckRepository,
    EndJob,
    ForgetSnapshots,
    HasRepository,
    ListSnapshots,
    LoadDump,
    MeasureJob,
    Reading,
    ReadManifest,
    RestoreContent,
    RestoreData,
    SaveContent,
    Saved,
    SaveData,
    SaveDump,
    SaveManifest,
    Snapshot,
)
from gary.core.io.io_requests import IoFailure
from gary.daemon.data_host import DataHost
from gary.daemon.data_locations import DataLocator, slots_of
from gary.daemon.live_host import LiveHost
from gary.data import paths
from gary.data.errors import DataError
from gary.data.sandbox import Bind
from gary.data.sandbox_check import check_copying
from gary.data.staging import Stage
from gary.runtime.errors import RuntimeFailure
from gary.spec.repositories import Backend
from gary.syscalls import syncfs
from gary.transfer.blob_store import Store
from gary.transfer.errors import TransferFailed

PROCESSES_PER_JOB: Final = 4
STOPPED_LOCK_WAIT_S: Final = 30.0
"""How long stopped services wait while another application removes old backups from the same repository."""
_CONTENT: Final = "/content"
_MANIFEST: Final = "/manifest.json"
_FAILURES: Final = (DataError, TransferFailed, RuntimeFailure, OSError)


@dataclass(slots=True)
class _Job:
    """``directory`` has the job's temporary files. ``repository`` is the path of a directory repository."""

    directory: Path
    restic: Restic | None = None
    repository: Path | None = None
    tasks: set[asyncio.Task[Any]] = field(default_factory=set)
    opening: asyncio.Lock = field(default_factory=asyncio.Lock)
    turns: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(PROCESSES_PER_JOB))


class BackupJobs:
    """The running backups and restores of this host. ``engine_url`` is empty without a container engine."""

    def __init__(
        self, config: AgentConfig, policy: Policy, data: DataHost, live: Callable[[], LiveHost], engine_url: str
    ) -> None:
        self._policy = policy
        self._data = data
        self._live = live
        self._engine_url = engine_url
        self._store = Store(config.content_dir.resolve(), config.disk_free_mb * 10**6)
        self._root = config.state_dir.resolve() / "backups"
        self._leftovers = list(self._root.glob("*"))
        self._jobs: dict[str, _Job] = {}

    async def answer(self, request: BackupRequest) -> object:
        """Execute a request, and return its result or an ``IoFailure`` for ``Agent.answered``."""
        if isinstance(request, MeasureJob):
            restic = self._jobs[request.job].restic if request.job in self._jobs else None
            percents = [] if restic is None else list(restic.percents.values())
            return int(sum(percents) / max(1, len(percents)))
        if isinstance(request, EndJob):
            await self._end(request.job)
            return None
        job = self._jobs.setdefault(request.access.job, _Job(self._root / request.access.job))
        task = self._spawn(job, self._execute(job, request))
        try:
            await asyncio.wait({task})
            return IoFailure("the job has ended") if task.cancelled() else task.result()
        except _FAILURES as error:
            return IoFailure(paths.describe(error))

    async def close(self) -> None:
        for id in list(self._jobs):
            await self._end(id)

    def _spawn(self, job: _Job, work: Coroutine[Any, Any, object]) -> asyncio.Task[object]:
        task = asyncio.create_task(work)
        job.tasks.add(task)
        task.add_done_callback(job.tasks.discard)
        return task

    async def _end(self, id: str) -> None:
        if (job := self._jobs.pop(id, None)) is None:
            return
        for task in job.tasks:
            task.cancel()
        await asyncio.gather(*job.tasks, return_exceptions=True)
        directories, self._leftovers = [job.directory, *self._leftovers], []
        for directory in directories:  # What cannot be removed now is a leftover after the next start.
            await asyncio.to_thread(shutil.rmtree, directory, ignore_errors=True)

    async def _execute(self, job: _Job, request: Any) -> object:
        async with job.opening:
            restic = job.restic = job.restic or await self._open(job, request.access)
        host = request.access.application
        match request:
            case ListSnapshots(_, may_create):
                return await self._list(restic, may_create=may_create)
            case HasRepository():
                return await restic.exists()
            case CheckRepository(_, subset, subsets):
                return await restic.find_damage(subset, subsets)
            case SaveData():
                async with job.turns:
                    return await self._save_data(job, restic, request)
            case SaveDump(_, tags, path, container, command):
                dump = ContainerCommand(self._engine_url, container, command).dump
                return Saved(*await restic.despite_locks(partial(restic.save_stream, path, host, tags, dump)))
            case SaveContent():
                return await self._save_content(job, restic, request)
            case SaveManifest(_, tags, manifest):
                save = partial(restic.save_stream, _MANIFEST, host, tags, partial(_write, manifest))
                return Saved(*await restic.despite_locks(save))
            case ForgetSnapshots(_, snapshots):
                await restic.despite_locks(partial(restic.forget, snapshots), 0.0)
            case ReadManifest(_, snapshot):
                return await restic.read(snapshot, _MANIFEST)
            case RestoreContent(access, snapshot, contents):
                (directory := job.directory / "content").mkdir()
                await restic.restore(snapshot, directory, _CONTENT)
                await asyncio.to_thread(adopt_contents, self._store, access.deployment, contents, directory)
            case RestoreData(access, sources):
                async with self._data.staging.filling(access.job, is_final=True) as copy:
                    fills = (self._fill(job, restic, stage, *sources[stage.mount]) for stage in copy.stages)
                    await asyncio.gather(*(self._spawn(job, fill) for fill in fills))
            case LoadDump(_, snapshot, path, container, command):
                load = ContainerCommand(self._engine_url, container, command).load
                await restic.read_stream(snapshot, path, load)
        return None

    async def _open(self, job: _Job, access: Access) -> Restic:
        address = access.repository.address
        if access.repository.backend is Backend.DIRECTORY:
            job.repository = await asyncio.to_thread((await self._data.locator()).host_path, address)
        elif reason := self._policy.objection(HostUse(resources=(f"repository:{address}",))):
            raise DataError(f"cannot use the repository: {reason}")
        await check_copying()
        for directory in (self._root, job.directory, job.directory / "work"):
            directory.mkdir(0o700, exist_ok=True)
        return Restic(access.repository, job.directory / "work", job.repository)

    async def _list(self, restic: Restic, *, may_create: bool) -> tuple[Snapshot, ...]:
        if may_create and not await restic.exists():
            await restic.create()
            return ()
        return tuple(Snapshot(*entry) for entry in await restic.snapshots("gary"))

    async def _save_data(self, job: _Job, restic: Restic, request: SaveData) -> Saved:
        mount, locator = request.data.mount, await self._data.locator()
        if request.snapshot is not None:
            async with self._live().path_in(request.snapshot, mount) as path:
                return await self._save_path(job, restic, request, path, locator)
        location = await asyncio.to_thread(locator.source, request.owner, mount, request.data.volume)
        if location.volume and request.reading is Reading.FIRST:  # The writers will be stopped for the final pass.
            await self._data.holds.hold(request.owner.deployment, mount.slot, location.volume)
        return await self._save_path(job, restic, request, location.path, locator)

    async def _save_path(self, job: _Job, restic: Restic, request: SaveData, path: Path, locator: DataLocator) -> Saved:
        mount, reading = request.data.mount, request.reading
        if job.repository is not None and job.repository.is_relative_to(path):
            raise DataError(f"the repository is inside {mount}, which is part of the backup")
        live = [slot for slot in slots_of(request.owner) if request.owner.services[slot.slot].backup.live]
        options = {
            Reading.FIRST: (),
            Reading.ROOT: ("--exclude", "/*" * (1 + request.path.count("/"))),
        }.get(reading, ("--force",))
        try:
            with paths.opened(path) as descriptor:
                source, host = Bind(descriptor, request.path), request.access.application
                save = partial(restic.save, source, host, request.tags, *options)
                if reading is not Reading.STOPPED:
                    return Saved(*await restic.despite_locks(partial(save, may_vanish=request.snapshot is None)))
                locator.check_unwritten(path, live)
                saved = Saved(*await restic.despite_locks(save, STOPPED_LOCK_WAIT_S))
                (await self._data.locator()).check_unwritten(path, live)
                return saved
        except DataError as error:
            raise DataError(f"cannot save {mount}: {error}") from error

    async def _save_content(self, job: _Job, restic: Restic, request: SaveContent) -> Saved:
        access, directory = request.access, job.directory / "content"
        await asyncio.to_thread(link_contents, self._store, access.deployment, request.contents, directory)
        with paths.opened(directory) as descriptor:
            # A blob is named by its digest, so one with the same name and size need not be read again.
            save = partial(restic.save, Bind(descriptor, _CONTENT), access.application, request.tags, "--ignore-inode")
            return Saved(*await restic.despite_locks(save))

    async def _fill(self, job: _Job, restic: Restic, stage: Stage, snapshot: str, path: str) -> None:
        async with job.turns:
            # Opened first, because syncfs reports only the write errors that occurred since then.
            with paths.directory(stage.writable) as descriptor:
                await restic.restore(snapshot, stage.writable, posixpath.dirname(path))
                await asyncio.to_thread(syncfs, descriptor)


async def _write(data: bytes, sink: asyncio.StreamWriter) -> None:
    sink.write(data)
    await sink.drain()
