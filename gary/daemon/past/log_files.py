"""Store the logs of removed containers, within a bound on disk space.

A log is split into *segments*: compressed files whose modification time is that of their last line. An empty *gap* file
says that a slot's lines up to its modification time may be missing. All methods block, and raise ``OSError``.
"""

from __future__ import annotations

import os
import re
import shutil
import zlib
from collections import Counter, deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from threading import Lock
from urllib.parse import quote, unquote

import msgpack

from gary.core.io.past_requests import KeptLogs, LogSegment
from gary.daemon.past.directory import PastDirectory, PastFile
from gary.model.identity import Slot, service_of
from gary.runtime.base import LogChunk, LogWindow

SIZE_BYTES_MAX = 256 << 20
SIZE_BYTES_MIN = 16 << 20
FREE_SHARE = 0.1
"""Between those two sizes, the logs get this share of the space that would be free without them."""
CHECK_BYTES = 1 << 20
"""The size is checked after this much was written. A check lists all files."""
BLOCK_BYTES = 4096

_SEGMENT = re.compile(r"(?P<first_s>[0-9]+)\.(?P<container>[^.]+)\.(?P<number>[0-9]+)\.(?P<slot>.+)\.log")
_GAP = ".gap"


class LogFiles:
    def __init__(self, directory: PastDirectory, counters: Counter[str]) -> None:
        self._directory = directory
        self._counters = counters
        self._lock = Lock()
        self._unchecked_bytes = CHECK_BYTES

    def write(self, owner: str, slot: Slot, container: str, number: int, chunks: Sequence[LogChunk]) -> None:
        """Store a segment durably."""
        data = zlib.compress(msgpack.packb([(each.stream, each.data, each.at_ns) for each in chunks]))
        first_ns, last_ns = min(each.at_ns for each in chunks), max(each.at_ns for each in chunks)
        self._make_room(_on_disk(len(data)))
        name = f"{first_ns // 10**9}.{quote(container, '')}.{number}.{quote(slot, '')}.log"
        with self._directory.open(owner, name, "wb") as file:
            file.write(data)
            file.flush()
            os.utime(file.fileno(), ns=(last_ns, last_ns))
            os.fsync(file.fileno())

    def mark_gap(self, owner: str, slot: Slot, until_s: float, container: str = "") -> None:
        """A gap with a ``container`` can be closed again."""
        name = _gap_name(slot, container)
        with suppress(FileNotFoundError):
            until_s = max(until_s, (self._directory.root / owner / name).stat().st_mtime)
        with self._directory.open(owner, name, "ab") as file:
            os.utime(file.fileno(), (until_s, until_s))

    def close_gap(self, owner: str, slot: Slot, container: str) -> None:
        (self._directory.root / owner / _gap_name(slot, container)).unlink(missing_ok=True)

    def find(self, owners: Iterable[str], window: LogWindow) -> KeptLogs:
        segments: list[LogSegment] = []
        gaps: dict[Slot, float] = {}
        for owner in owners:
            # A file system may round the time down to a second.
            files = [file for file in self._directory.files(owner) if file.modified_s + 1 >= window.since_s]
            gaps |= {
                unquote(each.name.partition("+")[0]): each.modified_s for each in files if each.name.endswith(_GAP)
            }
            segments += [segment for _, segment in _segments(owner, files) if segment.first_s <= window.until_s]
        return KeptLogs(segments, gaps)

    def read(self, segment: LogSegment) -> list[LogChunk]:
        """Also raises ``ValueError`` for a damaged file."""
        try:
            rows = msgpack.unpackb(zlib.decompress((self._directory.root / segment.owner / segment.name).read_bytes()))
            return [LogChunk(str(stream), bytes(data), int(at_ns)) for stream, data, at_ns in rows]
        except (zlib.error, TypeError, ValueError) as error:
            raise ValueError(f"the file {segment.name} is damaged") from error

    def _make_room(self, size_bytes: int) -> None:
        """Delete the oldest segments of the services that have the most, so that one cannot displace the others."""
        with self._lock:
            self._unchecked_bytes += size_bytes
            if self._unchecked_bytes < CHECK_BYTES or not (owners := self._directory.owners()):
                return
            self._unchecked_bytes = size_bytes
            queues: dict[tuple[str, str], deque[tuple[PastFile, LogSegment]]] = {}
            sizes = Counter[tuple[str, str]]()
            for owner in owners:
                for file, segment in _segments(owner, self._directory.files(owner)):
                    queues.setdefault(service := (owner, service_of(segment.slot)), deque()).append((file, segment))
                    sizes[service] += _on_disk(file.size_bytes)
            share_bytes = FREE_SHARE * (shutil.disk_usage(self._directory.root).free + sizes.total())
            limit_bytes = min(SIZE_BYTES_MAX, max(SIZE_BYTES_MIN, share_bytes)) - CHECK_BYTES
            while sizes.total() > limit_bytes:
                ((service, _),) = sizes.most_common(1)
                file, segment = queues[service].popleft()
                (self._directory.root / segment.owner / segment.name).unlink(missing_ok=True)
                self.mark_gap(segment.owner, segment.slot, file.modified_s)
                sizes[service] -= _on_disk(file.size_bytes)
                self._counters["log_files_evicted"] += 1


def _segments(owner: str, files: Iterable[PastFile]) -> Iterator[tuple[PastFile, LogSegment]]:
    for file in files:
        if found := _SEGMENT.fullmatch(file.name):
            slot, container = unquote(found["slot"]), unquote(found["container"])
            yield file, LogSegment(owner, file.name, slot, container, int(found["number"]), int(found["first_s"]))


def _gap_name(slot: Slot, container: str) -> str:
    return f"{quote(slot, '')}+{quote(container, '')}{_GAP}"


def _on_disk(size_bytes: int) -> int:
    return (size_bytes // BLOCK_BYTES + 1) * BLOCK_BYTES
