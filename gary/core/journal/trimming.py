"""Decide which entries a journal keeps: those of 30 days, within a size. No IO.

If it is too large, its noisiest *topic* loses its oldest entries, so that a crash loop cannot push out a failover. The
last known state of a member and of its slots stays whatever its age, because the timeline begins with it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final, NamedTuple

import msgpack

from gary.core.io.effects import Event
from gary.core.io.journal_entries import AGENT, EXIT, TRIMMED, Entry, Row, Rows, decode_entry
from gary.model.identity import NodeId, service_of

AGE_S_MAX: Final = 30 * 86_400.0


class _Topic(NamedTuple):
    """The health of a ``service``, or other events of a ``kind``. With neither, it is the presence of nodes."""

    service: str = ""
    kind: str = ""


@dataclass(slots=True)
class _Item:
    stream: str
    row: Row
    entry: Entry
    topic: _Topic
    size_bytes: int


def trimmed(rows: Rows, members: Collection[NodeId], size_bytes_max: int, wall_s: float) -> tuple[Rows, list[Event]]:
    """Return the rows to keep, and an event about each topic that has lost entries to the size limit."""
    latest: dict[object, _Item] = {}
    for stream, own in rows.items():
        for row in own:
            entry = decode_entry(stream, row)
            latest[entry.identity] = _Item(stream, row, entry, _topic_of(entry.event), len(msgpack.packb(row)))
    items = _without_old(sorted(latest.values(), key=lambda item: item.entry.last_s), members, wall_s - AGE_S_MAX)
    cuts: dict[_Topic, float] = {}
    exhausted: set[_Topic] = set()
    while sum(item.size_bytes for item in items) > size_bytes_max:
        sizes = Counter[_Topic]()
        for item in items:
            sizes[item.topic] += item.size_bytes
        if (topic := next((each for each, _ in sizes.most_common() if each not in exhausted), None)) is None:
            break
        times = [item.entry.last_s for item in items if item.topic == topic]
        kept = _without_old(items, members, cut_s := times[len(times) // 4], topic)
        if len(kept) == len(items):
            exhausted.add(topic)
        else:
            items, cuts[topic] = kept, cut_s
    found: Rows = {}
    for item in sorted(items, key=lambda item: item.row[0]):
        found.setdefault(item.stream, []).append(item.row)
    return found, [_notice(topic, cut_s, wall_s) for topic, cut_s in cuts.items()]


def _topic_of(event: Event) -> _Topic:
    if event.host_id or event.kind == AGENT:
        return _Topic()
    return _Topic(service=service_of(event.slot)) if event.health and event.slot else _Topic(kind=event.kind)


def _without_old(
    items: list[_Item], members: Collection[NodeId], cut_s: float, topic: _Topic | None = None
) -> list[_Item]:
    """Drop the items of ``topic`` up to ``cut_s``. Health cannot be read without presence, so it goes with that."""

    def is_old(item: _Item) -> bool:
        is_meant = topic in (None, item.topic) or (topic == _Topic() and not item.topic.kind)
        return is_meant and item.entry.last_s <= cut_s

    last: dict[tuple[NodeId, str], _Item] = {}
    for item in items:
        event = item.entry.event
        if is_old(item) and not item.topic.kind and event.kind != EXIT:
            last[event.host_id or item.entry.node, event.slot] = item
    needed = {id(item) for (node, _), item in last.items() if node in members and item.entry.event.state != "withdrawn"}
    return [item for item in items if not is_old(item) or id(item) in needed]


def _notice(topic: _Topic, cut_s: float, wall_s: float) -> Event:
    """Its ``since_s`` tells the timeline from when on it knows the service in ``slot``, or all services."""
    what = topic.service or (f"the kind {topic.kind}" if topic.kind else "hosts and replicas")
    message = f"the journal is full, so the oldest events of {what} were dropped"
    return Event(wall_s, TRIMMED, message, slot=topic.service, since_s=0.0 if topic.kind else cut_s, is_common=True)
