"""What a node has measured for ``gary stats``. A host or replica has either its figures or ``unavailable``."""

from typing import NotRequired, Required, TypedDict


class HostUsage(TypedDict, total=False):
    cpu_percent: float
    cpus: int
    memory_bytes: int
    memory_total_bytes: int
    disk_bytes: int
    disk_total_bytes: int
    unavailable: str


class ReplicaUsage(TypedDict, total=False):
    slot: Required[str]
    container: str
    cpu_percent: float
    memory_bytes: int
    memory_limit_bytes: int
    pids: int
    unavailable: str


class UsageReport(TypedDict):
    """``engine_trouble`` says why replicas may be missing."""

    host: HostUsage
    replicas: NotRequired[list[ReplicaUsage]]
    engine_trouble: NotRequired[str]
