"""Keep the services out of a file system's free space. Calls block, and raise ``OSError``.

A nameless file preallocates the space. That writes no data, and nothing is left of it after the agent has exited.
"""

from __future__ import annotations

import errno
import os
import shutil
from pathlib import Path

from gary.system.syscalls import fallocate


class WithheldSpace:
    def __init__(self, root: Path) -> None:
        self.size_bytes = 0
        self._root = root
        self._file: int | None = None

    def take_all(self) -> None:
        block_bytes = os.statvfs(self._root).f_bsize
        blocks = shutil.disk_usage(self._root).free // block_bytes
        while blocks:
            try:
                if self._file is None:
                    self._file = os.open(self._root, os.O_TMPFILE | os.O_WRONLY, 0o600)
                fallocate(self._file, self.size_bytes, blocks * block_bytes)
                self.size_bytes += blocks * block_bytes
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
                blocks //= 2

    def release(self) -> bool:
        """Free the space with the next commit. Return whether there was any."""
        file, self._file, self.size_bytes = self._file, None, 0
        if file is not None:
            os.close(file)
        return file is not None
