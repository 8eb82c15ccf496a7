"""One node's copy of the journal of a deployment or of the cluster: its own entries, and those of other nodes. No IO.

It is a list of compressed *chunks*, in memory as in its file, so that a month of history costs the agent little memory.
New entries become another chunk. From time to time all chunks are merged into one, and old entries are dropped.
"""

from __future__ import annotations

import zlib
from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from typing import Final

import msgpack

from gary.core.io.effects import Event
from gary.core.io.journal_entries import (
    Entry,
    Marks,
    Row,
    Rows,
    author_of,
    checked_marks,
    encode_entry,
)
from gary.model.identity import NodeId

SIZE_BYTES_MAX: Final = 1024 * 1024
"""The limit for a journal's entries before compression, which shrinks them to about a fifth."""
CHUNKS_MAX: Final = 128
MERGE_INTERVAL_S: Final = 86_400.0
LISTED_REPEATS: Final = 3
REPEATS_S: Final = 3600.0
"""An event that repeats is stored ``LISTED_REPEATS`` times. After that, one entry counts the repeats of this period."""
AUDITED: Final = frozenset({"order", "exec", "cp", "port-forward", "run", "grant"})
"""The kinds of events that record what a user has done. Each keeps its own time."""
SUBJECTS_MAX: Final = 256
"""How many slots are watched for repeats."""


@dataclass(frozen=True, slots=True)
class _Chunk:
    """``marks``: how far each of its streams reaches. ``size_bytes``: of its rows. ``packed``: its form in the file."""

    marks: Marks
    size_bytes: int
    packed: bytes

    @classmethod
    def of(cls, marks: Marks, rows: Rows) -> _Chunk:
        plain = msgpack.packb(rows)
        body = msgpack.packb([marks, len(plain), zlib.compress(plain)])
        return cls(marks, len(plain), msgpack.packb([zlib.crc32(body), body]))

    def rows(self) -> Rows:
        rows: Rows = msgpack.unpackb(zlib.decompress(msgpack.unpackb(msgpack.unpackb(self.packed)[1])[2]))
        return rows


def _chunks_in(data: bytes) -> Iterator[_Chunk]:
    """Yield the chunks of a file up to the first damaged one. Those after it would leave a hole in their streams."""
    unpacker, start = msgpack.Unpacker(max_buffer_size=max(1, len(data))), 0
    unpacker.feed(data)
    try:
        for checksum, body, *_ in unpacker:
            if zlib.crc32(body) != checksum:
                return
            marks, size_bytes, *_ = msgpack.unpackb(body)
            yield _Chunk(checked_marks(marks), size_bytes, data[start : (start := unpacker.tell())])
    except (ValueError, TypeError, msgpack.UnpackException):
        return


class Journal:
    """``stored``: the contents of its file. ``is_damaged``: some of that was lost. ``stream``: this agent's."""

    def __init__(self, node: NodeId, wall_s: float, stored: bytes = b"") -> None:
        self._chunks = list(_chunks_in(stored)) if stored else []
        self.marks: Marks = {stream: number for chunk in self._chunks for stream, number in chunk.marks.items()}
        own = (number for stream, number in self.marks.items() if author_of(stream) == node)
        self.written_before_s = max(own, default=0) / 1000
        """When an earlier run of this agent last wrote to it, or 0."""
        self.stream = f"{node}/{int(wall_s * 1000)}"
        self.is_damaged = sum(len(chunk.packed) for chunk in self._chunks) != len(stored)
        self._saved = 0 if self.is_damaged else len(self._chunks)
        self._new: Rows = {}
        self._new_marks: Marks = {}
        self._repeats: dict[str, dict[str, tuple[int, Entry]]] = {}
        """By slot and kind: how often the last own event has come in a row, and its entry."""
        self._merged_at_s = wall_s

    def append(self, node_name: str, event: Event, wall_s: float) -> None:
        """Add an event of this node."""
        if event.state or event.slot not in self._repeats:  # What follows a change of state is no repeat.
            self._repeats[event.slot] = {}
            if len(self._repeats) > SUBJECTS_MAX:
                del self._repeats[next(iter(self._repeats))]
        entry = Entry(author_of(self.stream), node_name, event, 1, event.at_s)
        streak, last = self._repeats[event.slot].get(event.kind, (0, entry))
        streak = streak + 1 if replace(last.event, at_s=event.at_s) == event and event.kind not in AUDITED else 1
        if streak > LISTED_REPEATS and 0 <= event.at_s - last.event.at_s < REPEATS_S:
            entry = replace(last, count=last.count + 1, last_s=event.at_s)
        self._repeats[event.slot][event.kind] = streak, entry
        number = max(self.marks.get(self.stream, 0) + 1, int(wall_s * 1000))
        self._add(self.stream, number, [encode_entry(number, entry)])

    def merge(self, after: Marks, upto: Marks, rows: Rows) -> bool:
        """Add what a peer has of each stream between two numbers. Return whether any of it was new.

        A stream is skipped if its earlier part is missing here.
        """
        is_new = False
        for stream, end in upto.items():
            if stream != self.stream and after.get(stream, 0) <= (mark := self.marks.get(stream, 0)) < end:
                self._add(stream, end, [row for row in rows.get(stream, ()) if mark < row[0] <= end])
                is_new = True
        return is_new

    def _add(self, stream: str, mark: int, rows: list[Row]) -> None:
        self._new.setdefault(stream, []).extend(rows)
        self.marks[stream] = self._new_marks[stream] = mark

    def rows_after(self, marks: Marks, streams: Collection[str] | None = None) -> Rows:
        """Return the rows above ``marks``, of all streams or of the given ones."""
        wanted = {each: marks.get(each, 0) for each in (self.marks if streams is None else streams)}
        newer = (chunk for chunk in self._chunks if any(end > wanted.get(it, end) for it, end in chunk.marks.items()))
        found: Rows = {}
        for rows in (*(chunk.rows() for chunk in newer), self._new):
            for stream in (each for each in rows if each in wanted):
                found.setdefault(stream, []).extend(row for row in rows[stream] if row[0] > wanted[stream])
        return found

    @property
    def stored_bytes(self) -> int:
        return sum(len(chunk.packed) for chunk in self._chunks)

    def needs_trimming(self, wall_s: float) -> bool:
        added_bytes = sum(chunk.size_bytes for chunk in self._chunks[1:])
        is_old = bool(self._chunks) and abs(wall_s - self._merged_at_s) > MERGE_INTERVAL_S
        return is_old or len(self._chunks) > CHUNKS_MAX or added_bytes > SIZE_BYTES_MAX // 4

    def keep_only(self, rows: Rows, wall_s: float) -> None:
        """Replace all entries with ``rows``, which are some of them."""
        self.marks = {stream: mark for stream, mark in self.marks.items() if rows.get(stream) or stream == self.stream}
        self._chunks, self._saved, self._merged_at_s = [_Chunk.of(dict(self.marks), rows)], 0, wall_s
        self._new, self._new_marks = {}, {}

    def seal(self) -> None:
        """Compress the new entries."""
        if self._new_marks:
            self._chunks.append(_Chunk.of(self._new_marks, self._new))
            self._new, self._new_marks = {}, {}

    def take_unsaved(self) -> tuple[tuple[bytes, ...], int] | None:
        """Return all chunks and how many of them the file has already, or None if it has all."""
        self.seal()
        saved, self._saved = self._saved, len(self._chunks)
        return None if saved == self._saved else (tuple(chunk.packed for chunk in self._chunks), saved)
