"""Remember the restic processes of this host that may have left a lock in a repository.

restic writes its hostname into its lock, and each process gets a hostname of its own. An empty file has that name until
the process has succeeded. The process inherits a ``flock`` on the file, so the kernel knows whether it still runs.
"""

from __future__ import annotations

import fcntl
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from gary.system.filesystem import closing_descriptor
from gary.volumes.staging import short_hash

_KEPT_S: Final = 25 * 3600
"""A backup runs for a day at most, and restic ignores the owner of a lock that is half an hour old."""


class LockOwners:
    """The records for the repository ``address``, in a ``directory`` that all repositories share."""

    def __init__(self, directory: Path, address: str) -> None:
        self._directory = directory
        self._suffix = f".{short_hash(address)}"

    @contextmanager
    def starting(self, hostname: str) -> Iterator[int]:
        """Record a process, and yield the descriptor that it must inherit."""
        self._directory.mkdir(0o700, exist_ok=True)
        with closing_descriptor(os.open(self._path(hostname), os.O_RDONLY | os.O_CREAT, 0o600)) as descriptor:
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            yield descriptor

    def ended(self) -> list[str]:
        """Return the hostnames of the recorded processes that no longer run. Forget the old ones."""
        found = []
        for path in sorted(self._directory.glob("*")):
            with suppress(BlockingIOError), path.open("rb") as file:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                if time.time() > path.stat().st_mtime + _KEPT_S:
                    path.unlink()
                elif path.suffix == self._suffix:
                    found.append(path.stem)
        return found

    def forget(self, hostname: str) -> None:
        self._path(hostname).unlink(missing_ok=True)

    def _path(self, hostname: str) -> Path:
        return self._directory / f"{hostname}{self._suffix}"
