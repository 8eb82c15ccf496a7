"""Hash files and directory trees to compare their contents, ignoring timestamps, modes and owners."""

from __future__ import annotations

import hashlib
import io
import math
import os
import stat
import time
from collections.abc import Iterator
from itertools import islice
from pathlib import Path

from gary.spec.host_data import EMPTY, FILE, TREE, UNKNOWN

SIZE_BYTES_MAX = 1 << 30
FREE_ENTRIES = 20_000
"""Directory entries that do not count toward the size limit. Each additional one counts as a 512-byte tar header."""
_HEADER_BYTES = 512
_PIECE_BYTES = 2**16
_PLACEHOLDERS = frozenset({b".gitkeep", b".gitignore", b".keep", b"lost+found"})


def content_hash_of(path: Path, size_bytes_max: int = SIZE_BYTES_MAX, deadline: float = math.inf) -> str:
    """Return the content hash of a file or directory (see ``Mount.imprint``), or an empty string if it is
    missing.

    Returns ``UNKNOWN`` if the path is unreadable or larger than ``size_bytes_max``, or if a directory cannot be hashed
    by ``deadline``, a ``time.monotonic`` value.
    """
    try:
        found = path.stat()
    except (FileNotFoundError, NotADirectoryError):
        return ""
    except OSError:
        return UNKNOWN
    try:
        if stat.S_ISREG(found.st_mode) and found.st_size <= size_bytes_max:
            return FILE + _digest(bytes(path)).decode()
        return _hash_tree(bytes(path), size_bytes_max, deadline) if stat.S_ISDIR(found.st_mode) else UNKNOWN
    except OSError:
        return UNKNOWN


def _hash_tree(root: bytes, left_bytes: int, deadline: float) -> str:
    hashed, is_empty = hashlib.sha256(), True
    left_entries = FREE_ENTRIES + left_bytes // _HEADER_BYTES
    pending = [b""]  # A stack of paths relative to the root. Directory paths end with a slash.
    while pending:
        name = pending.pop()
        path = root + b"/" + name
        if time.monotonic() > deadline:
            return UNKNOWN
        if path.endswith(b"/"):
            inner = list(islice(_names(path, name), left_entries + 1))
            left_entries -= len(inner)
            if left_entries < 0:
                return UNKNOWN
            pending += sorted(inner, reverse=True)
        elif stat.S_ISLNK((found := os.lstat(path)).st_mode):
            hashed.update(b"%s\0-> %s\0" % (name, bytes(Path(os.fsdecode(path)).readlink())))
            is_empty = False
        elif stat.S_ISREG(found.st_mode):
            left_bytes -= found.st_size
            if left_bytes < 0:
                return UNKNOWN
            hashed.update(b"%s\0%s\0" % (name, _digest(path)))
            is_empty = False
    return EMPTY if is_empty else TREE + hashed.hexdigest()


def _names(directory: bytes, prefix: bytes) -> Iterator[bytes]:
    with os.scandir(directory) as listing:
        for entry in listing:
            if entry.name not in _PLACEHOLDERS:
                yield prefix + entry.name + (b"/" if entry.is_dir(follow_symlinks=False) else b"")


def _digest(path: bytes) -> bytes:
    hashed = hashlib.sha256()
    with io.FileIO(path) as file:
        while piece := file.read(_PIECE_BYTES):
            hashed.update(piece)
    return hashed.hexdigest().encode()
