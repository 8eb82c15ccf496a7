"""Resolve and open host paths while containers may be replacing their parts with symbolic links. All calls block.

A path is resolved once and then checked. After that it is opened part by part without following any link, so a link
that appears later causes an error. A network share that hangs causes one too; see ``gary.system.shares``.
"""

from __future__ import annotations

import errno
import os
import re
import stat
from collections.abc import AsyncIterator, Collection, Iterator
from contextlib import AbstractContextManager, ExitStack, asynccontextmanager, contextmanager
from pathlib import Path

from gary.system import shares
from gary.volumes.errors import DataError

_LINKS_MAX = 40


def resolve(path: str, writable: Collection[Path]) -> Path:
    """Return ``path`` without symbolic links. It need not exist.

    Raises ``DataError`` for a link inside one of the ``writable`` directories, because a container may have made it.
    """
    resolved, pending, links = Path("/"), list(Path(os.path.normpath(path)).parts[1:]), 0
    while pending:
        name = pending.pop(0)
        step = resolved.parent if name == ".." else resolved / name
        shares.enter(str(step))
        if not step.is_symlink():
            resolved = step
            continue
        if any(resolved.is_relative_to(directory) for directory in writable):
            raise DataError(f"{step} is a symbolic link in a directory that a container can write to")
        if (links := links + 1) > _LINKS_MAX:
            raise DataError(f"{path} has too many levels of symbolic links")
        target = step.readlink()
        resolved = Path("/") if target.is_absolute() else resolved
        pending[:0] = target.parts[target.is_absolute() :]
    return resolved


@contextmanager
def opened(path: Path, flags: int = os.O_PATH) -> Iterator[int]:
    """Open a resolved path and yield its descriptor. Raises ``DataError`` at a symbolic link, or ``OSError``."""
    shares.reach(path)
    descriptor = os.open("/", os.O_PATH)
    try:
        for name in path.parts[1:]:
            parent, descriptor = descriptor, os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=descriptor)
            os.close(parent)
            if stat.S_ISLNK(os.fstat(descriptor).st_mode):
                raise DataError(f"a part of {path} was replaced with a symbolic link")
        if flags != os.O_PATH:
            parent, descriptor = descriptor, os.open(f"/proc/self/fd/{descriptor}", flags)
            os.close(parent)
    except BaseException as error:
        os.close(descriptor)
        if isinstance(error, OSError):
            error.filename = str(path)
        raise
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def directory(path: Path) -> AbstractContextManager[int]:
    """Like ``opened``, for a directory that is to be listed or flushed."""
    return opened(path, os.O_RDONLY | os.O_DIRECTORY)


@asynccontextmanager
async def in_thread(opening: AbstractContextManager[int]) -> AsyncIterator[int]:
    """Enter ``opened`` or ``directory`` without blocking the event loop."""
    import asyncio  # The transfer worker has no event loop, and saves the memory.

    with ExitStack() as stack:
        yield await asyncio.to_thread(stack.enter_context, opening)


def status(path: Path) -> os.stat_result | None:
    """Return the status of a resolved path, or None if it does not exist."""
    try:
        with opened(path) as descriptor:
            return os.fstat(descriptor)
    except FileNotFoundError:
        return None


def is_vacant(path: Path) -> bool:
    """Whether ``path`` is missing, or is a directory with nothing but an empty ``lost+found``."""
    if (found := status(path)) is None:
        return True
    if not stat.S_ISDIR(found.st_mode):
        return False
    with directory(path) as descriptor, os.scandir(descriptor) as entries:
        return all(
            entry.name == "lost+found" and entry.is_dir(follow_symlinks=False) and is_vacant(path / entry.name)
            for entry in entries
        )


def make_directory(path: Path, mode: int) -> None:
    """Create a directory durably, unless it exists."""
    with directory(path.parent) as parent:
        try:
            os.mkdir(path.name, 0o700, dir_fd=parent)
        except FileExistsError:
            return
        with directory(path) as made:
            os.fchmod(made, mode)
        os.fsync(parent)


def make_parents(path: Path, closed_depth: int = 0) -> None:
    """Create the missing parents of ``path``. The one ``closed_depth`` levels up gets mode 0700, the others 0755."""
    for depth, parent in reversed(list(enumerate(path.parents, 1))):
        if status(parent) is None:
            make_directory(parent, 0o700 if depth == closed_depth else 0o755)


def remove_vacant(path: Path) -> None:
    """Remove a directory that ``is_vacant``. Raises ``OSError`` if it has data."""
    for empty in (path / "lost+found", path):
        if status(empty) is not None:
            with directory(empty.parent) as parent:
                os.rmdir(empty.name, dir_fd=parent)


def rename(old: Path, new: Path) -> None:
    """Rename durably. It replaces a file or an empty directory."""
    with directory(old.parent) as source, directory(new.parent) as target:
        os.rename(old.name, new.name, src_dir_fd=source, dst_dir_fd=target)
        os.fsync(target)
        os.fsync(source)


def write_durably(path: Path, text: str) -> None:
    make_directory(path.parent, 0o700)
    temporary = path.with_suffix(".new")
    try:
        with temporary.open("w") as file:
            file.write(text)
            file.flush()
            os.fsync(file.fileno())
        rename(temporary, path)
    finally:
        temporary.unlink(missing_ok=True)


def flush(path: Path) -> None:
    """Flush the entries of a directory."""
    with directory(path) as descriptor:
        os.fsync(descriptor)


def mount_points() -> set[Path]:
    """Return all mount points, including those of bind mounts, which ``os.path.ismount`` misses."""
    return set(_mounts())


def mount_of(path: Path) -> tuple[Path, list[str]]:
    """Return the mount point of the resolved ``path``, and the options of its file system."""
    mounts = _mounts()
    point = next((each for each in (path, *path.parents) if each in mounts), Path("/"))
    return point, os.fsdecode(mounts.get(point, b"")).split(",")


def _mounts() -> dict[Path, bytes]:
    rows = (line.split() for line in Path("/proc/self/mountinfo").read_bytes().splitlines())
    return {
        Path(os.fsdecode(re.sub(rb"\\(\d{3})", lambda code: bytes([int(code[1], 8)]), row[4]))): row[-1] for row in rows
    }


def describe(error: Exception) -> str:
    """Return a message for users about a failed operation on data."""
    if not isinstance(error, OSError):
        return str(error)
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return "the disk is full"
    return f"{error.filename}: {error.strerror}" if error.filename else str(error.strerror or error)
