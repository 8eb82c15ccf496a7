"""What a member tells the others about its part in a replicated group, when an operator asks."""

from __future__ import annotations

import hashlib
import math
from dataclasses import asdict, dataclass, field
from typing import TYPE_CHECKING, Any

from gary.core.deployments.documents.promises import PromiseState
from gary.core.replication.failover.protocol import Position, Record, first_term
from gary.core.replication.failover.records import LiveStage, decode_position, decode_record, encode_record, short_id
from gary.core.replication.operations import DATA_MISSING, GroupOperation, Phase
from gary.core.replication.store.history import kept_snapshots, why_kept
from gary.model.identity import NodeId, Slot, service_of
from gary.model.reasons import ReasonCode
from gary.protocol.reading import read
from gary.spec import sources
from gary.volumes.replication.snapshots import StoreContents

if TYPE_CHECKING:
    from gary.core.replication.group import Group
    from gary.protocol.replies.common import Fields

SNAPSHOTS_MAX = 100
"""A report lists at most this many of the newest snapshots."""
MOVE, RESTORE, PROMOTION = "move", "restore", "promotion"
DIAL_S = 0.5
"""How long after a node's death a refused connection can still show that only its agent is down."""


@dataclass(frozen=True, slots=True)
class ListedSnapshot:
    """``kept_for``: why the member keeps it until an operator removes it, or an empty string.

    ``current_s``: see ``Report``. ``before_update``: the versions of which it is the last snapshot, by slot.
    ``versions``: those that have been healthy on its data, for the services with external secrets.
    """

    position: Position
    taken_s: float
    size_bytes: int
    kept_for: str
    is_damaged: bool = False
    current_s: float = 0.0
    before_update: dict[Slot, str] = field(default_factory=dict, hash=False)
    versions: dict[Slot, str] = field(default_factory=dict, hash=False)

    @property
    def id(self) -> str:
        return short_id(self.position)


@dataclass(frozen=True, slots=True)
class OperationProgress:
    """The state of an operation. ``target``: where the services will run. ``kept``: the ID of the state before."""

    id: str
    kind: str
    target: NodeId
    step: str
    is_over: bool
    error: str
    has_stopped: bool = False
    kept: str = ""


@dataclass(frozen=True, slots=True)
class MemberReport:
    """One member's part in a group.

    - ``failure``: why it does not serve the data although it is the home. ``is_data_missing``: it has lost that data.
      ``lacks_only_lease``: it could serve if it had a lease. ``lacks_only_space``: see ``Group``.
    - ``is_running``: it is the home, and the services are healthy. ``failing``: why one of them fails.
    - ``errors``: those of its store. ``obstacle``: why it could not run the services.
    - ``waiting``: why it does not take over, or does not resign. ``awaits_home``: see ``Voter``.
    - ``ages_s``, ``late``, ``is_behind``, ``unplaced`` and ``declined``: what the home knows about the copies.
    - ``damage``: see ``LocalStore``. ``verified_at``: see ``Integrity``. ``damaged_images`` and
      ``unordered_remedy``: see ``StoreContents``.
    - ``has_failed_to_start``: see ``Report``. ``is_unreadable``: its disk has failed, so its snapshots are of no use.
    - ``versions``: those that have been healthy on its live data.
    - ``may_home_serve``: it has a sign that the services still run on the home. ``awaits_grants``: it is the home,
      and resumes as soon as the voters answer.
    - ``written_bytes_per_day`` and ``slow_sync_ms``: see ``DiskLoad``.
    - ``without_mounts``: its slots that ask for replication, and whose containers mount no data.
    - ``is_deposed``: see ``Voter``. ``is_copying``: it is the home, and its ``ReplacedData`` does not last yet.
    - ``job_starts``: those of ``SavedGroup``, by job.
    """

    record: Record
    snapshots: list[ListedSnapshot]
    operations: list[OperationProgress]
    is_home: bool = False
    failure: str = ""
    is_data_missing: bool = False
    lacks_only_lease: bool = False
    is_running: bool = False
    failing: str = ""
    errors: list[str] = field(default_factory=list)
    obstacle: str = ""
    waiting: str = ""
    awaits_home: bool = False
    pulled_bytes: int = 0
    ages_s: dict[NodeId, int] = field(default_factory=dict)
    late: list[NodeId] = field(default_factory=list)
    unplaced: int = 0
    declined: dict[NodeId, str] = field(default_factory=dict)
    damage: str = ""
    verified_at: int = 0
    damaged_images: list[str] = field(default_factory=list)
    has_failed_to_start: bool = False
    is_unreadable: bool = False
    unordered_remedy: str = ""
    versions: dict[Slot, str] = field(default_factory=dict)
    may_home_serve: bool = False
    awaits_grants: bool = False
    written_bytes_per_day: int = 0
    slow_sync_ms: int = 0
    without_mounts: list[Slot] = field(default_factory=list)
    is_deposed: bool = False
    is_behind: bool = False
    lacks_only_space: bool = False
    is_copying: bool = False
    job_starts: dict[str, list[float]] = field(default_factory=dict)

    @property
    def newest(self) -> ListedSnapshot | None:
        intact = (each for each in reversed(self.snapshots) if not (each.is_damaged or self.is_unreadable))
        return next((each for each in intact if each.position.term >= first_term(self.record)), None)

    @property
    def is_serving(self) -> bool:
        return self.is_home and not self.failure


def encode(report: MemberReport) -> Fields:
    return {**asdict(report), "record": encode_record(report.record)}


def decode(fields: object) -> MemberReport:
    """Raises ``ValueError`` if the report is malformed."""
    report = read(MemberReport, fields, decoders={Record: decode_record, Position: decode_position})
    if not all(math.isfinite(snapshot.taken_s + snapshot.current_s) for snapshot in report.snapshots):
        raise ValueError("invalid time of a snapshot")
    return report


def own_report(group: Group) -> MemberReport:
    local, is_home = group.local, group.local.voter.is_home
    is_running, failing = _health(group)
    contents, starts = local.store.contents or StoreContents(""), local.saved.job_starts
    errors = local.host.problem(), *local.store.errors.values(), contents.size_error
    return MemberReport(
        local.record,
        _snapshots(group),
        _operations(group),
        is_home=is_home,
        failure=group.failure(),
        is_data_missing=is_home and group.home.failure() == DATA_MISSING,
        lacks_only_lease=bool(group.failure()) and not (group.home.failure() or local.store.space_error),
        lacks_only_space=group.lacks_only_space(),
        is_running=is_running,
        failing=failing,
        errors=list(dict.fromkeys(filter(None, errors))),
        obstacle=local.host.obstacle(),
        waiting=group.candidacy.waiting or group.home.resignation.waiting,
        awaits_home=local.voter.awaits_home,
        pulled_bytes=group.transfers.last_bytes,
        ages_s={node: round(age_s) for node, age_s in group.late_copies.ages_s().items()},
        late=sorted(group.late_copies.holders),
        unplaced=group.late_copies.unplaced,
        is_behind=group.late_copies.lag.is_behind,
        declined=group.home.recruiting.declined.reasons if is_home else {},
        damage=local.store.damage,
        verified_at=contents.integrity.verified_at,
        damaged_images=list(contents.damaged_images),
        has_failed_to_start=local.starts.is_blamed,
        is_unreadable=bool(local.writes.error),
        unordered_remedy=contents.unordered_remedy,
        versions=dict(local.saved.versions) if is_home else {},
        may_home_serve=_may_home_serve(group),
        awaits_grants=is_home and group.lease.awaits_grants and not (local.host.state_failure or group.home.failure()),
        written_bytes_per_day=local.store.load.written_bytes_per_day(local.now),
        slow_sync_ms=local.store.load.slow_sync_ms(local.now),
        without_mounts=_without_mounts(group) if is_home else [],
        is_deposed=local.voter.is_deposed,
        is_copying=is_home and not group.home.replaced.is_lasting,
        job_starts={job: [at_s for name, at_s in starts if name == job] for job, _ in starts},
    )


def _without_mounts(group: Group) -> list[Slot]:
    """Only a container shows the volumes that its image declares."""
    local, containers = group.local, group.local.deployment.local_slots.containers()
    return [
        slot
        for slot in local.slots
        if (service := local.state.service(slot)) and service.replicate and containers.get(slot)
        if not (sources(service) or sources(service, read_only=True))
        if not any(each.has_helper_volume or each.anonymous_volumes for each in containers[slot])
    ]


def _may_home_serve(group: Group) -> bool:
    local, cluster, home = group.local, group.local.here.cluster, group.local.record.home
    if local.voter.is_home:
        is_open = group.lease.is_held or not local.saved.is_fenced
        return local.host.is_running() and is_open and not local.host.data_failure()
    may_have_lease = len(local.record.all_voters) > 1 and local.now < local.wait.leases_end_at
    if home in cluster.alive:
        return may_have_lease or home != local.here.node
    is_being_dialled = not cluster.is_silent(home) and local.now < cluster.missing_since(home) + DIAL_S
    return may_have_lease or home in cluster.awaited or (is_being_dialled and home not in cluster.left)


def operation_id(group: Group, kind: str, operation: GroupOperation) -> str:
    here = group.local.here
    named = here.node, here.boot_epoch, group.local.id, kind, operation.began_at
    return hashlib.blake2b(repr(named).encode(), digest_size=8).hexdigest()


def _health(group: Group) -> tuple[bool, str]:
    """Return whether the group's services are healthy on this node, and why one of them fails."""
    local, state = group.local, group.local.state
    if not local.voter.is_home or local.durable.stage is not LiveStage.READY or group.reason_to_stop():
        return False, ""
    own = {promise.slot: promise for promise in state.promises_of(local.here.node) if promise.slot in local.slots}
    finished = ReasonCode.COMPLETED, ReasonCode.NOT_COPIED
    healthy = {s for s, p in own.items() if p.state is PromiseState.HEALTHY or p.reason_code in finished}
    awaited = healthy.union(s for s, p in own.items() if p.is_slow_to_start)
    failing = (f"{s}: {p.reason}" for s, p in own.items() if p.state is PromiseState.FAILING and s not in awaited)
    return all(slot in healthy for slot in local.slots if state.wants(slot)), next(failing, "")


def _snapshots(group: Group) -> list[ListedSnapshot]:
    from gary.core.replication.home.versions import before_updates  # A plain status must not load replication.

    local = group.local
    kept = kept_snapshots(local.store.snapshots, local.saved)
    updates = before_updates(local)
    with_secrets = {name for name, each in local.state.services.items() if any(file.external for file in each.files)}
    return [
        ListedSnapshot(
            s.position,
            s.taken_s,
            s.size_bytes,
            why_kept(s, local.record) if s in kept else "",
            local.store.is_damaged(s.position),
            float(local.store.current_s(s.position)),
            updates.get(s.position, {}),
            {slot: version for slot, version in s.versions or () if service_of(slot) in with_secrets},
        )
        for s in local.store.snapshots[-SNAPSHOTS_MAX:]
    ]


def _operations(group: Group) -> list[OperationProgress]:
    def progress(kind: str, operation: GroupOperation, target: NodeId, **more: Any) -> OperationProgress:
        id = operation_id(group, kind, operation)
        return OperationProgress(id, kind, target, operation.step, operation.is_over, operation.error, **more)

    node, found = group.local.here.node, []
    if (move := group.home.operations.move) is not None:
        found.append(progress(MOVE, move, move.target, has_stopped=move.phase >= Phase.STOPPING))
    if (restore := group.home.operations.snapshot_restore) is not None:
        found.append(progress(RESTORE, restore, restore.node, kept=short_id(restore.kept) if restore.kept else ""))
    if (promotion := group.candidacy.promotion) is not None:
        found.append(progress(PROMOTION, promotion, node))
    return found
