"""Read the HTTP/1.1 response of the agent.

``http.client`` is not used, because it loads ``ssl`` and ``email``, which take a sixth of a short command's time.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import BinaryIO, Self

_LINE_BYTES_MAX = 65_536
_INVALID = "invalid or incomplete HTTP response"


class HttpResponse:
    """The only response on a connection. An invalid or truncated response raises ``ConnectionError``."""

    def __init__(self, reader: BinaryIO) -> None:
        self._reader = reader
        self._length: int | None = None
        self._is_chunked = False
        self.status = int(self._line(rb"HTTP/1\.[01] (\d{3}).*"))
        while header := self._line(rb"(.*)").lower():
            if length := re.fullmatch(rb"content-length: *(\d{1,9})", header):
                self._length = int(length[1])
            elif re.fullmatch(rb"transfer-encoding: *chunked", header):
                self._is_chunked = True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._reader.close()

    def read(self) -> bytes:
        """Return the whole body."""
        return b"".join(self._pieces())

    def lines(self) -> Iterator[list[bytes]]:
        """Yield the lines of the body as they arrive. Those that arrive together are in one list."""
        rest = b""
        for piece in self._pieces():
            *lines, rest = (rest + piece).split(b"\n")
            yield lines
        if rest:
            yield [rest]

    def _pieces(self) -> Iterator[bytes]:
        if not self._is_chunked:
            yield self._reader.read() if self._length is None else self._exactly(self._length)
            return
        while size := int(self._line(rb"([0-9a-fA-F]{1,7})"), 16):
            yield self._exactly(size)
            self._line(rb"()")

    def _line(self, pattern: bytes) -> bytes:
        """Read a line that must match ``pattern``, and return the pattern's group."""
        if found := re.fullmatch(pattern + rb"\r\n", self._reader.readline(_LINE_BYTES_MAX)):
            return found[1]
        raise ConnectionError(_INVALID)

    def _exactly(self, size: int) -> bytes:
        if len(data := self._reader.read(size)) < size:
            raise ConnectionError(_INVALID)
        return data
