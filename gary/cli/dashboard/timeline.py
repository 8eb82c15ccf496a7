"""Draw which host ran each slot over time. Each bar names its host, and the same facts follow in words."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Final

from gary.cli.dashboard.elements import Node, kind_of, lines, note, tag
from gary.cli.dashboard.spans import Span
from gary.cli.output.cells import local_time
from gary.model.identity import Slot, slot_order

SLOTS_MAX: Final = 40
CHANGES_MAX: Final = 12
_SECONDS_MIN: Final = 60.0
_GAP_PERCENT_MIN: Final = 0.6
"""An outage of seconds stays visible in a timeline of days."""


def timeline(spans: Mapping[Slot, Sequence[Span]], now_s: float) -> list[Node]:
    times = [at for own in spans.values() for span in own for at in (span.start_s, span.end_s) if at is not None]
    now_s = max([now_s, *times])
    length_s = max(_SECONDS_MIN, 1.15 * (now_s - min(times, default=now_s)))
    start_s = now_s - length_s
    shown = sorted(
        sorted(spans, key=lambda slot: -len({span.host for span in spans[slot]}))[:SLOTS_MAX], key=slot_order
    )
    rows = (tag("div", tag("span", slot), _bars(slot, spans[slot], start_s, length_s)) for slot in shown)
    pattern = "%H:%M:%S" if length_s < 43_200 else "%b %d %H:%M"
    ticks = (datetime.fromtimestamp(start_s + part * length_s).astimezone().strftime(pattern) for part in (0, 0.5, 1))
    axis = tag("div.axis", tag("span"), tag("span", *(tag("span", text) for text in ticks)))
    hidden = len(spans) - len(shown)
    return [
        tag("div.timeline", *rows, axis),
        note("A solid bar is a healthy replica, a dashed one is starting or failing, and ✕ marks a lost host."),
        note(f"{hidden} more slots are not shown. Those that changed hosts come first.") if hidden else None,
        lines(_changes(spans)),
    ]


def _bars(slot: Slot, spans: Sequence[Span], start_s: float, length_s: float) -> Node:
    def percent(at_s: float | None, otherwise: float) -> float:
        return otherwise if at_s is None else 100 * (at_s - start_s) / length_s

    bars: list[Node] = []
    for span in spans:
        left, right = percent(span.start_s, 0.0), percent(span.end_s, 100.0)
        width = max(0.3, right - left - _GAP_PERCENT_MIN * (span.end_s is not None))
        parts = tag("title", _described(span)), tag("rect", width="100%", height="100%")
        label = tag("text", span.host, x=6, y=16) if width > 6 else None
        bars.append(tag(f"svg.{kind_of(span.state)}", *parts, label, x=f"{left:.1f}%", width=f"{width:.1f}%"))
    lost = (percent(span.end_s, 100.0) for span in spans if span.is_lost)
    marks = (tag("text.lost", "✕", x=f"{at:.1f}%", y=17, text_anchor="middle") for at in lost)
    return tag("svg", *bars, *marks, role="img", aria_label=f"{slot}: {'; '.join(map(_described, spans[-5:]))}")


def _described(span: Span) -> str:
    since = "" if span.start_s is None else f" from {local_time(span.start_s)}"
    until = "" if span.end_s is None else f" until {local_time(span.end_s)}"
    return f"{span.state} on {span.host}{since}{until}"


def _changes(spans: Mapping[Slot, Sequence[Span]]) -> list[str]:
    """Return a sentence for each of the latest lost replicas, with where and when it was healthy again."""
    found = []
    for slot, own in spans.items():
        for lost, at_s in ((span, span.end_s) for span in own if span.is_lost and span.end_s is not None):
            later = [(span.start_s, span.host) for span in own if span.state == "healthy" and span.start_s is not None]
            back = min(((start_s, host) for start_s, host in later if start_s >= at_s), default=None)
            then = "not healthy since" if back is None else f"healthy on {back[1]} {back[0] - at_s:.0f} s later"
            found.append((-at_s, slot_order(slot), f"{local_time(at_s)}: {slot} was lost with {lost.host}; {then}"))
    return [text for *_, text in sorted(found)[:CHANGES_MAX]]
