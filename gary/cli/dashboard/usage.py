"""Draw the past usage of an application's services and hosts, on the axis of its timeline."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import groupby
from typing import TYPE_CHECKING, Final

from gary.cli.dashboard.elements import Node, note, tag
from gary.cli.dashboard.timeline import Axis
from gary.cli.output.sizes import format_size

if TYPE_CHECKING:
    from gary.protocol.replies.usage import PastUsageReply, Period, UsageSeries

POINTS: Final = 180
SUBJECTS_MAX: Final = 8
"""How many services are drawn, and how many hosts. The busiest come first."""


def usage_charts(reply: PastUsageReply, axis: Axis) -> list[Node]:
    services: dict[str, list[UsageSeries]] = {}
    for replica in reply["replicas"]:
        services.setdefault(replica["service"], []).append(replica)
    hosts: dict[str, list[UsageSeries]] = {f"host {each['node_name']}": [each] for each in reply["hosts"]}
    rows: list[Node] = []
    for subjects in (services, hosts):
        load = {name: max(each or 0 for it in own for each in it["cpu_percent_max"]) for name, own in subjects.items()}
        for name in sorted(sorted(subjects, key=lambda name: -load[name])[:SUBJECTS_MAX]):
            rows += _charts(name, subjects[name], reply, axis)
    hidden = sum(max(0, len(each) - SUBJECTS_MAX) for each in (services, hosts))
    return [
        tag("h3", "Usage"),
        tag("div.timeline.usage", *rows, axis.ticks()) if rows else None,
        note("A service shows its busiest replica. A gap has no sample." if rows else "No samples yet."),
        note(f"{hidden} less busy services and hosts are not shown.") if hidden else None,
        *(note(f"No samples from {each['node_name']}: {each['unavailable']}") for each in reply["missing"]),
    ]


def _charts(name: str, own: Sequence[UsageSeries], period: Period, axis: Axis) -> Iterator[Node]:
    def chart(what: str, series: Sequence[Sequence[float | None]], full: float, shown: Callable[[float], str]) -> Node:
        peaks = (max((each for each in step if each is not None), default=None) for step in zip(*series, strict=True))
        times = range(period["since"], period["until"], period["step_s"])
        steps = [
            (at_s, peak) for at_s, peak in zip(times, peaks, strict=False) if at_s + period["step_s"] > axis.start_s
        ]
        if (top := max((peak for _, peak in steps if peak is not None), default=None)) is None:
            return None
        label = f"{name} {what}"
        area = tag("path", d=" ".join(_outlines(steps, period["step_s"], max(top, full, 1.0), axis)))
        frame = {"viewBox": "0 0 100 100", "preserveAspectRatio": "none", "role": "img"}
        picture = tag("svg", area, **frame, aria_label=f"{label}, peak {shown(top)}")
        return tag("div", tag("span", label, tag("small", f"peak {shown(top)}")), picture, data_key=label)

    limit = max(each["memory_limit_bytes"] for each in own)
    yield chart("CPU", [each["cpu_percent_max"] for each in own], 100, lambda peak: f"{peak:.0f} %")
    memory = [each["memory_bytes"] for each in own]
    yield chart("memory", memory, limit, lambda peak: f"{format_size(int(peak))} of {format_size(limit)}")


def _outlines(steps: Sequence[tuple[int, float | None]], step_s: int, full: float, axis: Axis) -> Iterator[str]:
    """Yield the path of an area for each run of steps that have samples."""
    for has_samples, group in groupby(steps, key=lambda step: step[1] is not None):
        if has_samples:
            run = list(group)
            tops = (f"V{98 - 96 * (peak or 0) / full:.0f}H{axis.percent(at_s + step_s):.1f}" for at_s, peak in run)
            yield f"M{axis.percent(run[0][0]):.1f} 100{''.join(tops)}V100"
