"""Find the times in which a service had no healthy replica, or in which that is unknown. No IO."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import groupby
from typing import Final

from gary.core.io.journal_entries import Health
from gary.core.journal.spans import Span
from gary.model.identity import Slot, service_of

_RANKS: Final = (Health.HEALTHY, Health.UNKNOWN, Health.DOWN, Health.STARTING, Health.IDLE)
"""A service has the first of these that any of its replicas has."""


@dataclass(frozen=True, slots=True)
class Outage:
    """A time in which ``service`` was ``DOWN`` or ``UNKNOWN``. ``end_s`` is infinite while it lasts.

    ``is_start_known`` is false if it began at some time after ``start_s``.
    """

    service: str
    health: Health
    start_s: float
    end_s: float
    cause: str
    is_start_known: bool = True

    def describe(self) -> str:
        """Return a sentence without the times of day."""
        length = f"for {'' if self.is_start_known else 'up to '}{_duration(self.end_s - self.start_s)}"
        if self.health is Health.UNKNOWN:
            tense = "is unknown" if self.end_s == math.inf else f"was unknown {length}"
            return f"the state of {self.service} {tense}: {self.cause}"
        return f"{self.service} {'is still down' if self.end_s == math.inf else f'was down {length}'}: {self.cause}"


def _duration(seconds: float) -> str:
    if seconds < 9.95 or seconds == math.inf:
        return f"{max(0.1, seconds):.1f} s"
    minutes, rest = divmod(round(seconds), 60)
    if minutes < 2:
        return f"{seconds:.0f} s"
    return f"{minutes} min {rest} s" if minutes < 60 else f"{minutes // 60} h {minutes % 60} min"


def outages(spans: Mapping[Slot, Sequence[Span]]) -> list[Outage]:
    """Return the outages of all services by their start. A first start is none, unless it fails."""
    by_service: dict[str, list[Span]] = {}
    for slot, own in spans.items():
        by_service.setdefault(service_of(slot), []).extend(own)
    found = (outage for service, own in by_service.items() for outage in _of_service(service, own))
    return sorted(found, key=lambda outage: (outage.start_s, outage.service))


def _of_service(service: str, spans: Sequence[Span]) -> Iterator[Outage]:
    """An outage does not end when its end is unknown, but when the service is healthy or no longer meant to run."""
    current: Outage | None = None
    was_healthy = began_unseen = False
    for at_s, span in _states(spans):
        if span is None or span.health in (Health.HEALTHY, Health.IDLE):
            if current is not None:
                yield replace(current, end_s=at_s)
            current, was_healthy = None, span is not None and span.health is Health.HEALTHY
        elif current is not None and current.health is Health.DOWN:
            continue
        elif span.health is Health.UNKNOWN:
            current = current or Outage(service, Health.UNKNOWN, at_s, math.inf, span.cause)
            began_unseen = span.precedes_outage
        elif current is not None and began_unseen:
            current = Outage(service, Health.DOWN, current.start_s, math.inf, span.cause, is_start_known=False)
        else:
            if current is not None:
                yield replace(current, end_s=at_s)
            is_down = was_healthy or span.health is Health.DOWN
            current = Outage(service, Health.DOWN, at_s, math.inf, span.cause) if is_down else None
    if current is not None:
        yield current


def _states(spans: Sequence[Span]) -> Iterable[tuple[float, Span | None]]:
    """Yield each time at which a span begins or ends, with the one that then stands for the service.

    Of the spans without a healthy replica, that is the latest, because it has taken the last one away.
    """
    edges = sorted((at_s, index) for index, span in enumerate(spans) for at_s in (span.start_s, span.end_s))
    active: set[int] = set()
    for at_s, changed in groupby(edges, key=lambda edge: edge[0]):
        if at_s == math.inf:
            return
        active ^= {index for _, index in changed}
        present = [spans[index] for index in sorted(active)]
        best = min((each.health for each in present), key=_RANKS.index, default=None)
        alike = (Health.DOWN, Health.STARTING) if best is Health.DOWN else (best,)
        span = max((each for each in present if each.health in alike), key=lambda each: each.start_s, default=None)
        yield at_s, span if span is None or best is None or span.health is best else replace(span, health=best)
