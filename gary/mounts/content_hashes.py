"""Imprints: what tells whether two files or trees hold the same, whatever their times, modes and owners."""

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

from gary.spec.data import EMPTY, FILE, TREE, UNKNOWN

SIZE_BYTES_MAX = 1 << 30
FREE_ENTRIES = 20_000
"""A tree may have so many entries whatever the size limit. Each further one counts as its header in an archive."""
_HEADER_BYTES = 512
_PIECE_BYTES = 2**16
_PLACEHOLDERS = frozenset({b".gitkeep", b".gitignore", b".keep", b"lost+found"})


def imprint(path: Path, size_bytes_max: int = SIZE_BYTES_MAX, deadline: float = math.inf) -> str:
    """That of ``path``, as ``Mount.imprint`` has it. No text: nothing is there.

    A tree that is not read by ``deadline``, a value of ``time.monotonic``, is ``UNKNOWN``.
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
        return _of_tree(bytes(path), size_bytes_max, deadline) if stat.S_ISDIR(found.st_mode) else UNKNOWN
    except OSError:
        return UNKNOWN


def _of_tree(root: bytes, left_bytes: int, deadline: float) -> str:
    hashed, is_empty = hashlib.sha256(), True
    left_entries = FREE_ENTRIES + left_bytes // _HEADER_BYTES
    pending = [b""]  # Names from the root, the next one last. That of a directory ends with a slash.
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
