"""Parsing of Docker's timestamped logs, log settings and statistics."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from typing import Any

import pytest

from gary.runtime.base import LogChunk, Usage
from gary.runtime.docker.logs import TimedLogFrames, last_lines, unrotated_path
from gary.runtime.docker.stats import usage_of

FIRST, SECOND = b"1970-01-01T00:00:01.000000005Z ", b"1970-01-01T02:00:02+02:00 "


def frame(stream: int, data: bytes) -> bytes:
    return bytes([stream, 0, 0, 0]) + len(data).to_bytes(4, "big") + data


@pytest.mark.parametrize("size_bytes", [1, 7, 1000])
@pytest.mark.parametrize(
    ("raw", "expected"),
    [
        (
            frame(1, FIRST + b"long ") + frame(1, FIRST + b"line\n") + frame(2, SECOND + FIRST) + frame(3, b"error"),
            {("stdout", 10**9 + 5): b"long line\n", ("stderr", 2 * 10**9): FIRST, ("stderr", 0): b"error"},
        ),
        (FIRST + b"a\rb\r\n" + SECOND + b"c", {("stdout", 10**9 + 5): b"a\rb\r\n", ("stdout", 2 * 10**9): b"c"}),
    ],
    ids=["frames", "tty"],
)
def test_timestamps_leave_the_text_however_the_stream_is_cut(
    raw: bytes, expected: dict[tuple[str, int], bytes], size_bytes: int
) -> None:
    frames = TimedLogFrames()
    found: dict[tuple[str, int], bytes] = {}
    for start in range(0, len(raw), size_bytes):
        for chunk in frames.feed(raw[start : start + size_bytes]):
            found[chunk.stream, chunk.at_ns] = found.get((chunk.stream, chunk.at_ns), b"") + chunk.data
    assert found == expected


def test_lines_with_the_same_time_are_still_one_chunk_each() -> None:
    chunks = TimedLogFrames().feed(frame(1, FIRST + b"a\n") + frame(1, FIRST + b"b\n"))
    assert [chunk.data for chunk in chunks] == [b"a\n", b"b\n"]


@pytest.mark.parametrize(("count", "expected"), [(1, b"c"), (2, b"bb\nc"), (9, b"a\nbb\nc")])
async def test_the_last_lines_are_whole_and_include_an_unfinished_one(count: int, expected: bytes) -> None:
    async def read() -> AsyncGenerator[LogChunk, None]:
        for data in (b"a\n", b"b", b"b\n", b"c"):
            yield LogChunk("stdout", data)

    assert b"".join([chunk.data async for chunk in last_lines(read, count)]) == expected


@pytest.mark.parametrize(
    ("settings", "is_unrotated"),
    [
        ({"Type": "json-file", "Config": {}}, True),
        ({"Type": "json-file", "Config": {"max-size": "10m"}}, False),
        ({"Type": "json-file", "Config": None, "Size": "0B"}, True),
        ({"Type": "k8s-file", "Config": None, "Size": "10MB"}, False),
        ({"Type": "local", "Config": {}}, False),
    ],
)
def test_only_a_log_file_without_a_size_limit_is_unrotated(settings: dict[str, Any], is_unrotated: bool) -> None:
    assert unrotated_path({"HostConfig": {"LogConfig": settings}, "LogPath": "/log"}) == (
        "/log" if is_unrotated else None
    )


@pytest.mark.parametrize(
    ("details", "memory_bytes"),
    [({"total_inactive_file": 300, "inactive_file": 1}, 700), ({"inactive_file": 200}, 800), ({}, 1000)],
    ids=["cgroup v1", "cgroup v2", "no details"],
)
def test_memory_excludes_the_inactive_file_cache(details: dict[str, int], memory_bytes: int) -> None:
    stats = {
        "read": "1970-01-01T00:00:09.5Z",
        "cpu_stats": {"cpu_usage": {"total_usage": 2_500_000_000}},
        "memory_stats": {"usage": 1000, "limit": 4000, "stats": details},
        "pids_stats": {"current": 3},
    }
    assert usage_of(stats) == Usage(9.5, 2.5, memory_bytes, 4000, 3)
    assert usage_of(stats | {"read": "0001-01-01T00:00:00Z"}) is None
