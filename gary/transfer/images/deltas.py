"""The file format of a delta: a blob that is stored as its differences from another blob, its *base*.

A delta has a header, a table of spans, and then the bytes that the base lacks. The spans, in order, make up the blob.
"""

from __future__ import annotations

import errno
import io
import os
import struct
import zlib
from bisect import bisect_right
from collections.abc import Sequence
from contextlib import ExitStack
from itertools import accumulate
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

_NAME_BYTES = 64
_HEADER = struct.Struct(f"!{_NAME_BYTES}sII")
"""The base's file name, and the size and CRC-32 of the table."""
_SPAN = struct.Struct("!?QQ")


class Span(NamedTuple):
    """A range of the base, or of the bytes after the table."""

    is_in_base: bool
    offset: int
    size_bytes: int


def delta_header(base: Path, spans: Sequence[Span]) -> bytes:
    """Return the start of a delta, including its table."""
    table = b"".join(_SPAN.pack(*span) for span in spans)
    return _HEADER.pack(base.name.encode(), len(table), zlib.crc32(table)) + table


def base_name(delta: Path) -> str:
    with delta.open("rb") as file:
        return file.read(_NAME_BYTES).decode(errors="replace")


class DeltaReader(io.RawIOBase):
    """Reads the blob that a delta stands for. Raises ``FileNotFoundError`` without its base or an intact table."""

    def __init__(self, delta: Path) -> None:
        self._files = ExitStack()
        with ExitStack() as files:
            self._own = own = files.enter_context(io.FileIO(delta))
            name, table_bytes, checksum = _HEADER.unpack(own.read(_HEADER.size).ljust(_HEADER.size, b"\0"))
            table = own.read(min(table_bytes, os.fstat(own.fileno()).st_size))
            if not name.isalnum() or not table or zlib.crc32(table) != checksum:
                raise FileNotFoundError(errno.ENOENT, "the stored file is corrupt")
            self.base_name: str = name.decode()
            self._base = files.enter_context(io.FileIO(delta.with_name(self.base_name)))
            self._files = files.pop_all()
        self._data_offset = own.tell()
        self._spans = [Span(*fields) for fields in _SPAN.iter_unpack(table)]
        self._starts = [0, *accumulate(span.size_bytes for span in self._spans)]
        self._position = 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        self._position = offset + (0, self._position, self._starts[-1])[whence]
        return self._position

    def readinto(self, buffer: WriteableBuffer) -> int:
        if (index := bisect_right(self._starts, self._position) - 1) == len(self._spans):
            return 0
        span, skipped = self._spans[index], self._position - self._starts[index]
        file, start = (self._base, 0) if span.is_in_base else (self._own, self._data_offset)
        file.seek(start + span.offset + skipped)
        count = file.readinto(memoryview(buffer)[: span.size_bytes - skipped])
        self._position += count
        return count

    def close(self) -> None:
        self._files.close()
        super().close()
