"""The state that all of this node's roles in one group share: its durable record, and the messages that tell it."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from dataclasses import replace

from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.replication.replicated_groups import GroupSpec, is_replicating, replicated_groups
from gary.core.deployments.scheduling.grades import Fitness
from gary.core.deployments.volumes.data_mounts import data_mounts, written_in_any_spec
from gary.core.deployments.volumes.data_places import all_copies
from gary.core.io.data_requests import DataOwner
from gary.core.io.snapshot_requests import (
    ExportData,
    anonymous_volumes_of,
)
from gary.core.replication.batches import Batches
from gary.core.replication.failover.protocol import (
    LEASE_S,
    NO_TERM,
    RENEW_S,
    WAIT_S,
    Election,
    Position,
    Record,
    Term,
    Voter,
    lacks_only_minimum,
    reaches_minimum,
    shut_down,
    upholds_minimum,
)
from gary.core.replication.failover.records import (
    Kind,
    LiveStage,
    Report,
    SavedGroup,
    encode_saved,
)
from gary.core.replication.failover.vote_wait import VoteWait
from gary.core.replication.fitness import SelfReport, fitness_of
from gary.core.replication.host_status import HostStatus
from gary.core.replication.node_interface import ReplicatingNode
from gary.core.replication.outbox import GroupOutbox
from gary.core.replication.peers import Peers
from gary.core.replication.start_failures import StartFailures
from gary.core.replication.store.local_store import LocalStore
from gary.core.replication.write_checks import WriteChecks
from gary.core.storage import stored_records
from gary.core.volumes.moves.node_interface import owner_of
from gary.model.identity import NodeId, Slot
from gary.volumes.base import DataMount

EARLY_S = 0.001
"""A timer may fire this much too early."""
LATE_S = RENEW_S + 0.5
"""A home is late this long after a holder's last grant."""
WITNESS_RENEW_S = 4 * RENEW_S
"""How often a voter without a copy is asked for a grant while the holders suffice. Its wait must not end."""


class Participant:
    """This node in one group. Other classes read its attributes, and change them only through its methods.

    - ``saved``: its state, which may not be on disk yet. ``durable``: what is.
    - ``advances``: how often the group has been advanced.
    - ``is_steady``: the last advance has left nothing to wait for, except the usual renewals and rounds.
    - ``is_exiting``: the agent is about to exit.
    """

    def __init__(
        self,
        here: ReplicatingNode,
        deployment: Deployment,
        saved: SavedGroup,
        look_soon: Callable[[], None],
        batches: Batches,
    ) -> None:
        self.here = here
        self.deployment = deployment
        self.saved = self.durable = saved
        self.store = LocalStore(here, self.wake, self.tell, lambda: self.record)
        self.writes = WriteChecks(self)
        self.starts = StartFailures(self)
        self.batches = batches
        self.outbox = GroupOutbox(here, saved.store, batches)
        self.peers = Peers(self, self.outbox)
        self.host = HostStatus(self, self.writes, self.peers)
        self.has_booted = here.advertising.host_epoch == here.boot_epoch and saved.voter.record != Record()
        self.wait = VoteWait(here.node, here.clock.now, has_booted=self.has_booted)
        self.is_steady = self.is_exiting = False
        self.advances = 0
        self._look_soon = look_soon
        self._unwritten = 0
        self._wake_at = math.inf
        self._timers: set[float] = set()
        self._is_watching_grants = False
        self._renewal_number = 0
        self._all_asked_in: object = None
        self._told = -1, ""
        """The last reported ``obstacle``, which renewals repeat until the next of the ``advances``."""
        self._noted_specs: object = None
        self._end_restart()

    @property
    def state(self) -> State:
        return self.deployment.state

    @property
    def id(self) -> str:
        return self.saved.store.group

    @property
    def spec(self) -> GroupSpec | None:
        """The group in the current spec, or None if it is no longer replicated."""
        return replicated_groups(self.state).get(self.id)

    @property
    def slots(self) -> tuple[Slot, ...]:
        if (spec := self.spec) is not None:
            return spec.slots
        entry = self.state.data.group_entries.get(self.id)
        if self.voter.live and not self.saved.slots:  # It has found its live data again after losing its record.
            return (self.saved.store.name,) if entry is None else entry.slots
        return self.saved.slots if entry is None or entry.record.is_ended or self.voter.live else entry.slots

    @property
    def sources(self) -> tuple[str, ...] | None:
        """The named volumes and paths in the live data, sorted, or None if they are unknown."""
        return None if self.voter.live is None else self.saved.sources

    @property
    def voter(self) -> Voter:
        return self.saved.voter

    @property
    def record(self) -> Record:
        return self.saved.voter.record

    @property
    def now(self) -> float:
        return self.here.clock.now

    @property
    def owner(self) -> DataOwner:
        return owner_of(self.here, self.deployment, self.data_slots)

    @property
    def data_slots(self) -> tuple[Slot, ...]:
        return self.slots if self.spec is None else (*self.slots, *self.spec.stopped)

    @property
    def mounts(self) -> tuple[DataMount, ...]:
        return data_mounts(self.state, self.data_slots)

    @property
    def is_dropped(self) -> bool:
        """Whether this node no longer has the deployment. Late results of requests then change and send nothing."""
        return self.here.deployments.get(self.deployment.id) is not self.deployment

    @property
    def is_durable(self) -> bool:
        return not self._unwritten

    @property
    def is_stored_enough(self) -> bool:
        """Whether this node takes part in leases with the state that it has stored, while its disk is busy or fails."""
        stored = self.durable
        is_same = replace(self.saved, voter=stored.voter, owned=stored.owned, versions=stored.versions) == stored
        return is_same and lacks_only_minimum(stored.voter, self.voter)

    @property
    def is_converting(self) -> bool:
        """Whether this node has yet to move the group's data into or out of replicated storage."""
        if self.is_dropped:
            return False
        if self.voter.live is not None:
            return self.spec is None or self.saved.stage is LiveStage.IMPORTING or self.store.running is ExportData
        is_new = self.spec is not None and not is_replicating(self.state, self.id)
        return is_new and any(promise.slot in self.slots for promise in self.state.promises_of(self.here.node))

    @property
    def unverified_start(self) -> Position | None:
        """The first snapshot of a home that has taken over, until a scrub has checked it."""
        contents, position = self.store.contents, Position(self.record.term)
        if not self.voter.is_home or not self.record.ancestors or contents is None or self.store.is_damaged(position):
            return None
        if (first := self.store.find(position)) is None:
            return None
        # A time in the future is from before the clock was set back, so it precedes the others.
        times = contents.integrity.verified_at, int(first.taken_s)
        verified, taken = ((at_s > 0, not self.here.clock.is_future(at_s), at_s) for at_s in times)
        return position if verified < taken else None

    def name(self, node: NodeId) -> str:
        return self.here.cluster.display_name(node)

    def tell(self, message: str) -> None:
        self.here.events.tell("replication", message, deployment=self.deployment.name, slot=self.saved.store.name)

    def wake(self, at: float) -> None:
        """Advance the group again at ``at``, or at the end of this input if that time has come."""
        if at <= self.now:
            self._look_soon()
        elif at < self._wake_at:
            self._wake_at = at
            self._set_timer(at)

    def _set_timer(self, at: float) -> None:
        """Timers cannot be cancelled, so one that is due by ``at`` is reused. Otherwise long ones would pile up."""

        def due() -> None:
            self._timers.remove(at)
            if self._wake_at > at:
                self._set_timer(self._wake_at)
            else:
                self._wake_at = math.inf
                self._look_soon()

        if at < min(self._timers, default=math.inf):
            self._timers.add(at)
            self.batches.call_at(at, due)

    def is_due(self, at: float) -> bool:
        """Whether the time ``at`` has come. If not, the group is advanced then."""
        if self.now < at - EARLY_S:
            self.wake(at)
        return self.now >= at - EARLY_S

    def has_recent_grant(self) -> bool:
        """Whether the home has renewed in time. The group is advanced when that ends, and not while grants go on."""

        def check() -> None:
            self._is_watching_grants = False
            if not self.has_recent_grant():
                self._look_soon()

        late_at = self.wait.leases_end_at - WAIT_S + LATE_S
        is_recent = self.now < late_at - EARLY_S
        if is_recent and not self._is_watching_grants:
            self._is_watching_grants = True
            self.batches.call_at(late_at, check)
        return is_recent

    def note_advance(self) -> None:
        self.advances += 1
        self.store.wake_when_free()

    def note_advanced(self, *, is_steady: bool) -> None:
        self.is_steady = is_steady
        if not is_steady:
            self.store.wake_when_free()

    # Durable state and messages

    def save(self, saved: SavedGroup, *, even_if_unchanged: bool = False) -> None:
        def written(now: float) -> None:
            stored, self.durable = self.durable, saved
            self._unwritten -= 1
            self._flush()
            if not self._is_routine_write(stored):
                self._look_soon()

        if (even_if_unchanged or saved != self.saved) and not self.is_dropped:
            self.saved = saved
            self._unwritten += 1
            write = stored_records.put_group(saved.store.deployment, self.id, encode_saved(saved))
            self.here.persist([write], written)

    def _is_routine_write(self, before: SavedGroup) -> bool:
        """Whether only the minimum has risen, as it does in every renewal while the data keeps changing."""
        is_same = replace(self.saved, voter=before.voter) == before and lacks_only_minimum(before.voter, self.voter)
        return self.is_steady and is_same and reaches_minimum(self.record, self.store.newest)

    def save_voter(self, voter: Voter) -> None:
        if voter != self.voter:
            self.save(replace(self.saved, voter=voter))

    def note_exit(self, *, may_restart: bool) -> None:
        """Store that this voter may miss the home's next writes, so that two such voters do not replace it."""
        cluster, self.is_exiting = self.here.cluster, True
        is_home_up = self.record.home in cluster.alive or self.record.home in cluster.awaited
        if is_home_up and len(self.record.all_voters) > 1:
            # A quick restart must not drop the note of an earlier, longer absence.
            at_s = float(self.here.clock.wall_s()) if may_restart and not self.voter.was_down else None
            self.save(replace(self.saved, voter=shut_down(self.voter), restarting_at_s=at_s))

    def _end_restart(self) -> None:
        """Drop the note of a shutdown if the agent has only restarted, within the time of one lease."""
        if (restarting_at_s := self.saved.restarting_at_s) is not None:
            is_brief = not self.has_booted and 0 <= self.here.clock.wall_s() - restarting_at_s < LEASE_S
            voter = replace(self.voter, was_down=False) if is_brief else self.voter
            self.save(replace(self.saved, voter=voter, restarting_at_s=None))

    def note_name(self) -> None:
        """Name the store after another slot if its own has left the group."""
        spec, store = self.spec, self.saved.store
        if spec is not None and store.name not in (*spec.writers, *spec.stopped):
            self.save(replace(self.saved, store=replace(store, name=spec.name)), even_if_unchanged=True)

    def note_owned(self) -> None:
        """Store which data the specs give the group, because its export may come after they are discarded.

        If nothing is stored yet, the home records stand in for the earlier specs.
        """
        state, slots, before = self.state, self.data_slots, self.saved.owned
        if not self.saved.has_store or self._noted_specs == (seen := (frozenset(state.specs), slots)):
            return
        self._noted_specs = seen
        if before is None:
            before = tuple(source for home in all_copies(state) if home.slot in slots for source in home.sources)
        owned = {*before, *map(anonymous_volumes_of, slots), *written_in_any_spec(state, slots)}
        self.save(replace(self.saved, owned=tuple(sorted(owned))))

    def send(
        self,
        nodes: Iterable[NodeId],
        kind: Kind,
        number: int = 0,
        election: Election | None = None,
        since: Term = NO_TERM,
    ) -> None:
        """Send this node's present state to the members among ``nodes``, once it is on disk.

        While the disk fails, a message that promises nothing beyond the stored state is sent with that state. So
        are a renewal and a grant while the disk is merely busy, if the voter's copy makes up for the old minimum: data
        that keeps changing raises the minimum in every renewal.
        """
        if self.is_dropped:
            return
        is_stalled = bool(self.host.state_failure) and kind in (Kind.QUERY, Kind.REPLY, Kind.RENEW) and not number
        newest = None if self.writes.error else self.store.newest
        early: set[NodeId] = set()
        if kind is Kind.RENEW and number and number != self._renewal_number:
            self._renewal_number, nodes = number, self._first_asked(set(nodes))
        if kind is Kind.RENEW and not self.is_durable and self.is_stored_enough:
            is_stalled = bool(self.host.state_failure)
            early = {
                node for node, (last, _) in self.peers.reports.items() if reaches_minimum(self.record, last.newest)
            }
        elif kind is Kind.GRANT and not self.is_durable and self.is_stored_enough:
            is_stalled = upholds_minimum(self.record, self.durable.voter.record, newest)
        if kind not in (Kind.RENEW, Kind.GRANT) or self._told[0] != self.advances:
            self._told = self.advances, self.host.obstacle()
        voter = self.durable.voter if is_stalled else self.voter
        report = Report(
            *(kind, number, voter.term, voter.record, newest, self.host.problem(), self._told[1], election, since),
            is_leaving=self.here.advertising.is_leaving,
            has_failed_to_start=self.starts.is_blamed,
            current_s=self.store.current_s(newest),
            is_going_down=not self.peers.is_staying(self.here.node),
            is_restarting=self.is_exiting and self.peers.is_staying(self.here.node),
        )
        may_be_damaged = bool(self.store.damage or self.unverified_start)
        for node in sorted(nodes):
            if node != self.here.node and node in self.state.holders:
                stored = self.durable.voter if is_stalled or node in early else None
                self.outbox.put(node, report, stored, is_home=voter.is_home, may_be_damaged=may_be_damaged)
        self._flush()

    def _first_asked(self, voters: set[NodeId]) -> set[NodeId]:
        """Return the ``voters`` that get the first request of a renewal: mostly just the holders, if they suffice."""
        record, alive = self.record, self.here.cluster.alive
        period = self.now // WITNESS_RENEW_S, record.term, record.voters, [alive.get(node) for node in sorted(voters)]
        is_all_due, self._all_asked_in = period != self._all_asked_in, period
        prompt = [node for node in record.holders if self.peers.report_of(node, since=self.now - LATE_S)]
        return voters if is_all_due or not record.has_half((self.here.node, *prompt)) else voters & record.holders

    def _flush(self) -> None:
        if self.is_durable:
            self.outbox.flush()

    def fitness(self, node: NodeId) -> Fitness:
        """Return how well ``node`` could take over, going by its profile and its last report."""
        said = SelfReport()
        if node == self.here.node:
            said = SelfReport(self.host.problem(), self.host.obstacle(), self.starts.is_blamed)
        elif (report := self.peers.report_of(node)) is not None:
            said = SelfReport(report.problem, report.obstacle, report.has_failed_to_start)
        return fitness_of(self.here, self.state, self.slots, node, said)
