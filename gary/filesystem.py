"""File system checks that behave the same on every Python version."""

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
    except ValueError:  # A path with a null byte cannot exist.
        return False
    return True
