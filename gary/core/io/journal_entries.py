"""An event as a journal has it, and its encoding on disk and between nodes.

A *stream* is what one agent has written to one journal between two of its starts. Its name is ``NODE/TIME``. It has one
author, so copies never conflict, and entries that a power loss has cost never get their numbers reused.

An entry's number is the Unix time in milliseconds at which it was written, or else one more than the number before it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final

from gary.core.io.effects import Event
from gary.model.identity import NodeId, is_node_id

MESSAGE_LENGTH_MAX: Final = 1000
SLOTS_MAX: Final = 1000
_TIME_S_MAX: Final = 1e11

Row = list[Any]
"""An encoded entry. It begins with its number, and keeps the fields that a later release has appended."""
Rows = dict[str, list[Row]]
"""The rows of each stream, by rising number."""
Marks = dict[str, int]
"""For each stream, the number up to which a node has got it."""


class Health(StrEnum):
    """What an event means for the clients of a slot. ``IDLE``: it is not meant to serve. Only views are ``UNKNOWN``."""

    HEALTHY = "healthy"
    STARTING = "starting"
    DOWN = "down"
    IDLE = "idle"
    UNKNOWN = "unknown"


class Presence(StrEnum):
    """The ``state`` of an event about a node. A node logs the first three about itself, and the rest about others.

    ``BOOTED``: the agent has started, and so has its host. ``UNWATCHED``: only the agent is down.
    """

    STOPPED = "stopped"
    STARTED = "started"
    BOOTED = "booted"
    LOST = "lost"
    UNWATCHED = "unwatched"
    BACK = "back"


AGENT: Final = "agent"
EXIT: Final = "exit"
TRIMMED: Final = "journal"
"""The kinds of the events about an agent's own starts and stops, about exits, and about dropped entries."""


@dataclass(frozen=True, slots=True)
class Entry:
    """``event`` on ``node``. It has happened ``count`` times, and for the last time at ``last_s``."""

    node: NodeId
    node_name: str
    event: Event
    count: int
    last_s: float

    @property
    def identity(self) -> tuple[object, ...]:
        """What stays the same while repeats are counted."""
        event = self.event
        return event.at_s, self.node, event.deployment, event.kind, event.slot, event.message


def author_of(stream: str) -> NodeId:
    return stream.partition("/")[0]


def encode_entry(number: int, entry: Entry) -> Row:
    event = entry.event
    texts = event.kind, event.message, event.slot, event.state, event.host, event.host_id, event.health
    times = float(event.at_s), float(event.since_s), float(entry.last_s)
    return [
        number,
        *(min(max(0.0, each), _TIME_S_MAX) for each in times),
        entry.count,
        event.is_common,
        list(event.slots[:SLOTS_MAX]),
        *(text[:MESSAGE_LENGTH_MAX].encode(errors="replace").decode() for text in (entry.node_name, *texts)),
    ]


def decode_entry(stream: str, row: Row, deployment: str = "") -> Entry:
    """Decode a row that is known to be valid."""
    _, at_s, since_s, last_s, count, is_common, slots, name, kind, text, slot, state, host, host_id, health = row[:15]
    event = Event(at_s, kind, text, deployment, slot, state, host, tuple(slots), host_id, health, since_s, is_common)
    return Entry(author_of(stream), name, event, count, last_s)


def decode_entries(rows: Rows, deployment: str) -> list[Entry]:
    return [decode_entry(stream, row, deployment) for stream, own in rows.items() for row in own]


def in_order(entries: Iterable[Entry]) -> list[Entry]:
    """Return ``entries`` by time, each once and with its highest count."""
    found: dict[tuple[object, ...], Entry] = {}
    for entry in entries:
        if entry.count >= found.setdefault(entry.identity, entry).count:
            found[entry.identity] = entry
    return sorted(found.values(), key=lambda entry: entry.event.at_s)


def checked_marks(value: object) -> Marks:
    """Return ``value`` if it is ``Marks``. Raises ``ValueError``."""
    if not isinstance(value, dict) or not all(_is_stream(key) and _is_number(each) for key, each in value.items()):
        raise ValueError("invalid numbers of a journal")
    return value


def checked_rows(value: object) -> Rows:
    """Return ``value`` if it is ``Rows``. Raises ``ValueError``."""
    if not isinstance(value, Mapping):
        raise ValueError("invalid entries of a journal: expected a map")
    for stream, rows in value.items():
        if not (_is_stream(stream) and isinstance(rows, list) and all(map(_is_row, rows))):
            raise ValueError("invalid entry of a journal")
    return dict(value)


def _is_stream(value: object) -> bool:
    return isinstance(value, str) and len(value) <= 100 and is_node_id(author_of(value))


def _is_number(value: object) -> bool:
    return type(value) is int and 0 <= value < 2**62


def _is_row(row: object) -> bool:
    if not isinstance(row, list) or len(row) < 15 or not isinstance(row[5], bool) or not isinstance(row[6], list):
        return False
    return (
        _is_number(row[0])
        and _is_number(row[4])
        and all(isinstance(each, float) and 0 <= each <= _TIME_S_MAX for each in row[1:4])
        and all(isinstance(each, str) and len(each) <= MESSAGE_LENGTH_MAX for each in (*row[6], *row[7:15]))
    )
