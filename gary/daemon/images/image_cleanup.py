"""Image cleanup (garbage collection): remove unused images and uploads from the blob store and the engine.

Only content that Gary pulled or received is removed. Transfers go through this module too, so that cleanup never
removes content that is still arriving.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import Counter
from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import asynccontextmanager, suppress

from gary.config import AgentConfig, content_ports
from gary.core.images.io_requests import Fetch, IssueTicket, Keep, Presence
from gary.daemon.images.upload_packer import UploadPacker
from gary.daemon.transfer_worker import TransferWorkerProcess, checked
from gary.runtime.errors import RuntimeFailure
from gary.runtime.images import ImageRuntime
from gary.spec import Origin
from gary.text.host_and_port import split_address
from gary.transfer.base import Content, Image, Ticket
from gary.transfer.errors import TransferFailed
from gary.transfer.images.blob_store import Store
from gary.transfer.ipc import (
    Admit,
    DropSnapshot,
    EndCopy,
    Get,
    PullData,
    ReceiveSnapshot,
    Revoke,
    Setup,
    Sweep,
    WorkerReport,
)
from gossip.transport import Credentials

UNCLAIMED_S = 900.0
"""How long unreferenced images and files are kept. A deploy uploads them before the deployment refers to them."""
SWEEP_PAUSE_S = 300.0

Needed = Mapping[str, tuple[Content, ...] | None]

_log = logging.getLogger("gary")


class ContentCache:
    """Tracks the images and files that Gary stored on this host, and removes those that no deployment needs.

    ``keep`` is the core's latest list of needed content, if any. Methods raise ``TransferFailed``, ``RuntimeFailure``
    and ``OSError``.
    """

    def __init__(
        self, config: AgentConfig, runtime: ImageRuntime | None, counters: Counter[str], keep: Keep | None
    ) -> None:
        free_bytes = config.disk_free_mb * 10**6
        url = "" if runtime is None else runtime.engine_url
        setup = Setup(config.content_dir, free_bytes, split_address(config.bind)[0], content_ports(config), url)
        self._store = Store(config.content_dir, free_bytes)
        self._runtime = runtime
        self._needed: Needed | None = None if keep is None else keep.needed
        self._packer = UploadPacker(self._store, keep)
        self._unclaimed: dict[tuple[str, Content], float] = {}
        self._arriving: Counter[tuple[str, Content]] = Counter()
        self._held: set[str] = set()
        """The deployments in the last ``Keep`` request, plus those that have requested a transfer since."""
        self._store_lock = asyncio.Lock()
        self._engine_lock = asyncio.Lock()
        """Separate from the blob store's lock, so that the store can serve other nodes while the engine hangs."""
        self._may_sweep = asyncio.Event()
        self._sweeping = asyncio.create_task(self._sweep_periodically())
        self.worker = TransferWorkerProcess(setup, counters, self._may_sweep.set)

    @asynccontextmanager
    async def protect(self, deployment: str, contents: tuple[Content, ...], *, loads: bool) -> AsyncIterator[None]:
        """Protect ``contents`` from cleanup during the block, and afterwards until the deployment refers to them.

        The protection expires ``UNCLAIMED_S`` seconds after the block.
        """
        subjects = Counter((deployment, content) for content in contents)
        self._held.add(deployment)
        self._arriving += subjects
        try:
            async with self._engine_lock if loads else self._store_lock:
                await asyncio.to_thread(self._store.root.mkdir, 0o700, exist_ok=True)
            yield
        finally:
            self._arriving -= subjects
            if deployment not in self._held:
                self._may_sweep.set()
            self._unclaimed |= dict.fromkeys(subjects, time.monotonic())
            self._forget_claimed()

    async def find(self, deployment: str, content: Content) -> Presence:
        def look() -> Presence:
            is_complete = self._store.is_complete(deployment, content)
            sizes = (self._store.size_bytes(deployment, digest) for digest in self._store.digests(deployment, content))
            return Presence(is_stored=is_complete, stored_bytes=sum(sizes))

        return await asyncio.to_thread(lambda: look() if self._store.directory(deployment).exists() else Presence())

    async def admit(self, request: IssueTicket, credentials: Credentials) -> Ticket | None:
        deployment, contents = request.deployment, request.contents
        worker_request = Admit(
            deployment, contents, request.to_upload, credentials.certificate, credentials.key, request.owner
        )
        async with self.protect(deployment, contents, loads=False):
            return await self._run(worker_request)

    async def revoke(self, worker_request: Revoke | EndCopy | DropSnapshot) -> None:
        """Revoke tickets, or end a copy of services' data and wait until its processes have ended."""
        async with self._store_lock:  # A ticket that was requested earlier may still be waiting for this lock.
            if not self.worker.runs:  # Tickets exist only in the worker's memory.
                return
            report = await self.worker.send(worker_request)
        await report

    async def fetch(self, request: Fetch) -> None:
        """Download an image or file through the transfer worker. Call this only inside a ``protect`` block."""
        await self._run(Get(request.deployment, request.content, request.sources, request.loads))
        self._packer.pack_soon()

    async def ask_worker(self, worker_request: Admit | PullData | ReceiveSnapshot) -> WorkerReport:
        """Have the transfer worker execute a request that does not touch the store: for data, or for a container."""
        async with self._store_lock:
            report = await self.worker.send(worker_request)
        return checked(await report)

    async def keep(self, request: Keep) -> None:
        self._needed, self._held = request.needed, set(request.needed)
        self._packer.keep = request
        await self._sweep()

    async def close(self) -> None:
        self._sweeping.cancel()
        await asyncio.wait({self._sweeping})
        await self._packer.close()
        await self.worker.close()

    async def _run(self, worker_request: Admit | Get) -> Ticket | None:
        async with self._store_lock:
            if worker_request.deployment not in self._held:
                raise TransferFailed("transfer cancelled: this host no longer takes part in the deployment")
            report = await self.worker.send(worker_request)
        return checked(await report).ticket

    def _forget_claimed(self) -> None:
        self._unclaimed = {
            (deployment, content): since
            for (deployment, content), since in self._unclaimed.items()
            if deployment in self._held
            and content not in ((self._needed or {}).get(deployment) or ())
            and time.monotonic() < since + UNCLAIMED_S
        }

    async def _sweep_periodically(self) -> None:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(SWEEP_PAUSE_S):
                    await self._may_sweep.wait()
            self._may_sweep.clear()
            try:
                await self._sweep()
            except RuntimeFailure as error:
                _log.debug("cannot remove unused images; retrying at the next cleanup: %s", error)
            except (TransferFailed, OSError) as error:
                _log.warning("cannot remove unused image layers and uploads; retrying at the next cleanup: %s", error)

    async def _sweep(self) -> None:
        """Remove unneeded blobs from the store, and then unneeded images from the engine."""
        self._forget_claimed()
        if self._needed is None or not self._store.root.exists():
            return
        await self._sweep_store(())
        self._packer.pack_soon()
        if not self.worker.runs:
            deployments, wanted = await asyncio.to_thread(self._store.deployments), self._wanted()
            stored = {content for deployment in deployments for content in wanted.get(deployment) or ()}
            if redundant := {content for content in stored if await self._is_redundant(content)}:
                await self._sweep_store(redundant)
        async with self._engine_lock:
            wanted = self._wanted()
            if self._runtime is not None and None not in wanted.values():
                images = [item for contents in wanted.values() for item in contents or () if isinstance(item, Image)]
                await self._runtime.keep_images(images)

    def _wanted(self) -> Needed:
        wanted = dict(self._needed or {})
        for deployment, content in (*self._unclaimed, *self._arriving):
            if deployment in self._held and (contents := wanted.get(deployment, ())) is not None:
                wanted[deployment] = (*contents, content)
        return wanted

    async def _sweep_store(self, redundant: Collection[Content]) -> None:
        async with self._store_lock:
            wanted = self._wanted()
            if self.worker.runs:
                checked(await (await self.worker.send(Sweep(wanted))))
                return
            if stored := await asyncio.to_thread(self._store.deployments):
                await asyncio.to_thread(self._store.keep_deployments, wanted)
            for deployment in stored:
                if (contents := wanted.get(deployment)) is not None:
                    await asyncio.to_thread(self._store.keep, deployment, set(contents).difference(redundant))

    async def _is_redundant(self, content: Content) -> bool:
        """Whether a stored image can be deleted: the engine has it, and it is public or disk space is low."""
        if not isinstance(content, Image) or self._runtime is None:
            return False
        if content.pin.origin is not Origin.PUBLIC and self._store.spare_bytes() > 0:
            return False
        try:
            return await self._runtime.has_image(content)
        except RuntimeFailure:
            return False  # While the engine is down, the store has the only usable copy on this host.
