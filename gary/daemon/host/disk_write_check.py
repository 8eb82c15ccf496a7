"""Test whether a file system accepts writes."""

from __future__ import annotations

import errno
import os
import tempfile
from pathlib import Path

BLOCK_BYTES = 4096


def write_error(directory: Path, *, may_be_full: bool = False) -> str:
    """Write a block to a nameless file in ``directory``, and wait for the disk. Return the error, or an empty string.

    A directory that is missing, or that this user may not write to, says nothing about the disk and gives no error.
    With ``may_be_full``, neither does a lack of space.
    """
    try:
        space = os.statvfs(directory)
        # Root could still use the reserved blocks, but other users cannot.
        if space.f_blocks and not space.f_bavail and not may_be_full:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
            file.write(os.urandom(BLOCK_BYTES))
            os.fsync(file.fileno())
    except (FileNotFoundError, PermissionError):
        return ""
    except OSError as error:
        if may_be_full and error.errno == errno.ENOSPC:
            return ""
        return f"cannot write to {directory}: {error.strerror}"
    return ""
