"""Read how much memory a Linux host has, and how much a cgroup uses. The page cache and ZFS's cache count as free.

In LXC or a container, ``/proc/meminfo`` describes the whole machine, so the limits of the cgroups above the agent apply
too. The agent's own cgroup does not hold the containers, so its limit is ignored unless it is the visible root.

All functions block, and raise ``OSError`` or ``ValueError`` if the kernel's files cannot be read.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from dataclasses import dataclass
from itertools import accumulate
from pathlib import Path

from gary.runtime.linux.kernel_files import read_kernel_file

AVAILABLE_SHARE_MIN = 0.03
"""With less of its memory available, a host counts as out of memory without any other sign."""
THRASHING_SHARE = 0.15
"""The code of running programs counts as available memory. Below this share, the kernel may be evicting it."""
FORECAST_S = 4.0
"""Memory that would be used up within this time is running out. An agent's timers fire at least twice in it."""
PROC = Path("/proc")
CGROUPS = Path("/sys/fs/cgroup")
_LIMIT_FILES = ("memory.max", "memory.limit_in_bytes")
_NOT_CACHE = ("active_anon", "inactive_anon", "unevictable")
"""The kernel keeps shared memory and tmpfs on the lists of anonymous pages."""


@dataclass(frozen=True, slots=True)
class HostMemory:
    """``cgroup``: the directory of the cgroup whose limit is ``total_bytes``; None if the machine is the limit.

    ``free_swap_bytes`` is 0 under a cgroup's limit, where the machine's swap may not be usable.
    """

    total_bytes: int
    available_bytes: int
    cgroup: Path | None = None
    free_swap_bytes: int = 0


@dataclass(frozen=True, slots=True)
class MemoryPressure:
    """``kills`` counts those for a container's own limit too. ``reclaims``: how often the host had no free page.

    ``limit_hits``: how often a cgroup within the host ran out of memory, which only cgroup v2 counts. With v1,
    ``cache_share`` has to explain a kill instead: the kernel drops the host's cache before it kills for the host.
    The cache returns within seconds, so other signs of a shortage count too.
    """

    available_share: float
    kills: int
    reclaims: int
    limit_hits: int = 0
    cache_share: float = 0.0

    def is_exhausted_since(
        self, before: MemoryPressure, *, was_delayed: bool = False, was_falling: bool = False
    ) -> bool:
        """``was_delayed``: timers have fired late since ``before``. ``was_falling``: ``is_running_out`` was true."""
        own_kills = max(0, self.limit_hits - before.limit_hits)
        was_short = was_delayed or was_falling or min(before.cache_share, self.cache_share) < THRASHING_SHARE
        has_killed = self.kills - before.kills > own_kills and was_short
        has_suffered = has_killed or (was_delayed and self.available_share < THRASHING_SHARE)
        return (has_suffered and self.reclaims > before.reclaims) or self.available_share < AVAILABLE_SHARE_MIN


def host_memory(proc: Path = PROC, cgroups: Path = CGROUPS) -> HostMemory:
    """Return the lower of the machine's memory and the limits above this process, with cgroup v1, v2 or neither."""
    sizes_kb = _numbers(f"{proc}/meminfo", "(?:MemTotal|MemAvailable|SwapFree):")
    machine, available, swap = (1024 * size_kb for size_kb in sizes_kb.values())
    available += _zfs_cache_bytes(proc, machine)
    limits = [(limit, cgroup) for limit, cgroup in _limits_above(proc, cgroups) if limit <= machine]
    if not limits:
        return HostMemory(machine, available, None, swap)
    total, limiting = min(limits)
    available = min(available, *(limit - used_bytes(cgroup) for limit, cgroup in limits))
    return HostMemory(total, max(0, available), Path(limiting))


def available_now(memory: HostMemory, proc: Path = PROC) -> int:
    """Read ``available_bytes`` again. It is much cheaper than ``host_memory``, which looks for the limit."""
    if memory.cgroup is not None:
        return max(0, memory.total_bytes - used_bytes(str(memory.cgroup)))
    return 1024 * sum(_numbers(f"{proc}/meminfo", "MemAvailable:").values()) + _zfs_cache_bytes(
        proc, memory.total_bytes
    )


def is_running_out(before_bytes: int, available_bytes: int, elapsed_s: float) -> bool:
    return available_bytes < (before_bytes - available_bytes) / elapsed_s * FORECAST_S


def memory_pressure(memory: HostMemory, proc: Path = PROC, cgroups: Path = CGROUPS) -> MemoryPressure:
    counters = _numbers(f"{proc}/vmstat", r"oom_kill|allocstall\w*")
    kills = counters.pop("oom_kill", 0)
    if memory.cgroup is None:
        reclaims = sum(counters.values())
    elif (failures := memory.cgroup / "memory.failcnt").exists():
        reclaims = int(failures.read_text())
    else:
        reclaims = _numbers(f"{memory.cgroup}/memory.events.local", "max").get("max", 0)
    available_share = memory.available_bytes / memory.total_bytes
    if (cgroups / "memory/memory.failcnt").exists():
        cache_share = _cache_bytes(memory, proc) / memory.total_bytes
        return MemoryPressure(available_share, kills, reclaims, cache_share=cache_share)
    return MemoryPressure(available_share, kills, reclaims, limit_hits=_limit_hits(memory.cgroup or cgroups))


def memory_cgroups(process: str, cgroups: Path = CGROUPS) -> list[str]:
    """Return the directories of the cgroup of ``process``, such as ``/proc/1``, and of its parents, innermost first.

    The list is empty if the kernel has no cgroups. Without a memory controller, there are no ``memory.*`` files.
    """
    try:
        text = read_kernel_file(f"{process}/cgroup")
    except FileNotFoundError:
        return []
    v1 = re.search(r"[:,]memory(?:,\w+)*:(/.*)", text)
    found = v1 or re.search(r"^0::(/.*)", text, re.MULTILINE)
    root, names = f"{cgroups}/memory" if v1 else str(cgroups), found[1].split("/") if found else []
    return list(accumulate(filter(None, names), "{}/{}".format, initial=root))[::-1]


def used_bytes(cgroup: str) -> int:
    """Return the memory of ``cgroup`` and its descendants that the kernel cannot drop."""
    stat = _numbers(f"{cgroup}/memory.stat", f"(?:total_)?(?:{'|'.join(_NOT_CACHE)})")
    # In cgroup v1, only the names with the prefix include the descendants.
    return sum(stat.get(f"total_{name}", stat.get(name, 0)) for name in _NOT_CACHE)


def _limit_hits(host: Path) -> int:
    """A container's cgroup vanishes when it exits, but its parents keep the count. The host's own OOM is not in it."""
    hits = 0
    with suppress(FileNotFoundError), os.scandir(host) as entries:
        for child in filter(os.DirEntry.is_dir, entries):
            with suppress(FileNotFoundError):
                hits += _numbers(f"{child.path}/memory.events", "oom").get("oom", 0)
    return hits


def _cache_bytes(memory: HostMemory, proc: Path) -> int:
    if memory.cgroup is not None:
        return sum(_numbers(f"{memory.cgroup}/memory.stat", "total_(?:in)?active_file").values())
    return memory.available_bytes - 1024 * sum(_numbers(f"{proc}/meminfo", "MemFree:").values())


def _zfs_cache_bytes(proc: Path, machine_bytes: int) -> int:
    """Return what ZFS frees on demand, by the rule of its ``arc_evictable_memory``. ``MemAvailable`` omits that."""
    try:
        arc = _numbers(f"{proc}/spl/kstat/zfs/arcstats", r"size|c_min|memory_all_bytes|m[rf]u_evictable_\w+")
    except (FileNotFoundError, PermissionError):
        return 0
    if arc.pop("memory_all_bytes", 0) > machine_bytes:  # With lxcfs, only ``meminfo`` describes the container.
        return 0
    above_minimum = arc.pop("size", 0) - arc.pop("c_min", 0)
    return max(0, min(above_minimum, sum(arc.values())))


def _limits_above(proc: Path, cgroups: Path) -> list[tuple[int, str]]:
    limits = []
    for cgroup in {*memory_cgroups(f"{proc}/self", cgroups)[1:], str(cgroups), f"{cgroups}/memory"}:
        for name in _LIMIT_FILES:
            with suppress(FileNotFoundError):
                if (limit := read_kernel_file(f"{cgroup}/{name}").strip()) != "max":
                    limits.append((int(limit), cgroup))
    return limits


def _numbers(file: str, names: str) -> dict[str, int]:
    """Return the lines whose name matches ``names``, in the file's order. ZFS writes a type before each value."""
    text = "\n" + read_kernel_file(file)  # A search for a newline is much faster than one for ``^``.
    return {name: int(number) for name, number in re.findall(rf"\n({names})(?: +\d+)? +(\d+)", text)}
