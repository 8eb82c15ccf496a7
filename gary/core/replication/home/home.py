"""The home's work for a group: prepare the live data, and advance its lease, snapshots and operations in order."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace

from gary.core.deployments.containers.outages import ENGINE_NOTICE_S
from gary.core.deployments.replication.group_homes import has_started_since_removal
from gary.core.deployments.replication.replicated_groups import is_replicating
from gary.core.deployments.volumes.data_check import unheard_owners
from gary.core.io.snapshot_requests import (
    DeleteSnapshots,
    ExportData,
    ImportData,
    OpenStore,
    StartFromSnapshot,
    TakeSnapshot,
)
from gary.core.replication.document_entry import publish
from gary.core.replication.failover import stages
from gary.core.replication.failover.protocol import RENEW_S, Position
from gary.core.replication.failover.records import Intent, LiveStage, name_of
from gary.core.replication.home.export import export_conflict, export_data, is_exporting
from gary.core.replication.home.handover import LAST_WRITES_S, RequestedHandover, Shutdown
from gary.core.replication.home.lease_keeper import LeaseKeeper
from gary.core.replication.home.operation_queue import OperationQueue
from gary.core.replication.home.recruiting import Recruiting
from gary.core.replication.home.replaced_data import ReplacedData
from gary.core.replication.home.resignation import NOTICE_S, Resignation
from gary.core.replication.home.restores import STOPPED_FOR_IMPORT, Restore
from gary.core.replication.home.snapshot_holds import SnapshotHolds
from gary.core.replication.home.snapshot_rounds import IDLE_ADVANCE_S, SnapshotRounds
from gary.core.replication.home.snapshot_schedule import SnapshotSchedule
from gary.core.replication.home.versions import Versions
from gary.core.replication.lease_renewal import Lease, next_renewal_at
from gary.core.replication.operations import DATA_MISSING, Phase
from gary.core.replication.participant import Participant
from gary.core.replication.transfers import Transfers
from gary.core.replication.write_checks import CHECK_S, IDLE_CHECK_S
from gary.model.host_faults import HostFault
from gary.model.identity import NodeId
from gary.model.reasons import NO_LEASE
from gary.runtime.base import ContainerState


class Home:
    """Acts while this node is the group's home. ``all_homes()``: those of all groups on this node."""

    def __init__(
        self, group: Participant, lease: Lease, transfers: Transfers, all_homes: Callable[[], Iterable[Home]]
    ) -> None:
        self._group = group
        self._lease = lease
        self._schedule: SnapshotSchedule = SnapshotSchedule(
            group, transfers, lambda: (home._schedule for home in all_homes())
        )
        self.recruiting: Recruiting = Recruiting(group, lambda: (home.recruiting for home in all_homes()))
        self.versions = Versions(group)
        self.replaced = ReplacedData(group, lease)
        self.holds = SnapshotHolds(group)
        self.operations = OperationQueue(
            group,
            transfers,
            self.holds,
            self.recruiting.declined,
            on_replaced=self.note_replaced,
            on_cancel=self._cancelled,
        )
        self.resignation: Resignation = Resignation(
            group, lease, self.operations, self.holds.add, lambda: (home.resignation for home in all_homes())
        )
        self._rounds = SnapshotRounds(group, self._schedule, self.holds, self.operations, self.replaced)
        self._keeper = LeaseKeeper(group, lease, self._schedule, self.operations, self.resignation, self.replaced)
        self._had_stopped = False
        self._opened_at = group.now - RENEW_S

    # What the containers may do

    def reason_to_stop(self) -> str:
        group, errors = self._group, self._group.store.errors
        stopping = self.operations.stopping
        if LiveStage.IMPORTING in (group.saved.stage, group.durable.stage):
            return errors.get(ImportData) or STOPPED_FOR_IMPORT
        if is_exporting(group) and (other := export_conflict(group)):
            return (
                f"its data stays replicated, because {other} uses the same volumes on this host; "
                "turn replicate on again, and move one of them"
            )
        if is_exporting(group):
            failure = errors.get(ExportData) or errors.get(TakeSnapshot) or group.host.data_failure()
            return failure or "stopped while its data is moved out of replicated storage"
        if LiveStage.STARTING in (group.saved.stage, group.durable.stage):
            reason = (
                stopping.reason_to_stop() if stopping else "stopped until its data is ready to start from a snapshot"
            )
            return errors.get(StartFromSnapshot) or reason
        if stopping:
            return stopping.reason_to_stop()
        if group.saved.is_fenced and self._lease.has_expired:
            return self.reason_to_freeze() or f"fenced: {group.host.data_failure() or 'this node was expelled'}"
        return ""

    def reason_to_freeze(self) -> str:
        """Return why the lease has expired, if the services can resume with the next one, or an empty string."""
        group = self._group
        if (
            not group.saved.is_fenced
            or not self._lease.has_expired
            or group.host.data_failure()
            or group.here.is_expelled
        ):
            return ""
        disk_error = group.here.write_queue.failure and f"cannot write to disk: {group.here.write_queue.failure}"
        cause = self.failure() or disk_error or self._lease.error
        return f"fenced: {cause}" if cause else NO_LEASE.text

    def failure(self) -> str:
        """Return why this host cannot serve the group's data, or an empty string."""
        is_hung = self._group.here.conditions.is_failing(HostFault.ENGINE_NOT_RESPONDING)
        engine_error = "the container engine is down" if is_hung or self._group.host.is_engine_down(NOTICE_S) else ""
        return self._group.host.data_failure() or engine_error or self.resignation.stopped_for

    @property
    def awaited_owners(self) -> frozenset[NodeId]:
        """The nodes that may have taken over before the application was removed, and have not reported that yet."""
        group, state = self._group, self._group.state
        if has_started_since_removal(state, group.saved.store.name):
            return frozenset()
        return (unheard_owners(group.here, group.deployment.id, state) & group.record.holders) - set(
            group.here.cluster.expelled
        )

    # Steps

    def advance(self, *, is_candidate: bool, may_export: bool) -> None:
        """Do what is due. A candidate keeps its record unchanged, because the votes refer to it."""
        self.operations.drop_ended()
        group = self._group
        if isinstance(move := self.operations.current, RequestedHandover):
            group.outbox.note_move(move.target, move.scrub_number, stops_services=move.stops_services)
        else:
            group.outbox.note_no_move()
        self._schedule.advance()
        self._keeper.check_exit()
        self._flush_last_writes()
        if not is_candidate:
            self.resignation.advance()
        if not group.voter.is_home:
            return  # The resignation has just handed over.
        self._keeper.advance(is_candidate=is_candidate)
        if group.store.has_live_data and not self.reason_to_stop():
            self.versions.advance(self.holds.add)
        else:
            self.versions.end_holds()
        # An outdated document could hide a newer home or spec, so the record and the data wait for the other members.
        if group.deployment.sync.is_synced and group.is_durable and not is_candidate and not self.awaited_owners:
            if is_replicating(group.state, group.id) or group.deployment.sync.is_synced_with_all:
                self._keep_record()
            if group.store.contents is not None and group.is_durable and is_replicating(group.state, group.id):
                self._keep_data(may_export=may_export)
        elif group.host.state_failure and self._is_term_stored() and not is_candidate and not self.awaited_owners:
            self._rounds.take_due_snapshot()  # The services keep writing while the agent's own disk fails.
        if group.voter.is_home:
            self._rounds.announce()

    @property
    def is_steady(self) -> bool:
        """Whether the live data is ready, and no operation, hold or fault waits for anything."""
        is_ready = self._group.saved.stage is LiveStage.READY and self._group.outbox.intent is Intent.STAYS
        return is_ready and self.operations.is_empty and not self.holds

    def continue_round(self) -> None:
        self._schedule.continue_round()

    def _is_term_stored(self) -> bool:
        """Whether a restarted agent would continue the same live data. A snapshot needs no other state on disk."""
        group, stored = self._group, self._group.durable
        is_ready = stored.stage is group.saved.stage is LiveStage.READY and group.store.has_live_data
        return is_ready and stored.voter.live == group.voter.live

    def _keep_record(self) -> None:
        group, lease = self._group, self._lease
        leased = lease.record if group.saved.is_fenced and lease.is_held and not lease.is_removing else None
        group.save(replace(group.saved, slots=group.data_slots))
        self.recruiting.advance(leased, self.operations.target)
        publish(group, self.recruiting.witness)

    def _keep_data(self, *, may_export: bool) -> None:
        group, saved, operation = self._group, self._group.saved, self.operations.current
        if is_exporting(group):
            self.operations.cancel("the service is no longer replicated")
            is_ready = not export_conflict(group) and may_export and group.deployment.sync.is_synced_with_all
            if is_ready and group.host.has_stopped() and not self.failure():
                export_data(group, self._prepared)
        elif saved.stage is LiveStage.IMPORTING:
            if group.spec is not None and group.host.has_stopped():
                request = ImportData(saved.store, group.owner, group.mounts)
                group.store.change(request, self._imported)
        elif saved.stage is LiveStage.STARTING:
            if group.host.has_stopped() and saved.start_from is not None and not group.host.data_failure():
                group.store.change(StartFromSnapshot(saved.store, name_of(saved.start_from)), self._prepared)
        elif isinstance(operation, Restore):
            operation.advance()
        elif not group.store.has_live_data:
            if not self.resignation.is_running and (operation or self.holds):
                self.operations.end(DATA_MISSING)
        else:
            # A resignation advances elsewhere, because it must also do so while the disk fails.
            if isinstance(operation, RequestedHandover | Shutdown):
                operation.advance()
            if group.voter.is_home:
                self._rounds.take_due_snapshot()

    def _imported(self) -> None:
        self._group.deployment.data_gate.look()  # It must forget the originals before an export replaces them.
        self._prepared()

    def _prepared(self) -> None:
        group = self._group
        self.note_replaced()
        source = group.store.find(group.saved.start_from)
        versions = () if source is None else source.versions or ()
        group.save(stages.note_prepared(group.saved, versions))
        if (restore := self.operations.snapshot_restore) is not None and restore.phase is Phase.COMMITTED:
            restore.succeed()

    def note_replaced(self) -> None:
        """Other data has replaced the live data. ``replaced`` tells when no failover can undo that."""
        self._schedule.note_replaced()
        self.replaced.note()

    def _cancelled(self) -> None:
        self.resignation.forget_fault()
        self.versions.end_holds()

    def _flush_last_writes(self) -> None:
        """Flush when a failure has stopped, frozen or fenced the writers."""
        group, lease = self._group, self._lease
        if self._keeper.is_fenced_for_exit:
            has_stopped = lease.is_closed
        elif group.host.is_engine_down(ENGINE_NOTICE_S):
            has_stopped = not group.host.is_running()
        else:
            has_stopped = (
                group.saved.is_fenced and lease.has_expired and (group.host.has_stopped() or self._is_frozen())
            )
        had_stopped, self._had_stopped = self._had_stopped, has_stopped
        if has_stopped and not had_stopped and not self.resignation.is_running:
            self.holds.flush(LAST_WRITES_S)

    def _is_frozen(self) -> bool:
        containers = self._group.deployment.local_slots.containers()
        present = (each for slot in self._group.slots for each in containers.get(slot, ()))
        return {each.is_paused for each in present if each.state is ContainerState.RUNNING} == {True}

    # The store

    def positions_in_use(self) -> set[Position]:
        """Return the snapshots that a start, a restore or a backup is using."""
        restore = self.operations.snapshot_restore
        restored = None if restore is None or restore.is_over else restore.position
        return self.holds.positions.union(filter(None, (self._group.saved.start_from, restored)))

    def check_store(self) -> None:
        """Let the store grow in time, and notice when it fails. Both are less urgent while nothing is written."""
        group = self._group
        is_idle = self._schedule.is_idle and not (group.host.data_failure() or group.store.space_error)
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
