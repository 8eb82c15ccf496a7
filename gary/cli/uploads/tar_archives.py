"""Pack a file or directory into a reproducible tar archive.

The archive depends only on names, contents, modes, owners and symlinks, and not on timestamps.
"""

from __future__ import annotations

import io
import os
import posixpath
import stat
import tarfile
from collections.abc import Container, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath
from typing import Final

_CHUNK_BYTES: Final = 1 << 20
_TYPES: Final = {stat.S_IFREG: tarfile.REGTYPE, stat.S_IFDIR: tarfile.DIRTYPE, stat.S_IFLNK: tarfile.SYMTYPE}


class CannotUpload(Exception):
    """A bind mount's source cannot be uploaded. The message is meant to follow the path, as in "is too large"."""

    def __init__(self, reason: str, *, is_too_large: bool = False) -> None:
        super().__init__(reason)
        self.is_too_large = is_too_large


@dataclass(slots=True)
class Tree:
    """The listing of a file or directory that will be packed into a tar archive.

    ``entries`` is keyed by relative path, with ``.`` for ``root``. ``left_out`` lists skipped sockets, FIFOs and
    devices.
    """

    root: Path
    entries: dict[str, tarfile.TarInfo] = field(default_factory=dict)
    left_out: list[str] = field(default_factory=list)
    size_bytes: int = 0

    @property
    def is_directory(self) -> bool:
        return self.entries["."].isdir()

    @property
    def escaping_links(self) -> list[str]:
        """Return the names of the symlinks that point outside the directory."""
        links = (entry for entry in self.entries.values() if entry.issym())
        ends = {entry.name: posixpath.join(posixpath.dirname(entry.name), entry.linkname) for entry in links}
        return sorted(name for name, end in ends.items() if posixpath.normpath(end).partition("/")[0] in ("", ".."))


def survey(root: Path, size_bytes_max: int, without: Container[str] = (), without_names: Container[str] = ()) -> Tree:
    """List the files under ``root`` without reading them, except the absolute paths ``without`` and ``without_names``.

    Symlinks are not followed, except ``root`` itself. Raises ``CannotUpload`` if the total exceeds ``size_bytes_max``
    or a directory is unreadable.
    """
    tree, pending = Tree(root), [(str(root), ".")]
    while pending:
        path, name = pending.pop()
        try:
            entry = _entry(path, name)
            if entry is not None and entry.isdir():
                prefix = "" if name == "." else f"{name}/"
                with os.scandir(path) as listing:
                    children = (each for each in listing if each.path not in without and each.name not in without_names)
                    pending += ((child.path, prefix + child.name) for child in children)
        except OSError as error:
            raise _unreadable(name, error) from error
        if entry is None:
            tree.left_out.append(name)
            continue
        tree.entries[name] = entry
        tree.size_bytes += entry.size
        if tree.size_bytes + len(tree.entries) * tarfile.BLOCKSIZE > size_bytes_max:
            raise CannotUpload("is too large", is_too_large=True)
    return tree


def empty_tree() -> Tree:
    root = tarfile.TarInfo(".")
    root.type, root.mode = tarfile.DIRTYPE, 0o755
    return Tree(Path(), {".": root})


def packed(tree: Tree, mount_points: Mapping[str, bool]) -> Iterator[bytes]:
    """Yield the tar archive of ``tree`` in chunks. Raises ``CannotUpload``.

    ``mount_points`` maps the paths of nested mounts to whether each is a directory. Missing ones are added to the
    archive, because Docker cannot create them inside a read-only mount.
    """
    entries = dict(tree.entries)
    for point, is_directory in sorted(mount_points.items()):
        for name in map(str, (*reversed(PurePosixPath(point).parents), point)):
            if name not in entries:
                entries[name] = tarfile.TarInfo(name)
                if is_directory or name != point:
                    entries[name].type, entries[name].mode = tarfile.DIRTYPE, 0o755
            if not entries[name].isdir():
                break
    for name in sorted(entries, key=lambda path: [] if path == "." else path.split("/")):
        yield entries[name].tobuf(tarfile.PAX_FORMAT, "utf-8")
        if size_bytes := entries[name].size:
            yield from _contents(tree.root, name, size_bytes)
            yield bytes(-size_bytes % tarfile.BLOCKSIZE)
    yield bytes(2 * tarfile.BLOCKSIZE)


def _entry(path: str, name: str) -> tarfile.TarInfo | None:
    found, entry = (os.stat if name == "." else os.lstat)(path), tarfile.TarInfo(name)
    if stat.S_IFMT(found.st_mode) not in _TYPES:
        return None
    entry.type = _TYPES[stat.S_IFMT(found.st_mode)]
    entry.mode, entry.uid, entry.gid = stat.S_IMODE(found.st_mode), found.st_uid, found.st_gid
    entry.size = found.st_size if entry.isreg() else 0
    entry.linkname = str(Path(path).readlink()) if entry.issym() else ""
    return entry


def _contents(root: Path, name: str, left_bytes: int) -> Iterator[bytes]:
    # If the file has become a symlink or a FIFO since it was listed, do not follow it or block on it.
    flags = os.O_RDONLY | os.O_NONBLOCK | (0 if name == "." else os.O_NOFOLLOW)
    try:
        with io.FileIO(os.open(root if name == "." else f"{root}/{name}", flags)) as file:
            while chunk := file.read(min(left_bytes, _CHUNK_BYTES)):
                left_bytes -= len(chunk)
                yield chunk
            if left_bytes or file.read(1):
                raise CannotUpload(_about(name, "changed while it was being read"))
    except OSError as error:
        raise _unreadable(name, error) from error


def _unreadable(name: str, error: OSError) -> CannotUpload:
    return CannotUpload(_about(name, f"cannot be read: {error.strerror}"))


def _about(name: str, problem: str) -> str:
    return problem if name == "." else f"contains {name!r}, which {problem}"
