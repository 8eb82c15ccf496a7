"""The directory ``past`` in the state directory. It has a directory for each owner.

A file expires a week after its modification time. All methods block, and raise ``OSError``.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from threading import Lock
from typing import IO, Any, NamedTuple

from gary.core.io.past_requests import HOST, KEEP_S


class PastFile(NamedTuple):
    modified_s: float
    name: str
    size_bytes: int


class PastDirectory:
    def __init__(self, root: Path) -> None:
        self.root = root
        self._lock = Lock()
        """Keeps a directory from being deleted between its creation and that of a file in it."""

    def owners(self) -> list[str]:
        """Return the owners besides the host."""
        return sorted(entry.name for entry in _entries(self.root) if entry.name != HOST and entry.is_dir())

    def files(self, owner: str, suffix: str = "") -> list[PastFile]:
        """Return an owner's files, oldest first."""
        found = []
        for entry in (each for each in _entries(self.root / owner) if each.name.endswith(suffix)):
            with suppress(FileNotFoundError):  # It has just expired.
                status = entry.stat()
                found.append(PastFile(status.st_mtime, entry.name, status.st_size))
        return sorted(found)

    def open(self, owner: str, name: str, mode: str) -> IO[Any]:
        """Open a file for writing. Only the agent's user may read it."""
        with self._lock:
            for directory in (self.root, self.root / owner):
                directory.mkdir(0o700, exist_ok=True)
            return open(self.root / owner / name, mode, opener=lambda path, flags: os.open(path, flags, 0o600))

    def delete(self, owners: Iterable[str]) -> None:
        for owner in owners:
            with self._lock, suppress(FileNotFoundError):
                shutil.rmtree(self.root / owner)

    def expire(self, now_s: float) -> None:
        for owner in (HOST, *self.owners()):
            for file in (each for each in self.files(owner) if each.modified_s < now_s - KEEP_S):
                (self.root / owner / file.name).unlink(missing_ok=True)
            with self._lock, suppress(FileNotFoundError):
                if not _entries(self.root / owner):
                    (self.root / owner).rmdir()


def _entries(directory: Path) -> list[os.DirEntry[str]]:
    try:
        return list(os.scandir(directory))
    except FileNotFoundError:
        return []
