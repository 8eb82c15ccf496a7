"""The state that all of this node's roles in one group share: its durable record, its store, and its peers' reports."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from dataclasses import replace

from gary.core.access.trust.hold_texts import ON_HOLD
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.replication.replicated_groups import GroupSpec, is_replicating, replicated_groups
from gary.core.deployments.scheduling.grades import Fitness
from gary.core.deployments.scheduling.memory_needs import group_need
from gary.core.deployments.scheduling.suitability import lack_of_needs
from gary.core.deployments.volumes.data_mounts import data_left_behind, data_mounts, written_in_any_spec
from gary.core.deployments.volumes.data_moves import services_of
from gary.core.deployments.volumes.data_places import all_copies
from gary.core.host.host_policy import ONLY_VOTES
from gary.core.host.memory_room import EXHAUSTED
from gary.core.io.data_requests import DataOwner
from gary.core.io.snapshot_requests import (
    ExportData,
    OpenStore,
    PullSnapshot,
    ScrubSnapshot,
    TakeSnapshot,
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
    Intent,
    Kind,
    LiveStage,
    Report,
    SavedGroup,
    Snapshot,
    encode_saved,
    note_of,
)
from gary.core.replication.failover.vote_wait import VoteWait
from gary.core.replication.fitness import SelfReport, fitness_of, port_conflict
from gary.core.replication.node_interface import ReplicatingNode
from gary.core.replication.outbox import GroupOutbox
from gary.core.replication.start_failures import StartFailures
from gary.core.replication.store.local_store import LocalStore
from gary.core.replication.write_checks import WriteChecks
from gary.core.storage import stored_records
from gary.core.volumes.moves.node_interface import owner_of
from gary.model.host_faults import HostFault
from gary.model.identity import NodeId, Slot
from gary.runtime.base import ContainerState
from gary.spec import Service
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
    - ``reports``: each peer's last report, with the time at which it arrived.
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
        self.reports: dict[NodeId, tuple[Report, float]] = {}
        self.has_booted = here.advertising.host_epoch == here.boot_epoch and saved.voter.record != Record()
        self.wait = VoteWait(here.node, here.clock.now, has_booted=self.has_booted)
        self.is_steady = self.is_exiting = False
        self.advances = 0
        self._going_down: dict[NodeId, int] = {}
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
    def state_failure(self) -> str:
        """Why this node cannot store its state, or an empty string."""
        return self.here.write_queue.failure or self._error_of(HostFault.STATE_UNWRITABLE)

    @property
    def is_stored_enough(self) -> bool:
        """Whether this node takes part in leases with the state that it has stored, while its disk is busy or fails."""
        stored = self.durable
        is_same = replace(self.saved, voter=stored.voter, owned=stored.owned, versions=stored.versions) == stored
        return is_same and lacks_only_minimum(stored.voter, self.voter)

    def unwritable_voters(self, future: Iterable[NodeId] = ()) -> set[NodeId]:
        """Return the other voters, and the ``future`` ones, that report that they cannot store their state."""
        faults, others = self.here.cluster.faults, self.record.all_voters.union(future) - {self.here.node}
        return {node for node in others if HostFault.STATE_UNWRITABLE in faults.get(node, ())}

    def is_staying(self, node: NodeId) -> bool:
        """Whether ``node`` is up, and has not said that it is going down."""
        return self.here.cluster.alive.get(node) not in (None, self._going_down.get(node))

    def can_others_elect(self) -> bool:
        others = self.record.all_voters - self.unwritable_voters() - {self.here.node}
        return self.record.has_majority([node for node in others if node in self.here.cluster.alive])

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
        is_stalled = bool(self.state_failure) and kind in (Kind.QUERY, Kind.REPLY, Kind.RENEW) and not number
        newest = None if self.writes.error else self.store.newest
        early: set[NodeId] = set()
        if kind is Kind.RENEW and number and number != self._renewal_number:
            self._renewal_number, nodes = number, self._first_asked(set(nodes))
        if kind is Kind.RENEW and not self.is_durable and self.is_stored_enough:
            is_stalled = bool(self.state_failure)
            early = {node for node, (last, _) in self.reports.items() if reaches_minimum(self.record, last.newest)}
        elif kind is Kind.GRANT and not self.is_durable and self.is_stored_enough:
            is_stalled = upholds_minimum(self.record, self.durable.voter.record, newest)
        if kind not in (Kind.RENEW, Kind.GRANT) or self._told[0] != self.advances:
            self._told = self.advances, self.obstacle()
        voter = self.durable.voter if is_stalled else self.voter
        report = Report(
            *(kind, number, voter.term, voter.record, newest, self.problem(), self._told[1], election, since),
            is_leaving=self.here.advertising.is_leaving,
            has_failed_to_start=self.starts.is_blamed,
            current_s=self.store.current_s(newest),
            is_going_down=not self.is_staying(self.here.node),
            is_restarting=self.is_exiting and self.is_staying(self.here.node),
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
        prompt = [node for node in record.holders if self.report_of(node, since=self.now - LATE_S)]
        return voters if is_all_due or not record.has_half((self.here.node, *prompt)) else voters & record.holders

    def _flush(self) -> None:
        if self.is_durable:
            self.outbox.flush()

    # What the peers have said

    def note_report(self, sender: NodeId, report: Report) -> None:
        self.reports[sender] = report, self.now
        if sender == self.record.home or not self.here.clock.is_future(report.current_s):
            self.store.note_current(report.newest, report.current_s)
        if report.is_going_down:
            self.note_going_down(sender)

    def note_going_down(self, node: NodeId) -> None:
        """The note names the node's boot epoch, so it ends when its agent starts again."""
        self._going_down[node] = self.here.cluster.alive.get(node) or 0

    def report_of(self, node: NodeId, since: float = -math.inf) -> Report | None:
        """Return the last report of ``node``, unless it arrived before ``since``."""
        report, at = self.reports.get(node, (None, since))
        return report if at >= since else None

    @property
    def awaited_scrub(self) -> int:
        """The number of the scrub of this node's copy for which the home waits, or 0."""
        report = self.report_of(self.record.home, since=self.now - WAIT_S)
        asked = 0 if report is None else report.scrub.asked
        return 0 if asked == self.outbox.scrub_passed else asked

    @property
    def home_intent(self) -> Intent:
        report = self.report_of(self.record.home, since=self.now - 2 * RENEW_S)
        return Intent.STAYS if report is None or report.record.term != self.record.term else report.intent

    def highest_term(self) -> Term:
        return max((report.term for report, _ in self.reports.values()), default=Term())

    def fitness(self, node: NodeId) -> Fitness:
        """Return how well ``node`` could take over, going by its profile and its last report."""
        said = SelfReport()
        if node == self.here.node:
            said = SelfReport(self.problem(), self.obstacle(), self.starts.is_blamed)
        elif (report := self.report_of(node)) is not None:
            said = SelfReport(report.problem, report.obstacle, report.has_failed_to_start)
        return fitness_of(self.here, self.state, self.slots, node, said)

    # This host

    def problem(self) -> str:
        """Return why this node cannot keep copies, or an empty string."""
        if self.here.advertising.only_votes and self.here.node in self.record.holders:
            return ONLY_VOTES  # It was a holder before its policy changed.
        store = self.store
        write_error = self.writes.error or ("" if store.contents is None else store.contents.write_error)
        scrub_error = store.errors.get(ScrubSnapshot, "") if self.awaited_scrub else ""
        open_error = store.read_only_error or store.errors.get(OpenStore)
        return open_error or write_error or store.errors.get(PullSnapshot) or scrub_error

    def obstacle(self) -> str:
        """Return why this node could not start the services now, or an empty string."""
        here = self.here
        if (
            self.is_exiting
            or here.advertising.is_shutting_down
            or here.advertising.is_leaving
            or here.is_expelled
            or self.is_dropped
        ):
            return "it is shutting down or leaving the cluster"
        if here.is_on_hold and self.record.home != here.node:
            return ON_HOLD
        if obstacle := self.host_obstacle() or self.writes.error:
            return obstacle
        if self.record.home != here.node and (uncopied := data_left_behind(self.state, self.slots)):
            return uncopied
        if self.record.home != here.node and (conflict := port_conflict(self.state, self.slots, here.node)):
            return conflict
        if self.record.home != here.node and (lack := lack_of_needs(here, self.state, self.slots, here.node)):
            return lack
        is_newcomer = self.state.memory_use and here.node not in (self.record.home, self.record.successor)
        if is_newcomer and here.advertising.room().is_exhausted_by(group_need(self.state, self.slots)):
            return EXHAUSTED
        lacks = (here.supply.lack(self.deployment.id, s) for s in services_of(self.state, self.slots).values())
        return next((lack.reason for lack in lacks if lack is not None), "")

    def host_obstacle(self) -> str:
        """Return why this node can neither start nor stop containers, or an empty string."""
        return self.host_failure() or ("its container engine has not answered yet" if self.awaits_engine() else "")

    def host_failure(self) -> str:
        """Like ``host_obstacle``, but a slow start of the agent does not count."""
        if self.engine_away_since() is not None and not self.awaits_engine():
            return "its container engine is down"
        if self._error_of(HostFault.ENGINE_NOT_RESPONDING):
            return HostFault.ENGINE_NOT_RESPONDING.cause
        return self.state_failure and f"cannot write to disk: {self.state_failure}"

    def _error_of(self, fault: HostFault) -> str:
        conditions = self.here.conditions
        return conditions.errors[fault] if conditions.is_failing(fault) else ""

    def is_running(self) -> bool:
        """Whether a container of the group is seen to run, with or without its engine."""
        engines, id = self.here.engines, self.deployment.id
        running = (each for each in engines.containers(id) if each.state is ContainerState.RUNNING)
        return any(container.labels.slot in self.data_slots for container in (*running, *engines.living(id)))

    def engine_away_since(self) -> float | None:
        return self.here.engines.away_since(self._runtime())

    def awaits_engine(self) -> bool:
        return self.here.engines.is_awaited(self._runtime())

    def _runtime(self) -> str | None:
        return self.here.engines.runtime_for(self.state.service(self.saved.store.name) or Service(""))

    def has_stopped(self) -> bool:
        """Whether it is certain that no container on this node uses the group's data."""
        local_slots = self.deployment.local_slots
        if self.engine_away_since() is not None or not local_slots.have_stopped(self.data_slots):
            return False
        return (local_slots.containers().keys() & local_slots.paused(self.state)).isdisjoint(self.slots)

    # Snapshots of the live data

    def next_position(self, term: Term) -> Position:
        taken = (snapshot.position.sequence + 1 for snapshot in self.store.snapshots if snapshot.position.term == term)
        return Position(term, max((self.record.minimum if self.record.term == term else 0, *taken)))

    def take_snapshot(
        self,
        term: Term,
        done: Callable[[Position], None],
        kept_for: str = "",
        *,
        is_routine: bool = False,
        may_use_reserve: bool = False,
        taken_s: float = 0.0,
    ) -> None:
        """Take the next snapshot of ``term`` if the store is ready for it. With ``kept_for``, it is never thinned.

        ``taken_s``: its date, if the data is older than the present.
        """
        taken_s = taken_s or float(self.here.clock.wall_s())
        position = self.next_position(term)
        earlier = (snapshot.ancestors for snapshot in self.store.snapshots if snapshot.position.term == term)
        ancestors = self.record.ancestors if self.record.term == term else next(earlier, ())
        snapshot = Snapshot(position, ancestors, taken_s, kept_for and self.here.node, kept_for)
        versions = self.saved.versions if self.voter.live is not None else ()
        note = note_of(replace(snapshot, sources=self.sources, monotonic_s=float(self.now), versions=versions))
        began_at = self.now

        def taken() -> None:
            self.writes.note_written(began_at)
            done(position)

        self.store.change(TakeSnapshot(self.saved.store, snapshot.name, note, is_routine, may_use_reserve), taken)
