"""Replies about replicated data: its groups, promotions, snapshots and exports."""

from typing import NotRequired, TypedDict, final

from gary.protocol.replies.common import Fields
from gary.protocol.replies.images import TicketFields

# Snapshots


class SnapshotFacts(TypedDict):
    id: str
    taken_at: float
    age_s: int
    size_bytes: int
    is_damaged: bool
    before_update_of: list[str]
    # In a listing: it is not kept, but has writes that the service no longer has
    is_abandoned: NotRequired[bool]
    # In a listing: it is the last one before these jobs started, or before a failover or move to that node
    before_jobs: NotRequired[list[str]]
    before_new_home: NotRequired[str | None]


class SnapshotRow(SnapshotFacts):
    """``kept_for``: why it stays until an operator removes it, or an empty string."""

    hosts: list[str]
    kept_for: str


class SnapshotsReply(TypedDict):
    slots: list[str]
    snapshots: list[SnapshotRow]
    unreachable: list[str]


class RemoveSnapshotReply(SnapshotRow):
    """``hosts`` have deleted the snapshot, and ``remaining`` still keep it."""

    remaining: list[str]


class SnapshotSize(TypedDict):
    """What a pull will send: an increment to the snapshot ``parent``, or a whole one if that is empty."""

    parent: str
    size_bytes: int
    shared_bytes: int


class SnapshotTicketReply(TicketFields, SnapshotSize):
    pass


# Operations

Route = TypedDict("Route", {"from": str, "to": str})


class ForSlots(TypedDict):
    slots: list[str]


class OperationState(ForSlots, Route):
    """How far a move, a promotion or the restore of a snapshot is. It waits for the nodes in ``down``."""

    id: str
    step: str
    reason: str
    down: list[str]


class OperationRow(OperationState):
    """``kept``: the ID of the snapshot with the state from before the operation."""

    kind: str
    kept: str | None


class OperationTarget(ForSlots):
    """A promotion or the restore of a snapshot. It has an ``id`` once it has begun."""

    id: NotRequired[str]
    kind: str
    to: str


class LocatedSnapshot(SnapshotFacts):
    node_name: str


class RestorePoint(OperationTarget):
    snapshot: LocatedSnapshot


class RestoreSnapshotReply(RestorePoint):
    step: str


class PromotedCopy(LocatedSnapshot):
    """``current_age_s``: for how long it may have been missing writes."""

    current_age_s: int


class PromoteReply(OperationTarget):
    """Without a ``copy``, the home keeps its live data. With a ``risk``, the promotion needs ``force``."""

    step: str
    old_home: str
    node: str
    copy: PromotedCopy | None
    is_elected: bool
    risk: str
    warning: NotRequired[str]


# Groups


class CopyRow(TypedDict):
    """``age_s`` is None until the first snapshot is known to have arrived."""

    node: str
    node_name: str
    is_reachable: bool
    age_s: int | None
    bytes_per_minute: int | None
    written_bytes_per_day: int | None
    is_late: bool
    is_behind: bool
    problem: str
    is_damaged: bool
    verified_age_s: int | None


class HostRemedy(TypedDict):
    node_name: str
    remedy: str


class DamageRow(HostRemedy):
    cause: str


class GroupWait(TypedDict):
    """Why no node is known to serve a group. ``needs_operator``: ``gary promote`` could start it."""

    code: str
    reason: str
    needs_operator: bool
    is_in_doubt: bool
    needs_force: bool


class RestorableRow(TypedDict):
    """A slot that fails after an update, and its snapshot from before that."""

    slot: str
    snapshot: SnapshotFacts
    needs_rollback: bool


class GroupRow(ForSlots):
    """``mode`` is None if the spec no longer asks for replication."""

    id: str
    name: str
    mode: str | None
    is_replicated: bool
    home: str | None
    is_home_reachable: bool
    copies_wanted: int
    max_data_loss_s: float | None
    copies: list[CopyRow]
    late_copies: int
    damaged: list[DamageRow]
    unordered: list[HostRemedy]
    written_bytes_per_day: int | None
    slow_sync_ms: int | None
    voters: list[str]
    waiting: GroupWait | None
    problems: list[str]
    kept: list[SnapshotRow]
    restorable: list[RestorableRow]
    operations: list[OperationRow]


class ReplicationReply(TypedDict):
    groups: list[GroupRow]


class ReplicationSummary(TypedDict):
    """The lists have names of groups."""

    late_copies: int
    damaged: list[str]
    not_replicated: list[str]
    waiting: list[str]


class SummaryOfGroups(TypedDict, total=False):
    """The part of a row of ``gary ps`` about replicated data."""

    replication: ReplicationSummary


class GroupReportsReply(TypedDict):
    """A ``MemberReport`` for each group's ID."""

    groups: dict[str, Fields]


# Exports


class ExportedData(TypedDict):
    """A volume or path. ``target``: where an anonymous volume was mounted. ``earlier``: what was set aside for it."""

    kind: str
    target: str
    was_replicated: bool
    relative_path: str
    earlier: list[str]
    hostname: str
    name: str
    slot: str


class RankedData(ExportedData):
    """``rank`` orders the hosts that list the same data."""

    rank: list[int]


class ExportedRow(ExportedData):
    host: str


@final
class ExportDataReply(TypedDict):
    application: str
    hosts: list[str]
    data: list[ExportedRow]
    warnings: list[str]


class LeftData(TypedDict):
    """``groups``: an encoded ``LeftCopy`` for each group's ID. ``owners``: the names of the hosts with other data."""

    groups: dict[str, object]
    owners: dict[str, str]
    since: int
    turn: int


class StillInUse(TypedDict, total=False):
    is_deployed: bool
    is_busy: bool
    is_removing: bool


ReportLeftDataReply = LeftData | StillInUse


class ExportLeftDataReply(TypedDict):
    """``skipped``: pairs of a slot and the exported replica that uses the same volumes."""

    data: list[RankedData]
    skipped: list[list[str]]
    renamed: list[str]
