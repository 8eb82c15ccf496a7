"""The table of service keys that Gary only validates and passes on to the engine, such as ``cpu_shares``.

Supporting such a key takes one row here. The Compose parser, the codec, the reference and the Docker runtime all read
this table.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from gary.spec.limits import BYTES_MAX


class Kind(Enum):
    """The value type of an engine pass-through setting. ``WEIGHTS`` and ``RATES`` map device paths to numbers."""

    FLAG = auto()
    WORD = auto()
    NUMBER = auto()
    OCTAL = auto()
    BYTES = auto()
    MICROSECONDS = auto()
    MAP = auto()
    WEIGHTS = auto()
    RATES = auto()


@dataclass(frozen=True, slots=True)
class Setting:
    """The definition of one engine pass-through setting.

    ``field`` is its name in ``HostConfig`` of Docker's API, available since API version ``api``. ``note`` is shown in
    the Compose key reference.
    """

    field: str
    kind: Kind
    low: int = 0
    high: int = BYTES_MAX
    api: tuple[int, int] = (0, 0)
    note: str = ""


_WINDOWS_ONLY: Final = "Passed to the engine, which applies it only on Windows."

SETTINGS: Final[Mapping[str, Setting]] = {
    "annotations": Setting("Annotations", Kind.MAP, api=(1, 43), note="Needs Docker 24 or later."),
    "blkio_config.weight": Setting("BlkioWeight", Kind.NUMBER, high=1000),
    "blkio_config.weight_device": Setting("BlkioWeightDevice", Kind.WEIGHTS, high=1000),
    "blkio_config.device_read_bps": Setting("BlkioDeviceReadBps", Kind.RATES),
    "blkio_config.device_read_iops": Setting("BlkioDeviceReadIOps", Kind.RATES),
    "blkio_config.device_write_bps": Setting("BlkioDeviceWriteBps", Kind.RATES),
    "blkio_config.device_write_iops": Setting("BlkioDeviceWriteIOps", Kind.RATES),
    "cgroup_parent": Setting("CgroupParent", Kind.WORD),
    "cpu_count": Setting("CpuCount", Kind.NUMBER, note=_WINDOWS_ONLY),
    "cpu_percent": Setting("CpuPercent", Kind.NUMBER, high=100, note=_WINDOWS_ONLY),
    "cpu_period": Setting("CpuPeriod", Kind.MICROSECONDS),
    "cpu_quota": Setting("CpuQuota", Kind.MICROSECONDS, low=-1),
    "cpu_rt_period": Setting("CpuRealtimePeriod", Kind.MICROSECONDS),
    "cpu_rt_runtime": Setting("CpuRealtimeRuntime", Kind.MICROSECONDS, low=-1),
    "cpu_shares": Setting("CpuShares", Kind.NUMBER),
    "cpuset": Setting("CpusetCpus", Kind.WORD, note="The node must have these CPUs."),
    "isolation": Setting("Isolation", Kind.WORD, note=_WINDOWS_ONLY),
    "mem_swappiness": Setting("MemorySwappiness", Kind.NUMBER, low=-1, high=100),
    "memswap_limit": Setting("MemorySwap", Kind.BYTES, low=-1),
    "oom_kill_disable": Setting("OomKillDisable", Kind.FLAG),
    "oom_score_adj": Setting("OomScoreAdj", Kind.NUMBER, low=-1000, high=1000),
    "storage_opt": Setting("StorageOpt", Kind.MAP, note="The engine's storage driver must support these options."),
    "umask": Setting("Umask", Kind.OCTAL, high=0o777, api=(1, 56), note="Such as `0027`. Needs Docker 29.8 or later."),
}
"""The settings by their Compose keys."""
