"""The system calls about files that Python does not wrap. Each raises ``OSError``."""

from __future__ import annotations

import ctypes
import os
from pathlib import Path

_IN_ATTRIB = 0x4
_libc = ctypes.CDLL(None, use_errno=True)


def syncfs(descriptor: int) -> None:
    """Flush the file system that holds ``descriptor``. Linux reports its write errors from version 5.8 on."""
    _checked(_libc.syncfs(descriptor))


def open_inotify() -> int:
    """A non-blocking descriptor for ``watch_attributes``."""
    return _checked(_libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))


def watch_attributes(inotify: int, directory: Path) -> None:
    """Make ``inotify`` readable when ``directory`` or one of its entries gets a mode or an owner.

    The watch ends when the directory is removed. Adding it twice does no harm.
    """
    _checked(_libc.inotify_add_watch(inotify, bytes(directory), _IN_ATTRIB))


def _checked(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result
