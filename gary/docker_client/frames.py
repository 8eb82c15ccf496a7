"""Split the stream in which an engine multiplexes the standard output and error of a process. No IO."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final

STDOUT: Final = 1
STDERR: Final = 2
HEADER_BYTES: Final = 8
_HEADER: Final = struct.Struct(">B3xI")


class Frames:
    """Each frame has a header (stream, 3 zeros, length) and then data. Only a partial header is buffered.

    Unknown streams, such as the engine's own messages, count as ``STDERR``.
    """

    def __init__(self) -> None:
        self._header = b""
        self._stream = STDOUT
        self._missing_bytes = 0

    @property
    def is_in_frame(self) -> bool:
        """Whether the rest of a frame is still to come, after the last piece that ``feed`` has yielded."""
        return bool(self._header or self._missing_bytes)

    def feed(self, data: memoryview) -> Iterator[tuple[int, memoryview]]:
        """Yield ``STDOUT`` or ``STDERR`` with each piece of output in ``data``."""
        at, end = 0, len(data)
        while at < end:
            if self._missing_bytes:
                piece = data[at : at + self._missing_bytes]
                at += len(piece)
                self._missing_bytes -= len(piece)
                yield self._stream, piece
                continue
            start, at = at, at + HEADER_BYTES - len(self._header)
            self._header += data[start:at]
            if at <= end:
                (stream, self._missing_bytes), self._header = _HEADER.unpack(self._header), b""
                self._stream = STDOUT if stream == STDOUT else STDERR
