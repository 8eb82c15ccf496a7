"""How much this node writes to the disk image of a group, and whether its disk keeps up. No IO."""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

from gary.volumes.replication.snapshots import DiskActivity

SAMPLE_S = 60.0
WRITES_OVER_S = 3600.0
SPEED_OVER_S = 300.0
BUSY_SHARE_MAX = 0.5
SYNC_S_MAX = 0.01
_FLUSHES_PER_SYNC = 2


class _Sample(NamedTuple):
    at: float
    activity: DiskActivity


class DiskLoad:
    """Its results are 0 until the first sample is ``SAMPLE_S`` old, and on the host's own btrfs."""

    def __init__(self) -> None:
        self._samples: deque[_Sample] = deque(maxlen=int(WRITES_OVER_S / SAMPLE_S) + 1)
        self._latest = DiskActivity()

    def note(self, activity: DiskActivity | None, now: float) -> None:
        if activity is None or activity.written_bytes < self._latest.written_bytes:  # It was mounted again.
            self._samples.clear()
        self._latest = activity or DiskActivity()
        if activity is not None and (not self._samples or now >= self._samples[-1].at + SAMPLE_S):
            self._samples.append(_Sample(now, activity))

    def written_bytes_per_day(self, now: float) -> int:
        return round(self._per_s(now, WRITES_OVER_S).written_bytes * 86400)

    def slow_sync_ms(self, now: float) -> int:
        """Return how long a synced write takes if the services mostly wait for the disk, and otherwise 0."""
        rates = self._per_s(now, SPEED_OVER_S)
        sync_s = rates.flushes and _FLUSHES_PER_SYNC * rates.busy_s / rates.flushes
        return round(1000 * sync_s) if rates.busy_s > BUSY_SHARE_MAX and sync_s > SYNC_S_MAX else 0

    def _per_s(self, now: float, over_s: float) -> DiskActivity:
        """Return the rates since the last sample that is ``over_s`` old, or else since the first one."""
        if not self._samples or now < self._samples[0].at + SAMPLE_S:
            return DiskActivity()
        at, then = next((each for each in reversed(self._samples) if each.at <= now - over_s), self._samples[0])
        return DiskActivity(*((latest - first) / (now - at) for latest, first in zip(self._latest, then, strict=True)))
