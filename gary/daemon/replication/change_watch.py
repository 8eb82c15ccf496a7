"""Notice when live data begins to differ from its snapshot.

inotify and fanotify miss writes through ``mmap``, and slow down all others. The transaction numbers in a btrfs tree
show every change, and reading them costs no IO. One thread polls all stores, so that an idle agent wakes up rarely.

The watch also asks btrfs whether the image has unwritten data. It forces a btrfs commit every 30 s, and when it must
find out which of an image's groups has changed. On the host's own btrfs, it notices unsynced writes only at those
commits.
"""

from __future__ import annotations

import asyncio
import threading
import time
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Final

from gary.volumes.errors import DataError
from gary.volumes.replication import btrfs
from gary.volumes.replication.store_directory import StoreDirectory
from gary.volumes.replication.store_disks import ImageDisk

POLL_S: Final = 1.0


@dataclass(slots=True, eq=False)
class _Watch:
    directory: StoreDirectory
    name: str
    until: float
    transaction: int = 0
    result: Future[bool] = field(default_factory=Future)

    def poll(self) -> None:
        """Set ``result`` if the data has changed or the time is over. Raises ``OSError``."""
        directory, is_last = self.directory, time.monotonic() >= self.until
        self.transaction = self.transaction or directory.transaction_of(self.name)
        has_changed = not self.transaction or btrfs.has_changed(directory.live, self.transaction)
        # On the host's own btrfs, a commit would also flush the writes of all other programs.
        is_image = isinstance(directory.disk, ImageDisk)
        if not has_changed and (is_last or (is_image and btrfs.has_unwritten_data(directory.live))):
            has_changed = not is_last and [*directory.disk.root.iterdir()] == [directory.path]
            if not has_changed:  # The data may be that of another store.
                btrfs.commit(directory.live)
                has_changed = btrfs.has_changed(directory.live, self.transaction)
        if has_changed or is_last:
            self.result.set_result(has_changed)


class ChangeWatch:
    def __init__(self) -> None:
        self._watches: list[_Watch] = []
        self._added = threading.Event()
        self._thread: threading.Thread | None = None

    async def wait(self, directory: StoreDirectory, name: str, duration_s: float) -> bool:
        """Execute a ``WatchStore``. Raises ``OSError``."""
        watch = _Watch(directory, name, time.monotonic() + duration_s)
        watch.result.set_running_or_notify_cancel()  # Cancelling the caller must not make the thread fail.
        self._watches.append(watch)
        self._added.set()
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, name="change-watch", daemon=True)
            self._thread.start()
        try:
            return await asyncio.wrap_future(watch.result)
        finally:
            self._watches.remove(watch)

    def _run(self) -> None:
        while True:
            self._added.clear()
            running = [watch for watch in self._watches.copy() if not watch.result.done()]
            for watch in running:
                try:
                    watch.poll()
                except (OSError, DataError) as error:
                    watch.result.set_exception(error)
            self._added.wait(POLL_S if running else None)
