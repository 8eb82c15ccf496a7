"""Imprints: what tells whether two files or trees hold the same, whatever their times, modes and owners."""

from __future__ import annotations

import hashlib
import os
import stat
from pathlib import Path

from gary.spec.data import EMPTY, FILE, TREE, UNKNOWN

ENTRIES_MAX = 20_000
SIZE_BYTES_MAX = 1 << 30
_PLACEHOLDERS = frozenset({".gitkeep", ".gitignore", ".keep", "lost+found"})


def imprint(path: Path, size_bytes_max: int = SIZE_BYTES_MAX) -> str:
    """That of ``path``, as ``Mount.imprint`` has it. No text: nothing is there."""
    try:
        found = path.stat()
    except (FileNotFoundError, NotADirectoryError):
        return ""
    except OSError:
        return UNKNOWN
    try:
        if stat.S_ISREG(found.st_mode) and found.st_size <= size_bytes_max:
            return FILE + _digest(path)
        return _of_tree(path, size_bytes_max) if stat.S_ISDIR(found.st_mode) else UNKNOWN
    except OSError:
        return UNKNOWN


def _of_tree(root: Path, left_bytes: int) -> str:
    lines, directories, entries = list[bytes](), [root], 0
    while directories:
        with os.scandir(directories.pop()) as listing:
            for entry in listing:
                if entry.name in _PLACEHOLDERS:
                    continue
                path, is_file = Path(entry.path), entry.is_file(follow_symlinks=False)
                entries += 1
                left_bytes -= entry.stat().st_size if is_file else 0
                if entries > ENTRIES_MAX or left_bytes < 0:
                    return UNKNOWN
                if entry.is_dir(follow_symlinks=False):
                    directories.append(path)
                elif is_file or entry.is_symlink():
                    held = _digest(path) if is_file else f"-> {path.readlink()}"
                    lines.append(os.fsencode(f"{path.relative_to(root)}\0{held}\0"))
    return TREE + hashlib.sha256(b"".join(sorted(lines))).hexdigest() if lines else EMPTY


def _digest(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
