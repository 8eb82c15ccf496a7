"""Work out from a deployment's journal which host ran each slot, when, and how that went. No IO.

A node's own entries give the *track* of each of its slots. Its absences are laid over that.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Container, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from gary.core.io.journal_entries import EXIT, TRIMMED, Entry, Health
from gary.core.journal.absences import Absence, absences
from gary.core.journal.trimming import AGE_S_MAX
from gary.model.identity import NodeId, Slot, service_of

EXIT_NOTICE_S: Final = 30.0
"""A node logs the new state of a slot within this time of its container's exit, if its agent runs."""
_HEALTHS: Final = {each.value: each for each in Health}


@dataclass(frozen=True, slots=True)
class Span:
    """A time in which a slot had one ``health`` on ``host``. ``end_s`` is infinite while it lasts.

    ``is_vacancy``: the host no longer answers for the slot, which waits for another. ``is_lost``: that is because the
    host is gone. ``precedes_outage``: see ``Absence``.
    """

    host: str
    health: Health
    start_s: float
    end_s: float
    cause: str
    is_vacancy: bool = False
    is_lost: bool = False
    precedes_outage: bool = False


def spans_by_slot(
    entries: Sequence[Entry], promised: Container[tuple[NodeId, Slot]], wall_s: float
) -> dict[Slot, list[Span]]:
    """Return the spans of each slot by their start. ``entries`` are sorted by time. Nothing is known between spans.

    ``promised``: which node runs which slot now. The journal may lack the end of any other track.
    """
    own: dict[Slot, dict[NodeId, list[Entry]]] = {}
    unneeded: dict[Slot, list[float]] = {}
    known_since = {"": wall_s - AGE_S_MAX}
    for entry in entries:
        event = entry.event
        if event.kind == TRIMMED:
            known_since[event.slot] = max(event.since_s, known_since.get(event.slot, 0.0))
        elif event.health in _HEALTHS and event.slot:
            own.setdefault(event.slot, {}).setdefault(entry.node, []).append(entry)
        elif event.health == Health.IDLE:
            for slot in event.slots:
                unneeded.setdefault(slot, []).append(event.at_s)
    away = absences(entries)
    for node, of_node in away.items():
        for slot in (slot for absence in of_node for slot in absence.slots):
            own.setdefault(slot, {}).setdefault(node, [])
    found = {}
    for slot, by_node in own.items():
        tracks = [_track(slot, logged, away.get(node, ())) for node, logged in by_node.items()]
        for node, track in zip(by_node, tracks, strict=True):
            if track and track[-1].end_s == math.inf and not track[-1].is_vacancy and (node, slot) not in promised:
                cause = f"the last events of {slot} on {track[-1].host} are missing"
                track[-1] = replace(track[-1], health=Health.UNKNOWN, cause=cause, is_vacancy=True)
        since_s = max(known_since[""], known_since.get(service_of(slot), 0.0))
        spans = (
            replace(each, start_s=since_s) if each.start_s < since_s else each
            for each in _until_replaced(tracks, unneeded.get(slot, ()))
        )
        found[slot] = sorted((each for each in spans if each.start_s < each.end_s), key=lambda each: each.start_s)
    return found


def _track(slot: Slot, entries: Sequence[Entry], away: Sequence[Absence]) -> list[Span]:
    changes = [each for each in entries if each.event.kind != EXIT]
    times = [each.event.at_s for each in changes]
    spans = list(_as_logged(slot, changes))
    for absence in away:
        end_s = absence.end_s
        if absence.awaits_news:
            end_s = times[index] if (index := bisect_left(times, end_s)) < len(times) else math.inf
        is_lost = absence.health is Health.DOWN
        over = Span(absence.host, absence.health, absence.start_s, end_s, absence.cause, True, is_lost)
        if slot in absence.slots and not (times and times[0] < end_s) and not spans:  # Its last entries are lost.
            spans = [over]
        first = bisect_left(spans, over.start_s, key=lambda span: span.end_s)
        last = bisect_left(spans, end_s, key=lambda span: span.start_s)
        spans[first:last] = _overlaid(spans[first:last], replace(over, precedes_outage=absence.precedes_outage))
    for each in entries:
        if each.event.kind == EXIT:
            _apply_exit(spans, each.event.at_s, _cause(slot, each))
    return list(_joined(spans))


def _cause(slot: Slot, entry: Entry) -> str:
    return f"{slot} on {entry.node_name}: {entry.event.message.removeprefix(f'{entry.event.state}: ')}"


def _as_logged(slot: Slot, changes: Sequence[Entry]) -> Iterator[Span]:
    ends = [*(each.event.at_s for each in changes[1:]), math.inf]
    for entry, end_s in zip(changes, ends, strict=False):
        health, is_withdrawn = _HEALTHS[entry.event.health], entry.event.state == "withdrawn"
        if not (is_withdrawn and health is Health.IDLE):
            yield Span(entry.node_name, health, entry.event.at_s, end_s, _cause(slot, entry), is_withdrawn)


def _overlaid(spans: Sequence[Span], over: Span) -> Iterator[Span]:
    """Yield ``spans`` with ``over`` in place of those parts in which the host was meant to run the slot."""
    for span in spans:
        start_s, end_s = max(span.start_s, over.start_s), min(span.end_s, over.end_s)
        is_withdrawn = span.is_vacancy and span.health is Health.DOWN and not span.is_lost
        if start_s >= end_s or span.health is Health.IDLE or is_withdrawn:
            yield span
            continue
        parts = replace(span, end_s=start_s), replace(over, start_s=start_s, end_s=end_s), replace(span, start_s=end_s)
        yield from (each for each in parts if each.start_s < each.end_s)


def _apply_exit(spans: list[Span], at_s: float, cause: str) -> None:
    """Let an exit end the healthy or unknown time in which it happened, and be the cause of what follows."""
    index = bisect_left(spans, at_s, key=lambda span: span.end_s)
    if index == len(spans) or (span := spans[index]).start_s > at_s:
        return
    if span.health in (Health.STARTING, Health.DOWN):  # The node has seen the process end before the engine said why.
        if at_s - span.start_s < 1.0 and not span.is_vacancy:
            spans[index] = replace(span, health=Health.DOWN, cause=cause)
        return
    end = index + 1
    while end < len(spans) and spans[end].health is Health.UNKNOWN:
        end += 1
    is_noticed = span.health is Health.UNKNOWN or span.end_s - at_s < EXIT_NOTICE_S
    if is_noticed and end < len(spans) and spans[end].health in (Health.STARTING, Health.DOWN):
        last = end if spans[end].is_vacancy else end + 1
        down = Span(span.host, Health.DOWN, at_s, spans[last - 1].end_s, cause)
        spans[index:last] = replace(span, end_s=at_s), down


def _joined(spans: Sequence[Span]) -> Iterator[Span]:
    """Yield ``spans`` with those as one that differ only in their times."""
    last = None
    for span in spans:
        if (
            last is not None
            and last.cause == span.cause
            and replace(last, start_s=last.end_s, end_s=span.end_s) == span
        ):
            last = replace(last, end_s=span.end_s)
            continue
        if last is not None:
            yield last
        last = span
    if last is not None:
        yield last


def _until_replaced(tracks: Sequence[Sequence[Span]], unneeded_at: Sequence[float]) -> Iterator[Span]:
    """Yield all spans. A vacancy ends when another host has the slot, or nothing needs it any more.

    The containers of an agent that is down keep serving, so they are replaced only by healthy ones.
    """
    for track in tracks:
        others = [span for other in tracks if other is not track for span in other if not span.is_vacancy]
        vacant_s = math.inf
        for span in track:
            if not span.is_vacancy:
                vacant_s = math.inf
                yield span
                continue
            vacant_s = min(vacant_s, span.start_s)
            successors = (each for each in others if span.health is Health.DOWN or each.health is Health.HEALTHY)
            ends = [each.start_s for each in successors if each.end_s > vacant_s]
            yield replace(span, end_s=min([span.end_s, *ends, *(at_s for at_s in unneeded_at if at_s >= vacant_s)]))
