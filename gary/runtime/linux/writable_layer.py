"""Find the files that a container has written outside its mounts.

This reads the upper directory of the container's overlay file system. ``docker diff`` has the same files, but without
their times. It also walks the whole image, and may lock the container meanwhile, which would delay a freeze.
"""

from __future__ import annotations

import errno
import os
import posixpath
import re
import time
from collections.abc import Callable, Collection, Iterator
from itertools import islice
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")

ENTRIES_MAX = 20_000
"""One look reads at most this many entries, so it can miss changes in a larger layer."""
ENTRIES_PER_DIRECTORY_MAX = 1_000
DEPTH_MAX = 12
DIRECTORIES_MAX = 32
_TEMPORARY_DIRECTORY = re.compile(
    r"(.*[._-])?(te?mp|caches?|logs?)|run|locks?|__pycache__|node_modules|\.npm", re.IGNORECASE
)
_LIBRARIES = re.compile(r"__pycache__|node_modules|site-packages|\.npm")
_TEMPORARY_FILE = re.compile(
    r".*([._-]log([._-][0-9].*|\.gz|\.old)?|\.(te?mp|pid|lock|pyc|swp|out|err|cache)|_history)|sess_.*", re.IGNORECASE
)


def is_temporary(path: str) -> bool:
    """Whether the file or empty directory at ``path`` is a log, a cache or the like, or in a directory for those."""
    names = path.split("/")
    return any(map(_TEMPORARY_DIRECTORY.fullmatch, names)) or bool(_TEMPORARY_FILE.fullmatch(names[-1]))


def upper_directory(mountinfo: bytes) -> str | None:
    """Return the host's directory with the changes to a process's root, or None if that root is no overlay."""
    for row in map(bytes.split, mountinfo.splitlines()):
        if row[4:5] == [b"/"] and (found := re.search(rb"(?:^|,)upperdir=(/[^,]*)", row[-1])):
            return os.fsdecode(re.sub(rb"\\([0-3][0-7]{2})", lambda code: bytes([int(code[1], 8)]), found[1]))
    return None


def changed_directories(process: Path, since_s: float, ignored: Collection[str]) -> list[str] | None:
    """Return the container's directories with files that changed after the Unix time ``since_s``.

    ``process`` is its directory in ``/proc``. Temporary files, logs and the ``ignored`` paths do not count. Return None
    if it has no overlay. Raises ``OSError``.
    """
    if (upper := upper_directory((process / "mountinfo").read_bytes())) is None:
        return None
    entries = islice(_entries(upper, None, "/", ignored, _TEMPORARY_DIRECTORY, _changed_s), ENTRIES_MAX)
    # A file with a time in the future was written before the clock was set back.
    changed = {posixpath.dirname(path) for path, changed_s in entries if since_s < changed_s <= time.time()}
    return sorted(changed)[:DIRECTORIES_MAX]


def written_files(process: Path) -> list[str] | None:
    """Like ``changed_directories``, but return all files, of any age. A database may be among the temporary ones."""
    if (upper := upper_directory((process / "mountinfo").read_bytes())) is None:
        return None
    entries = _entries(upper, None, "/", (), _LIBRARIES, lambda entry: entry.is_file(follow_symlinks=False))
    return [path for path, is_file in islice(entries, ENTRIES_MAX) if is_file]


def _entries(
    name: str,
    parent: int | None,
    path: str,
    ignored: Collection[str],
    skipped: re.Pattern[str],
    read: Callable[[os.DirEntry[str]], T],
) -> Iterator[tuple[str, T]]:
    """Yield each entry's path with ``read(entry)``. No link is followed, and no ``skipped`` directory is entered."""
    descriptor = os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
    try:
        with os.scandir(descriptor) as listing:
            entries = list(islice(listing, ENTRIES_PER_DIRECTORY_MAX))
        for entry in entries:
            if (inner := posixpath.join(path, entry.name)) in ignored:
                continue
            try:
                yield inner, read(entry)
                is_skipped = inner.count("/") > DEPTH_MAX or skipped.fullmatch(entry.name)
                if entry.is_dir(follow_symlinks=False) and not is_skipped:
                    yield from _entries(entry.name, descriptor, inner, ignored, skipped, read)
            except OSError as error:  # The container may have removed or replaced the entry meanwhile.
                if error.errno not in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
                    raise
    finally:
        os.close(descriptor)


def _changed_s(entry: os.DirEntry[str]) -> float:
    """A program can set a file's mtime, but not its ctime. Temporary and empty files get 0."""
    if not entry.is_file(follow_symlinks=False) or _TEMPORARY_FILE.fullmatch(entry.name):
        return 0.0
    status = entry.stat(follow_symlinks=False)
    return status.st_ctime if status.st_size else 0.0
