"""What nodes have measured for ``gary stats``. Now, a host or replica has either its figures or ``unavailable``."""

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


class UsageSeries(TypedDict):
    """Each list has an entry for each step of a ``Period``, or None if the step has no sample.

    ``cpu_percent`` is the step's mean, and the other lists have its peak. ``memory_limit_bytes`` is the last limit, or
    the host's memory. Only a host has ``disk_percent``.
    """

    cpu_percent: list[float | None]
    cpu_percent_max: list[float | None]
    memory_bytes: list[int | None]
    memory_limit_bytes: int
    disk_percent: NotRequired[list[float | None]]


class PastUsageReport(TypedDict):
    """One node's series, by slot. The key of its own is ``host``."""

    series: dict[str, UsageSeries]


class HostSeries(UsageSeries):
    node: str
    node_name: str


class ReplicaSeries(HostSeries):
    slot: str
    service: str


class MissingUsage(TypedDict):
    node: str
    node_name: str
    unavailable: str


class Period(TypedDict):
    """Step ``n`` begins at the Unix time ``since + n * step_s``. The last one ends at ``until``."""

    since: int
    until: int
    step_s: int


class PastUsageReply(Period):
    """A replica has a series for each host that has run it. ``missing``: the nodes that could not answer."""

    hosts: list[HostSeries]
    replicas: list[ReplicaSeries]
    missing: list[MissingUsage]


class PastApplicationUsage(Period):
    name: str
    replicas: list[ReplicaSeries]
    unavailable: str | None


class PastUsageOutput(Period):
    """What ``gary stats --since --json`` prints. ``unanswered`` and ``withheld`` are those of ``gary ps``."""

    applications: list[PastApplicationUsage]
    hosts: list[HostSeries]
    missing: list[MissingUsage]
    unanswered: list[str]
    withheld: list[str]
