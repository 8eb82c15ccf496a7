"""The home's work for a group: prepare the live data, take snapshots, renew the lease, and run operations."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from dataclasses import replace

from gary.core.deployments.containers.outages import ENGINE_NOTICE_S
from gary.core.deployments.replication.group_homes import has_started_since_removal
from gary.core.deployments.replication.replicated_groups import is_replicating, replica_with_same_paths
from gary.core.deployments.volumes.data_check import unheard_owners
from gary.core.io.data_requests import DataOwner
from gary.core.io.snapshot_requests import (
    DeleteSnapshots,
    ExportData,
    ImportData,
    OpenStore,
    PullSnapshot,
    StartFromSnapshot,
    TakeSnapshot,
)
from gary.core.replication.document_entry import publish
from gary.core.replication.failover import stages
from gary.core.replication.failover.protocol import RENEW_S, Position, reaches_minimum, revise, without_minimum
from gary.core.replication.failover.records import Intent, Kind, LiveStage, name_of
from gary.core.replication.home.flushes import Flush
from gary.core.replication.home.handover import LAST_WRITES_S, SHUTTING_DOWN, Handover, RequestedHandover, Shutdown
from gary.core.replication.home.recruiting import Recruiting
from gary.core.replication.home.replaced_data import ReplacedData
from gary.core.replication.home.resignation import NOTICE_S, Resignation
from gary.core.replication.home.restores import STOPPED_FOR_IMPORT, Restore, RestoredImport, SnapshotRestore
from gary.core.replication.home.snapshot_schedule import SnapshotSchedule
from gary.core.replication.home.successors import must_stop_with_agent, successor_at_shutdown
from gary.core.replication.home.versions import Versions
from gary.core.replication.lease_renewal import Lease, next_renewal_at
from gary.core.replication.operations import DATA_MISSING, HomeOperation, Phase, SnapshotHold
from gary.core.replication.participant import EARLY_S, Participant
from gary.core.replication.transfers import Transfers
from gary.core.replication.write_checks import CHECK_S, IDLE_CHECK_S
from gary.model.errors import CommandError, ErrorCode
from gary.model.host_faults import HostFault
from gary.model.identity import NodeId, Slot
from gary.model.reasons import NO_LEASE
from gary.runtime.base import ContainerState
from gary.spec import Partition
from gary.volumes.base import DataMount

OPEN_S_MAX = 10.0
IDLE_ADVANCE_S = 3 * RENEW_S
"""A home advances a group with each renewal, and this much later if its data does not change."""


class Home:
    """Acts while this node is the group's home.

    It advances one ``operation`` at a time. ``move``, ``snapshot_restore`` and ``shutdown`` are the latest of their
    kinds, whose results are still asked for when they are over. ``all_homes()``: those of all groups on this node.
    """

    def __init__(
        self, group: Participant, lease: Lease, transfers: Transfers, all_homes: Callable[[], Iterable[Home]]
    ) -> None:
        self.recruiting: Recruiting = Recruiting(group, lambda: (home.recruiting for home in all_homes()))
        self.resignation: Resignation = Resignation(
            group, lease, self, lambda: (home.resignation for home in all_homes())
        )
        self.versions = Versions(group)
        self.replaced = ReplacedData(group, lease)
        self.move: RequestedHandover | None = None
        self.snapshot_restore: SnapshotRestore | None = None
        self.shutdown: Shutdown | None = None
        self._holds: list[SnapshotHold] = []
        self._group = group
        self._lease = lease
        self._transfers = transfers
        self._schedule: SnapshotSchedule = SnapshotSchedule(
            group, transfers, lambda: (home._schedule for home in all_homes())
        )
        self._operations: list[HomeOperation] = []
        """The current operation, and those that wait for it. A shutdown stays when it is over."""
        self._had_stopped = self._is_fenced_for_exit = False
        self._open_by = group.now + OPEN_S_MAX
        self._opened_at, self._announced_at = group.now - RENEW_S, -math.inf

    # What the containers may do

    def reason_to_stop(self) -> str:
        group, errors = self._group, self._group.store.errors
        stopping = next((each for each in self._operations if each.stops_services), None)
        if LiveStage.IMPORTING in (group.saved.stage, group.durable.stage):
            return errors.get(ImportData) or STOPPED_FOR_IMPORT
        if self._is_exporting() and (other := self.export_conflict):
            return (
                f"its data stays replicated, because {other} uses the same volumes on this host; "
                "turn replicate on again, and move one of them"
            )
        if self._is_exporting():
            failure = errors.get(ExportData) or errors.get(TakeSnapshot) or self.data_failure()
            return failure or "stopped while its data is moved out of replicated storage"
        if LiveStage.STARTING in (group.saved.stage, group.durable.stage):
            reason = (
                stopping.reason_to_stop() if stopping else "stopped until its data is ready to start from a snapshot"
            )
            return errors.get(StartFromSnapshot) or reason
        if stopping:
            return stopping.reason_to_stop()
        if group.saved.is_fenced and self._lease.has_expired:
            return self.reason_to_freeze() or f"fenced: {self.data_failure() or 'this node was expelled'}"
        return ""

    def reason_to_freeze(self) -> str:
        """Return why the lease has expired, if the services can resume with the next one, or an empty string."""
        group = self._group
        if not group.saved.is_fenced or not self._lease.has_expired or self.data_failure() or group.here.is_expelled:
            return ""
        disk_error = group.here.write_queue.failure and f"cannot write to disk: {group.here.write_queue.failure}"
        cause = self.failure() or disk_error or self._lease.error
        return f"fenced: {cause}" if cause else NO_LEASE.text

    def failure(self) -> str:
        """Return why this host cannot serve the group's data, or an empty string."""
        is_hung = self._group.here.conditions.is_failing(HostFault.ENGINE_NOT_RESPONDING)
        engine_error = "the container engine is down" if is_hung or self._is_engine_down(NOTICE_S) else ""
        return self.data_failure() or engine_error or self.resignation.stopped_for

    def data_failure(self) -> str:
        """Return why the live data cannot be used, or an empty string. Services keep running on a full disk."""
        group, contents = self._group, self._group.store.contents
        if group.writes.error:
            return group.writes.error
        if contents is None:
            return "" if group.store.read_only_error else group.store.errors.get(OpenStore, "")
        if group.saved.stage is LiveStage.READY and not contents.has_live_data:
            return DATA_MISSING
        if group.saved.stage is LiveStage.STARTING and group.store.find(group.saved.start_from) is None:
            return DATA_MISSING
        return "" if contents.is_full else contents.write_error

    def _is_engine_down(self, for_s: float) -> bool:
        away_since = self._group.engine_away_since()
        return away_since is not None and not self._group.awaits_engine() and self._group.is_due(away_since + for_s)

    @property
    def export_conflict(self) -> Slot:
        """The replica whose ordinary data an export of this group would replace, or an empty string."""
        return replica_with_same_paths(self._group.state, self._group.slots)

    def _is_exporting(self) -> bool:
        """An export that is running ends the group, even if a later deploy has it again."""
        group = self._group
        return group.store.running is ExportData or (group.spec is None and not group.saved.is_fenced)

    @property
    def awaited_owners(self) -> frozenset[NodeId]:
        """The nodes that may have taken over before the application was removed, and have not reported that yet."""
        group, state = self._group, self._group.state
        if has_started_since_removal(state, group.saved.store.name):
            return frozenset()
        return (unheard_owners(group.here, group.deployment.id, state) & group.record.holders) - set(
            group.here.cluster.expelled
        )

    # Operations

    @property
    def operation(self) -> HomeOperation | None:
        return next((each for each in self._operations if not each.is_over), None)

    @property
    def is_operating(self) -> bool:
        return self.operation is not None

    def hand_over(self, target: NodeId) -> RequestedHandover:
        """Move the group to ``target`` without losing a write. The operation is over once the target may take over."""
        if isinstance(current := self.operation, RequestedHandover) and current.target == target:
            return current
        self._check_idle()
        self.recruiting.declined.forget(target)
        self.move = RequestedHandover(self._group, self.add_hold, target)
        self._operations.append(self.move)
        return self.move

    def restore(self, position: Position, source: NodeId) -> SnapshotRestore:
        """Go back to the snapshot at ``position``, which ``source`` has. The present state is kept as a snapshot."""
        self._check_idle()
        self._group.store.forget_failure(PullSnapshot)
        self.snapshot_restore = SnapshotRestore(self._group, self._transfers, position, source)
        self._operations.append(self.snapshot_restore)
        return self.snapshot_restore

    def import_restored(
        self, owner: DataOwner, mounts: tuple[DataMount, ...], kept: Position | None = None, *, is_partial: bool = False
    ) -> RestoredImport:
        """Import the ordinary ``mounts`` and the owner's anonymous volumes. See ``RestoredImport``."""
        self._check_idle()
        self._group.store.forget_failure(ImportData)
        request = ImportData(self._group.saved.store, owner, mounts)
        operation = RestoredImport(self._group, request, self.note_replaced, kept, is_partial=is_partial)
        self._operations.append(operation)
        return operation

    def note_replaced(self) -> None:
        """Other data has replaced the live data. ``replaced`` tells when no failover can undo that."""
        self._schedule.note_replaced()
        self.replaced.note()

    def hold_snapshot(self) -> SnapshotHold:
        """Take a snapshot, and keep it until the caller ends the hold. Its ``position`` is set once it exists."""
        self._check_idle()
        self.add_hold(hold := SnapshotHold(began_at=self._group.now))
        return hold

    def add_hold(self, hold: SnapshotHold) -> None:
        self._holds.append(hold)

    def _check_idle(self) -> None:
        """Raise ``CommandError`` unless a command may begin an operation or a hold now."""
        group = self._group
        if not group.voter.is_home or group.spec is None or group.saved.stage is not LiveStage.READY:
            raise CommandError(ErrorCode.CONFLICT, "the replicated data is not ready on this node", "see 'gary status'")
        if self.shutdown is not None:
            raise CommandError(ErrorCode.CONFLICT, SHUTTING_DOWN, "see 'gary status'")
        if self.is_operating:
            raise CommandError(ErrorCode.CONFLICT, "a move or a restore of the service is running")
        if reason := group.deployment.local_slots.one_offs.reason_to_wait(group.data_slots):
            raise CommandError(ErrorCode.CONFLICT, reason, "try again when it has ended")
        group.store.forget_failure(TakeSnapshot)
        group.wake(group.now)

    def positions_in_use(self) -> set[Position]:
        """Return the snapshots that a start, a restore or a backup is using."""
        running = (each for each in (self.snapshot_restore, *self._holds) if each is not None and not each.is_over)
        return set(filter(None, (self._group.saved.start_from, *(each.position for each in running))))

    def begin_shutdown(self) -> None:
        """Cancel the current operation, or wait for it if it is committed, and then hand over."""
        self.cancel_operations(SHUTTING_DOWN)
        self.shutdown = Shutdown(self._group, self.add_hold)
        self._operations.append(self.shutdown)

    def interrupt_with(self, operation: HomeOperation) -> None:
        """Put a resignation before an operation that this host cannot finish. That continues if the home stays."""
        self._operations.insert(0, operation)

    def cancel_operations(self, reason: str) -> None:
        """End the operations that are not committed, and the holds that still wait."""
        for operation in self._operations:
            operation.cancel(reason)
        self.resignation.forget_fault()
        self.versions.end_holds()
        for hold in self._holds:
            if not hold.is_over and (hold.position is None or isinstance(hold, Flush)):
                hold.end(reason)

    def end_operations(self, error: str) -> None:
        """End the committed operations too, because the group does not continue from this node's live data."""
        for operation in self._operations:
            operation.end(error)
        self.cancel_operations(error)

    @property
    def _handovers(self) -> list[Handover]:
        return [each for each in self._operations if isinstance(each, Handover)]

    @property
    def _target(self) -> NodeId:
        """The node to which the current operation hands over, or an empty string."""
        return operation.target if isinstance(operation := self.operation, Handover) else ""

    # Steps

    def advance(self, *, is_candidate: bool, may_export: bool) -> None:
        """Do what is due. A candidate keeps its record unchanged, because the votes refer to it."""
        self._operations = [each for each in self._operations if not each.is_over or each is self.shutdown]
        group = self._group
        if isinstance(move := self.operation, RequestedHandover):
            group.outbox.note_move(move.target, move.scrub_number, stops_services=move.stops_services)
        else:
            group.outbox.note_no_move()
        self._schedule.advance()
        self._is_fenced_for_exit |= self._must_fence_for_exit()
        self._flush_last_writes()
        if not is_candidate:
            self.resignation.advance()
        if not group.voter.is_home:
            return  # The resignation has just handed over.
        self._keep_lease(is_candidate=is_candidate)
        if group.store.has_live_data and not self.reason_to_stop():
            self.versions.advance(self.add_hold)
        else:
            self.versions.end_holds()
        # An outdated document could hide a newer home or spec, so the record and the data wait for the other members.
        if group.deployment.sync.is_synced and group.is_durable and not is_candidate and not self.awaited_owners:
            if is_replicating(group.state, group.id) or group.deployment.sync.is_synced_with_all:
                self._keep_record()
            if group.store.contents is not None and group.is_durable and is_replicating(group.state, group.id):
                self._keep_data(may_export=may_export)
        elif group.state_failure and self._is_term_stored() and not is_candidate and not self.awaited_owners:
            self._take_due_snapshot()  # The services keep writing while the agent's own disk fails.
        if group.voter.is_home:
            self._announce()

    @property
    def is_steady(self) -> bool:
        """Whether the live data is ready, and no operation, hold or fault waits for anything."""
        is_ready = self._group.saved.stage is LiveStage.READY and self._group.outbox.intent is Intent.STAYS
        return is_ready and not self._operations and not self._holds

    def continue_round(self) -> None:
        self._schedule.continue_round()

    def _is_term_stored(self) -> bool:
        """Whether a restarted agent would continue the same live data. A snapshot needs no other state on disk."""
        group, stored = self._group, self._group.durable
        is_ready = stored.stage is group.saved.stage is LiveStage.READY and group.store.has_live_data
        return is_ready and stored.voter.live == group.voter.live

    def _keep_lease(self, *, is_candidate: bool) -> None:
        group, lease, spec = self._group, self._lease, self._group.spec
        is_alone = group.record.all_voters == {group.here.node}
        is_wanted = spec is not None and spec.mode is Partition.FAILOVER
        if is_wanted:
            lease.require()
        if (self.resignation.is_sending or self._is_fenced_for_exit) and not is_alone:
            lease.postpone_elections()  # A takeover now would lose the writes that are being sent.
        if self.resignation.needs_fence or self._is_fenced_for_exit:
            lease.cut_off()
        elif not group.saved.is_fenced:
            lease.remove_leftover()
        elif is_alone and not is_wanted and group.durable.voter.record.all_voters == {group.here.node}:
            lease.remove()  # No other node can win an election, even if this agent restarts.
        elif not self.data_failure() and not group.here.is_expelled and not self._is_store_overdue():
            # A home that cannot serve lets its lease end, so that a holder can take over.
            lease.renew(lambda: None if is_candidate else self._raise_minimum(), self._may_begin_renewal)

    def _may_begin_renewal(self) -> bool:
        """A renewal that makes the last usable copy too old needs proof that this home can still write."""
        group, record = self._group, self._group.record
        if self.data_failure():
            return False
        copies = [r.newest for r in map(group.report_of, record.holders) if r is not None and r.newest is not None]
        if not copies or not reaches_minimum(record, max(copies)) or group.store.contents is None:
            return True
        within_s = math.inf if group.spec is None else group.spec.settings.max_data_loss_s / 3
        return max(copies).sequence >= self._schedule.minimum(group.now + RENEW_S) or group.writes.confirm(within_s)

    def _is_store_overdue(self) -> bool:
        """Whether opening the store hangs. The minimum cannot rise then, so the lease must end.

        It need not rise while the image is read-only, because the copies then miss no further writes.
        """
        store = self._group.store
        return store.contents is None and not store.read_only_error and self._group.is_due(self._open_by)

    def _raise_minimum(self) -> None:
        group = self._group
        is_known = group.store.contents is not None and (not self._schedule.is_starting or group.is_due(self._open_by))
        # The copies of services that have stopped for a handover do not get older.
        if is_known and not any(each.is_complete and each.stops_services for each in self._handovers):
            minimum = max(self._schedule.minimum(group.now), self.replaced.minimum())
            group.save_voter(revise(group.voter, replace(group.record, minimum=minimum)))

    def _keep_record(self) -> None:
        group, lease = self._group, self._lease
        leased = lease.record if group.saved.is_fenced and lease.is_held and not lease.is_removing else None
        group.save(replace(group.saved, slots=group.data_slots))
        self.recruiting.advance(leased, self._target)
        publish(group, self.recruiting.witness)

    def _keep_data(self, *, may_export: bool) -> None:
        group, saved, operation = self._group, self._group.saved, self.operation
        if self._is_exporting():
            self.cancel_operations("the service is no longer replicated")
            if not self.export_conflict and may_export:
                self._export()
        elif saved.stage is LiveStage.IMPORTING:
            if group.spec is not None and group.has_stopped():
                request = ImportData(saved.store, group.owner, group.mounts)
                group.store.change(request, self._imported)
        elif saved.stage is LiveStage.STARTING:
            if group.has_stopped() and saved.start_from is not None and not self.data_failure():
                group.store.change(StartFromSnapshot(saved.store, name_of(saved.start_from)), self._prepared)
        elif isinstance(operation, Restore):
            operation.advance()
        elif not group.store.has_live_data:
            if not self.resignation.is_running and (operation or self._holds):
                self.end_operations(DATA_MISSING)
        else:
            if isinstance(
                operation, RequestedHandover | Shutdown
            ):  # A resignation must also advance while the disk fails.
                operation.advance()
            if group.voter.is_home:
                self._take_due_snapshot()

    def _imported(self) -> None:
        self._group.deployment.data_gate.look()  # It must forget the originals before an export replaces them.
        self._prepared()

    def _prepared(self) -> None:
        group = self._group
        self.note_replaced()
        source = group.store.find(group.saved.start_from)
        versions = () if source is None else source.versions or ()
        group.save(stages.note_prepared(group.saved, versions))
        if self.snapshot_restore is not None and self.snapshot_restore.phase is Phase.COMMITTED:
            self.snapshot_restore.succeed()

    # Snapshots

    def flush(self, patience_s: float) -> Flush:
        """Begin to copy all writes so far to a holder."""
        now = self._group.now
        flush = Flush(began_at=now, patience_s=patience_s, possible_at=now)
        self.add_hold(flush)
        self._group.wake(now)
        return flush

    def check_holds(self) -> None:
        """Drop the holds that have ended, and report the flushes that have failed."""
        group = self._group
        for flush in (hold for hold in self._holds if isinstance(hold, Flush)):
            if not flush.is_over and group.voter.is_home:
                flush.check(group)
            elif not flush.is_over:
                flush.end("this node is no longer the home")
            if flush.is_over:
                group.wake(group.now)
            if flush.error and group.voter.is_home:
                group.tell(f"cannot copy the latest writes: {flush.error}")
        self._holds = [hold for hold in self._holds if not hold.is_over]

    def _must_fence_for_exit(self) -> bool:
        """Whether a shutdown cannot stop the services, and no resignation will fence them."""
        group = self._group
        is_stuck = self.shutdown is not None and not self.shutdown.is_complete and bool(group.host_failure())
        return is_stuck and self._lease.covers_all and must_stop_with_agent(group) and not successor_at_shutdown(group)

    def _flush_last_writes(self) -> None:
        """Flush when a failure has stopped, frozen or fenced the writers."""
        group, lease = self._group, self._lease
        if self._is_fenced_for_exit:
            has_stopped = lease.is_closed
        elif self._is_engine_down(ENGINE_NOTICE_S):
            has_stopped = not group.is_running()
        else:
            has_stopped = group.saved.is_fenced and lease.has_expired and (group.has_stopped() or self._is_frozen())
        had_stopped, self._had_stopped = self._had_stopped, has_stopped
        if has_stopped and not had_stopped and not self.resignation.is_running:
            self.flush(LAST_WRITES_S)

    def _is_frozen(self) -> bool:
        containers = self._group.deployment.local_slots.containers()
        present = (each for slot in self._group.slots for each in containers.get(slot, ()))
        return {each.is_paused for each in present if each.state is ContainerState.RUNNING} == {True}

    def _take_due_snapshot(self) -> None:
        group, spec, contents = self._group, self._group.spec, self._group.store.contents
        waiting = [hold for hold in self._holds if hold.position is None and not hold.is_over]
        if spec is None or contents is None:
            return
        if final := next(filter(None, (each.final for each in self._handovers if each.stops_services)), None):
            for hold in waiting:  # Another snapshot would have the same writes, and would have to be sent too.
                hold.note_taken(final, group.now)
            return
        if waiting and (error := group.store.errors.get(TakeSnapshot)):
            for hold in waiting:
                hold.end(error)
        is_due = self._schedule.is_due(spec.settings) and (contents.pins_space or not contents.is_short_of_space)
        is_paused = any(each.pauses_snapshots for each in self._handovers)
        if (is_due and not is_paused) or self.replaced.needs_snapshot or waiting:
            self._take_snapshot(waiting)

    def _take_snapshot(self, holds: list[SnapshotHold]) -> None:
        group, began_at = self._group, self._group.now

        def taken(position: Position) -> None:
            self._announced_at = -math.inf
            self._schedule.note_taken(position, began_at)
            for hold in holds:
                hold.note_taken(position, group.now)

        pins_space = group.store.contents is not None and group.store.contents.pins_space
        group.take_snapshot(
            group.record.term,
            taken,
            is_routine=not holds and not self.is_operating,
            may_use_reserve=pins_space or isinstance(self.operation, Handover),
        )

    def _announce(self) -> None:
        """Tell the record and the newest snapshot to the nodes that lack them.

        While nothing changes, a node is told once in each interval that its copy is still current.
        """
        group, pause_s = self._group, 0.5 if isinstance(self.operation, Handover) else RENEW_S

        def check() -> None:
            if not group.is_steady or self._nodes_behind():
                group.wake(group.now)

        if group.now >= self._announced_at + pause_s - EARLY_S and (behind := self._nodes_behind()):
            self._announced_at = group.now
            group.send(behind, Kind.QUERY)
            group.batches.call_at(group.now + pause_s, check)
        elif (self.is_operating or not group.is_steady) and group.now < self._announced_at + pause_s:
            group.wake(self._announced_at + pause_s)  # A handover changes the length of a running pause.

    def _nodes_behind(self) -> set[NodeId]:
        group, behind = self._group, set()
        since = (
            -math.inf
            if group.spec is None
            else group.now - max(group.spec.settings.every_s - IDLE_ADVANCE_S, 2 * RENEW_S)
        )
        for node in group.record.nodes - {group.here.node}:
            report = group.report_of(node, since)
            is_informed = report is not None and without_minimum(report.record) == without_minimum(group.record)
            lacks_copy = report is not None and node in group.record.holders and report.newest != group.store.newest
            if node in group.here.cluster.alive and (not is_informed or lacks_copy):
                behind.add(node)
        if self._target:
            behind.add(self._target)
        return behind

    def check_store(self) -> None:
        """Let the store grow in time, and notice when it fails. Both are less urgent while nothing is written."""
        group = self._group
        is_idle = self._schedule.is_idle and not (self.data_failure() or group.store.space_error)
        group.writes.check(IDLE_CHECK_S if is_idle else CHECK_S)
        group.wake(next_renewal_at(group.now + IDLE_ADVANCE_S * is_idle))
        open_at = next_renewal_at(self._opened_at + IDLE_CHECK_S * is_idle)
        if group.store.contents is None or not group.is_due(open_at):
            return
        if group.store.running in (TakeSnapshot, DeleteSnapshots) and not group.store.errors:
            self._opened_at = group.now  # These list the store too.
        elif group.store.is_ready_for(OpenStore):
            self._opened_at = group.now
            group.store.change(OpenStore(group.saved.store, group.store.size_bytes), is_routine=True)

    # Ending replication

    def _export(self) -> None:
        """Move the data back into ordinary volumes, and end the group."""
        group, store = self._group, self._group.store

        def end() -> None:
            if group.voter.is_home:
                group.save(stages.note_exported(group.saved))
                publish(group)
                group.tell("the data is no longer replicated")

        def export() -> None:
            store.change(ExportData(group.saved.store, group.owner, frozenset(group.saved.owned or ())), end)

        kept_for = "the state when replication was turned off"
        if not group.deployment.sync.is_synced_with_all or not group.has_stopped() or self.failure():
            return
        if group.saved.stage is LiveStage.STARTING and group.saved.start_from is not None:
            store.change(StartFromSnapshot(group.saved.store, name_of(group.saved.start_from)), self._prepared)
        elif not store.has_live_data:
            if not store.is_busy and not store.may_have_imported:
                end()
        elif ExportData in store.errors:
            export()
        else:
            group.take_snapshot(group.record.term, lambda _: export(), kept_for)
