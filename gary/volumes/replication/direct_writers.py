"""Find out whether a program writes to a file system with direct IO. Calls block, and raise ``OSError``."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path


def has_direct_writer(device: int) -> bool:
    """Whether a process has a file with this ``st_dev`` open for writing with ``O_DIRECT``."""
    for process in Path("/proc").iterdir():
        # A process may exit meanwhile. Root can inspect those of all containers, but not always the host's first one.
        with suppress(FileNotFoundError, ProcessLookupError, PermissionError):
            if process.name.isdigit() and any(_is_direct(link, device) for link in (process / "fd").iterdir()):
                return True
    return False


def _is_direct(link: Path, device: int) -> bool:
    """Look at the file itself last, because its file system may hang."""
    try:
        if not link.readlink().is_absolute():  # A socket or a pipe.
            return False
        flags = int((link.parents[1] / "fdinfo" / link.name).read_bytes().partition(b"flags:")[2].split()[0], 8)
        return bool(flags & os.O_DIRECT and flags & os.O_ACCMODE) and link.stat().st_dev == device
    except FileNotFoundError:  # It was closed.
        return False
