"""Keep the *privileged files* of a copy from the host's users: devices, setuid and setgid files, and capabilities.

Containers must get these files unchanged, so Gary neither strips them nor mounts them with ``nosuid`` or ``nodev``. It
keeps them below a directory that only root can enter. Functions block, and raise ``DataError`` or ``OSError``.
"""

from __future__ import annotations

import errno
import os
import stat
from pathlib import Path
from typing import Final

from gary.volumes import paths
from gary.volumes.errors import DataError

_HARMLESS_MOUNT: Final = os.ST_NOSUID | os.ST_NODEV


def exposed_file(data: Path, place: Path) -> Path | None:
    """Return a privileged file in ``data`` that local users could use if ``data`` were at ``place``, or None."""
    parents = [parent for parent in place.parents if paths.status(parent) is not None]
    if any(map(_is_closed, parents)) or os.statvfs(data).f_flag & _HARMLESS_MOUNT == _HARMLESS_MOUNT:
        return None
    if not data.is_dir():
        return data if _is_privileged(data) else None
    pending = [data]
    while pending:
        directory = pending.pop()
        try:
            if not _is_closed(directory):
                with os.scandir(directory) as entries:
                    for entry in entries:
                        if entry.is_dir(follow_symlinks=False):
                            pending.append(Path(entry))
                        elif _is_privileged(entry):
                            return Path(entry)
        except OSError as error:
            if error.errno != errno.ENAMETOOLONG:
                raise
            return directory  # It is too deep to check, but a user can still get there step by step.
    return None


def make_closed_directory(path: Path) -> None:
    """Create a directory that only root can enter, unless it exists."""
    paths.make_directory(path, 0o700)
    if not _is_closed(path):
        raise DataError(f"the directory {path} is not private to root; remove it")


def close(directory: Path) -> None:
    """Let only its owner enter ``directory``, durably."""
    with paths.directory(directory) as descriptor:
        os.fchmod(descriptor, 0o700)
        os.fsync(descriptor)


def set_aside(data: Path, aside: Path) -> None:
    """Rename ``data`` to ``aside``. If that would expose a privileged file, ``aside`` is closed and has it inside."""
    if exposed_file(data, aside) is not None:
        make_closed_directory(aside)
        aside /= "data"
    paths.rename(data, aside)


def _is_closed(directory: Path) -> bool:
    """Whether only root can enter. With an ACL, the group's bits limit all of its entries."""
    found = directory.lstat()
    return stat.S_ISDIR(found.st_mode) and found.st_uid == 0 and not found.st_mode & (stat.S_IXGRP | stat.S_IXOTH)


def _is_privileged(file: os.PathLike[str]) -> bool:
    found = os.lstat(file)
    if not stat.S_ISREG(found.st_mode):
        return found.st_rdev != 0  # The device 0:0 is a whiteout of overlayfs, which cannot be opened.
    if found.st_mode & (stat.S_ISUID | stat.S_ISGID):
        return True
    try:
        return bool(os.getxattr(file, "security.capability", follow_symlinks=False))
    except OSError as error:
        if error.errno not in (errno.ENODATA, errno.ENOTSUP):
            raise
        return False
