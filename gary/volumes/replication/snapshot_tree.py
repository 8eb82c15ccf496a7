"""Read a mount's files in a snapshot, for ``gary cp``. Functions block, and raise ``DataError`` or ``OSError``.

A snapshot cannot change, so a path that has no symbolic link when it is checked has none when it is opened.
"""

from __future__ import annotations

import os
import posixpath
import stat
import tarfile
from collections.abc import Callable, Generator, Mapping
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Final

from gary.volumes.base import DataKind, DataMount
from gary.volumes.errors import DataError
from gary.volumes.replication.live_data import LiveData
from gary.volumes.replication.store_directory import reading

_TYPES: Final = {
    stat.S_IFREG: tarfile.REGTYPE,
    stat.S_IFDIR: tarfile.DIRTYPE,
    stat.S_IFLNK: tarfile.SYMTYPE,
    stat.S_IFIFO: tarfile.FIFOTYPE,
    stat.S_IFCHR: tarfile.CHRTYPE,
    stat.S_IFBLK: tarfile.BLKTYPE,
}


@dataclass(frozen=True, slots=True)
class SnapshotTree:
    """The ``SavedTree`` of the directory or file ``root``, a resolved path in the subvolume ``snapshot``."""

    snapshot: Path
    root: Path
    owner_offset: int

    def entry(self, name: str) -> tarfile.TarInfo | None:
        path = self.root / name
        if os.path.realpath(path.parent) != str(path.parent) or not os.path.lexists(path):
            return None
        return _entry(path, name, path.lstat())

    def walk(
        self, name: str, is_hidden: Callable[[str], bool]
    ) -> Generator[tuple[tarfile.TarInfo, IO[bytes] | None], None, None]:
        pending, linked = [name], dict[int, str]()
        with reading(self.snapshot):
            while pending:
                path = self.root / (name := pending.pop())
                if (entry := _entry(path, name, status := path.lstat())) is None:
                    continue
                if entry.isreg() and status.st_nlink > 1 and linked.setdefault(status.st_ino, name) != name:
                    entry.type, entry.linkname, entry.size = tarfile.LNKTYPE, linked[status.st_ino], 0
                with path.open("rb") if entry.isreg() else nullcontext() as file:
                    yield entry, file
                inside = (posixpath.join(name, each.name) for each in (path.iterdir() if entry.isdir() else ()))
                pending += sorted((each for each in inside if not is_hidden(each)), reverse=True)
        self.root.lstat()  # A snapshot that is deleted while it is read can look like one with fewer files.

    def interrupt(self) -> None:
        """Nothing waits but the disk."""


def trees_of(data: LiveData, slot: str, mounts: Mapping[str, tuple[DataMount, str]]) -> dict[str, SnapshotTree]:
    """Return the anonymous volumes of ``slot``, and those ``mounts`` that ``data`` has, by their targets."""
    anonymous = (each.mount for each in data.filled() if each.mount.kind is DataKind.ANONYMOUS)
    trees = {}
    for target, (mount, subpath) in ({m.name: (m, "") for m in anonymous if m.slot == slot} | dict(mounts)).items():
        if (entry := data.covering(mount)) is not None:
            whole = entry.path_of(mount)
            if not (root := Path(os.path.realpath(whole / subpath))).is_relative_to(whole):
                raise DataError(f"the subpath {subpath} leads out of {mount}")
            trees[target] = SnapshotTree(data.directory.parent, root, entry.origin.owner_offset)
    return trees


def _entry(path: Path, name: str, status: os.stat_result) -> tarfile.TarInfo | None:
    """Return None for a socket, which an archive cannot have."""
    if stat.S_IFMT(status.st_mode) not in _TYPES:
        return None
    entry = tarfile.TarInfo(name)
    entry.type, entry.mode = _TYPES[stat.S_IFMT(status.st_mode)], stat.S_IMODE(status.st_mode)
    entry.uid, entry.gid, entry.mtime = status.st_uid, status.st_gid, int(status.st_mtime)
    entry.devmajor, entry.devminor = os.major(status.st_rdev), os.minor(status.st_rdev)
    entry.size = status.st_size * entry.isreg()
    entry.linkname = os.readlink(path) if entry.issym() else ""  # noqa: PTH115  # ``Path`` would change the text.
    return entry
