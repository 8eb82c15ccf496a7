"""The home's work for a group: prepare the live data, take snapshots, renew the lease, and hand the group over."""

from __future__ import annotations

import math
from dataclasses import replace

from gary.core.deployments.containers.outages import ENGINE_NOTICE_S
from gary.core.deployments.data.data_check import unheard_owners
from gary.core.deployments.data.data_moves import STOPPED_FOR_MOVE, services_of
from gary.core.deployments.data.group_homes import has_started_since_removal
from gary.core.deployments.data.replicated_groups import STOPPED_FOR_RESTORE, is_replicating, replica_with_same_paths
from gary.core.failover.protocol import RENEW_S, Position, Record, hand_over, reaches_minimum, revise, step_down
from gary.core.failover.records import Kind, Stage, name_of
from gary.core.replication.document_entry import publish
from gary.core.replication.flushes import Flush
from gary.core.replication.grades import Grade
from gary.core.replication.history import is_in_lineage, sources_at
from gary.core.replication.lease import Lease, next_renewal_at
from gary.core.replication.operations import DATA_MISSING, Handover, Restoration, RestoredImport, SnapshotHold
from gary.core.replication.participant import Participant
from gary.core.replication.recruiting import Recruiting
from gary.core.replication.resignation import LAST_WRITES_S, NOTICE_S, Resignation
from gary.core.replication.snapshot_schedule import SnapshotSchedule
from gary.core.replication.transfers import Transfers
from gary.core.replication.versions import Versions
from gary.core.replication.write_checks import CHECK_S, IDLE_CHECK_S
from gary.core.snapshot_requests import (
    ExportData,
    ImportData,
    OpenStore,
    PullSnapshot,
    StartFromSnapshot,
    TakeSnapshot,
)
from gary.host_faults import HostFault
from gary.identity import NodeId, Slot
from gary.spec import Partition

CATCH_UP_S = 3.0
"""A move stops the services once the target has received a snapshot within this time, or after ``PASSES_MAX``."""
PASSES_MAX = 4
OPEN_S_MAX = 10.0
IDLE_ADVANCE_S = 3 * RENEW_S
"""A home advances a group with each renewal, and this much later if its data does not change."""
STOPPED_S_MAX = 60.0
"""How long a move may keep the services stopped, in addition to their ``stop_grace_period``."""


class Home:
    """Acts while this node is the group's home. ``handover`` and ``restoration`` are the latest ones."""

    def __init__(self, group: Participant, lease: Lease, transfers: Transfers) -> None:
        self.recruiting = Recruiting(group)
        self.resignation = Resignation(group, lease, self)
        self.versions = Versions(group)
        self.handover: Handover | None = None
        self.restoration: Restoration | None = None
        self.restored_import: RestoredImport | None = None
        self.holds: list[SnapshotHold] = []
        self.may_export = True
        """False while a group with a path around one of this group's has yet to export it."""
        self._group = group
        self._lease = lease
        self._transfers = transfers
        self._schedule = SnapshotSchedule(group, transfers)
        self._had_stopped = False
        self._open_by = group.now + OPEN_S_MAX
        self._opened_at, self._announced_at = group.now - RENEW_S, -math.inf

    # What the containers may do

    def reason_to_stop(self) -> str:
        group, errors = self._group, self._group.store.errors
        is_importing = self.restored_import is not None and not self.restored_import.is_over
        if Stage.IMPORTING in (group.saved.stage, group.durable.stage) or is_importing:
            return errors.get(ImportData) or "stopped while its data is moved into replicated storage"
        if self._is_exporting() and (other := self.export_conflict):
            return (
                f"its data stays replicated, because {other} uses the same volumes on this host; "
                "turn replicate on again, and move one of them"
            )
        if self._is_exporting():
            failure = errors.get(ExportData) or errors.get(TakeSnapshot)
            return failure or "stopped while its data is moved out of replicated storage"
        if self._is_restoring():
            return errors.get(StartFromSnapshot) or STOPPED_FOR_RESTORE
        if Stage.STARTING in (group.saved.stage, group.durable.stage):
            return errors.get(StartFromSnapshot) or "stopped until its data is ready to start from a snapshot"
        handover = self.handover
        if handover is not None and handover.is_shutdown:
            return "stopped because the host or its agent is shutting down"
        if handover is not None and not handover.is_over and handover.stopping_since is not None:
            return STOPPED_FOR_MOVE
        if fault := self.resignation.stopped_for:
            return f"stopped to continue on another host: {fault}"
        if group.saved.is_fenced and self._lease.has_expired:
            disk_error = group.here.write_queue.failure and f"cannot write to disk: {group.here.write_queue.failure}"
            reason = self.failure() or disk_error or self._lease.error or "no other voter has renewed the lease"
            return f"fenced: {reason}"
        return ""

    def failure(self) -> str:
        """Return why this host cannot serve the group's data, or an empty string."""
        is_hung = self._group.here.conditions.is_failing(HostFault.ENGINE_NOT_RESPONDING)
        engine_error = "the container engine is down" if is_hung or self._is_engine_down(NOTICE_S) else ""
        return self.data_failure() or engine_error or self.resignation.stopped_for

    def data_failure(self) -> str:
        """Return why the live data cannot be written to, or an empty string."""
        group, contents = self._group, self._group.store.contents
        if contents is None or group.writes.error:
            return group.writes.error or group.store.errors.get(OpenStore, "")
        if group.saved.stage is Stage.READY and not contents.has_live_data:
            return DATA_MISSING
        if group.saved.stage is Stage.STARTING and group.store.find(group.saved.start_from) is None:
            return DATA_MISSING
        return contents.write_error

    def _is_engine_down(self, for_s: float) -> bool:
        away_since = self._group.engine_away_since()
        return away_since is not None and not self._group.awaits_engine() and self._group.is_due(away_since + for_s)

    @property
    def is_operating(self) -> bool:
        """Whether a move, a restore or a resignation is running."""
        operations = (self.handover, self.restoration, self.restored_import)
        return self.resignation.is_running or any(each is not None and not each.is_over for each in operations)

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

    def _is_restoring(self) -> bool:
        asked = self.restoration
        return asked is not None and not asked.is_over and asked.is_verified

    # Steps

    def advance(self, *, is_candidate: bool) -> None:
        """Do what is due. A candidate keeps its record unchanged, because the votes refer to it."""
        group, handover = self._group, self.handover
        is_stopped = handover and not (handover.is_over or handover.is_shutdown or handover.stopping_since is None)
        group.only_puller = handover.target if handover and is_stopped else ""
        is_copying = handover and not handover.is_over and handover.stopping_since is None
        group.scrubs_asked = {handover.target: handover.scrub_number} if handover and is_copying else {}
        self._schedule.advance()
        self._flush_last_writes()
        if not is_candidate:
            self.resignation.advance()
        if not group.voter.is_home:
            return
        self._keep_lease(is_candidate=is_candidate)
        if group.store.has_live_data and not self.reason_to_stop():
            self.versions.advance(self.holds)
        else:
            self.versions.end_holds()
        if group.deployment.replication.is_synced and group.is_durable and not is_candidate and not self.awaited_owners:
            if is_replicating(group.state, group.id) or group.deployment.replication.is_synced_with_all:
                self._keep_record()
            if group.store.contents is not None and group.is_durable and is_replicating(group.state, group.id):
                self._keep_data()
        elif group.state_failure and self._is_term_stored() and not is_candidate and not self.awaited_owners:
            self._take_due_snapshot()
        if group.voter.is_home:
            self._announce()
            self._check_store()

    def _is_term_stored(self) -> bool:
        """Whether a restarted agent would continue the same live data. A snapshot needs no other state on disk."""
        group, stored = self._group, self._group.durable
        is_ready = stored.stage is group.saved.stage is Stage.READY and group.store.has_live_data
        return is_ready and stored.voter.live == group.voter.live

    def end_operations(self, error: str) -> None:
        self.resignation.end()
        self.versions.end_holds()
        waiting = (hold for hold in self.holds if hold.position is None or isinstance(hold, Flush))
        for operation in (self.handover, self.restoration, self.restored_import, *waiting):
            if operation is not None and not operation.is_over:
                operation.end(error)

    def _keep_lease(self, *, is_candidate: bool) -> None:
        group, lease, spec = self._group, self._lease, self._group.spec
        is_alone = group.record.all_voters == {group.here.node}
        is_wanted = spec is not None and spec.mode is Partition.FAILOVER
        if is_wanted and not group.saved.is_fenced:
            lease.begin()
            group.save(replace(group.saved, is_fenced=True))
        if group.is_resigning and not is_alone:
            lease.postpone_elections()
        if self.resignation.needs_fence:
            lease.cut_off()
        elif not group.saved.is_fenced:
            lease.remove_leftover()
        elif is_alone and not is_wanted and group.durable.voter.record.all_voters == {group.here.node}:
            lease.remove()
        elif not self.data_failure() and not group.here.is_expelled and not self._is_store_overdue():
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
        """Whether opening the store hangs. The minimum cannot rise then, so the lease must end."""
        return self._group.store.contents is None and self._group.is_due(self._open_by)

    def _raise_minimum(self) -> None:
        group = self._group
        is_known = group.store.contents is not None and (not self._schedule.is_starting or group.is_due(self._open_by))
        if is_known and not self._has_final_snapshot():
            group.save_voter(revise(group.voter, replace(group.record, minimum=self._schedule.minimum(group.now))))

    def _has_final_snapshot(self) -> bool:
        """Whether the services are stopped and a snapshot has all their writes. That snapshot never gets too old."""
        handover = self.handover
        if self.resignation.has_final_snapshot:
            return True
        if handover is None or handover.stopping_since is None or handover.awaited is None:
            return False
        return handover.is_shutdown or not handover.is_over

    def _keep_record(self) -> None:
        group, lease, handover = self._group, self._lease, self.handover
        leased = lease.record if group.saved.is_fenced and lease.is_held and not lease.is_removing else None
        target = "" if handover is None or handover.is_over else handover.target
        group.save(replace(group.saved, slots=group.data_slots))
        self.recruiting.advance(leased, target)
        publish(group, self.recruiting.witness)

    def _keep_data(self) -> None:
        group, saved = self._group, self._group.saved
        if self._is_exporting():
            self.end_operations("the service is no longer replicated")
            if not self.export_conflict and self.may_export:
                self._export()
        elif saved.stage is Stage.IMPORTING:
            if group.spec is not None and group.has_stopped():
                request = ImportData(saved.store, group.owner, group.mounts)
                group.store.change(request, self._prepared)
        elif saved.stage is Stage.STARTING:
            if group.has_stopped() and saved.start_from is not None and not self.data_failure():
                group.store.change(StartFromSnapshot(saved.store, name_of(saved.start_from)), self._prepared)
        elif self.restoration is not None and not self.restoration.is_over:
            self._restore(self.restoration)
        elif self.restored_import is not None and not self.restored_import.is_over:
            self._import_restored(self.restored_import)
        elif not group.store.has_live_data:
            if not self.resignation.is_running and (self.is_operating or self.holds):
                self.end_operations(DATA_MISSING)
        else:
            if self.handover is not None and not self.handover.is_over:
                self._hand_over(self.handover)
            if group.voter.is_home:
                self._take_due_snapshot()

    def _prepared(self) -> None:
        group = self._group
        self._schedule.note_replaced()
        source = group.store.find(group.saved.start_from)
        versions = () if source is None else source.versions or ()
        group.save(replace(group.saved, stage=Stage.READY, start_from=None, versions=versions))
        if self.restoration is not None and not self.restoration.is_over and self.restoration.kept is not None:
            self.restoration.end()

    # Snapshots

    def flush(self, patience_s: float) -> Flush:
        """Begin to copy all writes so far to a holder."""
        now = self._group.now
        flush = Flush(began_at=now, patience_s=patience_s, possible_at=now)
        self.holds.append(flush)
        self._group.wake(now)
        return flush

    def check_holds(self) -> None:
        """Drop the holds that have ended, and report the flushes that have failed."""
        group = self._group
        for flush in (hold for hold in self.holds if isinstance(hold, Flush)):
            if not flush.is_over and group.voter.is_home:
                flush.check(group)
            elif not flush.is_over:
                flush.end("this node is no longer the home")
            if flush.is_over:
                group.wake(group.now)
            if flush.error and group.voter.is_home:
                group.tell(f"cannot copy the latest writes: {flush.error}")
        self.holds = [hold for hold in self.holds if not hold.is_over]

    def _flush_last_writes(self) -> None:
        """Flush when a failure has stopped the writers."""
        group, lease = self._group, self._lease
        if self._is_engine_down(ENGINE_NOTICE_S):
            has_stopped = not group.is_running()
        else:
            has_stopped = group.saved.is_fenced and lease.has_expired and group.has_stopped()
        had_stopped, self._had_stopped = self._had_stopped, has_stopped
        if has_stopped and not had_stopped and not self.resignation.is_running:
            self.flush(LAST_WRITES_S)

    def _take_due_snapshot(self) -> None:
        group, spec, contents = self._group, self._group.spec, self._group.store.contents
        waiting = [hold for hold in self.holds if hold.position is None and not hold.is_over]
        handover = self.handover
        is_final = handover and handover.stopping_since is not None and (handover.is_shutdown or not handover.is_over)
        # A handover cannot stop the services without their engine, so it takes no final snapshot then.
        is_stuck = self.resignation.is_running or (group.host_obstacle() and not self._has_final_snapshot())
        if spec is None or contents is None or (is_final and not is_stuck):
            return
        if waiting and (error := group.store.errors.get(TakeSnapshot)):
            for hold in waiting:
                hold.end(error)
        is_new_term = group.store.newest is None or group.store.newest.term != group.record.term
        is_due = self._schedule.is_due(spec.settings) and not contents.is_short_of_space
        if (is_due and not self.resignation.stopped_for) or is_new_term or waiting:
            self._take_snapshot(waiting)

    def _take_snapshot(self, holds: list[SnapshotHold], handover: Handover | None = None) -> None:
        group, began_at = self._group, self._group.now

        def taken(position: Position) -> None:
            self._announced_at = -math.inf
            self._schedule.note_taken(position, began_at)
            for hold in holds:
                hold.position = position
            if handover is not None:
                handover.awaited, handover.awaited_since = position, group.now

        group.take_snapshot(group.record.term, taken)

    def _announce(self) -> None:
        """Tell the record and the newest snapshot to the nodes that lack them.

        While nothing changes, a node is told once in each interval that its copy is still current.
        """
        group, behind = self._group, set()
        since = (
            -math.inf
            if group.spec is None
            else group.now - max(group.spec.settings.every_s - IDLE_ADVANCE_S, 2 * RENEW_S)
        )
        for node in group.record.nodes - {group.here.node}:
            report = group.report_of(node, since)
            is_informed = report is not None and _without_minimum(report.record) == _without_minimum(group.record)
            lacks_copy = report is not None and node in group.record.holders and report.newest != group.store.newest
            if node in group.here.cluster.alive and (not is_informed or lacks_copy):
                behind.add(node)
        is_moving = self.handover is not None and not self.handover.is_over
        if self.handover is not None and is_moving:
            behind |= {self.handover.target}
        pause_s = 0.5 if is_moving else RENEW_S
        if behind and group.is_due(self._announced_at + pause_s):
            self._announced_at = group.now
            group.send(behind, Kind.QUERY)
            group.wake(group.now + pause_s)

    def _check_store(self) -> None:
        """Let the store grow in time, and notice when it fails. Both are less urgent while nothing is written."""
        group, is_idle = self._group, self._schedule.is_idle and not self.data_failure()
        group.writes.check(IDLE_CHECK_S if is_idle else CHECK_S)
        group.wake(next_renewal_at(group.now + IDLE_ADVANCE_S * is_idle))
        open_at = next_renewal_at(self._opened_at + IDLE_CHECK_S * is_idle)
        if group.store.contents is not None and group.is_due(open_at) and group.store.is_ready_for(OpenStore):
            self._opened_at = group.now
            group.store.open(group.saved.store, group.store.size_bytes)

    # Operations

    def _restore(self, restoration: Restoration) -> None:
        group, store = self._group, self._group.store

        def start_from_snapshot(kept: Position) -> None:
            restoration.kept, restoration.step = kept, "replacing the data"
            if group.voter.is_home:
                group.save(replace(group.saved, stage=Stage.STARTING, start_from=restoration.position))

        if store.find(restoration.position) is None:
            restoration.step = f"copying the snapshot from {group.name(restoration.source)}"
            if restoration.source == group.here.node or restoration.source not in group.here.cluster.alive:
                restoration.end("the snapshot is no longer available")
            elif error := store.errors.get(PullSnapshot):
                store.forget_failure(PullSnapshot)
                restoration.end(error)
            else:
                self._transfers.pull(restoration.source, restoration.position)
        elif conflict := self._conflict_with(restoration.position):
            restoration.end(conflict)
        elif not restoration.is_verified:
            restoration.step = "verifying the snapshot"
        elif not group.has_stopped():
            restoration.step = "stopping the services"
        elif not store.has_live_data:
            start_from_snapshot(restoration.position)
        elif error := store.errors.get(TakeSnapshot):
            store.forget_failure(TakeSnapshot)
            restoration.end(error)
        else:
            group.take_snapshot(group.record.term, start_from_snapshot, "the state before a restore")

    def _conflict_with(self, position: Position) -> str:
        """Return why a snapshot cannot be restored. It would empty a volume, or bring back one that has left."""
        then, now = sources_at(self._group.store.snapshots, position), self._group.sources
        if then is None or now is None or then == now or is_in_lineage(self._group.record, position):
            return ""
        return (
            f"the snapshot is from when the service had other volumes ({', '.join(then) or 'only anonymous ones'}); "
            "first deploy a file in which it has exactly those"
        )

    def _import_restored(self, operation: RestoredImport) -> None:
        group, store = self._group, self._group.store

        def keep(position: Position) -> None:
            operation.kept = position

        def imported() -> None:
            self._schedule.note_replaced()
            group.save(replace(group.saved, versions=()))
            if not operation.is_over:
                operation.end()

        if not group.has_stopped():
            return
        if error := store.errors.get(ImportData) or store.errors.get(TakeSnapshot):
            operation.end(error)
        elif store.has_live_data and operation.kept is None:
            group.take_snapshot(group.record.term, keep, "the state before a restore")
        else:
            store.change(operation.request, imported)

    def _hand_over(self, handover: Handover) -> None:
        group = self._group
        if handover.is_shutdown:
            handover.target = self.successor()
        if error := self._reason_to_give_up(handover):
            handover.end(error)
            group.tell(f"cannot hand over: {error}")
        elif handover.stopping_since is None:
            self._catch_up(handover)
        elif not group.has_stopped():
            handover.step = "stopping the services"
        elif handover.awaited is None:
            self._take_snapshot([], handover)
        else:
            self._finish(handover, handover.awaited)

    def successor(self) -> NodeId:
        """Return the holder that should take over at a shutdown, or an empty string."""
        spec = self._group.spec
        return "" if spec is None or spec.mode is Partition.HOLD else self.best_holder()

    def best_holder(self) -> NodeId:
        """Return the holder that is best able to take over now, or an empty string."""
        group = self._group
        copying = (node for node in self.ranked_holders() if not group.reports[node][0].problem)
        return next((node for node in copying if group.fitness(node).grade < Grade.UNABLE), "")

    def ranked_holders(self, since: float = -math.inf) -> list[NodeId]:
        """Return the holders that may succeed this home and have reported a copy ``since``, best first."""
        group, ranks = self._group, {}
        for node in sorted(filter(self._may_succeed, group.record.holders)):
            if (report := group.report_of(node, since)) and report.newest:
                ranks[node] = -group.fitness(node).grade, report.newest
        return sorted(ranks, key=lambda node: ranks[node], reverse=True)

    def _may_succeed(self, node: NodeId) -> bool:
        group, voters = self._group, self._group.record.voters
        is_eligible = voters == (frozenset({group.here.node}),) or (len(voters) == 1 and node in voters[0])
        return is_eligible and node in group.here.cluster.alive

    def _reason_to_give_up(self, handover: Handover) -> str:
        group, target = self._group, handover.target
        report = group.report_of(target, since=handover.began_at)
        if error := group.store.errors.get(TakeSnapshot):
            return error
        if handover.is_shutdown:
            return ""
        if target not in group.here.cluster.alive:
            return f"{group.name(target)} is down"
        if report is not None and report.problem and group.is_due(handover.began_at + RENEW_S):
            return f"{group.name(target)}: {report.problem}"
        if handover.stopping_since is None:
            return ""
        grace_s = max((s.stop_grace_period_s for s in services_of(group.state, group.data_slots).values()), default=0.0)
        if group.is_due(handover.stopping_since + grace_s + STOPPED_S_MAX):
            return f"it took too long: {handover.step}"
        return ""

    def _catch_up(self, handover: Handover) -> None:
        """Bring the target up to date while the services run, so that the final snapshot is small."""
        group, name = self._group, self._group.name(handover.target)
        report = group.report_of(handover.target, since=handover.began_at)
        if handover.awaited is None:
            handover.step = f"copying the data to {name}"
            self._take_snapshot([], handover)
        elif report is None or report.newest is None or report.newest < handover.awaited:
            return
        elif report.scrub is not None and report.scrub.passed != handover.scrub_number:
            handover.step = f"verifying the copy on {name}"
        elif (fitness := group.fitness(handover.target)).grade is Grade.UNABLE:
            handover.step = f"waiting for {name}: {fitness.reason}"
        elif not self._may_succeed(handover.target):
            handover.step = f"waiting for {name}: it is not a voter yet"
        else:
            handover.awaited, handover.passes = None, handover.passes + 1
            if group.now - handover.awaited_since <= CATCH_UP_S or handover.passes >= PASSES_MAX:
                handover.stopping_since = group.now
            group.wake(group.now)

    def _finish(self, handover: Handover, final: Position) -> None:
        group, record = self._group, self._group.record
        if final.term != record.term:
            handover.awaited = None
            group.wake(group.now)
            return
        handover.step = "sending the final snapshot"
        if handover.is_shutdown and record.minimum < final.sequence:
            group.save_voter(revise(group.voter, replace(record, minimum=final.sequence)))
            group.send(record.nodes, Kind.QUERY)
        reports = {node: group.report_of(node) for node in record.holders if node in group.here.cluster.alive}
        waiting = {node for node, report in reports.items() if report is None or report.newest != final}
        if not handover.target:
            if all((report := reports[node]) is not None and report.problem for node in waiting):
                handover.end()
        elif handover.target in reports.keys() - waiting and self._may_succeed(handover.target):
            self.release(handover.target, final)
            handover.end()

    def release(self, target: NodeId, final: Position) -> None:
        """Give up the live data. The services have stopped, and ``target`` has their ``final`` snapshot."""
        group = self._group
        self.resignation.end()
        group.save(replace(group.saved, voter=hand_over(group.voter, target, final.sequence), stage=Stage.RELEASED))
        group.send(group.record.nodes, Kind.QUERY)
        group.tell(f"handed over to {group.name(target)}")

    def _export(self) -> None:
        """Move the data back into ordinary volumes, and end the group."""
        group, store = self._group, self._group.store

        def end() -> None:
            if group.voter.is_home:
                voter = step_down(revise(group.voter, replace(group.record, is_ended=True)))
                group.save(replace(group.saved, voter=voter, stage=Stage.RELEASED))
                publish(group)
                group.tell("the data is no longer replicated")

        def export() -> None:
            store.change(ExportData(group.saved.store, group.owner, frozenset(group.saved.owned or ())), end)

        kept_for = "the state when replication was turned off"
        if not group.deployment.replication.is_synced_with_all or not group.has_stopped() or self.failure():
            return
        if group.saved.stage is Stage.STARTING and group.saved.start_from is not None:
            store.change(StartFromSnapshot(group.saved.store, name_of(group.saved.start_from)), self._prepared)
        elif not store.has_live_data:
            if not store.is_busy and not store.may_have_imported:
                end()
        elif ExportData in store.errors:
            export()
        else:
            group.take_snapshot(group.record.term, lambda _: export(), kept_for)


def _without_minimum(record: Record) -> Record:
    return replace(record, version=0, minimum=0)
