"""The replies of ``gary doctor`` and ``gary stats``."""

from typing import NotRequired, TypedDict

from gary.protocol.replies.routing import Location
from gary.protocol.replies.status import SummaryReply


class FindingRow(TypedDict):
    check: str
    verdict: str
    what: str
    why: str
    remedy: str
    is_notable: NotRequired[bool]


class HostNeed(TypedDict):
    """The host access of a service, or with None that of the backups. ``access`` has pairs of a kind and its cause."""

    application: str
    service: str | None
    is_process: bool
    access: list[list[str]]
    paths: list[str]
    resources: list[str]


class DoctorReply(TypedDict):
    """The client adds ``other_deployments``. ``host_access`` is None if the engine has not listed its volumes."""

    findings: list[FindingRow]
    elsewhere: list[Location]
    host_access: list[HostNeed] | None
    other_deployments: NotRequired[list[SummaryReply]]


class DoctorOutput(TypedDict):
    """What ``gary doctor --json`` prints, and ``gary setup`` reads."""

    verdict: str
    findings: list[FindingRow]
    host_access: list[HostNeed] | None


class ClockReply(TypedDict):
    at: float
    content_port: NotRequired[int]


class DialBackReply(TypedDict):
    failures: list[str]


class HostStats(TypedDict):
    """The figures are None if ``unavailable`` has a reason."""

    node: str
    node_name: str
    cpu_percent: float | None
    cpus: int | None
    memory_bytes: int | None
    memory_total_bytes: int | None
    disk_bytes: int | None
    disk_total_bytes: int | None
    unavailable: str | None


class ReplicaStats(TypedDict):
    """The figures are None if ``unavailable`` has a reason."""

    container: str | None
    cpu_percent: float | None
    memory_bytes: int | None
    memory_limit_bytes: int | None
    pids: int | None
    unavailable: str | None
    slot: str
    service: str
    node: str
    node_name: str


class HostStatsReply(TypedDict):
    hosts: list[HostStats]


class StatsReply(TypedDict):
    name: str
    replicas: list[ReplicaStats]
    hosts: list[HostStats]


class ApplicationStats(TypedDict):
    name: str
    replicas: list[ReplicaStats]
    unavailable: str | None


class StatsOutput(TypedDict):
    """One measurement of ``gary stats``. ``unanswered`` and ``withheld`` are those of ``gary ps``."""

    at: float
    applications: list[ApplicationStats]
    hosts: list[HostStats]
    unanswered: list[str]
    withheld: list[str]
