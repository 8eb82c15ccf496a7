"""File system operations that the standard library lacks, or that differ between Python versions."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


def exists(path: Path) -> bool:
    """Whether anything is at ``path``, following links. Raises ``OSError`` if that cannot be determined.

    Since Python 3.14, ``Path.exists`` returns False for every error, also for a denied permission or a failing disk.
    Use this function where a wrong "no" would go unnoticed.
    """
    try:
        path.stat()
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
            return False
        raise
    except ValueError:  # A path with a null byte cannot exist.
        return False
    return True


@contextmanager
def closing_descriptor(descriptor: int) -> Iterator[int]:
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def flush(path: Path) -> None:
    """Sync a file to disk. For a directory, this makes its new and renamed entries durable. Raises ``OSError``."""
    with closing_descriptor(os.open(path, os.O_RDONLY)) as descriptor:
        os.fsync(descriptor)
