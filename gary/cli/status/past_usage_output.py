"""The tables of ``gary stats --since``."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from datetime import datetime
from math import ceil
from typing import TYPE_CHECKING

from rich.console import Group, RenderableType
from rich.text import Text

from gary.cli.output.cells import in_slot_order
from gary.cli.output.sizes import format_size
from gary.cli.output.styles import DIM
from gary.cli.output.tables import TextTable
from gary.cli.status.stats_output import hidden_notes

if TYPE_CHECKING:
    from gary.protocol.replies.usage import PastUsageOutput, Period, UsageSeries

BARS_MAX = 24
_BARS = "▁▂▃▄▅▆▇█"
_NO_SAMPLE = "·"


def past_usage_page(answer: PastUsageOutput) -> RenderableType:
    replicas, hosts = _table("REPLICA"), _table("HOST")
    for application in answer["applications"]:
        for replica in in_slot_order(application["replicas"]):
            names = f"{application['name']}/{replica['slot']}", Text(f"on {replica['node_name']}", DIM)
            _add(replicas, names, replica, application)
    for host in answer["hosts"]:
        _add(hosts, (host["node_name"],), host, answer)
    parts: list[RenderableType] = [replicas, ""] if any(each["replicas"] for each in answer["applications"]) else []
    parts += [hosts, ""] if answer["hosts"] else []
    period = f"{_minute(answer['since'])} to {_minute(answer['until'])}"
    summary = f"From {period}. Bars are peaks; {_NO_SAMPLE} is no sample."
    empty = f"There are no samples from {period}. Hosts keep one of each minute for a week."
    notes = [f"the samples of {row['node_name']} are missing: {row['unavailable']}" for row in answer["missing"]]
    return Group(*parts, Text(summary, DIM) if parts else Text(empty), *map(Text, notes + hidden_notes(answer)))


def _table(heading: str) -> TextTable:
    return TextTable(heading, "USAGE", "OVER TIME", "PEAK", "PEAK AT", spare=("OVER TIME",))


def _add(table: TextTable, names: Sequence[str | Text], series: UsageSeries, period: Period) -> None:
    for row, (metric, values, full, show) in enumerate(_metrics(series)):
        peak = max(filter(None, values), default=0)
        first = next((step for step, value in enumerate(values) if value == peak), 0)
        at = datetime.fromtimestamp(period["since"] + first * period["step_s"]).strftime("%a %H:%M") if peak else "-"
        table.add(names[row] if row < len(names) else "", metric, _bars(values, max(full, peak)), show(peak), at)


def _metrics(series: UsageSeries) -> Iterator[tuple[str, Sequence[float | None], float, Callable[[float], str]]]:
    """Yield each metric's name, its values, the value of a full bar unless the peak is higher, and its format."""
    limit_bytes, is_host = max(1, series["memory_limit_bytes"]), "disk_percent" in series
    yield "CPU", series["cpu_percent_max"], 100, "{:.0f}%".format
    # Most replicas have no limit, and against the host's memory their growth would not show.
    yield (
        "memory",
        series["memory_bytes"],
        limit_bytes if is_host else 1,
        lambda used: f"{format_size(used)} ({used / limit_bytes:.0%})",
    )
    if is_host:
        yield "disk", series["disk_percent"], 100, "{:.0f}%".format


def _bars(values: Sequence[float | None], full: float) -> str:
    size = ceil(len(values) / BARS_MAX)
    groups = ([each for each in values[at : at + size] if each is not None] for at in range(0, len(values), size))
    return "".join(_BARS[round(max(group) / full * (len(_BARS) - 1))] if group else _NO_SAMPLE for group in groups)


def _minute(at_s: float) -> str:
    return datetime.fromtimestamp(at_s).strftime("%a %Y-%m-%d %H:%M")
