"""Questions about files that have the same answer on every Python."""

from __future__ import annotations

import errno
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
    except ValueError:  # No file has a null byte in its name.
        return False
    return True
