"""The registry of the agent's Prometheus metrics, which are read from the subsystems on each scrape.

Each subsystem defines its own metrics as a mapping from names to plain numbers. Nothing is copied, locked or computed
until a scrape. ``Daemon._register_metrics`` in ``gary/daemon/daemon.py`` lists the subsystems, and
``docs/reference/metrics.md`` describes every metric.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass

Provider = Callable[[], Mapping[str, int | float]]


@dataclass(frozen=True, slots=True)
class Source:
    """The metrics of one subsystem. ``monotone`` is true for counters and false for gauges."""

    subsystem: str
    monotone: bool
    provider: Provider


class Metrics:
    """A registry of metrics named ``gary_<subsystem>_<name>``. Counters get the suffix ``_total``."""

    def __init__(self) -> None:
        self._sources: list[Source] = []

    def add_counters(self, subsystem: str, provider: Provider) -> None:
        """Register a function that returns a subsystem's counters: values that only increase while the process runs."""
        self._sources.append(Source(subsystem, True, provider))

    def add_gauges(self, subsystem: str, provider: Provider) -> None:
        """Register a function that returns a subsystem's gauges: values that can go up and down."""
        self._sources.append(Source(subsystem, False, provider))

    def render(self) -> bytes:
        """Return all registered metrics and the standard process metrics, in Prometheus text format 0.0.4."""
        from gary.api.exposition import exposition

        return exposition(self._sources)
