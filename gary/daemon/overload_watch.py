"""Notice that the host is out of memory, or that its disk is saturated."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from gary.daemon.host_watch import if_overdue
from gary.host_faults import Overload
from gary.runtime.host_memory import CGROUPS, PROC, host_memory

SLOW_WRITE_S = 2.0
"""A small synced write that takes this long has waited behind many others."""
AVAILABLE_SHARE_MIN = 0.03

_log = logging.getLogger("gary")


class MemorySample(NamedTuple):
    """``kills`` counts those for a container's own limit too. ``reclaims``: how often the host had no free page."""

    available_share: float
    kills: int
    reclaims: int

    def is_exhausted_since(self, before: MemorySample) -> bool:
        has_killed = self.kills > before.kills and self.reclaims > before.reclaims
        return has_killed or self.available_share < AVAILABLE_SHARE_MIN


def sample_memory(proc: Path = PROC, cgroups: Path = CGROUPS) -> MemorySample:
    """Raises ``OSError`` or ``ValueError``."""
    memory, counters = host_memory(proc, cgroups), _counters(proc / "vmstat")
    if memory.cgroup is None:
        reclaims = sum(count for name, count in counters.items() if name.startswith("allocstall"))
    elif (failures := memory.cgroup / "memory.failcnt").exists():
        reclaims = int(failures.read_text())
    else:
        reclaims = _counters(memory.cgroup / "memory.events.local")["max"]
    return MemorySample(memory.available_bytes / memory.total_bytes, counters.get("oom_kill", 0), reclaims)


def _counters(path: Path) -> dict[str, int]:
    return {name: int(count) for name, count in map(str.split, path.read_text().splitlines())}


class OverloadWatch:
    """Calls ``report`` for each sign of an overload."""

    def __init__(self, report: Callable[[Overload], None]) -> None:
        self._report = report
        self._sample: MemorySample | None = None
        self._is_readable = True

    def timing_write(self) -> AbstractContextManager[None]:
        return if_overdue(SLOW_WRITE_S, partial(self._report, Overload.DISK_SATURATED))

    async def check_memory(self) -> None:
        if not self._is_readable:
            return
        try:
            before, self._sample = self._sample, await asyncio.to_thread(sample_memory)
        except (OSError, ValueError) as error:
            self._is_readable = self._sample is not None
            _log.warning("cannot check whether the host is out of memory: %s", error)
            return
        if self._sample.is_exhausted_since(before or self._sample):
            self._report(Overload.OUT_OF_MEMORY)
