"""Execute the requests of ``gary.core.io.data_requests``. The bytes move in the transfer worker, not in the agent.

The requests about one copy run one at a time and in order. Any of them cancels a ``CopyData`` that is still running.

To rsync, a volume that is being removed looks like one with fewer files. So after each mount the source asks its engine
whether the volume still exists, and checks that the directory is the same.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from weakref import WeakValueDictionary

from gary.config import AgentConfig
from gary.core.host.host_policy import Policy
from gary.core.io.data_requests import (
    CheckDataHost,
    CopyData,
    CountCopied,
    DataOwner,
    FindData,
    KeepCopies,
    OfferData,
    PrepareCopy,
    SwitchToCopy,
)
from gary.daemon.images.content import HostContent
from gary.daemon.io_failures import fails_with
from gary.daemon.uploads.mounts import Files
from gary.daemon.volumes.data_locations import DataLocator, MountLocation, slots_of
from gary.daemon.volumes.data_staging import Staging
from gary.daemon.volumes.volume_holds import VolumeHolds
from gary.runtime.base import ContainerRuntime
from gary.runtime.errors import RuntimeFailure
from gary.runtime.volume_store import DataRuntime, EngineStorage, VolumeStore
from gary.transfer.base import Interruption, Ticket
from gary.transfer.errors import Interrupted, TransferFailed
from gary.transfer.ipc import Admit, DataOffer, EndCopy, OfferedMount, PullData, StagedMount
from gary.volumes import paths, sandbox
from gary.volumes.base import FoundData
from gary.volumes.errors import DataError
from gary.volumes.sandbox_check import check_copying
from gary.volumes.staging import CopyRecords, mount_key, short_hash
from gary.volumes.usage import has_hard_links, measure

_FREE_BYTES_MIN = 10**6

_handler = fails_with(DataError, TransferFailed, RuntimeFailure, OSError, describe=paths.describe)


class DataHost:
    """Finds, offers, receives and replaces the data of services on this host."""

    def __init__(
        self,
        config: AgentConfig,
        runtimes: Mapping[str, ContainerRuntime],
        policy: Policy,
        files: Files,
        content: HostContent,
    ) -> None:
        self._runtimes = runtimes
        self._policy = policy
        self._files = files
        self._content = content
        copies = config.copies_dir.resolve()
        self.records = CopyRecords(copies, copies.with_name("placed"))
        self.holds = VolumeHolds(config.holds_dir, self.volume_store)
        self._held: frozenset[tuple[str, str]] = frozenset()
        self.staging = Staging(self.records, self.volume_store, self.holds, self.locator, config.disk_free_mb * 10**6)
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._latest: dict[str, object] = {}
        """For each copy that a request has named since the last ``KeepCopies`` that dropped it, the latest request."""
        self._pulling: set[str] = set()

    @_handler
    async def check(self, request: CheckDataHost) -> int:
        await check_copying("rsync")
        return await self.staging.free_bytes((await self.locator()).volumes_dir)

    @_handler
    async def find(self, request: FindData) -> tuple[FoundData, ...]:
        await check_copying()
        owner, locator = request.owner, await self.locator()
        found = []
        for mount in sorted({*request.mounts, *locator.anonymous_mounts(owner)}):
            location = await asyncio.to_thread(locator.source, owner, mount)
            if not request.may_be_shared:
                locator.check_unused(mount, location.path, slots_of(owner), owner.borrowers)
            used = await measure(location.path)
            sizes = {"size_bytes": used.size_bytes, "files": used.files, "largest_bytes": used.largest_bytes}
            found.append(
                FoundData(mount, location.volume, is_file=location.is_file, owner_offset=locator.owner_offset, **sizes)
            )
        return tuple(found)

    @_handler
    async def offer(self, request: OfferData) -> Ticket | None:
        async with self._turn_of(request):
            return await self._offer(request)

    @_handler
    async def prepare(self, request: PrepareCopy) -> None:
        async with self._turn_of(request):
            await self.staging.prepare(request)

    @_handler
    async def copy(self, request: CopyData) -> Interruption | None:
        try:
            async with self._turn_of(request):
                await self._pull(request)
        except Interrupted as error:
            return Interruption(str(error), error.received_bytes)
        return None

    @_handler
    async def count_copied(self, request: CountCopied) -> int:
        return self._content.open_cache().worker.copied.get(request.copy, 0) if request.copy in self._pulling else 0

    @_handler
    async def switch(self, request: SwitchToCopy) -> tuple[str, ...]:
        async with self._turn_of(request):
            return await self.staging.switch(request.copy)

    @_handler
    async def keep(self, request: KeepCopies) -> None:
        self._held = request.held
        await self._keep(request.copies)
        await self.holds.keep(lambda: self._held)

    async def locator(self, storage: EngineStorage | None = None) -> DataLocator:
        """Return a ``DataLocator`` for ``storage``, or for the engine's current state.

        Raises ``DataError`` or ``RuntimeFailure``.
        """
        sandbox.require(())
        name, runtime = self._runtime()
        if not await self._files.is_local(name):
            raise DataError("the container engine does not share the agent's files; run the agent on the engine's host")
        storage = storage or await runtime.volume_store().storage()
        return await asyncio.to_thread(DataLocator, storage, self._policy, self._files.places)

    def _runtime(self) -> tuple[str, DataRuntime]:
        for name, runtime in self._runtimes.items():
            if isinstance(runtime, DataRuntime):
                return name, runtime
        raise DataError("this host has no container engine whose volumes can be copied")

    def volume_store(self) -> VolumeStore:
        return self._runtime()[1].volume_store()

    def _turn_of(self, request: OfferData | PrepareCopy | CopyData | SwitchToCopy) -> AbstractAsyncContextManager[None]:
        self._latest[request.copy] = request
        return self._turn(request.copy)

    @asynccontextmanager
    async def _turn(self, copy: str) -> AsyncIterator[None]:
        lock = self._turns.setdefault(copy, asyncio.Lock())
        is_pulling = copy in self._pulling
        ending = asyncio.create_task(self._content.open_cache().revoke(EndCopy(copy))) if is_pulling else None
        async with lock:
            if ending is not None:
                await ending
            yield

    async def _offer(self, request: OfferData) -> Ticket | None:
        sandbox.require(("rsync",))
        owner, locator, mounts = request.owner, await self.locator(), {}
        for found in request.data:
            location = await asyncio.to_thread(locator.source, owner, found.mount, found.volume)
            await asyncio.to_thread(self._check_owned, locator, owner, location)
            locator.check_unused(
                found.mount, location.path, () if request.is_final else slots_of(owner), owner.borrowers
            )
            mounts[mount_key(found.mount)] = await asyncio.to_thread(_offered, location)
            if location.volume:
                await self.holds.hold(owner.deployment, found.mount.slot, location.volume)
        offer = DataOffer(request.copy, short_hash(*sorted(mounts)), mounts, request.is_final)
        tls = self._content.credentials
        admit = Admit(owner.deployment, (), False, tls.certificate, tls.key, request.ticket_owner, offer)
        return (await self._content.open_cache().ask_worker(admit)).ticket

    def _check_owned(self, locator: DataLocator, owner: DataOwner, location: MountLocation) -> None:
        """Raise if only the move's record says that a volume without labels is the slot's.

        The first offer holds it, while the slot's container still shows that.
        """
        mount = location.mount
        if not locator.has(owner, mount) and not self.holds.has(owner.deployment, mount.slot, location.volume):
            raise DataError(f"cannot find {mount}: the slot has no such volume; begin the move again")

    async def _pull(self, request: CopyData) -> None:
        async with self.staging.filling(request.copy, is_final=request.is_final) as copy:
            stages = {
                mount_key(stage.mount): StagedMount(
                    str(stage.mount), stage.writable, request.is_final and await has_hard_links(stage.writable)
                )
                for stage in copy.stages
            }
            if self._latest.get(copy.id) is not request:
                raise DataError("the copy was cancelled")
            pull = PullData(copy.id, short_hash(*sorted(stages)), request.source, stages, request.is_final)
            self._pulling.add(copy.id)
            try:
                await self._content.open_cache().ask_worker(pull)
            finally:
                self._pulling.remove(copy.id)
            # An update in place can succeed on a disk that is too full for the service to run.
            for stage in copy.stages:
                if (await asyncio.to_thread(shutil.disk_usage, stage.directory)).free < _FREE_BYTES_MIN:
                    raise DataError(f"cannot copy {stage.mount}: No space left on device")

    async def _keep(self, copies: frozenset[str]) -> None:
        """End the copies that exist now. One that a later request begins is not touched."""
        for copy in (named := self._latest.keys() - copies):
            del self._latest[copy]
        ended = [asyncio.create_task(self._end(copy)) for copy in sorted(named)]
        try:
            recorded = await asyncio.to_thread(self.records.ids)
            ended += [asyncio.create_task(self._end(copy)) for copy in recorded if copy not in copies | named]
        finally:
            results = await asyncio.gather(*ended, return_exceptions=True)
        for result in results:
            if result is not None:
                raise result

    async def _end(self, copy: str) -> None:
        if copy in self._latest:
            return
        async with self._turn(copy):
            await self._content.open_cache().revoke(EndCopy(copy))
            await self.staging.discard(copy)


def _offered(location: MountLocation) -> OfferedMount:
    # Programs replace a single file by renaming a new one, so only a directory must stay the same.
    inode = None if location.is_file else location.path.lstat().st_ino
    return OfferedMount(str(location.mount), location.path, location.volume, inode)
