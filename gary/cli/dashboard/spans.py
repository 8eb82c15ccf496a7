"""Work out from an application's events which host ran each slot, and when.

A node logs the changes of its own replicas. The other members log when they lose contact with it, because a dead node's
events cannot be read.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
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
    for at_s, slot, host, state in _changes(events):
        own = spans.setdefault((slot, host), [] if state != "lost" else [Span(host, "healthy", None)])
        is_open = bool(own) and own[-1].end_s is None
        if state == "back" and (is_open or not own):
            continue
        if is_open:
            own[-1] = replace(own[-1], end_s=at_s, is_lost=state == "lost")
        if state not in ("lost", "withdrawn"):
            own.append(Span(host, "healthy" if state == "back" else state, at_s))
    running = {(row["slot"], name): row["state"] for row in slots if (name := row["node_name"])}
    found: dict[Slot, list[Span]] = {row["slot"]: [] for row in slots}
    for slot, host in dict.fromkeys((*spans, *running)):
        own = spans.get((slot, host), [])
        if (slot, host) not in running:
            own = [span for span in own if span.end_s is not None]
        elif not own or own[-1].end_s is not None:
            own.append(Span(host, running[slot, host], own[-1].end_s if own else None))
        found.setdefault(slot, []).extend(own)
    return {slot: sorted(own, key=lambda span: span.start_s or 0.0) for slot, own in found.items()}


def _changes(events: Sequence[EventRow]) -> Iterator[tuple[float, Slot, str, str]]:
    losses = [event for event in events if event.get("state") == "lost"]
    for event in events:
        if event["kind"] == "promise" and event.get("state"):
            yield event["at"], event["slot"], event["node_name"], event["state"]
        elif event.get("host") and not (event["state"] == "lost" and _is_reporter_cut_off(event, losses)):
            yield from ((event["at"], slot, event["host"], event["state"]) for slot in event.get("slots", ()))


def _is_reporter_cut_off(loss: EventRow, losses: Iterable[EventRow]) -> bool:
    """Whether more members lost the node that reports ``loss`` than lost the node that it names."""
    near = [other for other in losses if abs(other["at"] - loss["at"]) <= SAME_LOSS_S]

    def reporters(host: str) -> int:
        return len({other["node_name"] for other in near if other["host"] == host})

    return reporters(loss["node_name"]) > reporters(loss["host"])
