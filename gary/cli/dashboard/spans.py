"""Work out from an application's events which host ran each slot, and when.

A node logs the changes of its own replicas. The other members log when they lose contact with it, and where those
replicas are healthy again, because a dead node's events cannot be read.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import zip_longest
from typing import TYPE_CHECKING, Final

from gary.model.identity import Slot

if TYPE_CHECKING:
    from gary.protocol.replies.events import EventRow
    from gary.protocol.replies.status import SlotRow

SAME_LOSS_S: Final = 15.0
"""Members notice one loss within this time of each other."""


@dataclass(frozen=True, slots=True)
class Span:
    """A time in which ``host`` ran a slot in ``state``. ``start_s`` is None if unknown, and ``end_s`` if it lasts."""

    host: str
    state: str
    start_s: float | None
    end_s: float | None = None
    is_lost: bool = False


def spans_by_slot(events: Sequence[EventRow], slots: Sequence[SlotRow]) -> dict[Slot, list[Span]]:
    """Return the spans of each slot, oldest first. ``events`` are sorted by time, and ``slots`` are from its status."""
    spans: dict[tuple[Slot, str], list[Span]] = {}
    returns: dict[str, float] = {}
    for at_s, slot, host, state in _changes(events):
        if state == "back":
            returns[host] = at_s
            continue
        if state == "lost" and not spans.get((slot, host)):
            ends = (span.end_s for (other, _), own in spans.items() if other == slot for span in own)
            since_s = max((end_s for end_s in ends if end_s and end_s < at_s - SAME_LOSS_S), default=None)
            spans[slot, host] = [Span(host, "healthy", since_s)]
        own = spans.setdefault((slot, host), [])
        if own and own[-1].end_s is None:
            if own[-1].state == state:  # Several members have logged it.
                continue
            own[-1] = replace(own[-1], end_s=at_s, is_lost=state == "lost")
        if state not in ("lost", "withdrawn"):
            own.append(Span(host, state, at_s))
    running = {(row["slot"], name): row["state"] for row in slots if (name := row["node_name"])}
    found: dict[Slot, list[Span]] = {row["slot"]: [] for row in slots}
    for slot, host in dict.fromkeys((*spans, *running)):
        own = spans.get((slot, host), [])
        if (slot, host) in running and (not own or own[-1].end_s is not None):
            since_s = max(own[-1].end_s or 0.0, returns.get(host, 0.0)) if own else None
            own.append(Span(host, running[slot, host], since_s))
        found.setdefault(slot, []).extend(own)
    return {slot: list(_ended(slot, own, running)) for slot, own in found.items()}


def _ended(slot: Slot, spans: Iterable[Span], running: Container[tuple[Slot, str]]) -> Iterator[Span]:
    """Yield the spans in order. If a dead host has logged the end of one, it ends when the next one starts."""
    ordered = sorted(spans, key=lambda span: span.start_s or 0.0)
    for span, following in zip_longest(ordered, ordered[1:]):
        if span.end_s is not None or (slot, span.host) in running:
            yield span
        elif following is not None and following.start_s is not None:
            yield replace(span, end_s=following.start_s)


def _changes(events: Sequence[EventRow]) -> Iterator[tuple[float, Slot, str, str]]:
    losses = [event for event in events if event.get("state") == "lost"]
    for event in events:
        if event["kind"] == "promise" and event.get("state"):
            yield event["at"], event["slot"], event["node_name"], event["state"]
        elif event.get("host") and not (event["state"] == "lost" and _is_reporter_cut_off(event, losses)):
            yield from ((event["at"], slot, event["host"], event["state"]) for slot in event.get("slots", ()))


def _is_reporter_cut_off(loss: EventRow, losses: Iterable[EventRow]) -> bool:
    """Whether more members lost the node that reports ``loss`` than lost the node that it names.

    If as many did, because the other witnesses have died since, the node that lost more members was cut off.
    """
    near = {(each["node_name"], each["host"]) for each in losses if abs(each["at"] - loss["at"]) <= SAME_LOSS_S}

    def isolation(host: str) -> tuple[int, int]:
        return sum(lost == host for _, lost in near), sum(reporter == host for reporter, _ in near)

    return isolation(loss["node_name"]) > isolation(loss["host"])
