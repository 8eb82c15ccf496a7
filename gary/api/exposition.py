"""Render metrics in the Prometheus text format. Imported on the first scrape, to save memory until then."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

Sample = tuple[str, str, bool, float | Mapping[tuple[tuple[str, str], ...], float]]
"""One metric: its name, its help text, whether it is a counter or a gauge, and its value, or values by labels."""


def render_samples(samples: Iterable[Sample]) -> bytes:
    """Return ``samples`` and the standard process metrics in Prometheus text format 0.0.4."""
    registry = CollectorRegistry(auto_describe=False)
    ProcessCollector(registry=registry)
    registry.register(_SampleCollector(samples))
    return generate_latest(registry)


class _SampleCollector(Collector):
    def __init__(self, samples: Iterable[Sample]) -> None:
        self._samples = samples

    def collect(self) -> Iterable[Metric]:
        for name, help_text, is_counter, value in self._samples:
            family = (CounterMetricFamily if is_counter else GaugeMetricFamily)(name, help_text)
            for labels, number in sorted(value.items()) if isinstance(value, Mapping) else [((), value)]:
                family.add_sample(family.name + "_total" * is_counter, dict(labels), number)
            yield family
