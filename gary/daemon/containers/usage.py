"""Measures the CPU and memory usage of this host and its containers, and its disk."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TypeVar

from gary.core.io.io_requests import ContainerLoad, HostLoad, UsageSeen
from gary.daemon.host.disk_space import disk_spaces
from gary.runtime.base import ContainerRuntime, LocalRuntime, Usage, UsageRuntime
from gary.runtime.errors import RuntimeFailure
from gary.runtime.linux import host
from gary.runtime.linux.container_memory import used_by_container
from gary.runtime.linux.host_memory import host_memory

INTERVAL_S = 1.0
"""The time over which CPU usage is averaged, as in ``docker stats``."""
TIMEOUT_S = 6.0

T = TypeVar("T")


async def measure_usage(
    runtimes: Mapping[str, ContainerRuntime], containers: Mapping[str, Sequence[str]], state_dir: Path
) -> UsageSeen:
    """Measure the host, and the ``containers`` of each runtime. A runtime that fails does not affect the others."""
    of_host, of_runtimes = await asyncio.gather(
        _of_host(state_dir, runtimes.values()),
        asyncio.gather(*(_of_containers(runtimes[name], ids) for name, ids in containers.items())),
    )
    return UsageSeen(of_host, {id: load for loads in of_runtimes for id, load in loads.items()})


async def _twice(sample: Callable[[], Awaitable[T]]) -> tuple[T, T]:
    """Take two samples. The time that the first one takes counts towards the interval: Docker 20 needs up to 1 s."""
    loop = asyncio.get_running_loop()
    due_s = loop.time() + INTERVAL_S
    first = await sample()
    await asyncio.sleep(max(INTERVAL_S / 2, due_s - loop.time()))
    return first, await sample()


async def _of_host(state_dir: Path, runtimes: Iterable[ContainerRuntime]) -> HostLoad | str:
    try:
        before, after = await _twice(lambda: asyncio.to_thread(host.cpu_times))
        return await asyncio.to_thread(host_load, before, after, state_dir, runtimes)
    except (OSError, ValueError) as error:
        return f"cannot read the host's usage: {error}"


def host_load(
    before: host.CpuTimes, after: host.CpuTimes, state_dir: Path, runtimes: Iterable[ContainerRuntime]
) -> HostLoad:
    """Blocks, and raises ``OSError`` or ``ValueError``."""
    memory, disks = host_memory(), disk_spaces(state_dir, runtimes)
    share = (after.busy_ticks - before.busy_ticks) / max(1, after.total_ticks - before.total_ticks)
    used_bytes = memory.total_bytes - memory.available_bytes
    sizes = ((each.total_bytes - each.free_bytes, each.total_bytes) for each in disks if each.total_bytes)
    fullest = max(sizes, key=lambda size: size[0] / size[1], default=(0, 0))
    return HostLoad(round(100 * min(1.0, max(0.0, share)), 2), after.cpus, used_bytes, memory.total_bytes, *fullest)


async def _of_containers(runtime: ContainerRuntime, ids: Sequence[str]) -> Mapping[str, ContainerLoad | str]:
    if not isinstance(runtime, UsageRuntime):
        return dict.fromkeys(ids, f"the {runtime.name} runtime does not report usage")
    try:
        async with asyncio.timeout(TIMEOUT_S):
            before, after = await _twice(lambda: runtime.usage(ids))
            after = await corrected_usages(runtime, after)
    except TimeoutError:
        return dict.fromkeys(ids, f"the {runtime.name} runtime did not report usage within {TIMEOUT_S:g} s")
    except RuntimeFailure as error:
        return dict.fromkeys(ids, str(error))
    except (OSError, ValueError) as error:
        return dict.fromkeys(ids, f"cannot read the host's memory: {error}")
    missing = f"the {runtime.name} runtime reports no usage for it"
    return {id: container_load(before[id], after[id]) if id in before and id in after else missing for id in ids}


async def corrected_usages(runtime: object, usages: Mapping[str, Usage]) -> Mapping[str, Usage]:
    """Raises ``RuntimeFailure``, ``OSError`` or ``ValueError``."""
    if not isinstance(runtime, LocalRuntime):
        return usages
    return await asyncio.to_thread(_corrected, usages, await runtime.main_processes(usages))


def _corrected(usages: Mapping[str, Usage], pids: Mapping[str, int]) -> Mapping[str, Usage]:
    """An engine reports 0 bytes without a memory cgroup, and does not know the limits of the cgroups above it."""
    found, total_bytes = dict(usages), host_memory().total_bytes
    measured = used_by_container({id: pid for id, pid in pids.items() if not usages[id].memory_bytes})
    for id in pids:
        used_bytes, limit_bytes = measured.get(id, found[id].memory_bytes), found[id].memory_limit_bytes or total_bytes
        found[id] = replace(found[id], memory_bytes=used_bytes, memory_limit_bytes=min(limit_bytes, total_bytes))
    return found


def container_load(before: Usage, after: Usage) -> ContainerLoad:
    elapsed_s = after.at_s - before.at_s
    # A container that restarted between the samples counts its CPU time from zero again.
    cpus = max(0.0, after.cpu_s - before.cpu_s) / elapsed_s if elapsed_s > 0 else 0.0
    return ContainerLoad(round(100 * cpus, 2), after.memory_bytes, after.memory_limit_bytes, after.pids)
