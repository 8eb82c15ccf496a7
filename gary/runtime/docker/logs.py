"""Parses a Docker log and its timestamps, and finds out whether the engine rotates it."""

from __future__ import annotations

import re
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping
from contextlib import aclosing
from datetime import datetime
from functools import lru_cache
from itertools import groupby
from operator import itemgetter
from typing import Any, Final

from gary.docker_client.frames import HEADER_BYTES, STDERR, STDOUT, Frames
from gary.runtime.base import LogChunk

_TIMESTAMP: Final = re.compile(rb"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d{1,9}))?(Z|[+-]\d\d:\d\d) ")
_TIMESTAMP_BYTES_MAX: Final = 40
_STREAMS: Final = {STDOUT: "stdout", STDERR: "stderr"}
_FILE_DRIVERS: Final = ("json-file", "k8s-file")
"""The log drivers of Docker and Podman that write a file, and rotate it only if ``max-size`` is set."""


def _is_frame(data: bytes) -> bool:
    """Whether ``data`` can be the start of a frame header."""
    return data[:1] <= b"\x03" and not data[1:4].strip(b"\0")


class LogFrames:
    """A parser that splits a log into stdout and stderr chunks, as its data arrives.

    A container with a TTY has no frames, and all its output counts as stdout. Real output does not start with a
    header's zero bytes.
    """

    def __init__(self) -> None:
        self._has_frames: bool | None = None
        self._start = b""
        self._frames = Frames()

    def feed(self, data: bytes) -> list[LogChunk]:
        if self._has_frames is None:
            data = self._start + data
            if len(data) < HEADER_BYTES and _is_frame(data):
                self._start = data
                return []
            self._has_frames = _is_frame(data)
        if not self._has_frames:
            return self._chunks([(STDOUT, memoryview(data))]) if data else []
        return self._chunks(self._frames.feed(memoryview(data)))

    def _chunks(self, pieces: Iterable[tuple[int, memoryview]]) -> list[LogChunk]:
        # The engine sends a frame for each line, and each chunk costs the agent an input.
        runs = groupby(pieces, itemgetter(0))
        return [LogChunk(_STREAMS[stream], b"".join(map(itemgetter(1), run))) for stream, run in runs]


class TimedLogFrames(LogFrames):
    """A parser for a log that was requested with timestamps. It moves them from the data to ``LogChunk.at_ns``.

    Each frame begins with a timestamp, also one that continues a long line. With a TTY, each line does.
    """

    def __init__(self) -> None:
        super().__init__()
        self._timestamp: bytes | None = b""
        """The part of a timestamp that has arrived, or None in the middle of a message."""
        self._at_ns = 0

    def _chunks(self, pieces: Iterable[tuple[int, memoryview]]) -> list[LogChunk]:
        return [chunk for stream, piece in pieces for chunk in self._timed(_STREAMS[stream], bytes(piece))]

    def _timed(self, stream: str, data: bytes) -> list[LogChunk]:
        chunks = []
        for part in [data] if self._has_frames else re.findall(rb"[^\n]*\n|[^\n]+", data):
            ends_message = not self._frames.is_in_frame if self._has_frames else part.endswith(b"\n")
            if text := self._without_timestamp(part, ends_message=ends_message):
                chunks.append(LogChunk(stream, text, self._at_ns))
            if ends_message:
                self._timestamp = b""
        return chunks

    def _without_timestamp(self, part: bytes, *, ends_message: bool) -> bytes:
        if self._timestamp is None:
            return part
        data = self._timestamp + part
        found = _TIMESTAMP.match(data)
        if found is None and not ends_message and len(data) < _TIMESTAMP_BYTES_MAX:
            self._timestamp = data
            return b""
        self._timestamp, self._at_ns = None, 0 if found is None else _nanoseconds(*found.groups(b""))
        return data if found is None else data[found.end() :]


def _nanoseconds(time: bytes, fraction: bytes, zone: bytes) -> int:
    seconds = _seconds(time + zone)
    return seconds and seconds * 10**9 + int(fraction.ljust(9, b"0"))


@lru_cache(16)
def _seconds(text: bytes) -> int:
    """Convert an RFC 3339 time to Unix time. Return 0, which means unknown, if there is no such time."""
    try:
        return max(0, int(datetime.fromisoformat(text.decode()).timestamp()))
    except ValueError:
        return 0


async def last_lines(read: Callable[[], AsyncGenerator[LogChunk, None]], count: int) -> AsyncGenerator[LogChunk, None]:
    """Yield the last ``count`` lines of the log that ``read`` returns. It is read twice, so that no line is kept."""
    total, is_unfinished = 0, False
    async with aclosing(read()) as chunks:
        async for chunk in chunks:
            is_unfinished = not chunk.data.endswith(b"\n")
            total += not is_unfinished
    total, line = total + is_unfinished, 0
    async with aclosing(read()) as chunks:
        async for chunk in chunks:
            if total - count <= line < total:
                yield chunk
            line += chunk.data.endswith(b"\n")


def unrotated_path(inspected: Mapping[str, Any]) -> str | None:
    """Return the path of an inspected container's log file if the engine never rotates it, or else None.

    The engine copies its default log options into a container when it creates it.
    """
    logging = inspected["HostConfig"].get("LogConfig") or {}
    limit = str((logging.get("Config") or {}).get("max-size") or logging.get("Size") or "0")
    if logging.get("Type") not in _FILE_DRIVERS or not re.fullmatch(r"-.*|0B?", limit):
        return None
    return str(inspected.get("LogPath") or logging.get("Path") or "")
