"""Measure the memory of this host and its containers, and choose the kernel's first OOM victims."""

from __future__ import annotations

import asyncio
import logging
import math
import os
from collections.abc import Callable, Collection, Mapping

from gary.core.host.memory_room import MemorySample
from gary.core.io.io_requests import SetOomVictims
from gary.daemon.io_failures import fails_with
from gary.model.host_faults import Overload
from gary.runtime.base import ContainerRuntime, LocalRuntime
from gary.runtime.errors import RuntimeFailure
from gary.runtime.linux.container_memory import VICTIM_SCORE, oom_score, replace_oom_score, used_by_container
from gary.runtime.linux.host_memory import (
    HostMemory,
    MemoryPressure,
    available_now,
    host_memory,
    is_running_out,
    memory_pressure,
)

TREND_S = 0.75
"""The least time between two readings for the forecast."""
PAUSE_PER_CONTAINER_S = 0.03
"""A measurement reads every container. The stops within this time for each of them share the next one."""

_log = logging.getLogger("gary")


class MemoryWatch:
    def __init__(self, runtimes: Mapping[str, ContainerRuntime]) -> None:
        self._runtimes = runtimes
        self._is_due = asyncio.Event()
        self._was_delayed = self._was_falling = False
        self._original_scores: dict[str, int] = {}
        self._host: HostMemory | None = None
        self._reading = -math.inf, 0
        """When ``is_falling`` last read the available bytes, and those."""
        self._pause_until = -math.inf
        self._after_pause: asyncio.TimerHandle | None = None

    def check(self) -> None:
        """Measure again soon."""
        self._is_due.set()

    def note_stop(self) -> None:
        """Measure again soon, because a container has freed its memory."""
        loop = asyncio.get_running_loop()
        if self._after_pause is not None:
            self._after_pause.cancel()
        self._after_pause = loop.call_at(max(loop.time(), self._pause_until), self.check)

    def note_delay(self) -> None:
        """Measure now, because peers must learn of an overload before it silences the agent."""
        self._was_delayed = True
        self.check()

    def is_falling(self, now: float) -> bool:
        """Whether the memory will run out within seconds. After the first stall, a warning may come too late."""
        read_at, before = self._reading
        if self._host is None or now < read_at + TREND_S:
            return False
        try:
            self._reading = now, available_now(self._host)
        except (OSError, ValueError):
            self._host = None
            self.check()  # That finds the limit again, or logs the error.
            return False
        is_falling = is_running_out(before, self._reading[1], now - read_at)
        self._was_falling |= is_falling
        return is_falling

    async def run(self, report: Callable[[MemorySample | None], None], overloaded: Callable[[Overload], None]) -> None:
        """Report a sample now and after each ``check``, or None if the host cannot be measured."""
        has_failed, before = False, None
        while any(isinstance(runtime, LocalRuntime) for runtime in self._runtimes.values()):
            self._is_due.clear()
            was_delayed, was_falling = self._was_delayed, self._was_falling
            self._was_delayed = self._was_falling = False
            try:
                raised, pids = set(self._original_scores), await self._pids()
                self._pause_until = asyncio.get_running_loop().time() + len(pids) * PAUSE_PER_CONTAINER_S
                for id in raised - pids.keys():
                    self._original_scores.pop(id, None)
                sample, self._host, pressure = await asyncio.to_thread(_sample, pids)
            except (OSError, ValueError, RuntimeFailure) as error:
                sample = None
                if not has_failed:
                    _log.warning("cannot measure the host's memory, so only reservations count: %s", error)
            else:
                if pressure.is_exhausted_since(before or pressure, was_delayed=was_delayed, was_falling=was_falling):
                    overloaded(Overload.OUT_OF_MEMORY)
                before = pressure
            has_failed = sample is None
            report(sample)
            await self._is_due.wait()

    @fails_with(OSError, RuntimeFailure)
    async def set_victims(self, request: SetOomVictims) -> None:
        pids = await self._pids(request.containers)
        await asyncio.to_thread(self._set_scores, pids, request.containers)

    def _set_scores(self, pids: Mapping[str, int], victims: Mapping[str, bool]) -> None:
        for id, pid in pids.items():
            score = oom_score(pid)
            if victims[id] and score is not None and score < VICTIM_SCORE:
                self._original_scores[id] = score
                replace_oom_score(pid, score, VICTIM_SCORE)
            elif not victims[id] and score == VICTIM_SCORE:
                try:
                    replace_oom_score(pid, score, self._original_scores.pop(id, 0))
                except PermissionError:  # All processes of a rootless user may have a minimum above 0.
                    replace_oom_score(pid, score, max(0, oom_score(os.getpid()) or 0))

    async def _pids(self, ids: Collection[str] | None = None) -> dict[str, int]:
        pids: dict[str, int] = {}
        for runtime in self._runtimes.values():
            if isinstance(runtime, LocalRuntime):
                pids |= await runtime.main_processes(ids)
        return pids


def _sample(pids: Mapping[str, int]) -> tuple[MemorySample, HostMemory, MemoryPressure]:
    # In this order, what a container allocates between the two readings counts twice instead of not at all.
    containers, host = used_by_container(pids), host_memory()
    sample = MemorySample(host.total_bytes, host.available_bytes, host.free_swap_bytes, containers)
    return sample, host, memory_pressure(host)
