"""Execute the core's requests about snapshots. The bytes move in the transfer worker, not in the agent."""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Collection
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from weakref import WeakValueDictionary

from gary.config import AgentConfig
from gary.core.io.snapshot_requests import (
    CheckStore,
    CloseStore,
    DeleteSnapshots,
    DiscardLiveData,
    ListStores,
    OfferSnapshot,
    OpenStore,
    PullSnapshot,
    ReleaseStores,
    RemoveStore,
    ScrubSnapshot,
    StartFromSnapshot,
    TakeSnapshot,
    WatchStore,
)
from gary.daemon.host.disk_write_check import write_error
from gary.daemon.host.slow_checks import SlowChecks
from gary.daemon.images.content import HostContent
from gary.daemon.io_failures import fails_with
from gary.daemon.replication.change_watch import ChangeWatch
from gary.daemon.replication.disk_image_growth import follow_space
from gary.daemon.replication.disk_image_shrinking import keep_small
from gary.transfer.base import Interruption, Ticket
from gary.transfer.errors import Interrupted, TransferFailed
from gary.transfer.ipc import SMALL_BYTES_MAX, Admit, DropSnapshot, ReceiveSnapshot, SnapshotOffer
from gary.volumes import paths
from gary.volumes.errors import DataError
from gary.volumes.replication.snapshots import ListedStore, PulledSnapshot, ScrubStep, Store, StoreContents, WriteCheck
from gary.volumes.replication.store_directory import StoreDirectory
from gary.volumes.replication.store_disks import ImageDisk
from gary.volumes.replication.stores import Stores
from gary.volumes.sandbox_check import check_receiving

_UNEXPECTED_BYTES_MAX = 2**30
"""A pull may take twice the space that it was expected to need, and this much more."""
_GROW_S = 0.1
_CHECKS_AT_ONCE = 32
RESUME_S_MAX = 900.0
"""How long an interrupted pull keeps its processes and what it has received."""

_handler = fails_with(DataError, TransferFailed, OSError, describe=paths.describe)
_log = logging.getLogger(__name__)


class _Pull:
    """A pull's claim on the disk. An interrupted one has an ``expiry`` until it is resumed or ``dropping``."""

    def __init__(self, directory: StoreDirectory, request: PullSnapshot) -> None:
        self.key = _key(request)
        self.directory = directory
        self.expiry: asyncio.TimerHandle | None = None
        self.dropping: asyncio.Task[None] | None = None
        directory.disk.make_room(request.size_bytes)
        with ExitStack() as stack:
            stack.callback(directory.end_receiving)
            stack.enter_context(directory.disk.expecting(request.size_bytes))
            self.reserve_bytes = directory.begin_receiving()
            self.end = stack.pop_all().close


class SnapshotHost:
    """Keeps the replicated data of this host."""

    def __init__(self, config: AgentConfig, content: HostContent) -> None:
        self._stores = Stores(config)
        self._content = content
        self._can_receive = False
        self._changes = ChangeWatch()
        self._interrupted: dict[Store, _Pull] = {}
        # A check that waited for a thread behind slow copies would look like a disk that hangs.
        self._check_threads = ThreadPoolExecutor(_CHECKS_AT_ONCE, "store-check")
        self._checks = SlowChecks(self._begin_check, self._written_bytes)
        self._releasing: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._resizing: list[asyncio.Task[None]] = []

    async def close(self) -> None:
        for task in self._resizing:
            task.cancel()
            await asyncio.wait([task])

    async def open(self, store: Store) -> StoreDirectory:
        """Create and mount a store if necessary. Raises ``DataError`` or ``OSError``.

        A host that cannot receive snapshots creates no store. It still opens those that it has, which need no sandbox.
        """
        await self._prepare(store)
        return await asyncio.to_thread(self._stores.open, store)

    async def reopen(self, stores: Collection[Store]) -> None:
        """Open those of ``stores`` that were released, and leave the others alone. Raises like ``open``."""
        for store in stores:
            await self._wait_for_release(store)
            if self._stores.is_released(store):
                await self.open(store)

    async def _wait_for_release(self, store: Store) -> None:
        if (lock := self._releasing.get(store.deployment)) is not None:
            async with lock:
                pass

    async def _prepare(self, store: Store) -> None:
        await self._wait_for_release(store)
        if not self._can_receive and not await asyncio.to_thread(self._stores.has, store):
            await self._check_receiving()
        if not self._resizing:
            self._resizing = [asyncio.create_task(run(self._stores)) for run in (keep_small, follow_space)]

    def find(self, store: Store) -> StoreDirectory:
        """Return where a store is or would be, without creating or mounting it. Raises ``DataError``."""
        return self._stores.find(store)

    async def _check_receiving(self) -> None:
        if not self._can_receive:
            await check_receiving()
            self._can_receive = True

    @_handler
    async def list_stores(self, request: ListStores) -> tuple[ListedStore, ...]:
        return tuple(await asyncio.to_thread(self._stores.listed))

    @_handler
    async def open_store(self, request: OpenStore) -> StoreContents:
        def set_size(directory: StoreDirectory) -> None:
            directory.disk.sizes[directory.path] = request.size_bytes

        return await self._change(request.store, set_size)

    @_handler
    async def check_store(self, request: CheckStore) -> WriteCheck:
        return await self._checks.result(request.store)

    def _begin_check(self, store: Store) -> asyncio.Future[WriteCheck]:
        return asyncio.get_running_loop().run_in_executor(self._check_threads, self._check, store)

    def _written_bytes(self, store: Store) -> asyncio.Future[int]:
        def read() -> int:
            return self._stores.find(store).disk.written_bytes()

        return asyncio.get_running_loop().run_in_executor(self._check_threads, read)

    @_handler
    async def watch_store(self, request: WatchStore) -> bool:
        return await self._changes.wait(self._stores.find(request.store), request.name, request.duration_s)

    @_handler
    async def close_store(self, request: CloseStore) -> None:
        await self._drop_all(request.store, in_image=True)
        await asyncio.to_thread(self._close, request.store)

    @_handler
    async def release_stores(self, request: ReleaseStores) -> None:
        async with self._releasing.setdefault(request.deployment, asyncio.Lock()):
            for store in [each for each in self._interrupted if each.deployment == request.deployment]:
                await self._drop_all(store)
            await asyncio.to_thread(self._stores.release, request.deployment)

    @_handler
    async def remove_store(self, request: RemoveStore) -> None:
        await self._drop_all(request.store)
        await asyncio.to_thread(self._stores.remove, request.store)

    @_handler
    async def take(self, request: TakeSnapshot) -> StoreContents:
        return await self._change(request.store, lambda directory: _take(directory, request))

    @_handler
    async def start_from(self, request: StartFromSnapshot) -> StoreContents:
        await self._drop_all(request.store)
        return await self._change(request.store, lambda directory: directory.start_from(request.name))

    @_handler
    async def discard_live(self, request: DiscardLiveData) -> StoreContents:
        return await self._change(request.store, StoreDirectory.discard_live)

    @_handler
    async def delete(self, request: DeleteSnapshots) -> StoreContents:
        return await self._change(request.store, lambda directory: directory.delete(request.names))

    @_handler
    async def offer(self, request: OfferSnapshot) -> Ticket | None:
        offer = await asyncio.to_thread(lambda: _offer_of(self._stores.find(request.store), request))
        tls = self._content.credentials
        admit = Admit(request.store.deployment, (), False, tls.certificate, tls.key, request.ticket_owner, offer)
        return (await self._content.open_cache().ask_worker(admit)).ticket

    @_handler
    async def pull(self, request: PullSnapshot) -> PulledSnapshot | Interruption:
        directory = await self.open(request.store)
        try:
            transferred_bytes = await self._pull(directory, request)
        except Interrupted as error:
            return Interruption(str(error), error.received_bytes)
        return PulledSnapshot(await asyncio.to_thread(directory.contents), transferred_bytes)

    @_handler
    async def scrub(self, request: ScrubSnapshot) -> ScrubStep:
        directory = await self.open(request.store)
        return await asyncio.to_thread(
            directory.scrub,
            request.name,
            request.cursor,
            request.now_s,
            is_newest=request.is_newest,
            disk_error=lambda: self._check(request.store).error,
        )

    async def _change(self, store: Store, change: Callable[[StoreDirectory], None]) -> StoreContents:
        await self._prepare(store)

        def change_and_list() -> StoreContents:
            change(directory := self._stores.open(store))
            return directory.contents()

        return await asyncio.to_thread(change_and_list)

    def _check(self, store: Store) -> WriteCheck:
        directory = self._stores.find(store)
        error, disk = write_error(directory.path, may_be_full=True), directory.disk
        if not error or (directory.is_full and not disk.is_read_only):
            return WriteCheck()
        if not isinstance(disk, ImageDisk) or write_error(disk.directory, may_be_full=True):
            return WriteCheck(error)
        # An error lets the holders take over without the last writes, so a lack of space must not count as one.
        if disk.is_read_only_for_space:
            return WriteCheck(needs_remount=disk.has_room_for_chunks(), space_error=disk.full_message)
        return WriteCheck(error, needs_remount=True) if disk.has_room_for_chunks() else WriteCheck()

    def _close(self, store: Store) -> None:
        if self._check(store).needs_remount:  # Another store in the same image may have asked first.
            self._stores.unmount(store)

    async def _pull(self, directory: StoreDirectory, request: PullSnapshot) -> int:
        pull, resumes = self._interrupted.get(request.store), False
        if pull is not None and pull.expiry is not None and pull.key == _key(request):
            del self._interrupted[request.store]
            pull.expiry.cancel()
            resumes = True
        elif (pull := await self._begin_pull(directory, request)) is None:
            return 0
        size_bytes_max = 2 * request.size_bytes + request.shared_bytes + _UNEXPECTED_BYTES_MAX
        receive = ReceiveSnapshot(
            pull.key,
            request.source,
            directory.incoming,
            size_bytes_max,
            pull.reserve_bytes,
            resumes,
            request.size_bytes,
        )
        receiving = asyncio.ensure_future(self._content.open_cache().ask_worker(receive))
        try:
            while not (await asyncio.wait([receiving], timeout=_GROW_S))[0]:
                await asyncio.to_thread(directory.disk.grow)
            transferred_bytes = (await receiving).received_bytes
            await asyncio.to_thread(directory.commit_received, request.name, request.parent)
        except Interrupted as error:
            if error.received_bytes:
                self._interrupted[request.store] = pull
                pull.expiry = asyncio.get_running_loop().call_later(RESUME_S_MAX, self._drop, request.store)
            raise
        finally:
            receiving.cancel()
            if request.store not in self._interrupted:
                await asyncio.to_thread(pull.end)
        return transferred_bytes

    async def _begin_pull(self, directory: StoreDirectory, request: PullSnapshot) -> _Pull | None:
        """Prepare the store, or return None if it has the snapshot."""
        await self._check_receiving()
        if self._interrupted:
            integrity = await asyncio.to_thread(lambda: directory.integrity)
            await self._drop_all(request.store, in_image=integrity.is_image_damaged)

        def prepare() -> _Pull | None:
            self._stores.replace_damaged_image(request.store)
            if directory.has(request.name) and request.name not in directory.integrity.damaged:
                return None
            if request.parent:
                directory.existing(request.parent)
            return _Pull(directory, request)

        return await asyncio.to_thread(prepare)

    async def _drop_all(self, store: Store, *, in_image: bool = False) -> None:
        """Give up the interrupted pull of ``store``, or all of those that keep its image mounted."""
        for other in list(self._interrupted):
            if other in self._interrupted and (other == store or (in_image and other.deployment == store.deployment)):
                await asyncio.shield(self._drop(other))

    def _drop(self, store: Store) -> asyncio.Task[None]:
        pull = self._interrupted[store]

        async def drop() -> None:
            try:
                await self._content.open_cache().revoke(DropSnapshot(pull.directory.incoming))
                await asyncio.to_thread(pull.end)
            except (DataError, OSError) as error:  # The next pull or mount deletes it.
                _log.warning("cannot delete a partial snapshot: %s", paths.describe(error))
            finally:
                del self._interrupted[store]

        if pull.expiry is not None:
            pull.expiry.cancel()
        pull.expiry, pull.dropping = None, pull.dropping or asyncio.create_task(drop())
        return pull.dropping


def _take(directory: StoreDirectory, request: TakeSnapshot) -> None:
    if directory.has(request.name):
        return
    if request.is_routine:
        directory.rewrite_aged_data()
    try:
        directory.commit_snapshot(
            directory.begin_snapshot(request.name, request.note, may_use_reserve=request.may_use_reserve)
        )
    except (DataError, OSError):
        directory.delete((request.name,))
        raise


def _offer_of(directory: StoreDirectory, request: OfferSnapshot) -> SnapshotOffer:
    path = directory.existing(request.name)
    if not request.parent:
        return SnapshotOffer(_key(request), path, None)
    parent, written = directory.existing(request.parent), {s.name: s.written_bytes for s in directory.stored()}
    changed_bytes = abs(written.get(request.name, math.inf) - written.get(request.parent, 0))
    return SnapshotOffer(_key(request), path, parent, is_small=changed_bytes <= SMALL_BYTES_MAX)


def _key(request: OfferSnapshot | PullSnapshot) -> str:
    return "/".join((request.store.deployment, request.store.group, request.name, request.parent))
