"""Make a stream once for several readers, and continue a stream in the middle.

A stream is a sequence of chunks, in which an empty one stands for each second without data.

Holders share the stream of an increment, so the home reads it once. The fastest sets the speed, and one that falls
32 MiB behind continues with a stream of its own.
"""

from __future__ import annotations

import math
import threading
import time
import zlib
from collections import deque
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from typing import Final, NamedTuple

from gary.transfer.errors import TransferFailed

HEARTBEAT_S: Final = 1.0
NOTHING: Final = memoryview(b"")

Stream = Generator[memoryview, None, None]


class Prefix(NamedTuple):
    """The start of a compressed stream. zstd also verifies the whole stream, but only at its end."""

    size_bytes: int = 0
    crc32: int = 0

    def extended(self, chunk: memoryview) -> Prefix:
        return Prefix(self.size_bytes + len(chunk), zlib.crc32(chunk, self.crc32))


def after(prefix: Prefix, chunks: Iterator[memoryview]) -> Iterator[memoryview]:
    """Yield what follows ``prefix`` in a stream. An empty chunk stands for each second that it takes to get there."""
    seen, yielded_at = Prefix(), time.monotonic()
    rest = NOTHING
    while seen.size_bytes < prefix.size_bytes and (chunk := next(chunks, None)) is not None:
        lacking = prefix.size_bytes - seen.size_bytes
        seen, rest = seen.extended(chunk[:lacking]), chunk[lacking:]
        if not chunk or time.monotonic() >= yielded_at + HEARTBEAT_S:
            yielded_at = time.monotonic()
            yield NOTHING
    if seen != prefix:
        raise TransferFailed("cannot continue the snapshot: its stream differs from the part that was received")
    if rest:
        yield rest
    yield from chunks


class SharedStream:
    """Keeps the last ``window_bytes`` of a stream for readers in other threads. ``make()`` must give the same bytes.

    The fastest reader sets the speed. A reader that falls out of the window continues with a stream of its own, and so
    do the others when the stream fails for one. ``unused_since`` is infinite until the last reader has left.
    """

    def __init__(self, make: Callable[[], Stream], window_bytes: int) -> None:
        self.unused_since = math.inf
        self._make = make
        self._source = make()
        self._window = deque[memoryview]()
        self._free_bytes = window_bytes
        self._dropped = self._readers = 0
        self._is_fetching = self._is_complete = self._is_closed = False
        self._changed = threading.Condition()

    def read(self) -> Stream:
        """Yield the whole stream. Raises what the stream raises, or ``TransferFailed``."""
        prefix, index = Prefix(), 0
        with self._changed:
            self._readers, self.unused_since = self._readers + 1, math.inf
        try:
            while (chunk := self._chunk(index)) is not None:
                prefix, index = prefix.extended(chunk), index + bool(chunk)
                yield chunk
        finally:
            self._leave()
        if not self._is_complete or index < self._dropped:
            with closing(self._make()) as own:
                yield from after(prefix, own)

    def _chunk(self, index: int) -> memoryview | None:
        """Return that chunk, an empty one if it is not there yet, or None if this stream will not have it."""
        with self._changed:
            self._changed.wait_for(lambda: index < self._made or not self._is_fetching, HEARTBEAT_S)
            if index < self._made:
                return self._window[index - self._dropped] if index >= self._dropped else None
            if self._is_closed:
                return None
            if self._is_fetching:
                return NOTHING
            self._is_fetching = True
        return self._fetch()

    @property
    def _made(self) -> int:
        return self._dropped + len(self._window)

    def _fetch(self) -> memoryview | None:
        chunk = None
        try:
            chunk = next(self._source, None)
            self._is_complete = chunk is None
        finally:
            with self._changed:
                self._is_fetching, self._is_closed = False, chunk is None
                if chunk:
                    self._window.append(chunk)
                    self._free_bytes -= len(chunk)
                while self._free_bytes < 0:
                    self._drop_oldest()
                self._changed.notify_all()
        return chunk

    def _drop_oldest(self) -> None:
        self._free_bytes += len(self._window.popleft())
        self._dropped += 1

    def _leave(self) -> None:
        with self._changed:
            self._readers -= 1
            if self._readers:
                return
            was_closed, self._is_closed, self.unused_since = self._is_closed, True, time.monotonic()
            while self._window and (self._dropped or not self._is_complete):  # A later reader needs all of it.
                self._drop_oldest()
        if not was_closed:
            self._source.close()
