"""Pack the stored uploads in the background (see ``gary.transfer.images.packing``), one deployment at a time."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Collection, Sequence

from gary.core.images.io_requests import Keep
from gary.transfer.base import Blob
from gary.transfer.errors import TransferFailed
from gary.transfer.images.blob_store import PACKED_BYTES_MIN, Store

_log = logging.getLogger("gary")


class UploadPacker:
    """``keep`` is the core's latest request. Packing holds none of the cache's locks, so it delays no transfer."""

    def __init__(self, store: Store, keep: Keep | None) -> None:
        self.keep = keep
        self._store = store
        self._stops = threading.Event()
        self._is_due = False
        self._task: asyncio.Task[None] | None = None
        self._packed: dict[str, object] = {}
        """What each deployment needed and had before its last successful pass."""

    def pack_soon(self) -> None:
        self._is_due = True
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._pack_while_due())

    async def close(self) -> None:
        self._stops.set()
        if self._task is not None:
            await self._task

    async def _pack_while_due(self) -> None:
        while self._is_due and (keep := self.keep) is not None:
            self._is_due = False
            self._packed = {id: seen for id, seen in self._packed.items() if id in keep.needed}
            for id, contents in keep.needed.items():
                files = dict.fromkeys(each for each in contents or () if isinstance(each, Blob))
                if blobs := [blob for blob in files if blob.size_bytes >= PACKED_BYTES_MIN]:
                    await asyncio.to_thread(self._pack, id, blobs, keep.earlier.get(id, ()))

    def _pack(self, deployment: str, blobs: Sequence[Blob], earlier: Collection[Blob]) -> None:
        from gary.transfer.images.packing import Packing

        try:
            seen = blobs, earlier, {path.name for path in self._store.directory(deployment).iterdir()}
            if self._packed.pop(deployment, None) != seen and not self._stops.is_set():
                Packing(self._store, deployment, self._stops).run(blobs, earlier)
            self._packed[deployment] = seen
        except (TransferFailed, OSError) as error:
            is_cancelled = isinstance(error, FileNotFoundError) or self._stops.is_set()  # A cleanup deletes files.
            level = logging.DEBUG if is_cancelled else logging.WARNING
            _log.log(level, "cannot shrink the stored uploads; retrying at the next cleanup: %s", error)
