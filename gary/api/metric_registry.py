"""The registry of the agent's Prometheus metrics, which are read from the subsystems on each scrape.

Each subsystem defines its own metrics as a mapping from names to numbers. Nothing is copied, locked or computed
until a scrape. ``Daemon._register_metrics`` in ``gary/daemon/daemon.py`` lists the subsystems, and
``docs/reference/metrics.md`` describes every metric.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass

Labels = tuple[tuple[str, str], ...]
Value = float | Mapping[Labels, float]
"""A number, or a number for each combination of labels."""
Provider = Callable[[], Mapping[str, Value]]

_INVALID_IN_NAMES = re.compile(r"[^a-z0-9_]+")


@dataclass(frozen=True, slots=True)
class _Source:
    """The metrics of one subsystem. ``is_counter`` is true for counters and false for gauges."""

    subsystem: str
    is_counter: bool
    provider: Provider


class Metrics:
    """A registry of metrics named ``gary_<subsystem>_<name>``. Counters get the suffix ``_total``."""

    def __init__(self) -> None:
        self._sources: list[_Source] = []

    def add_counters(self, subsystem: str, provider: Provider) -> None:
        """Register a function that returns a subsystem's counters: values that only increase while the process runs."""
        self._sources.append(_Source(subsystem, True, provider))

    def add_gauges(self, subsystem: str, provider: Provider) -> None:
        """Register a function that returns a subsystem's gauges: values that can go up and down."""
        self._sources.append(_Source(subsystem, False, provider))

    def render(self) -> bytes:
        """Return all registered metrics and the standard process metrics, in Prometheus text format 0.0.4."""
        from gary.api.exposition import render_samples

        return render_samples(self._samples())

    def _samples(self) -> Iterator[tuple[str, str, bool, Value]]:
        """Yield each metric's name, help text, counter flag and value. Name and help text come from its key."""
        for source in self._sources:
            for key, value in sorted(source.provider().items()):
                name = _INVALID_IN_NAMES.sub("_", f"gary_{source.subsystem}_{key}".lower()).strip("_")
                yield name, f"{source.subsystem}: {key.replace('_', ' ')}", source.is_counter, value
