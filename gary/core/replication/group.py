"""This node's part in one replicated group. ``Group.advance`` is level-triggered, like ``Deployment.evaluate``.

The home's work is in the package ``home``, and that of the other nodes in ``holder``. This module answers messages,
chooses the role, thins the store, and decides what the group's containers on this node may do.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace

from gary.core.deployments.backups.restores import unfinished
from gary.core.deployments.node_interface import MissingContent
from gary.core.deployments.replication.group_homes import is_placed_by
from gary.core.deployments.replication.replicated_groups import belongs_elsewhere, is_replicating
from gary.core.deployments.volumes.home_nodes import home_of
from gary.core.io.snapshot_requests import (
    DeleteSnapshots,
    OpenStore,
    PullSnapshot,
    RemoveStore,
    ReserveSpace,
    TakeSnapshot,
)
from gary.core.replication.document_entry import publish
from gary.core.replication.failover import stages
from gary.core.replication.failover.protocol import (
    RENEW_S,
    WAIT_S,
    Election,
    Position,
    Record,
    grant,
    hear,
    learn,
    step_down,
    vote,
)
from gary.core.replication.failover.records import (
    Intent,
    Kind,
    LiveStage,
    Report,
    Snapshot,
    decode_report,
    repeat_report,
)
from gary.core.replication.holder.candidacy import Candidacy
from gary.core.replication.holder.holder import Holder
from gary.core.replication.home.export import export_conflict
from gary.core.replication.home.home import Home
from gary.core.replication.home.job_results import JobResults
from gary.core.replication.home.last_writes import LastWrites
from gary.core.replication.home.late_copies import LateCopies
from gary.core.replication.home.versions import needed_for_rollbacks
from gary.core.replication.lease_renewal import Lease
from gary.core.replication.live_snapshots import take_snapshot
from gary.core.replication.operations import DATA_MISSING
from gary.core.replication.participant import Participant
from gary.core.replication.routine_reports import is_routine
from gary.core.replication.scrubs import Scrubs
from gary.core.replication.store.history import before_jobs, is_former, kept_snapshots, replaced, surplus
from gary.core.replication.transfers import Transfers
from gary.model.identity import NodeId, Slot, service_of
from gary.spec.stops import needed_by

THIN_AGAIN_S = 10.0
CHECK_AGAIN_S = 300.0
ADVANCE_S_MAX = 30.0
"""A voter advances the group at least this often while the home renews its lease."""
RELIEF_S = 3.0
"""How long a voter that is going down waits for the home to do without it."""


class Group:
    """``all_groups()``: this node's groups of all deployments, which share its disk and its uplink."""

    def __init__(self, local: Participant, all_groups: Callable[[], Iterable[Group]]) -> None:
        self.local = local
        self.lease = Lease(self.local)
        self.transfers = Transfers(self.local)
        self.home = Home(self.local, self.lease, self.transfers, lambda: (group.home for group in all_groups()))
        self.candidacy = Candidacy(self.local, self.lease, self.transfers)
        self.job_results = JobResults(self.local, self.home, self.candidacy.has_writes_of)
        self.late_copies = LateCopies(self.local)
        self.being_read: list[Position] = []
        self._holder = Holder(self.local, self.lease, self.transfers, self.candidacy)
        self._all_groups = all_groups
        self._last_writes = LastWrites(self.local)
        self._scrubs = Scrubs(self.local)
        self._thinned: tuple[tuple[str, ...], float] = (), 0.0
        self.expected_slots: Sequence[Slot] = ()
        """The slots that the home may be about to hand over to this node."""
        self._checked_at = self._advanced_at = -math.inf
        self._going_down_at = self._relieved_by = -math.inf
        self._encoded: dict[NodeId, list[object]] = {}
        """Each peer's last report as it has arrived."""

    # Messages

    def decode(self, sender: NodeId, fields: list[object]) -> tuple[Report, bool]:
        """Return a report, and whether it repeats the one of the sender's last renewal. Raises ``ValueError``."""
        last = self.local.peers.report_of(sender, since=self.local.now - WAIT_S)
        is_renewal = last is not None and last.kind in (Kind.RENEW, Kind.GRANT)
        repeated = repeat_report(last, self._encoded.get(sender, ()), fields) if last and is_renewal else None
        report, self._encoded[sender] = repeated or decode_report(fields), fields
        return report, repeated is not None

    def received(self, sender: NodeId, report: Report, *, is_repeated: bool = False) -> None:
        local, before = self.local, self.local.voter
        has_news = not is_repeated and not is_routine(local, sender, report)
        local.peers.note_report(sender, report)
        self._learn(report.record)
        if not local.is_exiting:  # Otherwise the home's next message would drop the note of this very shutdown.
            local.save_voter(hear(local.voter, sender))
        local.wait.note_message(sender, report, before, local.voter, local.now)
        self.job_results.received(sender, report)
        answer = Kind.REPLY
        if report.kind is Kind.RENEW and report.record.home == sender:
            if (voter := grant(local.voter, report.record.term)) is not None:
                answer = Kind.GRANT
                local.save_voter(voter)
        elif report.kind is Kind.GRANT:
            self.lease.granted(sender, report)
        elif report.kind is Kind.ELECT and report.election is not None and report.election.term.candidate == sender:
            self._vote(report.election)
        self.candidacy.received(sender, report)
        if report.kind in (Kind.QUERY, Kind.RENEW, Kind.ELECT):
            local.send({sender}, answer, report.number)  # The term in a reply is the vote or the refusal.
        if has_news or local.now >= self._advanced_at + ADVANCE_S_MAX:
            local.wake(local.now)
        elif local.voter.is_home and not is_repeated:
            self.home.continue_round()

    def _vote(self, election: Election) -> None:
        local = self.local
        # A store that cannot be opened has no copy to offer. One that is still being opened may have a newer one.
        is_known = not local.saved.has_store or local.store.contents is not None or OpenStore in local.store.errors
        has_waited = local.wait.allows_vote(election, local.record, local.is_due)
        voter = vote(local.voter, election, local.store.newest, has_waited=has_waited)
        if voter is not None and is_known and not self.candidacy.outranks(election):
            local.save_voter(voter)
            self.candidacy.voted()

    def _learn(self, record: Record) -> None:
        local, before = self.local, self.local.record
        if self.candidacy.overrules(record):
            return
        voter = learn(local.voter, record)
        local.wait.note_record(before, voter.record, local.now)
        if local.here.node in before.holders ^ voter.record.holders:
            for kind in (OpenStore, PullSnapshot):  # Otherwise the home would drop it each time that it asks again.
                local.store.forget_failure(kind)
        if voter.record.term != before.term:
            self._relieved_by = local.now + RELIEF_S  # A new home needs its own time to do without this voter.
        is_own = record.home == local.here.node and not record.successor and not record.is_ended
        if is_own and record.term > before.term:
            # The agent's state is older than this term, as after a restore. The store still has the term's live data.
            self.lease.begin()
            adopted = stages.adopt(local.saved, sources=None)
            local.save(stages.become_home(adopted, replace(voter, live=record.term), adopted.slots))
        else:
            local.save_voter(voter)

    # Steps

    def advance(self, *, may_begin: bool, may_export: bool) -> None:
        """Do what is due.

        ``may_begin``: no former group of the deployment still has live data here.
        ``may_export``: no group with a path around one of this group's has yet to export it.
        """
        local, self._advanced_at = self.local, self.local.now
        local.note_advance()
        if (entry := local.state.data.group_entries.get(local.id)) is not None:
            self._learn(entry.record)
            if local.record.is_ended and local.record.home == local.here.node and not entry.record.is_ended:
                publish(local)  # A node that missed the end has brought the group into the document again.
        size_bytes = 0 if local.spec is None else local.spec.settings.size_bytes
        if (local.store.contents is None or local.store.size_bytes != size_bytes) and self._needs_store():
            local.store.open(local.saved.store, size_bytes, lambda: local.save(replace(local.saved, has_store=True)))
        local.note_name()
        local.note_owned()
        local.starts.observe()
        self._check_host()
        before, self.expected_slots = self.expected_slots, local.slots if self._holder.expects_handover() else ()
        if self.expected_slots and not before:
            local.here.evaluate(local.deployment.id)
        self._scrubs.advance(self.home.operations.snapshot_restore)
        if must_step_down := self._must_step_down():
            # Until this home is deposed, the next one may continue from the data of a committed restore.
            end = self.home.operations.cancel if local.voter.is_home else self.home.operations.end
            end("another node has taken over")
            self._step_down()
        elif local.voter.is_home:
            self.candidacy.advance(has_failed=bool(self.local.host.data_failure()) or self.home.resignation.is_running)
            self.home.advance(is_candidate=self.candidacy.election is not None, may_export=may_export)
        else:
            self.home.operations.end("this node is no longer the home")
            self._holder.advance(may_begin=may_begin)
        self.home.holds.check()
        if local.store.contents is not None and (local.is_durable or local.is_stored_enough):
            self._thin()
        if local.voter.is_home and not must_step_down:
            self.home.check_store()
        self.late_copies.advance()
        self.job_results.advance()
        local.store.forget_unretried_failures()
        local.note_advanced(is_steady=not must_step_down and self._is_steady())

    def _is_steady(self) -> bool:
        """Whether nothing is under way but renewals and rounds, whose usual steps then need no advance."""
        local, contents = self.local, self.local.store.contents
        if contents is None or contents.is_short_of_space or local.store.errors or local.spec is None:
            return False
        if not local.is_durable or local.is_exiting or len(local.record.voters) != 1:
            return False
        if self.candidacy.election is not None or self.candidacy.is_promoting:
            return False
        if local.voter.is_home:
            return self.home.is_steady and not self.late_copies.count
        return (
            local.here.node in local.record.holders and self._holder.keeps_copies and not self._holder.may_be_needed()
        )

    def _check_host(self) -> None:
        """Check the host of a holder that may soon take over. Repair the store once its disk works again."""
        local = self.local
        local.writes.report()
        if not self._holder.may_be_needed():
            self._checked_at = -math.inf
        elif local.now >= self._checked_at + CHECK_AGAIN_S:
            self._checked_at = local.now
            local.writes.check()
            if local.peers.home_intent is not Intent.STAYS:
                local.save(local.saved, even_if_unchanged=True)  # Only a write shows whether it could store a vote.
            local.here.host_checks.check_start()
        if local.store.errors or local.host.problem():
            local.writes.check(RENEW_S)
            local.wake(local.now + RENEW_S)
        if local.writes.needs_remount:
            sharing = (each.local for each in self._all_groups() if each.local.deployment is local.deployment)
            if all(each.voter.live is None or each.host.has_stopped() for each in sharing):
                local.writes.remount()

    def _is_promised(self) -> bool:
        local, spec = self.local, self.local.spec
        return spec is not None and any(p.slot in spec.slots for p in local.state.promises_of(local.here.node))

    def _needs_store(self) -> bool:
        return self.local.saved.has_store or self._holder.keeps_copies or self._is_promised()

    def _must_step_down(self) -> bool:
        local, spec = self.local, self.local.spec
        if not local.voter.is_home:
            return local.voter.is_deposed
        if local.record.successor or local.record.is_ended:
            return True  # The agent's state is older than its own record.
        is_replaced = self.candidacy.is_promoting and self.home.failure() == DATA_MISSING
        return is_replaced or (spec is not None and belongs_elsewhere(local.state, spec, local.here.node))

    def _step_down(self) -> None:
        """Stop using the live data, and keep it as a snapshot unless the successor has all of it."""
        local, live = self.local, self.local.voter.live
        assert live is not None

        def stepped_down(position: Position | None) -> None:
            local.save(stages.release(local.saved, step_down(local.voter)))
            if position is not None:
                local.tell("another node has taken over; this host's last writes are kept as a snapshot")

        if local.saved.is_fenced:
            self.lease.close()
        if local.store.contents is None or local.store.is_busy or not local.host.has_stopped():
            return
        if local.saved.stage is LiveStage.STARTING or not local.store.has_live_data:
            stepped_down(None)  # The services have written nothing that a snapshot lacks.
        elif (may_have_written := self._last_writes.may_exist()) is False:
            stepped_down(None)
        elif may_have_written:
            # The host may have been off for days. A later date would hide that the new home's writes are missing.
            current_s = local.store.current_s(local.store.newest)
            taken_s = current_s and math.nextafter(current_s, math.inf)
            kept_for = "this host's last writes, which a failover left behind"
            take_snapshot(local, live, stepped_down, kept_for, taken_s=taken_s)

    @contextmanager
    def reading(self, position: Position) -> Iterator[None]:
        """Keep a snapshot during the block, for a drill or ``gary cp``, unless the store is short of space."""
        self.being_read.append(position)
        try:
            yield
        finally:
            self.being_read.remove(position)
            self.local.wake(self.local.now)

    def _thin(self) -> None:
        local, store = self.local, self.local.store

        def removed(_: None) -> None:
            store.update(None)
            local.save(replace(local.saved, has_store=False))

        if not (self._holder.keeps_copies or self._is_promised() or local.voter.live is not None):
            kept = kept_snapshots(store.snapshots, local.saved)
            doomed = [snapshot for snapshot in store.snapshots if snapshot not in kept]
            if not store.snapshots and not store.has_live_data:
                store.ask(RemoveStore(local.saved.store), removed)
        else:
            is_short = store.contents is not None and store.contents.is_short_of_space
            needed = self._needed() if is_short else self._needed().union(needed_for_rollbacks(local), self.being_read)
            marked = before_jobs(store.snapshots, local.saved)
            needed.update(each for each in marked if is_former(local.record, each))
            limit_bytes = 0 if is_short else math.inf if local.spec is None else local.spec.settings.history_bytes
            doomed = surplus(store.snapshots, local.here.node, needed, limit_bytes, marked)
            if not local.voter.is_home:  # A home's damaged snapshots are still parents of increments.
                doomed = replaced(store.snapshots, local.here.node, store.is_damaged) or doomed
        self._delete(doomed)

    def _delete(self, snapshots: list[Snapshot]) -> None:
        local, names = self.local, tuple(snapshot.name for snapshot in snapshots)
        is_due = names and (names != self._thinned[0] or local.is_due(self._thinned[1] + THIN_AGAIN_S))
        if is_due and local.store.is_ready_for(DeleteSnapshots):
            self._thinned = names, local.now
            local.store.change(DeleteSnapshots(local.saved.store, names), is_routine=True)

    def _needed(self) -> set[Position]:
        """Return the snapshots that increments, backups and restores need."""
        local, nodes = self.local, self.local.record.nodes
        needed = {local.store.newest, *self.home.positions_in_use(), *self._scrubs.needed()}
        if local.voter.is_home and local.store.space_error:
            reports = map(local.peers.report_of, local.record.holders)
            if all(report is not None and report.newest == local.store.newest for report in reports):
                return set(filter(None, needed))  # No increment needs an older one, and the services need its space.
        # The other holders may be one snapshot behind when they have to copy from each other.
        needed.update(snapshot.position for snapshot in local.store.snapshots[-2:])
        needed.update(local.record.ancestors[-1:] if local.store.newest and local.store.newest.sequence < 2 else ())
        if local.voter.is_home:
            needed.update(report.newest for node, (report, _) in local.peers.reports.items() if node in nodes)
            needed.update(p for node, positions in self.transfers.offered.items() if node in nodes for p in positions)
            unheard = [node for node in local.record.holders if node not in local.peers.reports]
            needed.update(snapshot.position for snapshot in local.store.snapshots[-4:] if unheard)
        return {position for position in needed if position is not None}

    # Containers

    def failure(self) -> str:
        """Return why this node does not serve the data although it is the home, or an empty string."""
        if not self.local.voter.is_home:
            return ""
        has_no_lease = self.local.saved.is_fenced and self.lease.has_expired
        failure = self.home.failure() or self.local.store.space_error
        return failure or ((self.lease.error or "it has no lease") if has_no_lease else "")

    def lacks_only_space(self) -> bool:
        """Whether the ``failure`` is a full disk that lets the services run. Reads and some writes then work."""
        local = self.local
        has_no_lease = local.saved.is_fenced and self.lease.has_expired
        return local.voter.is_home and bool(local.store.space_error) and not (has_no_lease or self.home.failure())

    def reason_to_stop(self) -> str:
        """Return why the group's containers on this node must be stopped, or an empty string."""
        local = self.local
        if self._must_step_down():
            return local.store.errors.get(TakeSnapshot) or "stopped because another node has taken over its data"
        if local.voter.is_home and local.writes.needs_remount:
            return "stopped to mount its replicated storage again after a disk error"
        if local.voter.is_home:
            return self.home.reason_to_stop()
        if local.durable.voter.live is not None:
            return "stopped while its data changes place"
        if local.spec is None or not is_replicating(local.state, local.id):
            return ""
        return (
            local.host.problem() or self.candidacy.waiting or "stopped until a node has taken over its replicated data"
        )

    def reason_to_wait(self, slot: Slot, one_off_addresses: frozenset[str] | None = None) -> MissingContent | None:
        """Return why the container of ``slot`` cannot start yet, although it need not stop."""
        local = self.local
        if not local.voter.is_home:
            return self._reason_before_beginning(slot)
        if failure := self.home.failure():
            return MissingContent(failure)
        if local.store.contents is None or local.durable.voter.live is None:
            return MissingContent("opening its replicated storage")
        if not local.deployment.sync.is_synced_with_all or not is_replicating(local.state, local.id):
            return MissingContent("checking that no other node has taken over its data")
        if one_off_addresses is None and (reason := self.home.versions.reason_to_wait(slot)):
            return MissingContent(reason)
        if not local.saved.is_fenced:
            return None
        service, addresses = local.state.service(slot), self.lease.addresses_of(slot)
        if one_off_addresses is not None and not (addresses := one_off_addresses):
            return MissingContent(
                "data with partition: failover can be used only in a private network", is_failing=True
            )
        if service is not None and service.network_mode != "none" and not addresses:
            return MissingContent("waiting for an address in a private network, which partition: failover needs")
        is_covered = self.lease.is_held and addresses <= self.lease.addresses
        return None if is_covered else MissingContent(self.lease.error or "waiting for a lease from its voters")

    @property
    def export_conflict(self) -> Slot:
        return export_conflict(self.local)

    @property
    def is_reclaiming(self) -> bool:
        """Whether this home is about to undo the claim of a node that healed while it was cut off."""
        local = self.local
        claimant = home_of(local.state, local.saved.store.name)
        if not local.voter.is_home or claimant == local.here.node or self._must_step_down():
            return False
        claims = (e.record for e in local.state.groups if e.group == local.id and e.record.home == claimant)
        return any(
            r.term.is_provisional and (r.term < local.record.term or self.candidacy.overrules(r)) for r in claims
        )

    @property
    def is_home_outdated(self) -> bool:
        """Whether the document still places a former group on this node, although another node has its data now."""
        local, state = self.local, self.local.state
        entry = state.data.group_entries.get(local.id)
        if local.spec is not None or entry is None or entry.record.is_ended or local.voter.is_home:
            return False
        return is_placed_by(state, entry, local.here.node)

    def _reason_before_beginning(self, slot: Slot) -> MissingContent | None:
        """A new slot first gets an ordinary container that is not started. If replication fails, the data stays put."""
        local, state = self.local, self.local.state
        error = local.store.errors.get(OpenStore)
        has_home = local.spec is not None and any(home_of(state, writer) for writer in local.spec.writers)
        if error and not has_home:
            return MissingContent(error, is_failing=True, is_local=True)
        is_postponed = error or ReserveSpace in local.store.errors or state.data_moves.unanswered or unfinished(state)
        # A writer gets no container, and so no home, until the services that it needs are running.
        needed = (name for service in state.services.values() for name in needed_by(service))
        leads_to_home = state.data.has_data(slot) or service_of(slot) in needed
        is_first = local.store.contents is not None and leads_to_home and not has_home
        return None if is_first or is_postponed else MissingContent("preparing its replicated storage")

    # Exits

    def begin_exit(self, *, may_restart: bool) -> None:
        """Take over nothing from now on, and store that this voter may miss the home's next writes."""
        local = self.local
        local.note_exit(may_restart=may_restart)
        if not may_restart and local.peers.is_staying(local.here.node):
            local.peers.note_going_down(local.here.node)
            self._going_down_at, self._relieved_by = local.now, local.now + RELIEF_S
        # The holders wait for a home that restarts, and the home replaces a voter that stays down.
        if len(local.record.all_voters) > 1 and (local.voter.is_home or not may_restart):
            local.send(local.record.nodes, Kind.QUERY)
        local.wake(local.now)

    def shut_down(self) -> None:
        """Stop the services and send a final snapshot, because the host or its agent is shutting down."""
        # A node that is still taking over has no writes to send. One that is restoring a snapshot will have.
        if self.local.voter.is_home and (self.local.saved.stage is LiveStage.READY or self.home.operations.is_running):
            self.home.operations.begin_shutdown()

    @property
    def is_shutting_down(self) -> bool:
        """Whether the final snapshot is still to be sent, the successor has not answered, or a write is pending."""
        local, handover = self.local, self.home.operations.shutdown
        if self._is_vote_needed():
            return True
        if handover is None:
            return not local.is_durable and not local.here.write_queue.failure
        is_pending = local.record.home == local.here.node and local.record.successor in local.here.cluster.alive
        return not handover.is_over or is_pending or not local.is_durable

    def _is_vote_needed(self) -> bool:
        """Whether the home could lose its lease when this voter is down. The others may be going down too."""
        local, record = self.local, self.local.record
        if (
            local.peers.is_staying(local.here.node)
            or local.now >= self._relieved_by
            or not local.peers.is_staying(record.home)
        ):
            return False
        staying = [node for node in record.all_voters if local.peers.is_staying(node)]
        confirmed = [node for node in staying if local.peers.report_of(node, since=self._going_down_at)]
        return local.here.node in record.all_voters and not record.has_half(confirmed)
