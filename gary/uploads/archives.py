"""Safely extract uploaded files and tar archives, with their owners and modes.

Files are created in a staging directory that only the agent can enter, and renamed when complete. An entry is created
only in a directory from the same archive, and never overwrites another entry, so no symbolic link is followed.
"""

from __future__ import annotations

import io
import os
import shutil
import stat
import tarfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import IO, cast

from gary.system.filesystem import closing_descriptor, flush
from gary.system.syscalls import syncfs
from gary.uploads.errors import MountError

PIECE_BYTES = 2**16
DIRECTORIES_BYTES_MAX = 2**25
"""The memory limit for tracking one archive's directories. Each counts as its name plus ``_DIRECTORY_BYTES``."""
_DIRECTORY_BYTES = 200
FLUSHED_SINGLY_MAX = 64
"""Up to this many entries are synced one by one with ``fsync``; a larger archive is synced with one ``syncfs``.

``syncfs`` also waits for other programs' writes, so it is slower for a few files but much faster for many.
"""
_ROOT = "."

Archive = io.RawIOBase | io.BytesIO


@dataclass(frozen=True, slots=True)
class Permissions:
    uid: int
    gid: int
    mode: int


class _BoundedReader(io.BufferedReader):
    """A reader that rejects large reads. ``tarfile`` would read a header in one call, whatever size it claims."""

    def read(self, size: int | None = -1) -> bytes:
        if size is None or not 0 <= size <= PIECE_BYTES:
            raise tarfile.ReadError("a tar header is too large")
        return super().read(size)


@contextmanager
def atomic_create(path: Path, *, replaces: bool = False) -> Iterator[Path]:
    """Yield a temporary path for a new file or directory, and move it to ``path`` atomically if the block succeeds.

    An existing file at ``path`` is overwritten only with ``replaces``.
    """
    staging = remove_staging(path)
    staging.mkdir(0o700)
    descriptor = os.open(staging, os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        # Use the descriptor, not the name: a container may be able to rename entries in the parent of ``path``.
        if os.fstat(descriptor).st_uid != os.geteuid():
            raise MountError(
                f"the staging directory {staging} is not owned by the agent's user; create {path} manually"
            )
        staged = Path(f"/proc/self/fd/{descriptor}/made")
        yield staged
        if replaces or staged.is_dir():
            staged.rename(path)  # Fails if a non-empty directory has appeared at ``path`` meanwhile.
        else:
            os.link(staged, path)
        flush(path.parent)
    finally:
        os.close(descriptor)
        remove(staging)


def remove_staging(path: Path) -> Path:
    """Delete what a killed ``atomic_create`` has left beside ``path``. Return where that was."""
    if os.path.lexists(staging := path.with_name(f".{path.name[:50]}.gary-part")):
        remove(staging)
    return staging


def remove(path: Path) -> None:
    """Delete the file or directory tree at ``path``, if it exists, without following symbolic links."""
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


def write(
    source: IO[bytes] | Archive, path: Path | str, permissions: Permissions, *, is_written: bool, flushes: bool
) -> None:
    """Create the file ``path`` from ``source`` with the given owner and mode. With ``flushes``, sync it to disk."""
    with io.FileIO(path, "x") as raw, io.BufferedWriter(raw) as file:
        shutil.copyfileobj(source, file, PIECE_BYTES)
        file.flush()
        set_permissions(path, permissions, is_written=is_written)
        if flushes:
            os.fsync(file.fileno())


def set_permissions(path: Path | str | int, permissions: Permissions, *, is_written: bool) -> bool:
    """Set the owner and mode of a path or descriptor, and return whether either changed.

    If the agent may not change the owner, it continues only if the mode gives container users the same access anyway.
    Otherwise it raises ``MountError``. ``is_written`` means that a container also needs write access.
    """
    mode, current, owner_changed = permissions.mode, os.fstat(path) if isinstance(path, int) else os.lstat(path), False
    is_link = stat.S_ISLNK(current.st_mode)
    try:
        if (current.st_uid, current.st_gid) != (permissions.uid, permissions.gid):
            if isinstance(path, int):
                os.fchown(path, permissions.uid, permissions.gid)
            else:
                os.lchown(path, permissions.uid, permissions.gid)
            owner_changed = True
    except OSError as error:
        denied_to_others = ~mode & (0o7 if is_written else 0o5)
        owner_loses = permissions.uid not in (0, current.st_uid) and mode >> 6 & denied_to_others
        group_loses = permissions.gid not in (0, current.st_gid) and mode >> 3 & denied_to_others
        if (owner_loses or group_loses) and not is_link:
            raise MountError(
                f"cannot change a file's owner to {permissions.uid}:{permissions.gid} ({error.strerror}); "
                "run the agent as root"
            ) from error
        mode &= ~(stat.S_ISUID | stat.S_ISGID)
    # chown clears the set-user-ID bit, so the mode must be set again after it.
    if is_link or (stat.S_IMODE(current.st_mode) == mode and not owner_changed):
        return owner_changed
    os.chmod(path, mode)  # noqa: PTH101 - creating a Path for each entry is slower than the call
    return True


def unpack(
    source: Archive,
    path: Path,
    *,
    is_written: bool,
    progress: Callable[[int], None] = lambda offset: None,
    others: Sequence[Path] = (),
) -> None:
    """Extract the tar archive ``source`` (see ``Mount.payload``) to ``path``, sync it to disk, and close ``source``.

    ``progress`` is called with the number of archive bytes processed so far. ``others`` are trees that nobody writes,
    newest first. A file becomes a hard link if the first of them that has its name has the same file.
    """
    directories: dict[str, Permissions] = {}
    twins: dict[str, Sequence[Path]] = {"": others}  # Those with each directory, so that no symbolic link is followed.
    count = 0
    with open_archive(source) as archive, closing_descriptor(os.open(path.parent, os.O_DIRECTORY)) as parent:
        for count, entry in enumerate(entries(archive), 1):
            progress(entry.offset)
            target = _target(path, entry)
            candidates = twins.get("" if entry.name == _ROOT else entry.name.rpartition("/")[0] or _ROOT, ())
            having = (other for other in candidates if _has_same_type(_target(other, entry), entry))
            if entry.isdir():
                if found := list(having):
                    twins[entry.name] = found
                os.mkdir(target, 0o700)  # noqa: PTH102 - see set_permissions
                directories[target] = permissions_of(entry)  # Applied last, because the mode may forbid writing.
            elif entry.issym():
                Path(target).symlink_to(entry.linkname)
                set_permissions(target, permissions_of(entry), is_written=is_written)
            elif (other := next(having, None)) and _is_same_file(_target(other, entry), archive, entry):
                os.link(_target(other, entry), target, follow_symlinks=False)
            else:
                content, flushes = content_of(archive, entry), count <= FLUSHED_SINGLY_MAX
                write(content, target, permissions_of(entry), is_written=is_written, flushes=flushes)
        if not count:
            raise tarfile.ReadError("the archive is empty")
        for target, permissions in reversed(directories.items()):
            with closing_descriptor(os.open(target, os.O_DIRECTORY)) as directory:
                set_permissions(target, permissions, is_written=is_written)
                if count <= FLUSHED_SINGLY_MAX:
                    os.fsync(directory)
        if count > FLUSHED_SINGLY_MAX:
            syncfs(parent)


def _is_same_file(path: str, archive: tarfile.TarFile, entry: tarfile.TarInfo) -> bool:
    found = os.lstat(path)
    permissions = Permissions(found.st_uid, found.st_gid, stat.S_IMODE(found.st_mode))
    if (found.st_size, permissions) != (entry.size, permissions_of(entry)):
        return False
    content = content_of(archive, entry)
    try:
        with io.FileIO(path) as file:
            return all(piece == file.read(len(piece)) for piece in iter(lambda: content.read(PIECE_BYTES), b""))
    except OSError:  # The old file is unreadable, so a new one is needed.
        return False


def content_of(archive: tarfile.TarFile, entry: tarfile.TarInfo) -> IO[bytes]:
    # Bypass the buffer, which reads more than ``_BoundedReader`` allows (128 KiB since Python 3.14).
    return cast("IO[bytes]", cast("io.BufferedReader", archive.extractfile(entry)).raw)


def restore_permissions(source: Archive, path: Path) -> bool:
    """Reset the files under ``path`` to the owners and modes in the archive. Return whether any of them differed.

    Entries that were deleted or replaced by another file type are skipped, with everything below them. Closes
    ``source``.
    """
    has_changed, skipped = False, set[str]()
    with open_archive(source) as archive:
        for entry in entries(archive):
            target = _target(path, entry)
            if target.rpartition("/")[0] not in skipped and _has_same_type(target, entry):
                has_changed |= set_permissions(target, permissions_of(entry), is_written=False)
            elif entry.isdir():
                skipped.add(target)
    return has_changed


def _has_same_type(path: str, entry: tarfile.TarInfo) -> bool:
    try:
        kind = stat.S_IFMT(os.lstat(path).st_mode)
    except (FileNotFoundError, PermissionError):
        return False
    return kind == (stat.S_IFDIR if entry.isdir() else stat.S_IFLNK if entry.issym() else stat.S_IFREG)


def _target(root: Path, entry: tarfile.TarInfo) -> str:
    return str(root) if entry.name == _ROOT else f"{root}/{entry.name}"


def permissions_of(entry: tarfile.TarInfo) -> Permissions:
    # Only root may move a directory that is not writable.
    is_moved = entry.name == _ROOT and entry.isdir() and os.geteuid() != 0
    return Permissions(entry.uid, entry.gid, stat.S_IMODE(entry.mode) | (stat.S_IWUSR if is_moved else 0))


@contextmanager
def open_archive(source: Archive) -> Iterator[tarfile.TarFile]:
    try:
        with _BoundedReader(source) as pieces, tarfile.open(fileobj=pieces, mode="r:") as archive:
            yield archive
    except (tarfile.TarError, ValueError, OverflowError, RecursionError) as error:
        raise MountError(f"the uploaded archive is invalid: {error}; deploy again") from error


def entries(archive: tarfile.TarFile) -> Iterator[tarfile.TarInfo]:
    """Yield the archive's files, directories and symbolic links, checking that each follows its parent directory."""
    directories: set[str] = set()
    remembered_bytes = 0
    while (entry := archive.next()) is not None:
        archive.members.clear()  # type: ignore[attr-defined]  # Otherwise tarfile keeps every entry in memory.
        parent, _, last = entry.name.rpartition("/")
        is_inside = (parent or _ROOT) in directories and last not in ("", ".", "..") and entry.name[0] != "/"
        if not is_inside and (entry.name != _ROOT or entry.issym()):
            raise tarfile.ReadError(f"entry {entry.name[:80]!r} is outside the archive's directories")
        if archive.pax_headers or entry.issparse() or entry.size < 0:
            raise tarfile.ReadError("the archive has unsupported tar headers")
        if entry.isdir():
            remembered_bytes += len(entry.name) + _DIRECTORY_BYTES
            if remembered_bytes > DIRECTORIES_BYTES_MAX:
                raise MountError("the upload has too many directories; put them into the image instead")
            directories.add(entry.name)
        elif not entry.issym() and not entry.isfile():
            raise tarfile.ReadError(f"entry {entry.name[:80]!r} is not a file, directory or symbolic link")
        yield entry
