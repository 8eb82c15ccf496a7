"""Execute the requests of ``gary.core.io.backup_requests``. The daemon imports this module for the first of them."""

from __future__ import annotations

import asyncio
import os
import posixpath
import re
import shutil
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from functools import partial, wraps
from pathlib import Path
from typing import Any, Final, Protocol, TypeVar

from gary.backups import recipes
from gary.backups.client_filter import ClientFilter
from gary.backups.container_commands import ContainerCommand
from gary.backups.contents import adopt_contents, link_contents
from gary.backups.lock_owners import LockOwners
from gary.backups.restic import Restic
from gary.config import AgentConfig
from gary.core.host.host_policy import HostUse, Policy
from gary.core.io.backup_requests import (
    Access,
    CheckRepository,
    DatabaseFiles,
    EndJob,
    ForgetSnapshots,
    HasRepository,
    KeepClientsOut,
    ListSnapshots,
    LoadDump,
    LocateDatabase,
    MeasureJob,
    Reading,
    ReadManifest,
    ResticSnapshot,
    RestoreContent,
    RestoreData,
    RunCheck,
    SaveContent,
    Saved,
    SaveData,
    SaveDump,
    SaveManifest,
)
from gary.core.io.io_requests import IoFailure
from gary.daemon.backups.old_manifests import current_manifest
from gary.daemon.io_failures import fails_with
from gary.daemon.replication.live_host import LiveHost
from gary.daemon.volumes.data_host import DataHost
from gary.daemon.volumes.data_locations import DataLocator, slots_of
from gary.network.base import NetworkFailed
from gary.runtime.errors import RuntimeFailure
from gary.spec import DumpRecipe
from gary.spec.repositories import Backend
from gary.system import shares
from gary.system.syscalls import syncfs
from gary.transfer.errors import TransferFailed
from gary.transfer.images.blob_store import Store
from gary.volumes import paths
from gary.volumes.errors import DataError
from gary.volumes.sandbox import Bind
from gary.volumes.sandbox_check import check_copying
from gary.volumes.staging import StagedMount, remove_tree

PROCESSES_PER_JOB: Final = 4
STOPPED_LOCK_WAIT_S: Final = 30.0
"""How long stopped services wait while another application removes old backups from the same repository."""
_CONTENT: Final = "/content"
_MANIFEST: Final = "/manifest.json"


class _JobRequest(Protocol):
    @property
    def access(self) -> Access: ...


R = TypeVar("R", bound=_JobRequest)
T = TypeVar("T")


@dataclass(slots=True)
class HostJob:
    """``directory`` has the job's temporary files. ``repository`` is the path of a directory repository."""

    directory: Path
    restic: Restic | None = None
    repository: Path | None = None
    tasks: set[asyncio.Task[Any]] = field(default_factory=set)
    at_end: AsyncExitStack = field(default_factory=AsyncExitStack)
    opening: asyncio.Lock = field(default_factory=asyncio.Lock)
    turns: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(PROCESSES_PER_JOB))


def _in_job(
    step: Callable[[BackupJobs, HostJob, Restic, R], Awaitable[T]],
) -> Callable[[BackupJobs, R], Awaitable[T | IoFailure]]:
    """Make ``step`` a handler that runs as a part of the request's job."""

    @wraps(step)
    async def handle(jobs: BackupJobs, request: R) -> T | IoFailure:
        return await jobs.run(request.access, lambda job, restic: step(jobs, job, restic, request))

    return handle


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
        self._lock_owners = config.state_dir.resolve() / "restic-locks"
        self._leftovers = list(self._root.glob("*"))
        self._jobs: dict[str, HostJob] = {}
        self._filter = ClientFilter(config.state_dir.resolve())

    @fails_with(DataError, TransferFailed, RuntimeFailure, OSError, describe=paths.describe)
    async def run(self, access: Access, step: Callable[[HostJob, Restic], Awaitable[T]]) -> T | IoFailure:
        """Run ``step`` until it or its job ends. The first step of a job opens the repository."""

        async def execute(job: HostJob) -> T:
            async with job.opening:
                restic = job.restic = job.restic or await self._open(job, access)
            return await step(job, restic)

        return await self.run_in_job(access.job, execute)

    @fails_with(DataError, OSError, describe=paths.describe)
    async def run_check(self, request: RunCheck) -> str | IoFailure:
        command = ContainerCommand(self._engine_url, request.container, request.command)
        return await self.run_in_job(request.job, lambda job: command.check())

    @fails_with(DataError, OSError, describe=paths.describe)
    async def locate_database(self, request: LocateDatabase) -> DatabaseFiles | IoFailure:
        words = recipes.locate_command(request.recipe, request.targets)
        command = ContainerCommand(self._engine_url, request.container, words, request.confidential, is_public=True)
        output = await self.run_in_job(request.job, lambda job: command.output())
        return output if isinstance(output, IoFailure) else recipes.database_files(output, request.targets)

    async def run_in_job(self, id: str, work: Callable[[HostJob], Coroutine[Any, Any, T]]) -> T | IoFailure:
        """Run ``work`` until it or the job ``id`` ends."""
        job = self._jobs.setdefault(id, HostJob(self._root / id))
        self._leftovers = [each for each in self._leftovers if each != job.directory]  # A restore resumes its job.
        task = self._spawn(job, work(job))
        await asyncio.wait({task})
        return IoFailure("the job has ended") if task.cancelled() else task.result()

    @_in_job
    async def list_snapshots(self, job: HostJob, restic: Restic, request: ListSnapshots) -> tuple[ResticSnapshot, ...]:
        if request.may_create and not await restic.exists():
            await restic.create()
            return ()
        snapshots = await restic.snapshots("gary")
        await restic.remove_own_locks()  # They may keep out the other hosts of this backup.
        return tuple(ResticSnapshot(*entry) for entry in snapshots)

    @_in_job
    async def has_repository(self, job: HostJob, restic: Restic, request: HasRepository) -> bool:
        return await restic.exists()

    @_in_job
    async def check_repository(self, job: HostJob, restic: Restic, request: CheckRepository) -> str:
        return await restic.find_damage(request.subset, request.subsets)

    @_in_job
    async def save_data(self, job: HostJob, restic: Restic, request: SaveData) -> Saved:
        async with job.turns:
            return await self._save_data(job, restic, request)

    @_in_job
    async def save_dump(self, job: HostJob, restic: Restic, request: SaveDump) -> Saved:
        dump = self._command(request, recipes.dump_command).dump
        save = partial(restic.save_stream, request.path, request.access.application, request.tags, dump)
        return Saved(*await restic.despite_locks(save))

    @_in_job
    async def save_content(self, job: HostJob, restic: Restic, request: SaveContent) -> Saved:
        access, directory = request.access, job.directory / "content"
        await asyncio.to_thread(link_contents, self._store, access.deployment, request.contents, directory)
        async with paths.in_thread(paths.opened(directory)) as descriptor:
            # A blob is named by its digest, so one with the same name and size need not be read again.
            save = partial(restic.save, Bind(descriptor, _CONTENT), access.application, request.tags, "--ignore-inode")
            return Saved(*await restic.despite_locks(save))

    @_in_job
    async def save_manifest(self, job: HostJob, restic: Restic, request: SaveManifest) -> Saved:
        write = partial(_write, request.manifest)
        save = partial(restic.save_stream, _MANIFEST, request.access.application, request.tags, write)
        return Saved(*await restic.despite_locks(save))

    @_in_job
    async def forget(self, job: HostJob, restic: Restic, request: ForgetSnapshots) -> None:
        await restic.despite_locks(partial(restic.forget, request.snapshots), 0.0)

    @_in_job
    async def read_manifest(self, job: HostJob, restic: Restic, request: ReadManifest) -> bytes:
        return current_manifest(await restic.read(request.snapshot, _MANIFEST))

    @_in_job
    async def restore_content(self, job: HostJob, restic: Restic, request: RestoreContent) -> None:
        directory = job.directory / "content"
        await asyncio.to_thread(directory.mkdir)
        await restic.restore(request.snapshot, directory, _CONTENT)
        await asyncio.to_thread(adopt_contents, self._store, request.access.deployment, request.contents, directory)

    @_in_job
    async def restore_data(self, job: HostJob, restic: Restic, request: RestoreData) -> None:
        async with self._data.staging.filling(request.access.job, is_final=True) as copy:
            fills = (self._fill(job, restic, stage, *request.sources[stage.mount]) for stage in copy.stages)
            await asyncio.gather(*(self._spawn(job, fill) for fill in fills))

    @_in_job
    async def load_dump(self, job: HostJob, restic: Restic, request: LoadDump) -> None:
        load = self._command(request, recipes.load_command).load
        await restic.read_stream(request.snapshot, request.path, load)
        own = request.access.deployment, request.slot
        mounts = (await self._data.locator()).storage.mounts
        # A database need not sync what it has loaded, and a power cut would then undo a finished restore.
        for mount in mounts:
            if mount.is_writable and mount.slot is not None and (mount.slot.deployment, mount.slot.slot) == own:
                await asyncio.to_thread(_flush, Path(mount.source))

    async def keep_clients_out(self, request: KeepClientsOut) -> IoFailure | None:
        try:
            await self._filter.apply(request)
        except NetworkFailed as failure:
            return IoFailure(f"cannot change the firewall rules that keep clients out during a load: {failure}")
        return None

    async def measure_job(self, request: MeasureJob) -> int:
        restic = self._jobs[request.job].restic if request.job in self._jobs else None
        percents = [] if restic is None else list(restic.percents.values())
        return int(sum(percents) / max(1, len(percents)))

    async def end_job(self, request: EndJob) -> None:
        await self._end(request.job)

    async def close(self) -> None:
        for id in list(self._jobs):
            await self._end(id)

    def _command(
        self, request: SaveDump | LoadDump, of_recipe: Callable[[DumpRecipe], tuple[str, ...]]
    ) -> ContainerCommand:
        given = request.command
        words, is_public = (of_recipe(given), True) if isinstance(given, DumpRecipe) else (given, False)
        return ContainerCommand(self._engine_url, request.container, words, request.confidential, is_public=is_public)

    def _spawn(self, job: HostJob, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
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
        await job.at_end.aclose()
        directories, self._leftovers = [job.directory, *self._leftovers], []
        for directory in directories:  # What cannot be removed now is a leftover after the next start.
            await asyncio.to_thread(shutil.rmtree, directory, ignore_errors=True)

    async def _open(self, job: HostJob, access: Access) -> Restic:
        address = access.repository.address
        if access.repository.backend is Backend.DIRECTORY:
            job.repository = await asyncio.to_thread((await self._data.locator()).host_path, address)
        elif reason := self._policy.objection(HostUse(resources=(f"repository:{address}",))):
            raise DataError(f"cannot use the repository: {reason}")
        await check_copying()
        for directory in (self._root, job.directory, job.directory / "work"):
            await asyncio.to_thread(directory.mkdir, 0o700, exist_ok=True)
        return Restic(access.repository, job.directory / "work", job.repository, LockOwners(self._lock_owners, address))

    async def _save_data(self, job: HostJob, restic: Restic, request: SaveData) -> Saved:
        mount, locator = request.data.mount, await self._data.locator()
        if request.snapshot is not None:
            async with self._live().path_in(request.snapshot, mount) as path:
                return await self._save_path(job, restic, request, path, locator)
        location = await asyncio.to_thread(locator.source, request.owner, mount, request.data.volume)
        if location.volume and request.reading is Reading.FIRST:  # The writers will be stopped for the final pass.
            await self._data.holds.hold(request.owner.deployment, mount.slot, location.volume)
        return await self._save_path(job, restic, request, location.path, locator)

    async def _save_path(
        self, job: HostJob, restic: Restic, request: SaveData, path: Path, locator: DataLocator
    ) -> Saved:
        mount, reading = request.data.mount, request.reading
        if job.repository is not None and job.repository.is_relative_to(path):
            raise DataError(f"the repository is inside {mount}, which is part of the backup")
        services = request.owner.services
        live = [slot for slot in slots_of(request.owner) if services[slot.slot].backup.allows_live_reading]
        options = [] if reading is Reading.FIRST else ["--force"]
        options += (f"--exclude={_pattern(f'{request.path}/{prefix}')}*" for prefix in request.excluded)
        try:
            async with paths.in_thread(paths.opened(path)) as descriptor:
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

    async def _fill(self, job: HostJob, restic: Restic, stage: StagedMount, snapshot: str, path: str) -> None:
        async with job.turns:
            if await asyncio.to_thread(paths.status, stage.data) is not None:
                await remove_tree(stage.data)  # restic 0.14 cannot replace a symbolic link.
            # Opened first, because syncfs reports only the write errors that occurred since then.
            async with paths.in_thread(paths.directory(stage.writable)) as descriptor:
                await restic.restore(snapshot, stage.writable, posixpath.dirname(path))
                await asyncio.to_thread(syncfs, descriptor)


def _pattern(path: str) -> str:
    """Return the restic pattern that matches only ``path``."""
    return re.sub(r"[][*?\\]", r"\\\g<0>", path)


def _flush(path: Path) -> None:
    shares.reach(path)
    if path.is_dir() or path.is_file():
        with paths.opened(path.resolve(), os.O_RDONLY) as descriptor:
            syncfs(descriptor)


async def _write(data: bytes, sink: asyncio.StreamWriter) -> None:
    sink.write(data)
    await sink.drain()
