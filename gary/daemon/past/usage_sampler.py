"""Sample the usage of this host and its replicas. CPU usage is the mean since the previous sample."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from gary.core.host.usage_series import Sample
from gary.core.io.past_requests import HOST
from gary.daemon.containers.usage import container_load, corrected_usages, host_load
from gary.runtime.base import Container, ContainerRuntime, Usage, UsageRuntime
from gary.runtime.errors import RuntimeFailure
from gary.runtime.linux.host import CpuTimes, cpu_times

AT_ONCE = 8
"""How many containers an engine is asked about at a time. Each takes a connection."""
TIMEOUT_S = 45.0
"""An overloaded engine is slow just when the sample matters. It must end before the next one."""


class Replica(NamedTuple):
    """A running container."""

    runtime: str
    owner: str
    container: Container


class UsageSampler:
    def __init__(self, runtimes: Mapping[str, ContainerRuntime], state_dir: Path) -> None:
        self._runtimes = runtimes
        self._state_dir = state_dir
        self._cpu_times: CpuTimes | None = None
        self._usages: dict[tuple[str, float], Usage] = {}
        """The last measurement of each run of a container."""
        self._sampled_at_s = time.time()

    def of_host(self, at_s: int) -> Sample | None:
        """Return None the first time. Blocks, and raises ``OSError`` or ``ValueError``."""
        before, self._cpu_times = self._cpu_times, cpu_times()
        if before is None:
            return None
        load = host_load(before, self._cpu_times, self._state_dir, self._runtimes.values())
        disk_percent = round(100 * load.disk_bytes / max(1, load.disk_total_bytes), 1)
        return Sample(at_s, HOST, load.cpu_percent, load.memory_bytes, load.memory_total_bytes, disk_percent)

    async def of_replicas(self, at_s: int, replicas: Sequence[Replica]) -> dict[str, list[Sample]]:
        """Return the samples by owner. During an update, the two containers of a slot are added up."""
        since_s, self._sampled_at_s = self._sampled_at_s, time.time()
        measured = await self._measure(replicas)
        before, self._usages = self._usages, {_run(replica): usage for replica, usage in measured}
        found: dict[str, dict[str, Sample]] = {}
        for replica, usage in measured:
            start = before.get(_run(replica))
            if start is None and replica.container.started_at_s < since_s:
                continue  # Its CPU time has grown over an unknown period.
            load = container_load(start or Usage(usage.at_s - (time.time() - since_s), 0.0, 0, 0, 0), usage)
            slots, slot = found.setdefault(replica.owner, {}), replica.container.labels.slot
            other = slots.get(slot, Sample(at_s, slot, 0.0, 0, 0))
            cpu_percent, used_bytes = other.cpu_percent + load.cpu_percent, other.memory_bytes + load.memory_bytes
            slots[slot] = Sample(at_s, slot, round(cpu_percent, 2), used_bytes, load.memory_limit_bytes)
        return {owner: list(slots.values()) for owner, slots in found.items()}

    async def _measure(self, replicas: Sequence[Replica]) -> list[tuple[Replica, Usage]]:
        """Leave out what an engine does not report in time. ``EngineWatch`` and ``HostWatch`` report its failure."""
        found: list[tuple[Replica, Usage]] = []

        async def measure(runtime: UsageRuntime, by_id: Mapping[str, Replica]) -> None:
            ids = list(by_id)
            with suppress(RuntimeFailure, TimeoutError):
                async with asyncio.timeout(TIMEOUT_S):
                    for first in range(0, len(ids), AT_ONCE):
                        usages = await corrected_usages(runtime, await runtime.usage(ids[first : first + AT_ONCE]))
                        found.extend((by_id[id], usage) for id, usage in usages.items())

        await asyncio.gather(
            *(
                measure(runtime, {each.container.id: each for each in replicas if each.runtime == name})
                for name, runtime in self._runtimes.items()
                if isinstance(runtime, UsageRuntime)
            )
        )
        return found


def _run(replica: Replica) -> tuple[str, float]:
    return replica.container.id, replica.container.started_at_s
