"""Making files and trees out of payloads, with their owners and modes.

Everything is made in a directory that only the agent can enter, and gets its name when it is whole. An entry is made
only in a directory that the same archive has made, and never over another. So no link is followed.
"""

from __future__ import annotations

import io
import os
import shutil
import stat
import tarfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import IO, cast

from gary.mounts.errors import MountError
from gary.syscalls import syncfs

PIECE_BYTES = 2**16
DIRECTORIES_BYTES_MAX = 2**25
"""Of memory, for the directories of one archive. Each takes its name and ``_DIRECTORY_BYTES``."""
_DIRECTORY_BYTES = 200
FLUSHED_SINGLY_MAX = 64
"""A tree with more entries is made durable by one flush of its file system. That also waits for what others have
written there, so it is slower for a few files and much faster for many."""
_ROOT = "."

Archive = io.FileIO | io.BytesIO


@dataclass(frozen=True, slots=True)
class Permissions:
    uid: int
    gid: int
    mode: int


class _InPieces(io.BufferedReader):
    """``tarfile`` reads a header at once, however large that says it is."""

    def read(self, size: int | None = -1) -> bytes:
        if size is None or not 0 <= size <= PIECE_BYTES:
            raise tarfile.ReadError("a header is too large")
        return super().read(size)


@contextmanager
def atomic_create(path: Path, *, replaces: bool = False) -> Iterator[Path]:
    """Gives a place at which to make a file or a tree. That becomes ``path`` at once, or not at all."""
    staging = path.with_name(f".{path.name[:50]}.gary-part")
    remove(staging)
    staging.mkdir(0o700)
    descriptor = os.open(staging, os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        # By its descriptor: a container may be able to rename things beside ``path``.
        if os.fstat(descriptor).st_uid != os.geteuid():
            raise MountError(f"{staging} does not belong to the agent's user; make {path} by hand")
        made = Path(f"/proc/self/fd/{descriptor}/made")
        yield made
        if replaces or made.is_dir():
            made.rename(path)  # It fails if a directory with anything in it has come meanwhile.
        else:
            os.link(made, path)
        flush(path.parent)
    finally:
        os.close(descriptor)
        remove(staging)


def remove(path: Path) -> None:
    """Whatever is there, if anything. No link is followed."""
    if path.is_symlink() or not path.is_dir():
        path.unlink(missing_ok=True)
        return
    if os.geteuid() != 0:
        path.chmod(0o700)
        for parent, names, _ in os.walk(path):
            for inner in (Path(parent, name) for name in names):
                if not inner.is_symlink():
                    inner.chmod(0o700)
    shutil.rmtree(path)


def write(source: IO[bytes], path: Path, rights: Permissions) -> None:
    """Make the file ``path``, durably."""
    _write(source, str(path), rights, is_written=False, flushes=True)


def _write(source: IO[bytes], path: str, rights: Permissions, *, is_written: bool, flushes: bool) -> None:
    with io.FileIO(path, "x") as raw, io.BufferedWriter(raw) as file:
        shutil.copyfileobj(source, file, PIECE_BYTES)
        file.flush()
        grant(path, rights, is_written=is_written)
        if flushes:
            os.fsync(file.fileno())


def grant(path: Path | str, rights: Permissions, *, is_written: bool) -> bool:
    """Give ``path`` these rights, and return whether that changed it. ``is_written``: a container will write to it.

    An agent that may not set an owner does without, where nobody in a container loses anything by that.
    """
    mode, own, is_given = rights.mode, os.lstat(path), False
    is_link = stat.S_ISLNK(own.st_mode)
    try:
        if (own.st_uid, own.st_gid) != (rights.uid, rights.gid):
            os.lchown(path, rights.uid, rights.gid)
            is_given = True
    except OSError as error:
        not_for_all = ~mode & (0o7 if is_written else 0o5)
        owner_loses = rights.uid not in (0, own.st_uid) and mode >> 6 & not_for_all
        group_loses = rights.gid not in (0, own.st_gid) and mode >> 3 & not_for_all
        if (owner_loses or group_loses) and not is_link:
            raise MountError(
                f"the agent may not give a file to {rights.uid}:{rights.gid} ({error.strerror}); run it as root"
            ) from error
        mode &= ~(stat.S_ISUID | stat.S_ISGID)
    # A new owner clears the set-user-ID bit.
    if is_link or (stat.S_IMODE(own.st_mode) == mode and not is_given):
        return is_given
    os.chmod(path, mode)  # noqa: PTH101 - a Path for each entry would take longer than the call
    return True


def unpack(
    source: Archive, path: Path, *, is_written: bool, progress: Callable[[int], None] = lambda offset: None
) -> None:
    """Make ``path`` what the archive holds, durably; see ``Mount.payload``. It closes ``source``.

    ``progress`` is told how many bytes of the archive are done.
    """
    directories: dict[str, Permissions] = {}
    count = 0
    with _reading(source) as archive, _opened(path.parent) as parent:
        for count, entry in enumerate(_entries(archive), 1):
            progress(entry.offset)
            target = _target(path, entry)
            if entry.isdir():
                os.mkdir(target, 0o700)  # noqa: PTH102 - see grant
                directories[target] = _rights(entry)  # It gets them last, since they may forbid writing.
            elif entry.issym():
                Path(target).symlink_to(entry.linkname)
                grant(target, _rights(entry), is_written=is_written)
            else:
                # Its buffer would read more at once than ``_InPieces`` allows: 128 KiB since Python 3.14.
                buffered = cast("io.BufferedReader", archive.extractfile(entry))
                content = cast("IO[bytes]", buffered.raw)
                _write(content, target, _rights(entry), is_written=is_written, flushes=count <= FLUSHED_SINGLY_MAX)
        if not count:
            raise tarfile.ReadError("it is empty")
        for target, rights in reversed(directories.items()):
            with _opened(target) as directory:
                grant(target, rights, is_written=is_written)
                if count <= FLUSHED_SINGLY_MAX:
                    os.fsync(directory)
        if count > FLUSHED_SINGLY_MAX:
            syncfs(parent)


def restore_rights(source: Archive, path: Path) -> bool:
    """Give what ``unpack`` has made at ``path`` its modes and owners again, in place. Returns whether any differed.

    What has been removed or replaced by another kind of entry is passed over, with all below it. It closes ``source``.
    """
    has_changed, foreign = False, set[str]()
    with _reading(source) as archive:
        for entry in _entries(archive):
            target = _target(path, entry)
            if target.rpartition("/")[0] not in foreign and _is_like(target, entry):
                has_changed |= grant(target, _rights(entry), is_written=False)
            elif entry.isdir():
                foreign.add(target)
    return has_changed


def _is_like(path: str, entry: tarfile.TarInfo) -> bool:
    try:
        kind = stat.S_IFMT(os.lstat(path).st_mode)
    except FileNotFoundError:
        return False
    return kind == (stat.S_IFDIR if entry.isdir() else stat.S_IFLNK if entry.issym() else stat.S_IFREG)


def _target(root: Path, entry: tarfile.TarInfo) -> str:
    return str(root) if entry.name == _ROOT else f"{root}/{entry.name}"


def _rights(entry: tarfile.TarInfo) -> Permissions:
    # Only root may move a directory that is not writable.
    is_moved = entry.name == _ROOT and entry.isdir() and os.geteuid() != 0
    return Permissions(entry.uid, entry.gid, stat.S_IMODE(entry.mode) | (stat.S_IWUSR if is_moved else 0))


@contextmanager
def _reading(source: Archive) -> Iterator[tarfile.TarFile]:
    try:
        with _InPieces(source) as pieces, tarfile.open(fileobj=pieces, mode="r:") as archive:
            yield archive
    except (tarfile.TarError, ValueError, OverflowError, RecursionError) as error:
        raise MountError(f"its archive is not valid: {error}; deploy it again") from error


def _entries(archive: tarfile.TarFile) -> Iterator[tarfile.TarInfo]:
    """Its files, directories and symbolic links. Each lies in a directory that came before it."""
    directories: set[str] = set()
    remembered_bytes = 0
    while (entry := archive.next()) is not None:
        archive.members.clear()  # type: ignore[attr-defined]  # It would remember every entry.
        parent, _, last = entry.name.rpartition("/")
        is_inside = (parent or _ROOT) in directories and last not in ("", ".", "..") and entry.name[0] != "/"
        if not is_inside and (entry.name != _ROOT or entry.issym()):
            raise tarfile.ReadError(f"{entry.name[:80]!r} is in none of its directories")
        if archive.pax_headers or entry.issparse() or entry.size < 0:
            raise tarfile.ReadError("it has headers that Gary does not write")
        if entry.isdir():
            remembered_bytes += len(entry.name) + _DIRECTORY_BYTES
            if remembered_bytes > DIRECTORIES_BYTES_MAX:
                raise MountError("it has too many directories; put them into the image")
            directories.add(entry.name)
        elif not entry.issym() and not entry.isfile():
            raise tarfile.ReadError(f"{entry.name[:80]!r} is no file, directory or symbolic link")
        yield entry


def flush(directory: Path) -> None:
    """Make its entries durable."""
    with _opened(directory) as descriptor:
        os.fsync(descriptor)


@contextmanager
def _opened(directory: Path | str) -> Iterator[int]:
    descriptor = os.open(directory, os.O_DIRECTORY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
