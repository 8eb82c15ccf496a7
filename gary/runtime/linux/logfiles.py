"""Reads, tails and truncates log files that other processes append to.

Old output is freed by punching a hole at the start of the file. Every remaining byte keeps its offset, so a reader that
follows the file is unaffected. If the file system does not support holes, the file is emptied instead.
"""

from __future__ import annotations

import ctypes
import os
from pathlib import Path
from typing import Final

_FALLOC_FL_KEEP_SIZE: Final = 1
_FALLOC_FL_PUNCH_HOLE: Final = 2
_BLOCK_BYTES: Final = 4096
_STEP_BYTES: Final = 64 * 1024


def size_bytes(path: Path) -> int:
    """Return the file's size, or 0 if it does not exist."""
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def read(path: Path, offset: int) -> bytes:
    """Read up to 64 KiB from ``offset``. Return no bytes at the end of the file, or if the file does not exist."""
    try:
        with path.open("rb") as file:
            file.seek(offset)
            return file.read(_STEP_BYTES)
    except FileNotFoundError:
        return b""


def beginning(path: Path, offset: int = 0) -> int:
    """Return ``offset``, or the offset of the next complete line if the log data at ``offset`` has been discarded."""
    try:
        with path.open("rb") as file:
            try:
                first = os.lseek(file.fileno(), offset, os.SEEK_DATA)
            except OSError:
                return size_bytes(path)  # The rest of the file is a hole.
            if first == offset:
                return offset
            file.seek(first)
            return first + len(file.readline())
    except FileNotFoundError:
        return 0


def last_lines(path: Path, count: int) -> int:
    """Return the offset at which the last ``count`` lines begin. A final line without a newline counts too."""
    first, end = beginning(path), size_bytes(path)
    if count <= 0 or first == end:
        return end
    position, missing = end, count
    with path.open("rb") as file:
        while position > first:
            start = max(first, position - _STEP_BYTES)
            file.seek(start)
            block = file.read(position - start)
            # A newline at the end of the file does not start another line.
            searched = len(block) - 1 if position == end and block.endswith(b"\n") else len(block)
            while (found := block.rfind(b"\n", 0, searched)) >= 0:
                missing -= 1
                if not missing:
                    return start + found + 1
                searched = found
            position = start
    return first


def trim(path: Path, size_bytes_max: int) -> None:
    """If a log file uses more than ``size_bytes_max`` on disk, discard old output until it uses half of that."""
    try:
        found = path.stat()
    except FileNotFoundError:
        return
    if found.st_blocks * 512 <= size_bytes_max:
        return
    cut = (found.st_size - size_bytes_max // 2) // _BLOCK_BYTES * _BLOCK_BYTES
    if cut > 0 and not _punch(path, cut):
        os.truncate(path, 0)


def _punch(path: Path, length: int) -> bool:
    fallocate = ctypes.CDLL(None, use_errno=True).fallocate
    fallocate.argtypes = (ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64)
    with path.open("r+b") as file:
        outcome: int = fallocate(file.fileno(), _FALLOC_FL_KEEP_SIZE | _FALLOC_FL_PUNCH_HOLE, 0, length)
    return outcome == 0
