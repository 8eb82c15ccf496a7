"""Extract a container's tar archive on the user's machine, without writing outside the target.

Every path is opened one component at a time from the target's descriptor, and no symbolic link is followed. So neither
links in the archive nor links that are already in the target lead anywhere else.
"""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
import stat
import tarfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import IO, Final

from gary.system.filesystem import closing_descriptor
from gary.transfer.errors import TransferFailed

BUFFER_BYTES: Final = 2**16
_DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY

Parts = tuple[str, ...]


def extract(
    stream: IO[bytes], source: str, directory: Path, name: str, *, keeps_owners: bool, warn: Callable[[str], None]
) -> None:
    """Extract the archive of the file or directory ``source`` as ``name`` in ``directory``. Raises ``TransferFailed``.

    An empty ``source`` is the root directory. With an empty ``name``, the contents go into ``directory`` itself.
    """
    try:
        with closing_descriptor(os.open(directory, _DIRECTORY)) as root:
            extraction = _Extraction(root, source, name, keeps_owners=keeps_owners)
            with tarfile.open(fileobj=stream, mode="r|", bufsize=BUFFER_BYTES) as archive:
                while (entry := archive.next()) is not None:
                    archive.members.clear()  # type: ignore[attr-defined]  # The list would grow with each entry.
                    if not extraction.add(entry, archive):
                        warn(f"skipped {entry.name!r}: it is a device or another special file")
            extraction.finish()
    except OSError as error:
        place = f" ({error.filename})" if error.filename and error.filename != str(directory) else ""
        raise TransferFailed(f"cannot write to {directory}: {error.strerror}{place}") from error
    except (tarfile.TarError, ValueError, OverflowError) as error:
        raise TransferFailed(f"invalid archive from the container: {error}") from error


class _Extraction:
    def __init__(self, root: int, source: str, name: str, *, keeps_owners: bool) -> None:
        self._root = root
        self._source: Parts = (source,) if source else ()
        self._name: Parts = (name,) if name else ()
        self._keeps_owners = keeps_owners
        self._written: set[Parts] = set()
        self._directories: dict[Parts, tarfile.TarInfo] = {}

    def add(self, entry: tarfile.TarInfo, archive: tarfile.TarFile) -> bool:
        """Extract one entry. Return False if its type is not supported."""
        parts = self._parts(entry.name)
        if not parts:
            if not entry.isdir():
                raise ValueError(f"{entry.name!r} is not a directory")
            return True
        with self._open(parts[:-1]) as parent:
            if entry.isdir():
                with contextlib.suppress(FileExistsError):  # Opening it shows whether it is a directory.
                    os.mkdir(parts[-1], 0o700, dir_fd=parent)
                os.close(_open_directory(parts[-1], parent))
                self._directories[parts] = entry
                return True
            if not (entry.isreg() or entry.issym() or entry.islnk() or entry.isfifo()):
                return False
            # A new file replaces the old one: that may have hard links elsewhere, and must survive a broken stream.
            temporary = f".gary-{os.urandom(8).hex()}"
            try:
                self._create(entry, archive, temporary, parent)
                os.rename(temporary, parts[-1], src_dir_fd=parent, dst_dir_fd=parent)
            except IsADirectoryError:
                raise OSError(errno.EISDIR, "a file cannot replace a directory", "/".join(parts)) from None
            finally:
                with contextlib.suppress(FileNotFoundError):  # It was renamed.
                    os.unlink(temporary, dir_fd=parent)
        self._written.add(parts)
        return True

    def finish(self) -> None:
        """Set the directories' modes and times, innermost first. Until now they had to stay writable."""
        for parts in sorted(self._directories, reverse=True):
            with self._open(parts) as directory:
                self._set_attributes(directory, self._directories[parts])

    def _create(self, entry: tarfile.TarInfo, archive: tarfile.TarFile, name: str, parent: int) -> None:
        if entry.islnk():
            if (original := self._parts(entry.linkname)) not in self._written:
                raise ValueError(f"{entry.name!r} is a hard link to {entry.linkname!r}, which is not in the archive")
            with self._open(original[:-1]) as place:
                os.link(original[-1], name, src_dir_fd=place, dst_dir_fd=parent, follow_symlinks=False)
        elif entry.issym():
            os.symlink(entry.linkname, name, dir_fd=parent)
            if self._keeps_owners:
                os.chown(name, entry.uid, entry.gid, dir_fd=parent, follow_symlinks=False)
        elif entry.isfifo():
            os.mkfifo(name, 0o600, dir_fd=parent)
            with closing_descriptor(os.open(name, os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW, dir_fd=parent)) as fifo:
                self._set_attributes(fifo, entry)
        else:
            data = archive.extractfile(entry)
            assert data is not None
            with os.fdopen(os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=parent), "wb") as file:
                shutil.copyfileobj(data, file, BUFFER_BYTES)
                file.flush()
                self._set_attributes(file.fileno(), entry)

    def _set_attributes(self, descriptor: int, entry: tarfile.TarInfo) -> None:
        mode = stat.S_IMODE(entry.mode)
        if self._keeps_owners:
            os.fchown(descriptor, entry.uid, entry.gid)
        elif not entry.isdir():
            mode &= ~(stat.S_ISUID | stat.S_ISGID)  # The container's program would run as whoever copied it.
        os.fchmod(descriptor, mode)
        os.utime(descriptor, (entry.mtime, entry.mtime))

    def _parts(self, name: str) -> Parts:
        """Return the place of the entry ``name`` below the target. Only the root's archive may have absolute names."""
        parts = tuple(part for part in name.split("/") if part not in ("", "."))
        if ".." in parts or parts[: len(self._source)] != self._source or (self._source and name.startswith("/")):
            raise ValueError(f"{name!r} is outside the copied path")
        return (*self._name, *parts[len(self._source) :])

    @contextlib.contextmanager
    def _open(self, parts: Parts) -> Iterator[int]:
        descriptor = os.dup(self._root)
        try:
            for part in parts:
                descriptor, outer = _open_directory(part, descriptor), descriptor
                os.close(outer)
            yield descriptor
        finally:
            os.close(descriptor)


def _open_directory(name: str, parent: int) -> int:
    try:
        return os.open(name, _DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
    except OSError as error:
        if error.errno in (errno.ELOOP, errno.ENOTDIR):
            raise OSError(errno.ENOTDIR, "a directory cannot replace a file or a symbolic link", name) from None
        raise
