"""Replace the contents of a directory that is a mount point, such as the root of a data disk. All calls block.

A mount point cannot be renamed, so its entries are moved one by one, through a directory inside it:

    .gary-leaving/            collects the entries that are being set aside
    .gary-before-DATE-ID/     its final name
    .gary-arriving/           a complete copy, whose entries are being moved up

``resume`` finishes what a crash has interrupted. Functions raise ``DataError`` or ``OSError``.
"""

from __future__ import annotations

import os
import stat
import time
from pathlib import Path
from typing import Final

from gary.volumes import local_users, paths

_ASIDE: Final = ".gary-before-"
_LEAVING: Final = ".gary-leaving"
_ARRIVING: Final = ".gary-arriving"
OWN: Final = (_ASIDE, _LEAVING, _ARRIVING, ".gary-copy-")
"""The name prefixes of the directories that Gary keeps in a mount point."""
_FSCK: Final = "lost+found"


def is_root(path: Path) -> bool:
    return path in paths.mount_points() and path.is_dir()


def is_vacant(path: Path) -> bool:
    """Like ``paths.is_vacant``, but Gary's own directories in a mount point do not count."""
    return not _entries(path) if is_root(path) else paths.is_vacant(path)


def move_out(root: Path, to: Path) -> None:
    """Move the contents of ``root`` to the new directory ``to``, which is somewhere inside it."""
    paths.make_directory(leaving := root / _LEAVING, 0o700)
    _move(_entries(root), root, leaving)
    local_users.set_aside(leaving, to)


def begin_arrival(root: Path, data: Path) -> None:
    """Commit to making the directory ``data`` the contents of the vacant ``root``. ``resume`` does the rest."""
    paths.rename(data, root / _ARRIVING)


def resume(path: Path) -> None:
    """Finish moving entries out of or into ``path``, if it is a mount point."""
    if not is_root(path):
        return
    if paths.status(path / _LEAVING) is not None:
        move_out(path, new_aside(path))
    if paths.status(arriving := path / _ARRIVING) is not None:
        _move(_entries(arriving), arriving, path)
        if paths.is_vacant(arriving):
            paths.remove_vacant(arriving)
            paths.flush(path)
        else:  # The copy came from another mount point, with what was set aside there.
            local_users.set_aside(arriving, new_aside(path))


def new_aside(root: Path) -> Path:
    return root / f"{_ASIDE}{time.strftime('%Y%m%d')}-{os.urandom(3).hex()}"


def _entries(directory: Path) -> list[str]:
    with paths.directory(directory) as descriptor, os.scandir(descriptor) as entries:
        names = sorted(entry.name for entry in entries if not entry.name.startswith(OWN))
    return [name for name in names if name != _FSCK or not paths.is_vacant(directory / name)]


def _move(names: list[str], old: Path, new: Path) -> None:
    """Move entries durably, and give ``new`` the owner, mode and extended attributes of ``old``."""
    with paths.directory(old) as source, paths.directory(new) as target:
        found = os.fstat(source)
        os.fchown(target, found.st_uid, found.st_gid)
        for attribute in os.listxattr(source):
            os.setxattr(target, attribute, os.getxattr(source, attribute))
        os.fchmod(target, stat.S_IMODE(found.st_mode))
        for name in names:
            os.rename(name, name, src_dir_fd=source, dst_dir_fd=target)
        os.fsync(target)
        os.fsync(source)
