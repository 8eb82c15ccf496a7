"""Keys of a service that mean nothing to Gary itself: it checks their values and hands them to the engine.

A row here is all that such a key takes. Compose files, the codec, the reference and the Docker runtime read this table.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from gary.spec.limits import BYTES_MAX


class Kind(Enum):
    """What a value is. ``WEIGHTS`` and ``RATES``: a number for each of some devices."""

    FLAG = auto()
    WORD = auto()
    NUMBER = auto()
    BYTES = auto()
    MICROSECONDS = auto()
    MAP = auto()
    WEIGHTS = auto()
    RATES = auto()


@dataclass(frozen=True, slots=True)
class Setting:
    """``field``: of ``HostConfig`` in Docker's API, since version ``api``. ``note``: for the reference."""

    field: str
    kind: Kind
    low: int = 0
    high: int = BYTES_MAX
    api: tuple[int, int] = (0, 0)
    note: str = ""


_OF_WINDOWS: Final = "Passed to the engine, which heeds it on Windows only."

SETTINGS: Final[Mapping[str, Setting]] = {
    "annotations": Setting("Annotations", Kind.MAP, api=(1, 43), note="Needs Docker 24 or later."),
    "blkio_config.weight": Setting("BlkioWeight", Kind.NUMBER, high=1000),
    "blkio_config.weight_device": Setting("BlkioWeightDevice", Kind.WEIGHTS, high=1000),
    "blkio_config.device_read_bps": Setting("BlkioDeviceReadBps", Kind.RATES),
    "blkio_config.device_read_iops": Setting("BlkioDeviceReadIOps", Kind.RATES),
    "blkio_config.device_write_bps": Setting("BlkioDeviceWriteBps", Kind.RATES),
    "blkio_config.device_write_iops": Setting("BlkioDeviceWriteIOps", Kind.RATES),
    "cgroup_parent": Setting("CgroupParent", Kind.WORD),
    "cpu_count": Setting("CpuCount", Kind.NUMBER, note=_OF_WINDOWS),
    "cpu_percent": Setting("CpuPercent", Kind.NUMBER, high=100, note=_OF_WINDOWS),
    "cpu_period": Setting("CpuPeriod", Kind.MICROSECONDS),
    "cpu_quota": Setting("CpuQuota", Kind.MICROSECONDS, low=-1),
    "cpu_rt_period": Setting("CpuRealtimePeriod", Kind.MICROSECONDS),
    "cpu_rt_runtime": Setting("CpuRealtimeRuntime", Kind.MICROSECONDS, low=-1),
    "cpu_shares": Setting("CpuShares", Kind.NUMBER),
    "cpuset": Setting("CpusetCpus", Kind.WORD, note="The node must have these CPUs."),
    "isolation": Setting("Isolation", Kind.WORD, note=_OF_WINDOWS),
    "mem_swappiness": Setting("MemorySwappiness", Kind.NUMBER, low=-1, high=100),
    "memswap_limit": Setting("MemorySwap", Kind.BYTES, low=-1),
    "oom_kill_disable": Setting("OomKillDisable", Kind.FLAG),
    "oom_score_adj": Setting("OomScoreAdj", Kind.NUMBER, low=-1000, high=1000),
    "storage_opt": Setting("StorageOpt", Kind.MAP, note="The engine's storage driver must know them."),
}
"""By their names in Compose files."""
