"""The steps of a node that is not the group's home: clean up after being one, keep copies, and take over."""

from __future__ import annotations

import math
from collections.abc import Collection

from gary.core.deployments.replication.replicated_groups import is_replicating
from gary.core.io.snapshot_requests import DiscardLiveData, PullSnapshot
from gary.core.replication.failover import stages
from gary.core.replication.failover.protocol import RENEW_S, WAIT_S, Term
from gary.core.replication.failover.records import Intent, Kind, LiveStage
from gary.core.replication.holder.candidacy import Candidacy
from gary.core.replication.lease_renewal import Lease
from gary.core.replication.live_snapshots import take_snapshot
from gary.core.replication.participant import Participant
from gary.core.replication.transfers import Transfers
from gary.model.identity import NodeId
from gary.spec.replication import Replicate


class Holder:
    """Acts while this node has no live data of any term, whether or not it is asked to keep copies."""

    def __init__(self, group: Participant, lease: Lease, transfers: Transfers, candidacy: Candidacy) -> None:
        self._group = group
        self._lease = lease
        self._transfers = transfers
        self._candidacy = candidacy
        self._started_at = group.now
        self._reminded_at = self._asked_at = -math.inf
        self._reported = ""

    @property
    def keeps_copies(self) -> bool:
        """Whether this node needs copies. A home that has handed over does, because its successor may fail."""
        group, record = self._group, self._group.record
        is_listed = group.here.node in (*record.holders, record.home, record.successor) and not record.is_ended
        return (is_listed and not group.here.advertising.only_votes) or self._candidacy.is_promoting

    def may_be_needed(self) -> bool:
        """Whether this node is a holder, and its home is down, is late for its lease, or wants to hand over."""
        group, record = self._group, self._group.record
        if group.here.node not in record.holders or record.is_ended:
            return False
        if (
            group.peers.home_intent is not Intent.STAYS
            or group.peers.awaited_scrub
            or record.home not in group.here.cluster.alive
        ):
            return True
        # One late renewal is common. Half of the wait still leaves time to check this host before an election.
        is_late = group.here.node in record.all_voters and not group.has_recent_grant()
        return is_late and group.is_due(group.wait.leases_end_at - WAIT_S / 2)

    def expects_handover(self) -> bool:
        """Whether this node is a holder, and is the target of a move or has a home that is shutting down."""
        group, home = self._group, self._group.record.home
        is_going_down = home in group.here.cluster.alive and not group.peers.is_staying(home)
        return group.here.node in group.record.holders and (is_going_down or bool(group.peers.awaited_scrub))

    def advance(self, *, may_begin: bool) -> None:
        self._clean_up()
        self._copy()
        self._remind_successor()
        self._candidacy.end_if_released()
        if not self._candidacy.is_founder():
            self._candidacy.advance()
        elif may_begin:
            self._candidacy.found()

    def _clean_up(self) -> None:
        """Remove the fence and the live data of a former home."""
        group, store, saved = self._group, self._group.store, self._group.saved
        if not group.is_durable:
            return  # A restarted agent could still be the home, and would need both.
        # One list of containers may lack one that runs. Discarding the data looks again, so the fence waits for that.
        if saved.is_fenced and (not store.has_live_data or group.writes.error):
            self._lease.remove()
        is_unknown = store.has_live_data and group.host.has_stopped()
        was_refused = DiscardLiveData in store.errors and not store.is_busy and not group.record.is_ended
        if saved.stage is LiveStage.RELEASED and was_refused and group.host.is_running():
            group.save(stages.note_still_used(saved))
        elif saved.stage is LiveStage.RELEASED and store.contents is not None:
            store.change(DiscardLiveData(saved.store), lambda: group.save(stages.note_discarded(group.saved)))
        elif is_unknown and is_replicating(group.state, group.id) and not self._candidacy.is_founder():
            self._keep_unknown_data()

    def _keep_unknown_data(self) -> None:
        """Replace live data of which the agent has no record with a snapshot, unless it turns out to be current."""
        group, home = self._group, self._group.record.home
        # The agent's state may be from before this node became the home. The former home would then answer with that
        # term, which the document lacks if the application has been removed since.
        if home != group.here.node and home not in group.peers.reports and not group.is_due(self._started_at + WAIT_S):
            self._ask([home])
            return
        # The agent has no record of these writes, so the snapshot gets a term that no election uses.
        term, reason = Term(0, group.here.node, 0, group.here.node), "data from before the agent's state was lost"
        take_snapshot(group, term, lambda _: group.save(stages.note_unknown_data_kept(group.saved)), reason)

    def _ask(self, nodes: Collection[NodeId]) -> None:
        """Request a report from ``nodes``, at most once in each renewal interval."""
        group = self._group
        if group.is_due(self._asked_at + RENEW_S):
            self._asked_at = group.now
            group.send(nodes, Kind.QUERY)
            group.wake(group.now + RENEW_S)

    def _copy(self) -> None:
        group, record = self._group, self._group.record
        source = self._source()
        report = group.peers.report_of(source, since=group.now - WAIT_S)
        # A copy of an earlier term is below the minimum, so it is not worth a transfer.
        if self.keeps_copies and report is not None and report.newest is not None and report.newest.term == record.term:
            if group.store.newest is None or group.store.newest < report.newest:
                self._transfers.pull(source, report.newest)
            else:
                group.store.forget_failure(PullSnapshot)
        elif report is not None and report.problem:
            group.store.forget_failure(PullSnapshot)  # The source's disk has failed, and not this one.
        is_asked = self.keeps_copies or (group.here.node in record.holders and not record.is_ended)
        # The home chooses holders and successors by this status, and may not ask again for a long time.
        if (status := group.host.problem() or group.host.obstacle()) != self._reported and is_asked:
            self._reported = status
            group.send({record.home}, Kind.REPLY)

    def _source(self) -> NodeId:
        """Return the node to copy from: the home or, while that is up and is not heard from, another holder."""
        group, record, spec = self._group, self._group.record, self._group.spec
        if record.home not in group.here.cluster.alive or not self.keeps_copies:
            return record.home
        # Even an idle home reports once in each interval. A longer silence means that the path to it is broken, or that
        # this node's record is outdated. The replies correct that, which a group that the spec lacks needs to end.
        _, heard_at = group.peers.reports.get(record.home, (None, self._started_at))
        every_s = (Replicate() if spec is None else spec.settings).every_s
        if self._transfers.is_resuming(record.home) or not group.is_due(heard_at + every_s + 4 * RENEW_S):
            return record.home
        others = [node for node in sorted(record.holders - {group.here.node}) if node in group.here.cluster.alive]
        self._ask([*others, record.home])
        copies = [
            (r.newest, node) for node in others if (r := group.peers.report_of(node, group.now - WAIT_S)) and r.newest
        ]
        return max(copies)[1] if copies else record.home

    def _remind_successor(self) -> None:
        """Repeat the record of a handover, because nothing serves until the successor has heard of it."""
        group, record = self._group, self._group.record
        if record.home == group.here.node and record.successor and group.is_due(self._reminded_at + RENEW_S):
            self._reminded_at = group.now
            group.send({record.successor}, Kind.QUERY)
            group.wake(group.now + RENEW_S)
