"""The replies of ``gary ps``, ``status``, ``promises`` and ``endpoints``. Times are Unix times."""

from typing import NotRequired, TypedDict

from gary.protocol.replies.access import GrantRow
from gary.protocol.replies.backups import BackupSummary, StatusOfBackups
from gary.protocol.replies.deploy import ViolationRow
from gary.protocol.replies.drills import DrillRow, StatusOfDrills
from gary.protocol.replies.problems import ProblemRow, WithProblems
from gary.protocol.replies.replication import GroupRow, SummaryOfGroups
from gary.protocol.replies.reports import FailureSummary, PortRow, ReportedReplica
from gary.protocol.replies.routing import Location
from gary.protocol.replies.volumes import MoveRow

# The parts that several replies have


class Verdict(WithProblems):
    """``state`` is ``whole``, ``converging`` or ``degraded``. ``problems`` are the causes of ``degraded``.

    ``verdict`` is the word for people: the state, or ``stopped``. ``needs_attention``: it has a problem of any kind.
    ``is_deployed``: it is not whole, but a deploy need not wait for the rest. ``unavailable``: the services of a
    degraded application that have no healthy replica.
    """

    state: str
    verdict: NotRequired[str]
    needs_attention: NotRequired[bool]
    converged: bool
    other_problems: list[ProblemRow]
    is_deployed: NotRequired[bool]
    unavailable: NotRequired[list[str]]
    is_drill: NotRequired[bool]


class DomainRow(TypedDict):
    domain: str
    service: str


class AttachedContainer(TypedDict):
    application: str | None
    service: str
    address: str
    node: str
    node_name: str
    healthy: bool


class SharedNetwork(TypedDict):
    internal: bool
    containers: list[AttachedContainer]


class NetworkField(TypedDict, total=False):
    """Only a shared network has it."""

    network: SharedNetwork


class ServicePort(TypedDict):
    service: str
    port: int
    protocol: str


class AddressRow(TypedDict):
    """A floating address. ``node`` is its holder, and ``claim`` the service that runs its claim command."""

    address: str
    services: list[str]
    ports: list[ServicePort]
    node: str | None
    node_name: str | None
    claim: str | None
    problem: str | None


# gary ps


class SecretUser(TypedDict):
    """``current``: whether the application has the latest value."""

    id: str
    current: bool


class ExternalSecret(TypedDict):
    name: str
    users: list[SecretUser]


class SecretField(TypedDict, total=False):
    """Only an external secret has it."""

    secret: ExternalSecret


class DocumentSummary(NetworkField, SecretField):
    """A completed job counts as ``healthy``, other completed services as ``exited``. ``stopped`` counts services."""

    name: str
    id: str
    generation: int
    services: int
    stopped: int
    wanted: int
    healthy: int
    exited: int
    members: list[str]
    nodes: list[str]
    domains: list[DomainRow]
    floating_addresses: list[str]
    ports: list[int]


class SummaryOfBackups(TypedDict, total=False):
    backup: BackupSummary
    drills: list[DrillRow]


class SummaryReply(DocumentSummary, Verdict, SummaryOfBackups, SummaryOfGroups):
    """A row of ``gary ps``."""


class LostHost(TypedDict):
    node: str
    name: str


class LostRow(TypedDict):
    """A deployment that only down hosts store."""

    deployment: str
    nodes: list[LostHost]


class LeftOut(TypedDict):
    """The IDs of the deployments without a summary. ``unanswered`` includes the ``lost`` ones.

    The client adds ``withheld``: those to which its key has no access.
    """

    unanswered: list[str]
    withheld: NotRequired[list[str]]
    lost: NotRequired[list[LostRow]]


class PsReply(LeftOut):
    """The agent sends ``elsewhere``. The client asks those nodes for further ``deployments``, and drops it."""

    deployments: list[SummaryReply]
    elsewhere: NotRequired[list[Location]]


# gary status


class VariantRow(TypedDict):
    platform: str
    id: str
    size_bytes: int


class PinRow(TypedDict):
    origin: str
    digest: str
    variants: list[VariantRow]


class ServiceRow(TypedDict):
    """``healthy`` includes ``exited``. A service that ``is_claim`` only claims a floating address."""

    name: str
    wanted: int
    healthy: int
    exited: int
    updated: int
    image: str
    pin: PinRow | None
    runtime: str
    labels: dict[str, str]
    stopped: bool
    is_claim: bool
    containers: int


class JobProgress(TypedDict, total=False):
    """``job`` is ``scheduled``, ``running``, ``completed``, ``failing`` or ``failed``."""

    job: str
    exit_code: int | None


class SlotRow(JobProgress):
    """A slot has a row for each node that runs it, or else one whose ``state`` is ``held`` or ``unkept``.

    ``awaits_failover``: its node is down, any other may replace it, and none has declined so far.
    """

    slot: str
    service: str
    state: str
    node: str | None
    node_name: str | None
    generation: int | None
    current: bool
    reason: str
    reason_code: str
    restarts: int
    paused: NotRequired[bool]
    awaits_failover: NotRequired[bool]
    container: str | None
    ports: list[PortRow]


class FailureRow(FailureSummary):
    node_name: str


class UpdateRow(TypedDict):
    """``state`` is ``updating``, ``paused``, ``failed``, ``rolling back`` or ``rolled back``.

    ``under_way`` is true if the update continues automatically, even if no replica changes for a long time.
    ``has_crashed`` is present if a crash of a new container has failed the update.
    """

    service: str
    state: str
    reason: str
    under_way: bool
    has_crashed: NotRequired[bool]


class IngressRow(ServicePort):
    """``entries``: whether only selected nodes open the port."""

    entries: bool


class MemberRow(TypedDict):
    name: str
    node: str
    role: str
    status: str
    trouble: str


class MissingRow(TypedDict):
    """An unassigned or failing replica. ``declined`` counts the nodes by their reason."""

    slot: str
    asked: int
    declined: dict[str, int]
    detail: str


class DataRow(TypedDict):
    """A volume or data path of a replica."""

    slot: str
    source: str
    node: str
    node_name: str
    size_bytes: int | None


class Resilience(TypedDict):
    """How many nodes store the document."""

    wanted: int
    have: int


class ServiceVersion(TypedDict):
    service: str
    generation: int


class OccasionalFields(TypedDict, total=False):
    """A status has these only if they are not empty."""

    bound_by_anonymous_volumes: list[str]
    bound_by_databases: list[str]
    mixed_versions: list[ServiceVersion]
    merged_stamps: list[str]


class DocumentStatus(OccasionalFields, NetworkField):
    """The part of a status that follows from the document and the members' reports. ``failures`` are newest first.

    ``stamp`` identifies the deploy. ``unlisted`` counts, for each service, the unassigned slots that a brief status
    omits.
    """

    name: str
    id: str
    generation: int
    stamp: str
    services: list[ServiceRow]
    slots: list[SlotRow]
    domains: list[DomainRow]
    failures: list[FailureRow]
    updates: list[UpdateRow]
    rolled_back_from: str | None
    unlisted: dict[str, int]
    ingress: list[IngressRow]
    addresses: list[AddressRow]
    members: list[MemberRow]
    operators: list[str]
    external_secrets: list[str]
    missing: list[MissingRow]
    data: list[DataRow]
    resilience: Resilience


class ContentRow(TypedDict):
    """An image or a large file. Only an image has ``engine_ids``: its ID by the node's name and by platform."""

    name: str
    origin: str
    held_by: list[str]
    wanted: int
    reason: str
    stored_bytes: int
    engine_ids: NotRequired[dict[str, dict[str, str]]]


class RunRow(TypedDict):
    slot: str
    node: str
    node_name: str
    scheduled_at: float
    started_at: float | None
    ended_at: float | None
    result: str
    exit_code: int | None
    reason: str


class DuplicateRow(TypedDict):
    """Two nodes have both run the job for each scheduled time from ``first_at`` to ``last_at``."""

    slot: str
    first_at: int
    last_at: int
    nodes: list[str]
    node_names: list[str]


class ScheduleRow(TypedDict):
    """A scheduled job with its recent runs, newest first.

    ``next_at`` has passed if a run is late, and is None if the service has no replicas or a restore has paused it.
    """

    service: str
    schedule: str
    timezone: str
    next_at: int | None
    is_paused: bool
    is_late: bool
    waiting: str
    runs: list[RunRow]
    duplicates: NotRequired[list[DuplicateRow]]


class NetworkRow(TypedDict):
    """``range`` is None until a host creates the network, and for a shared network that the node does not store."""

    name: str
    range: str | None
    internal: bool
    shared: str | None
    services: list[str]


class OneOffRow(TypedDict):
    """``node`` is a name."""

    name: str
    node: str


class StatusOfGroups(TypedDict, total=False):
    replication: list[GroupRow]


class WithoutNetwork(TypedDict):
    """The names of the hosts whose containers lack their private networks. The reply to a deploy has them too."""

    without_network: list[str]


class StatusReply(DocumentStatus, Verdict, StatusOfBackups, StatusOfDrills, StatusOfGroups, WithoutNetwork):
    images: list[ContentRow]
    moves: list[MoveRow]
    schedules: list[ScheduleRow]
    large_files: list[ContentRow]
    networks: list[NetworkRow]
    one_offs: list[OneOffRow]
    grants: list[GrantRow]
    violations: list[ViolationRow]
    # The nodes that are down, and that stored the deployment or may have
    down_nodes: NotRequired[list[str]]


# gary promises


class PromiseRow(TypedDict):
    """``assessments`` has ``kept``, ``not kept`` or ``unknown`` for the name of each member."""

    slot: str
    node: str
    node_name: str
    state: str
    generation: int
    claim: str
    reason: str
    reason_code: str
    assessments: dict[str, str]


class PromisesReply(TypedDict):
    promises: list[PromiseRow]


# gary endpoints


class EntryRow(ServicePort):
    """A port at which a node accepts a service's traffic."""

    node: str
    node_name: str
    address: str
    container_port: int


class EndpointRow(EntryRow):
    """A published port of a replica that gets traffic."""

    slot: str


class NameRow(TypedDict):
    """A DNS name. Only in a shared network, it has the ``applications`` that own the addresses."""

    name: str
    network: str
    addresses: list[str]
    applications: NotRequired[list[str]]


class ReplicaRow(ReportedReplica):
    """A running replica, healthy or not. ``address`` is that of its host."""

    service: str
    node: str
    node_name: str
    address: str


class EndpointsReply(TypedDict):
    """``unreported``: the names of the nodes whose ``replicas`` are missing."""

    endpoints: list[EndpointRow]
    ingress: list[EntryRow]
    addresses: list[AddressRow]
    names: list[NameRow]
    name: str
    replicas: list[ReplicaRow]
    unreported: list[str]
