"""Hash files and directory trees to compare their contents, ignoring timestamps, modes and owners."""

from __future__ import annotations

import errno
import hashlib
import io
import math
import os
import stat
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from pathlib import Path
from typing import IO
from urllib.parse import quote

from gary.spec.host_data import EMPTY, FILE, TREE, UNKNOWN
from gary.system import shares

SIZE_BYTES_MAX = 1 << 30
FREE_ENTRIES = 20_000
"""Directory entries that do not count toward the size limit. Each additional one counts as a 512-byte tar header."""
LISTED_FILES_MAX = 10_000
"""The most files in a ``portable`` listing. The edits of a larger directory are not named."""
ROOT = "."
LINK = "-> "
EMPTY_FILE = hashlib.sha256().hexdigest()
BYTECODE_CACHE = "__pycache__"
"""Python writes this directory beside any module that it imports, and can do without it."""
_HEADER_BYTES = 512
_PIECE_BYTES = 2**16
_PLACEHOLDERS = frozenset({".gitkeep", ".gitignore", ".keep", "lost+found"})
_TEMPORARY = (".gary-part", ".gary-edit")

Listing = Mapping[str, str]
"""The digest of each file by its relative path, or ``LINK`` and the target of a link. A single file is ``ROOT``."""
Skips = Callable[[str], bool]
"""Whether to leave out the file or directory with this relative path."""


class TooLarge(OSError):
    """A path has more contents than the caller wants to read."""


def content_hash_of(
    path: Path, size_bytes_max: int = SIZE_BYTES_MAX, deadline: float = math.inf, skips: Skips = lambda name: False
) -> str:
    """Return the content hash of a file or directory (see ``Mount.imprint``), or an empty string if it is missing.

    Returns ``UNKNOWN`` if the path is unreadable or larger than ``size_bytes_max``, or if a directory cannot be hashed
    by ``deadline``, a ``time.monotonic`` value.
    """
    try:
        path.stat()
    except OSError as error:
        return "" if isinstance(error, FileNotFoundError | NotADirectoryError) else UNKNOWN
    try:
        return hash_of(file_digests(path, size_bytes_max, deadline, skips))
    except OSError:
        return UNKNOWN


def hash_of(digests: Iterable[tuple[str, str]]) -> str:
    """Return the content hash for the items of a ``Listing``, which are in the order of ``file_digests``."""
    hashed, is_empty = hashlib.sha256(), True
    for name, digest in digests:
        if name == ROOT:
            return FILE + digest
        hashed.update(os.fsencode(f"{name}\0{digest}\0"))
        is_empty = False
    return EMPTY if is_empty else TREE + hashed.hexdigest()


def file_digests(path: Path, size_bytes_max: int, deadline: float, skips: Skips) -> Iterator[tuple[str, str]]:
    """Yield the items of the ``Listing`` of ``path``, sorted as bytes. Raises ``TooLarge`` or another ``OSError``.

    The sizes are added up first, so no file of a large data directory is read.
    """
    for _ in _walk(path, size_bytes_max, deadline, skips):
        pass
    for name, mode in _walk(path, size_bytes_max, deadline, skips):
        if stat.S_ISLNK(mode):
            yield name, LINK + str((path / name).readlink())
        elif stat.S_ISREG(mode):
            # If the file has become a FIFO since it was listed, do not block on it.
            with io.FileIO(os.open(path if name == ROOT else f"{path}/{name}", os.O_NONBLOCK)) as file:
                yield name, digest_of(file)


def file_modes(path: Path, size_bytes_max: int, deadline: float, skips: Skips) -> dict[str, int]:
    """Return the permission bits of ``path``, and of the files and directories in it. Raises as ``file_digests``."""
    found = _walk(path, size_bytes_max, deadline, skips)
    return {name: stat.S_IMODE(mode) for name, mode in found if not stat.S_ISLNK(mode)}


def digest_of(file: IO[bytes], size_bytes_max: float = math.inf) -> str:
    """Return the digest of the next ``size_bytes_max`` bytes of ``file``, or of the rest."""
    hashed = hashlib.sha256()
    while piece := file.read(int(min(_PIECE_BYTES, size_bytes_max))):
        hashed.update(piece)
        size_bytes_max -= len(piece)
    return hashed.hexdigest()


def is_ignored(name: str) -> bool:
    """Whether a directory entry with this name is no part of a content hash."""
    return name in _PLACEHOLDERS or name == BYTECODE_CACHE or name.endswith(_TEMPORARY)


def portable(digests: Iterable[tuple[str, str]], modes: Mapping[str, int]) -> dict[str, str]:
    """Return a listing for other programs, as ``gary.spec.upload_modes`` describes it."""
    found = {name: hashlib.sha256(os.fsencode(digest)).hexdigest()[:12] for name, digest in digests}
    found |= {name: f"{found.get(name, '')} {mode:03o}" for name, mode in modes.items()}
    return {quote(os.fsencode(name)): value for name, value in found.items()}


def identity_of(path: Path) -> str:
    """Return a word that no other file or directory has, on any machine. It is empty if that cannot be determined."""
    try:
        found, boot = path.stat(), Path("/proc/sys/kernel/random/boot_id").read_text()
    except OSError:
        return ""
    return hashlib.sha256(f"{boot} {found.st_dev} {found.st_ino}".encode()).hexdigest()[:32]


def _walk(root: Path, left_bytes: int, deadline: float, skips: Skips) -> Iterator[tuple[str, int]]:
    """Yield the name and ``st_mode`` of each file, directory and link."""
    if stat.S_ISREG((found := root.stat()).st_mode):
        if found.st_size > left_bytes:
            raise TooLarge(errno.EFBIG, os.strerror(errno.EFBIG))
        yield ROOT, found.st_mode
        return
    left_entries = FREE_ENTRIES + left_bytes // _HEADER_BYTES
    real_root = os.path.realpath(root)
    pending = [""]  # A stack of paths relative to the root. Directory paths end with a slash.
    while pending:
        name = pending.pop()
        path = f"{root}/{name}"
        if time.monotonic() > deadline:
            raise TimeoutError(errno.ETIMEDOUT, "the files take too long to read")
        if path.endswith("/"):
            shares.enter(f"{real_root}/{name}"[:-1])
            inner = list(islice(_names(path, name, skips), left_entries + 1))
            left_entries -= len(inner)
            pending += sorted(inner, key=os.fsencode, reverse=True)
            yield name[:-1] or ROOT, os.lstat(path).st_mode
        elif stat.S_IFMT((found := os.lstat(path)).st_mode) in (stat.S_IFLNK, stat.S_IFREG):
            left_bytes -= found.st_size if stat.S_ISREG(found.st_mode) else 0
            if left_bytes >= 0:
                yield name, found.st_mode
        if min(left_entries, left_bytes) < 0:
            raise TooLarge(errno.EFBIG, os.strerror(errno.EFBIG))


def _names(directory: str, prefix: str, skips: Skips) -> Iterator[str]:
    with os.scandir(directory) as listing:
        for entry in listing:
            if not is_ignored(entry.name) and not skips(prefix + entry.name):
                yield prefix + entry.name + ("/" if entry.is_dir(follow_symlinks=False) else "")
