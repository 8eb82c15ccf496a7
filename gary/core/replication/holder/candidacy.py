"""Make this node a group's home: by an election, by force, or by beginning the group."""

from __future__ import annotations

import math
from dataclasses import replace

from gary.core.deployments.backups.restores import unfinished
from gary.core.deployments.replication.replicated_groups import (
    GroupSpec,
    is_former_released,
    is_released,
    is_replicating,
    mode_of,
)
from gary.core.deployments.scheduling.grades import Grade
from gary.core.deployments.volumes.data_check import misplaced_data
from gary.core.deployments.volumes.data_moves import services_of
from gary.core.deployments.volumes.home_nodes import home_of
from gary.core.images.artifacts import services_to_run
from gary.core.io.snapshot_requests import OpenStore, PullSnapshot, ReserveSpace, StartFromSnapshot
from gary.core.replication.document_entry import publish
from gary.core.replication.failover import stages
from gary.core.replication.failover.protocol import (
    RENEW_S,
    WAIT_S,
    Election,
    Position,
    Record,
    Term,
    Voter,
    copy_of,
    force,
    may_overrule,
    reaches_minimum,
    stand,
    win,
)
from gary.core.replication.failover.records import Intent, Kind, LiveStage, Report, name_of
from gary.core.replication.failover.vote_wait import LISTEN_S
from gary.core.replication.holder.lost_writes import missed_s, takeover_from
from gary.core.replication.lease_renewal import Lease
from gary.core.replication.operations import Promotion
from gary.core.replication.participant import Participant
from gary.core.replication.transfers import Transfers
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, rendezvous, service_of
from gary.runtime.base import ContainerState
from gary.spec import Partition

SURVEY_S = 1.0
"""How long a candidate waits for the others to report their copies."""
RESEND_S = 0.5
POLL_S = 1.1
"""How often a holder polls the voters while its home is late."""
STAGGER_S = 3.0
"""How long each candidate leaves to the one before it."""
FAULTY_S = 30.0
"""How much longer a candidate with a fault waits for a better one, which may still be fetching the newest copy."""
SUCCESSOR_S = 10.0
"""How long the old home leaves to its successor."""
ISOLATED_S = 60.0
"""With ``heal``, a node that loses all others at once waits this long, because it may be the one that is cut off."""
REJOIN_S = 30.0
"""With ``heal``, how long a holder waits for a home that it has heard at a new address. Its services still run."""
RESTART_S = WAIT_S + 30.0
"""The longest wait for a home whose agent has announced a restart. It ends earlier if the cluster gives it up."""
PROMOTION_S = WAIT_S + 13.0
"""How long a promotion waits for votes."""


class Candidacy:
    """``waiting``: why this node does not take over although the home seems lost. ``promotion``: the latest one."""

    def __init__(self, group: Participant, lease: Lease, transfers: Transfers) -> None:
        self.election: Election | None = None
        self.promotion: Promotion | None = None
        self.waiting = ""
        self._group = group
        self._lease = lease
        self._transfers = transfers
        self._due_since: float | None = None
        self._asked_at = self._stood_at = self._polled_at = -math.inf
        self._not_before = 0.0
        self._connected_at = -math.inf
        """When this node last ceased to be cut off from all others. It is infinite while it is cut off."""
        self._alone_at = group.now
        self._overruled = Record()
        """The newest record above which this home has decided to force a term."""
        self._was_confirmed = False
        """Whether a peer has named this node as the home since its agent started."""
        self._continued_terms: set[Term] = set()

    @property
    def is_promoting(self) -> bool:
        return self.promotion is not None and not self.promotion.is_over

    def promote(self, *, is_forced: bool) -> Promotion:
        """Make this node the home. Without ``is_forced`` it must be a voter, and a majority must vote for it."""
        if self.is_promoting:
            raise CommandError(ErrorCode.CONFLICT, "another promotion is running")
        self._group.store.forget_failure(PullSnapshot)
        self._group.store.forget_failure(OpenStore)
        self.promotion = Promotion(began_at=self._group.now, is_forced=is_forced)
        self._group.wake(self._group.now)
        return self.promotion

    def has_writes_of(self, term: Term) -> bool:
        """Whether this home's live data is known to have every write of ``term``."""
        return term == self._group.record.term or term in self._continued_terms

    def outranks(self, rival: Election) -> bool:
        """Whether this node refuses ``rival`` its vote. Two candidates that vote for each other both give up."""
        own = self.election
        return own is not None and own.term > rival.term and own.copy >= rival.copy and own.record == rival.record

    def overrules(self, rival: Record) -> bool:
        """Decide whether this node stays the home, although a node that was cut off has healed with ``rival``.

        It does if its services still run. After a boot it must also have heard from the group: otherwise the rival may
        have been the only host that was up.
        """
        group = self._group
        if not may_overrule(group.voter, rival):
            return False
        containers = group.deployment.local_slots.containers()
        is_running = any(c.state is ContainerState.RUNNING for slot in group.slots for c in containers.get(slot, ()))
        if is_running and (self._was_confirmed or not group.has_booted) and rival.term > self._overruled.term:
            self._overruled = rival
        return rival.term <= self._overruled.term

    def voted(self) -> None:
        """Leave time to the candidate for which this node has just voted."""
        self.election, self._not_before = None, self._group.now + STAGGER_S

    def received(self, sender: NodeId, report: Report) -> None:
        self._was_confirmed |= report.record.home == self._group.here.node
        election = self.election
        if election is not None and report.term == election.term and sender not in election.votes:
            # The others are asked again at once, because the old home's vote ends their waits.
            self.election, self._asked_at = replace(election, votes=election.votes | {sender}), -math.inf

    def advance(self, *, has_failed: bool = False) -> None:
        """``has_failed``: this node is the home and cannot serve. A new term would outrank all copies that can."""
        group, spec = self._group, self._group.spec
        cluster = group.here.cluster
        is_cut_off = cluster.is_isolated and len(cluster.vanished_with(group.record.home) & {*cluster.away()}) > 1
        self._connected_at = math.inf if is_cut_off else min(self._connected_at, group.now)
        self._alone_at = group.now if group.here.cluster.is_isolated else self._alone_at
        may_take_over = self._may_take_over(spec)
        self._listen(is_home_late=may_take_over and self._is_home_late())
        promotion = self.promotion if self.is_promoting else None
        if promotion is not None and spec is None and not is_replicating(group.state, group.id):
            promotion.end("the service is no longer replicated")
        elif promotion is not None:
            self._promote(promotion)
            return
        if group.voter.is_home:
            self._due_since, self.waiting = None, ""
            is_confirmed = group.record.term.is_provisional and group.now >= self._alone_at + ISOLATED_S
            if is_confirmed or may_overrule(group.voter, self._overruled):
                self._force()
            elif group.peers.highest_term() > group.record.term and len(group.record.all_voters) > 1 and not has_failed:
                self._run_election(accepts_loss=False)
            else:
                self.election = None
        elif may_take_over and (is_forced := self._is_due()) is not None:
            self._take_over(is_forced=is_forced)
        else:
            self.election, self._due_since, self.waiting = None, None, ""

    # When

    def _may_take_over(self, spec: GroupSpec | None) -> bool:
        """A group that an edit is ending needs a home too, because only a home can export its data."""
        group, state = self._group, self._group.state
        if not is_replicating(state, group.id):
            return False
        if spec is None:
            is_wanted = bool(group.record.successor) or mode_of(state, group.id) is not Partition.HOLD
            is_active = is_wanted and not is_former_released(state, state.data.group_entries[group.id])
        else:
            is_active = not is_released(state, spec)
        return is_active and group.voter.live is None and not group.record.is_ended

    def _listen(self, *, is_home_late: bool) -> None:
        group = self._group
        group.wait.note_home(is_late=is_home_late)
        if is_home_late and group.is_due(self._polled_at + POLL_S):
            self._polled_at = group.now
            group.send(group.record.all_voters, Kind.QUERY)
            group.wake(group.now + POLL_S)

    def _is_home_late(self) -> bool:
        """Whether this holder misses a home that may be fine. One that is no voter gets no renewals."""
        group, record, here = self._group, self._group.record, self._group.here
        if here.node not in record.holders or len(record.all_voters) < 2 or record.successor:
            return False
        if here.node in record.all_voters:
            return not group.has_recent_grant()
        return record.home not in here.cluster.alive

    def _is_due(self) -> bool | None:
        """Return whether to take over by force or by an election, or None if this node must not take over now."""
        group, record, here = self._group, self._group.record, self._group.here
        if record.admits(here.node):
            is_asked = record.successor and here.node in (record.successor, record.home)
            return False if is_asked or self._is_election_due() else None
        responsible = record.successor or record.home
        is_down = responsible not in here.cluster.alive and responsible not in here.cluster.awaited
        may_heal = (
            mode_of(group.state, group.id) is Partition.HEAL
            and here.node in record.nodes
            and len(record.all_voters) == 1
        )
        if may_heal and not is_down and group.peers.home_intent is Intent.HAS_RESIGNED:
            return True
        if not may_heal or not is_down or not group.is_due(group.wait.ends_at):
            return None
        missing_since = here.cluster.missing_since(responsible)
        heard_at = here.swim.heard_elsewhere_at(responsible)
        if heard_at is not None and not group.is_due(min(heard_at, missing_since) + REJOIN_S):
            return None
        if self._connected_at == math.inf:
            return group.is_due(missing_since + ISOLATED_S) or None
        connected_at = max(self._connected_at, here.swim.reconnected_at)  # A short gap ends before all peers are dead.
        return group.is_due(max(missing_since + STAGGER_S, connected_at + LISTEN_S)) or None

    def _is_election_due(self) -> bool:
        group, record, here = self._group, self._group.record, self._group.here
        if len(record.all_voters) < 2 or here.node not in (*record.holders, record.home) or group.has_recent_grant():
            return False
        if here.node not in record.all_voters:
            responsible = record.successor or record.home
            if responsible in here.cluster.alive or not group.is_due(here.cluster.missing_since(responsible) + WAIT_S):
                return False
        last, heard_at = group.peers.reports.get(record.home, (None, 0.0))
        is_restarting = last is not None and last.is_restarting and record.home in here.cluster.alive
        if is_restarting and not group.is_due(heard_at + RESTART_S):
            return False
        # Only the agent is down. Its services have acknowledged writes since, which it will copy when it is back.
        if (
            record.home in here.cluster.awaited
            and not record.successor
            and group.peers.home_intent is not Intent.HAS_RESIGNED
        ):
            return False
        return group.wait.is_over_for(here.node, record, group.is_due)

    def _delay_s(self) -> float:
        """Return how long this node leaves to better candidates."""
        group, record, here = self._group, self._group.record, self._group.here
        if record.successor == here.node:
            return 0.0
        if record.successor and record.home == here.node:
            return SUCCESSOR_S
        rivals = record.holders & record.all_voters if len(record.all_voters) > 1 else record.holders
        standing = filter(self._may_stand, rendezvous(group.id, {*rivals, here.node}))
        grades = {node: group.fitness(node).grade for node in standing}
        is_worse = grades[here.node] > max(Grade.LIMITED, min(grades.values()))
        return STAGGER_S * sorted(grades, key=lambda node: grades[node]).index(here.node) + FAULTY_S * is_worse

    def _may_stand(self, node: NodeId) -> bool:
        report = self._group.peers.report_of(node, since=self._due_since or 0.0)
        is_up = report is not None and not report.obstacle and node in self._group.here.cluster.alive
        return node == self._group.here.node or is_up

    # How

    def _take_over(self, *, is_forced: bool) -> None:
        group = self._group
        is_successor = group.record.successor == group.here.node
        if not self._has_newest_copy(is_known=is_successor) or self._due_since is None:
            return
        is_only_voter = group.record.all_voters == {group.here.node}
        if (obstacle := group.host.obstacle()) and not is_only_voter:
            self.election, self.waiting = None, f"{group.name(group.here.node)} cannot take over: {obstacle}"
        elif group.is_due(max(self._due_since + self._delay_s(), self._not_before)):
            if is_forced:
                self._force(is_provisional=self._is_cut_off_from_home())
            else:
                self._run_election(accepts_loss=False)

    def _is_cut_off_from_home(self) -> bool:
        """Whether this node reaches no other one, and has no sign that the home or its agent has really gone."""
        cluster, home = self._group.here.cluster, self._group.record.home
        return (
            cluster.is_isolated
            and home not in cluster.left
            and (cluster.is_silent(home) or home not in cluster.given_up)
        )

    def _promote(self, promotion: Promotion) -> None:
        group = self._group
        if group.voter.live is None and not self._has_newest_copy(is_known=False):
            promotion.note_step("fetching the newest copy")
            if error := group.host.problem():
                group.store.forget_failure(PullSnapshot)
                promotion.end(error)
        elif group.voter.is_deposed:
            promotion.note_step("stopping the services")
        elif promotion.is_forced and group.store.damage:
            with group.store.accepting_damage():
                self._force()
        elif copy_of(group.voter, group.store.newest) is None:
            promotion.end("no reachable node has a copy")
        elif promotion.is_forced:
            self._force()
        else:
            promotion.note_step("waiting for the voters to confirm that the old home is fenced")
            self._run_election(accepts_loss=True)
            began_at = max(promotion.began_at, self._stood_at)
            if not promotion.is_over and (self.election is None or group.is_due(began_at + PROMOTION_S)):
                promotion.end("the voters have not confirmed that the old home is fenced")

    def _has_newest_copy(self, *, is_known: bool) -> bool:
        """Ask the others for their copies, and pull the newest. ``is_known``: this node is known to have it."""
        group, store, cluster = self._group, self._group.store, self._group.here.cluster
        if self._due_since is None:
            self._due_since, self._asked_at = group.now, -math.inf
        others = sorted(node for node in group.record.nodes - {group.here.node} if node in cluster.alive)
        if self.election is None and group.is_due(self._asked_at + RENEW_S):
            self._asked_at = group.now
            group.send(others, Kind.QUERY)
            group.wake(group.now + RENEW_S)
        reports = {
            node: group.peers.report_of(node, since=max(self._due_since, group.now - 3 * RENEW_S)) for node in others
        }
        if not is_known and None in reports.values() and not group.is_due(self._due_since + SURVEY_S):
            return False
        copies = [(report.newest, node) for node, report in reports.items() if report and report.newest]
        if copies and (store.newest is None or store.newest < max(copies)[0]) and store.contents is not None:
            self._transfers.pull(max(copies)[1], max(copies)[0])
            return PullSnapshot in store.errors and not store.is_busy and not self.is_promoting
        return store.contents is not None and not store.is_busy and not store.has_live_data

    def _run_election(self, *, accepts_loss: bool) -> None:
        group, election, newest = self._group, self.election, self._group.store.newest
        heard = max(group.peers.highest_term(), group.voter.term)
        stands_with = group.record, copy_of(group.voter, newest)
        if election and (election.awaits_home, election.accepts_loss) != (group.voter.awaits_home, accepts_loss):
            election = None
        if election is None or (election.record, election.copy) != stands_with or heard > election.term:
            if election is not None and heard > election.term and not accepts_loss and not group.voter.is_home:
                self.election, self._not_before = None, group.now + group.here.rng.uniform(0.5, 1.0) * STAGGER_S
                group.wake(self._not_before)
                return
            if election is None:
                self._stood_at = group.now
            self.election = election = stand(group.voter, heard, newest, accepts_loss=accepts_loss)
            if election is None:
                if newest is not None and newest.term < group.record.term:
                    self._wait("its first copy as the new home has not arrived")
                else:
                    self._wait("no reachable copy is recent enough")
                return
            self._asked_at = -math.inf
            group.save_voter(replace(group.voter, attempt=election.term))
        has_waited = group.wait.allows_vote(election, group.record, group.is_due)
        won = win(group.voter, election, newest, self._ancestors(), has_waited=has_waited)
        if won is not None and self._is_store_settled():
            self._become_home(won, "won the election", has_waited=group.record.home not in (*election.votes, won.node))
        elif group.is_due(self._asked_at + RESEND_S):
            others = election.record.all_voters - election.votes
            names = ", ".join(sorted(map(group.name, others)))
            self._asked_at, self.waiting = group.now, f"waiting for the votes of {names}" if others else "taking over"
            group.send(others, Kind.ELECT, election=election)
            group.wake(group.now + RESEND_S)

    def _wait(self, reason: str) -> None:
        if reason != self.waiting:
            self._group.tell(f"cannot take over from {self._group.name(self._group.record.home)}: {reason}")
        self.waiting = reason

    def _is_store_settled(self) -> bool:
        """Whether no snapshot of the old term, and no removal of the fence, is in progress."""
        return self._group.store.contents is not None and not self._group.store.is_busy and not self._lease.is_busy

    def _ancestors(self) -> tuple[Position, ...]:
        group, live = self._group, self._group.voter.live
        if live is not None:
            own = [snapshot.position for snapshot in group.store.snapshots if snapshot.position.term == live]
            return (*group.record.ancestors, *own[-1:])
        return (*base.ancestors, base.position) if (base := group.store.find(group.store.newest)) else ()

    def _force(self, *, is_provisional: bool = False) -> None:
        group = self._group
        if group.store.newest is None and group.voter.live is None:
            self._wait("no reachable node has a copy")
        elif self._is_store_settled():
            count = max(self._force_count(), self._overruled.term.force + 1)
            voter = force(group.voter, count, self._ancestors(), is_provisional=is_provisional)
            self._become_home(voter, "took over without a vote")

    def _force_count(self) -> int:
        """Return a count above those of earlier deploys too, whose records the document may no longer have."""
        effective, snapshots = self._group.state.effective, self._group.store.snapshots
        return max([0 if effective is None else effective.clock, *(each.position.term.force + 1 for each in snapshots)])

    def _become_home(self, voter: Voter, how: str, *, has_waited: bool = False) -> None:
        """``has_waited``: the voters have waited for the last lease of the former home to end."""
        group, saved, takeover = self._group, self._group.saved, None
        if saved.voter.live is None:
            base = group.store.find(group.store.newest)
            assert base is not None
            sources = None if is_replicating(group.state, group.id) else base.sources  # The entry may have new ones.
            saved = stages.start_from(saved, base.position, sources)
            is_handed_over = group.record.successor and reaches_minimum(group.record, base.position)
            self._continued_terms = {group.record.term} if is_handed_over else set()
            if not (is_handed_over or self.is_promoting):
                takeover = takeover_from(group, base.position, has_waited=has_waited)
                loss = takeover.describe_loss(group.name(takeover.former_home))
                group.tell(f"{how}; starting from a snapshot, and may have lost {loss}")
            else:
                group.tell(f"{how}; starting from a snapshot that is {missed_s(group, base.position):.0f} s old")
        else:
            self._continued_terms.add(saved.voter.live)
        if saved.voter.live is None or self._lease.has_expired:
            self._lease.begin()
        group.save(stages.become_home(saved, voter, group.data_slots))
        publish(group, takeover=takeover)
        group.send(group.record.nodes, Kind.QUERY)
        self.election, self._due_since, self.waiting = None, None, ""
        if self.promotion is not None and not self.promotion.is_over:
            self.promotion.end()

    def end_if_released(self) -> None:
        """End a former group whose home is lost and whose data an operator has released. No export will end it."""
        group, state = self._group, self._group.state
        entry = state.data.group_entries.get(group.id)
        if group.spec is not None or entry is None or entry.record.is_ended or group.voter.live is not None:
            return
        is_lost = group.record.home not in group.here.cluster.alive and not group.record.is_ended
        if is_lost and is_former_released(state, entry) and group.deployment.sync.is_synced_with_all:
            voter = force(group.voter, self._force_count(), ())
            group.save(stages.end_without_data(group.saved, voter, entry.slots))
            publish(group)

    # Beginning

    def is_founder(self) -> bool:
        """Whether the group has no home, or was released, and the document places its data on this node."""
        group, state, spec, node = self._group, self._group.state, self._group.spec, self._group.here.node
        if spec is None or group.voter.live is not None or not group.deployment.sync.is_synced_with_all:
            return False
        if group.store.damage and not group.record.is_ended:
            return False  # It would begin empty. An operator can promote the damaged copy.
        if any(promise.slot in spec.slots for promise in state.promises_of(node)):
            homes = {home_of(state, slot) for slot in spec.writers} - {""}
            if is_replicating(state, spec.id):
                return is_released(state, spec) and homes <= {node} and not self._has_newer_home()
            services = services_of(state, group.data_slots).items()
            if any(misplaced_data(group.here, group.deployment.id, state, slot, each) for slot, each in services):
                return False
            return homes == {node} and not state.data_moves.unanswered and not unfinished(state)
        return False

    def _has_newer_home(self) -> bool:
        """Whether a live node has begun a term that the document does not show yet. Its entry may undo the release."""
        group, record = self._group, self._group.record
        is_newer = record.term > group.state.data.group_entries[group.id].record.term
        return is_newer and record.home != group.here.node and record.home in group.here.cluster.alive

    def _older_copy(self) -> Position | None:
        """Return a snapshot of the same volumes from before the group last began, unless an operator released it."""
        group, store, spec = self._group, self._group.store, self._group.spec
        if spec is None or is_replicating(group.state, group.id):
            return None
        same = (each.position for each in reversed(store.snapshots) if each.sources in (None, spec.sources))
        return next((each for each in same if each.term <= group.record.term and not store.is_damaged(each)), None)

    def found(self) -> None:
        """Begin the group with this node's data. A released group continues from this node's copy, if it has one."""
        group, store = self._group, self._group.store

        def reserved() -> None:
            if group.spec is not None and self.is_founder():
                voter = force(group.voter, self._force_count(), ())
                self._lease.begin()
                begun = stages.begin_import(group.saved, group.spec.sources)
                group.save(stages.become_home(begun, voter, group.data_slots))
                publish(group)
                group.tell("moving the data into replicated storage")

        if not self._is_store_settled() or group.saved.stage is LiveStage.RELEASED or group.here.advertising.is_leaving:
            return
        due, own = services_to_run(group.state, group.here.node), set(map(service_of, group.slots))
        lacks = (group.here.supply.lack(group.deployment.id, service) for service in due if service.name in own)
        if any(lack is not None and not lack.is_failing for lack in lacks):
            return  # Until an image is stored, only the running container keeps it from a prune.
        if is_replicating(group.state, group.id) and store.newest and not store.has_live_data:
            self._force()
        elif not store.has_live_data and not group.record.is_ended and (left := store.newest or self._older_copy()):
            # An earlier deploy left only this copy. The import replaces the mounts of which the host has ordinary ones.
            store.change(StartFromSnapshot(group.saved.store, name_of(left)))
        else:
            store.change(ReserveSpace(group.saved.store, group.owner, group.mounts), reserved)
