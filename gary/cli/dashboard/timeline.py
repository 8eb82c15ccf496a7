"""Draw which host ran each slot over time. Each bar names its host, and a sentence follows for each outage."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING, Final

from gary.cli.dashboard.elements import Element, Node, badge, lines, note, tag
from gary.cli.output.cells import cell, local_time
from gary.model.identity import Slot, service_of, slot_order

if TYPE_CHECKING:
    from gary.protocol.replies.events import OutageRow, SpanRow, TimelineReply

PERIODS_S: Final = {"hour": 3600, "day": 86_400, "week": 7 * 86_400}
SLOTS_MAX: Final = 40
SENTENCES_MAX: Final = 50
_SECONDS_MIN: Final = 60.0
_PERCENT_MIN: Final = 0.5
"""An outage of seconds stays visible in a timeline of days."""
_LAYERS: Final = ("idle", "healthy", "starting", "unknown", "down")
"""Short bars are widened, so the later ones of these cover the earlier ones."""


@dataclass(frozen=True, slots=True)
class Axis:
    start_s: float
    end_s: float

    @classmethod
    def of(cls, reply: TimelineReply, period: str) -> Axis:
        """Return the period, or the part of it that the application has a history for."""
        now_s = reply["now"]
        first_s = min((span["at"] for spans in reply["slots"].values() for span in spans), default=now_s)
        return cls(now_s - min(PERIODS_S[period], max(_SECONDS_MIN, 1.05 * (now_s - first_s))), now_s)

    def percent(self, at_s: float | None) -> float:
        """Return the position of a time. None is now."""
        share = 1.0 if at_s is None else (at_s - self.start_s) / (self.end_s - self.start_s)
        return 100 * min(1.0, max(0.0, share))

    def reaches(self, row: SpanRow | OutageRow) -> bool:
        return row["until"] is None or row["until"] > self.start_s

    def ticks(self) -> Element:
        length_s = self.end_s - self.start_s
        pattern = "%H:%M:%S" if length_s < 43_200 else "%b %d %H:%M"
        times = (datetime.fromtimestamp(self.start_s + part * length_s).astimezone() for part in (0, 0.5, 1))
        return tag("div.axis", tag("span"), tag("span", *(tag("span", each.strftime(pattern)) for each in times)))


def timeline(reply: TimelineReply, axis: Axis) -> list[Node]:
    spans = {slot: recent for slot, own in reply["slots"].items() if (recent := [*filter(axis.reaches, own)])}
    troubled = sorted(spans, key=lambda slot: -sum(span["health"] == "down" for span in spans[slot]))
    shown = sorted(troubled[:SLOTS_MAX], key=slot_order)
    rows = (tag("div", tag("span", slot), _bars(slot, spans[slot], axis), data_key=slot) for slot in shown)
    hidden = len(spans) - len(shown)
    return [
        tag("div.timeline", *rows, axis.ticks()),
        tag("p.note.legend", *(tag(f"span.{health}", _sample(), health) for health in _LAYERS), "✕ lost host"),
        note(f"{hidden} more slots are not shown. Those that were down come first.") if hidden else None,
    ]


def _sample() -> Element:
    return tag("svg", tag("rect", width="100%", height="100%"), aria_hidden="true")


def _bars(slot: Slot, spans: Sequence[SpanRow], axis: Axis) -> Node:
    bars: dict[tuple[str, float, float], Node] = {}  # Thousands of short ones would cover each other.
    marks: set[float] = set()
    for span in sorted(
        (each for each in spans if each["health"] in _LAYERS), key=lambda it: _LAYERS.index(it["health"])
    ):
        left = min(round(axis.percent(span["at"]), 1), 100 - _PERCENT_MIN)
        width = max(_PERCENT_MIN, round(axis.percent(span["until"]) - left, 1))
        parts = tag("title", _described(span)), tag("rect", width="100%", height="100%")
        label = tag("text", span["host"], x=6, y=16) if width > 12 else None
        bar = tag(f"svg.{span['health']}", *parts, label, x=f"{left:.1f}%", width=f"{width:.1f}%")
        bars[span["health"], left, width] = bar
        marks.update([left] if span["is_lost"] else ())
    crosses = (tag("text.lost", "✕", x=f"{at:.1f}%", y=17, text_anchor="end") for at in sorted(marks))
    description = f"{slot}: {'; '.join(map(_described, spans[-5:]))}"
    return tag("svg", *bars.values(), *crosses, role="img", aria_label=description)


def _described(span: SpanRow) -> str:
    until = "" if span["until"] is None else f" until {local_time(span['until'])}"
    cause = "" if span["health"] == "healthy" else f" ({cell(span['cause'])})"
    return f"{span['health']} on {span['host']} from {local_time(span['at'])}{until}{cause}"


def sentences(reply: TimelineReply, axis: Axis) -> list[Node]:
    """Return a sentence for each outage and for each other loss of a replica's host, the latest first."""
    found: list[tuple[float, Node]] = [
        (each["at"], tag("span", badge(each["state"]), f" {local_time(each['at'])}: ", tag("samp", each["message"])))
        for each in filter(axis.reaches, reply["outages"])
    ]
    none = None if found else note("No service was down in this time.")
    told = {(each["service"], each["at"]) for each in reply["outages"]}
    for slot, spans in reply["slots"].items():
        for before, lost in zip([None, *spans], spans, strict=False):
            is_new = not (before and before["is_lost"]) and (service_of(slot), lost["at"]) not in told
            if lost["is_lost"] and is_new and axis.reaches(lost):
                found.append((lost["at"], f"{local_time(lost['at'])}: {slot} was lost with {_then(lost, spans)}"))
    found.sort(key=lambda each: -each[0])
    more = note(f"{len(found) - SENTENCES_MAX} earlier ones are not shown.") if found[SENTENCES_MAX:] else None
    return [none, lines(text for _, text in found[:SENTENCES_MAX]), more]


def _then(lost: SpanRow, spans: Sequence[SpanRow]) -> str:
    back = next((each for each in spans if each["health"] == "healthy" and each["at"] > lost["at"]), None)
    if back is None:
        return f"{lost['host']}; not healthy since"
    return f"{lost['host']}; healthy on {back['host']} {back['at'] - lost['at']:.0f} s later"
