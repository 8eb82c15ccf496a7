"""Tell which directory is at a path, and whether it has files, without writing to it. The functions block."""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from gary.core.io.directory_requests import QUIET_S, Contents, Directory
from gary.system.syscalls import birth_time_ns
from gary.uploads.network_storage import mount_around

SEARCH_S_MAX: Final = 10.0
"""How long to search a large directory for a file that is still being written."""
IMAGE_COPY_S: Final = 10.0
"""How long after the creation of a volume the engine may still be copying the image's files into it."""
IMAGE_FILES_MAX: Final = 5000
"""A volume with more files counts as written, because it takes too long to check them every few seconds."""
_IN_MEMORY: Final = (b"tmpfs", b"ramfs")
_NOT_DATA: Final = ("lost+found", ".gary-")
"""The beginnings of the names that fsck and Gary's copies use in a mount point."""


def read_directory(path: str, awaited: str | None = None) -> Directory | None:
    """Return what is at ``path``, or None if it is in memory, where no data is expected to last.

    ``awaited``: the identity of the directory that has been missing there, if any.
    """
    path = os.path.realpath(path)
    disk, file_system = mount_around(path)
    try:
        found = Path(path).stat()
        if not stat.S_ISDIR(found.st_mode):  # Editors and programs replace a file whenever they save it.
            seen = Directory(Contents.FILLED, path, disk, "file")
        else:
            # A new directory often gets the inode number of a deleted one, and device numbers change at a reboot.
            identity = f"{found.st_ino}:{birth_time_ns(path)}"
            seen = Directory(_contents(path, may_change=awaited not in (None, identity)), path, disk, identity)
    except (FileNotFoundError, NotADirectoryError):
        return Directory(Contents.MISSING, path, disk)
    except PermissionError:  # An agent without root, or root on NFS.
        return Directory(Contents.FILLED, path, disk)
    except OSError:
        return Directory(Contents.SILENT, path, disk)
    return None if file_system in _IN_MEMORY else seen


def is_from_image(path: str) -> bool:
    """Whether the volume at ``path`` has only files that the engine has copied from an image when it was new.

    Those are older than the volume, and their inodes have not changed since. In doubt, the answer is no.
    """
    try:
        born_ns = birth_time_ns(path)
        return all(
            count < IMAGE_FILES_MAX and found.st_mtime_ns < born_ns and found.st_ctime < born_ns / 1e9 + IMAGE_COPY_S
            for count, found in enumerate(_files(path))
        )
    except OSError:
        return False


def _contents(path: str, *, may_change: bool) -> Contents:
    contents, now_s, deadline = Contents.EMPTY, time.time(), time.monotonic() + SEARCH_S_MAX
    for found in _files(path):
        if not may_change or time.monotonic() > deadline:
            return Contents.FILLED
        if now_s - QUIET_S < found.st_ctime < time.time() + QUIET_S:
            return Contents.CHANGING
        contents = Contents.FILLED
    return contents


def _files(root: str) -> Iterator[os.stat_result]:
    """Yield all but the directories under ``root``. Docker creates empty ones as the sources and targets of mounts."""
    pending = [root]
    while pending:
        try:
            with os.scandir(pending.pop()) as entries:
                for entry in (each for each in entries if not each.name.startswith(_NOT_DATA)):
                    if entry.is_dir(follow_symlinks=False):
                        pending.append(entry.path)
                    else:
                        yield entry.stat(follow_symlinks=False)
        except (FileNotFoundError, NotADirectoryError):
            yield Path(root).stat()  # A program has just removed an entry, so the directory is in use.
