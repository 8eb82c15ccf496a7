"""Keep a little space aside, so that a small file can be written to a full btrfs. Calls block, and raise ``OSError``.

A service that retries its writes would take any space that is freed. So the text goes into a preallocated file, and is
cloned from there.
"""

from __future__ import annotations

import errno
import fcntl
import os
from pathlib import Path
from typing import Final

from gary.system.syscalls import fallocate

_COUNT: Final = 8
_SIZE_BYTES: Final = 2**16
_FICLONE: Final = 0x40049409


def refill(directory: Path) -> None:
    for spare in _paths(directory):
        if not _is_ready(spare):
            spare.unlink(missing_ok=True)
            with spare.open("xb") as file:
                fallocate(file.fileno(), 0, _SIZE_BYTES)


def write(directory: Path, target: int, content: bytes) -> None:
    """Write ``content`` to the empty file ``target``. That uses up one of the spare files in ``directory``."""
    if (spare := next(filter(_is_ready, _paths(directory)), None)) is None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(directory))
    with spare.open("r+b") as file:
        spare.unlink()
        file.write(content)
        file.truncate()
        fcntl.ioctl(target, _FICLONE, file.fileno())


def _paths(directory: Path) -> list[Path]:
    return [directory / f"spare-{number}" for number in range(_COUNT)]


def _is_ready(spare: Path) -> bool:
    try:
        return spare.lstat().st_size == _SIZE_BYTES
    except FileNotFoundError:
        return False
