"""Condense the usage samples of a range of time into a fixed number of steps. No IO."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from gary.core.io.past_requests import Steps

if TYPE_CHECKING:
    from gary.protocol.replies.usage import UsageSeries

Number = TypeVar("Number", int, float)


class Sample(NamedTuple):
    """The mean CPU usage of a slot or host in the minute from ``at_s``, and its other figures at the minute's end."""

    at_s: int
    key: str
    cpu_percent: float
    memory_bytes: int
    memory_limit_bytes: int
    disk_percent: float | None = None


def condense(samples: Iterable[Sample], steps: Steps) -> dict[str, UsageSeries]:
    """Return the series of each key that has a sample in ``steps``."""
    found: dict[str, UsageSeries] = {}
    counts = Counter[tuple[str, int]]()
    for sample in (each for each in samples if steps.since_s <= each.at_s < steps.until_s):
        if sample.key not in found:
            found[sample.key] = _empty(steps.count, has_disk=sample.disk_percent is not None)
        series, step = found[sample.key], (sample.at_s - steps.since_s) // steps.step_s
        counts[sample.key, step] += 1
        series["cpu_percent"][step] = (series["cpu_percent"][step] or 0.0) + sample.cpu_percent
        series["memory_limit_bytes"] = sample.memory_limit_bytes
        _raise_peak(series["cpu_percent_max"], step, sample.cpu_percent)
        _raise_peak(series["memory_bytes"], step, sample.memory_bytes)
        if sample.disk_percent is not None and "disk_percent" in series:
            _raise_peak(series["disk_percent"], step, sample.disk_percent)
    for (key, step), count in counts.items():
        found[key]["cpu_percent"][step] = round((found[key]["cpu_percent"][step] or 0.0) / count, 2)
    return found


def _empty(count: int, *, has_disk: bool) -> UsageSeries:
    series: UsageSeries = {
        "cpu_percent": [None] * count,
        "cpu_percent_max": [None] * count,
        "memory_bytes": [None] * count,
        "memory_limit_bytes": 0,
    }
    return {**series, "disk_percent": [None] * count} if has_disk else series


def _raise_peak(peaks: list[Number | None], step: int, value: Number) -> None:
    peaks[step] = max(value, peaks[step] or value)
