"""The round-trip time to each member, measured with the pings that the failure detector sends anyway.

A sample is the time from a ping to the member's own ack, even if the probe has failed by then. It includes the time
that both processes take to respond. A single slow sample, such as one that includes a dial, is not the path's delay,
so the estimate is a median.

The configured timeouts suit paths whose round trip is well below ``probe_timeout_s``. For a slower path, they are all
multiplied by one factor (``RoundTrips.stretch``).

The factor also grows when full queues raise the median of the last five round trips above 160 ms. A dial continues for
as long as the peer keeps responding, up to 15 s, and a request's timeout grows by six round trips.
"""

from __future__ import annotations

import math
from collections.abc import Container
from dataclasses import dataclass
from typing import Final

_SAMPLES: Final = 5
_UNANSWERED_MAX: Final = 8
_LOWEST_PERIOD_S: Final = 300.0
# A direct ping may take this many times the path's lowest round trip. That leaves time for a dial within the probe
# window, and for a refutation through a queue that fills up suddenly.
_LOWEST_MARGIN: Final = 4.0
_SMOOTHED_MARGIN: Final = 1.25
_UNUSED_S: Final = 15.0
"""How often to look for slow estimates that no ping has tested for this long."""
_STRETCH_MAX: Final = 10.0
_SLOW_STRETCH: Final = 6.0


@dataclass(frozen=True, slots=True)
class RoundTrip:
    """The measured round-trip time to one member.

    ``smoothed_s`` is the median of the last five samples. ``lowest_s`` is the lowest sample of the last five to ten
    minutes: the path's delay with empty queues.
    """

    smoothed_s: float
    lowest_s: float


class _Path:
    def __init__(self) -> None:
        self.unanswered: dict[int, float] = {}
        self.samples_s: list[float] = []
        self.lowest_s = self.lowest_before_s = math.inf
        self.period_ends_at = self.pinged_at = -math.inf
        self.estimate: RoundTrip | None = None


class RoundTrips:
    """Matches pings to their acks, and keeps the recent samples of each member."""

    def __init__(self, probe_timeout_s: float) -> None:
        self._probe_timeout_s = probe_timeout_s
        self._paths: dict[str, _Path] = {}
        self._typical_s: float | None = None
        self._expire_at = -math.inf
        self.slow: set[str] = set()
        """The members that are expected to answer late, whatever their samples say."""
        self.are_all_slow = False

    def pinged(self, node: str, sequence: int, now: float) -> None:
        """Record a ping to ``node``."""
        path = self._paths.get(node)
        if path is None:
            path = self._paths[node] = _Path()
        path.unanswered[sequence] = path.pinged_at = now
        if len(path.unanswered) > _UNANSWERED_MAX:
            del path.unanswered[next(iter(path.unanswered))]

    def acked(self, node: str, sequence: int, now: float) -> None:
        """Take a sample if the ack from ``node`` answers a ping to it."""
        path = self._paths.get(node)
        sent_at = None if path is None else path.unanswered.pop(sequence, None)
        if path is None or sent_at is None:
            return
        path.unanswered.clear()  # After a gap, the acks of all its pings arrive together. They make one sample.
        if now >= path.period_ends_at:
            path.lowest_before_s, path.lowest_s = path.lowest_s, math.inf
            path.period_ends_at = now + _LOWEST_PERIOD_S
        path.lowest_s = min(path.lowest_s, now - sent_at)
        path.samples_s.append(now - sent_at)
        del path.samples_s[:-_SAMPLES]
        median_s = sorted(path.samples_s)[(len(path.samples_s) - 1) // 2]
        path.estimate = RoundTrip(median_s, min(path.lowest_s, path.lowest_before_s))
        self._typical_s = None

    def forget(self, node: str) -> None:
        """Drop the samples of ``node``."""
        self._paths.pop(node, None)
        self._typical_s = None
        self.slow.discard(node)

    def expire(self, probed: Container[str], now: float) -> None:
        """Drop the slow estimates that nothing renews, because their members are not among the regularly ``probed``.

        Otherwise a short overload would delay the detection of such a member's death until it is probed again.
        """
        if now < self._expire_at:
            return
        self._expire_at = now + _UNUSED_S
        for node, path in list(self._paths.items()):
            is_slow = path.estimate is not None and _needed_s(path.estimate) > self._probe_timeout_s
            if is_slow and path.pinged_at + _UNUSED_S <= now and node not in probed:
                del self._paths[node]
                self._typical_s = None

    def to(self, node: str) -> RoundTrip | None:
        """Return the round-trip time to ``node``, or None if it has not answered a ping yet."""
        path = self._paths.get(node)
        return None if path is None else path.estimate

    def stretch(self, node: str) -> float:
        """Return the factor, at least 1, for the timeouts that wait for ``node``.

        Without a sample, the path is taken to be like the median one of the other members.
        """
        estimate = self.to(node)
        needed_s = _LOWEST_MARGIN * self._typical_lowest_s() if estimate is None else _needed_s(estimate)
        least = _SLOW_STRETCH if self.are_all_slow or node in self.slow else 1.0
        return min(_STRETCH_MAX, max(least, needed_s / self._probe_timeout_s))

    def _typical_lowest_s(self) -> float:
        """The result is kept until the next sample, because each report about a suspect needs it."""
        if self._typical_s is None:
            lowest_s = sorted(path.estimate.lowest_s for path in self._paths.values() if path.estimate is not None)
            self._typical_s = lowest_s[len(lowest_s) // 2] if lowest_s else 0.0
        return self._typical_s


def _needed_s(estimate: RoundTrip) -> float:
    return max(_LOWEST_MARGIN * estimate.lowest_s, _SMOOTHED_MARGIN * estimate.smoothed_s)
