"""Decide when the home takes its next snapshot, and which snapshots are recent enough to take over from.

A snapshot is *current* for as long as the live data stays the same, and its age counts from the end of that time. So
data that does not change needs no snapshots, and its copies do not get old.

A *round* is a snapshot and its transfer to the first holder. Their duration stands for what they cost in CPU time, disk
writes and traffic, and decides when the next round may begin. The wait for a holder and a whole copy do not count.

Busy groups on one host share its time. So even under load, a group's interval is at least three times the sum of the
other busy groups' rounds. A round that is longer than the group's own counts only with the group's length, so that a
bulk writer does not hold up a small database.

Each commit writes about 50 KB to the host's disk, however little has changed. A small round takes three on the home:
for the snapshot, its Received UUID and its read-only flag. A holder needs a fourth to move the snapshot out of the
sandbox's directory. Deletions wait for the next commit, and a snapshot replaces the home's periodic test write.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Iterable

from gary.core.io.snapshot_requests import WatchStore
from gary.core.replication.failover.protocol import RENEW_S, Position, reaches_minimum
from gary.core.replication.failover.records import LiveStage, name_of
from gary.core.replication.lease_renewal import next_renewal_at
from gary.core.replication.live_snapshots import next_position
from gary.core.replication.participant import Participant
from gary.core.replication.transfers import Transfers
from gary.spec.replication import Replicate

INTERVAL_S = 4.0
"""The usual time between two snapshots. Even the smallest round costs each host several commits."""
AGE_S = 5.0
"""Under load, the age at which a copy should have been replaced, even if that round takes ``MARGIN`` times as long."""
MARGIN = 3
INTERVAL_S_MIN = AGE_S / 2
LOAD_BYTES_PER_S = 50e3
"""A group whose data changes faster is under load. A log or a few commits a second stay below that."""
SHARE = 1 / 3
"""The share of the time that the rounds of a node's quiet groups may take together."""
WATCH_S = 30.0
"""How long one watch lasts if nothing changes."""
OVERDUE_S = 5.0
"""A watch that is this late may be stuck, and the data then counts as changed."""


class RecentRounds:
    """A group's last three rounds. It goes by their median, so that one slow round does not delay later copies."""

    def __init__(self) -> None:
        self._durations_s = deque([0.0] * 3, maxlen=3)
        self._bytes_per_s = deque([0.0] * 3, maxlen=3)

    @property
    def usual_s(self) -> float:
        return sorted(self._durations_s)[1]

    def add(self, duration_s: float, changed_bytes_per_s: float) -> None:
        self._durations_s.append(duration_s)
        self._bytes_per_s.append(changed_bytes_per_s)

    def interval_s(self, others: Iterable[RecentRounds]) -> float:
        """Return the time from the start of the last round to the next. ``others``: the node's other busy groups.

        Each of those gets as much time as this group, if it needs that. A group under load does not pause for its own
        rounds, because a pause would only make the next round larger.
        """
        others_s = sum(min(other.usual_s, self.usual_s) for other in others)
        if max(self._bytes_per_s) < LOAD_BYTES_PER_S:
            return max(INTERVAL_S, (self.usual_s + others_s) / SHARE)
        in_time_s = min(INTERVAL_S, AGE_S - MARGIN * max(self._durations_s))
        return max(INTERVAL_S_MIN, in_time_s, others_s / SHARE)


class SnapshotSchedule:
    """``is_starting``: the agent has not found out yet whether the snapshot from before its start is current.

    ``all_schedules()``: those of all groups on this node, which share its time.
    """

    def __init__(
        self, group: Participant, transfers: Transfers, all_schedules: Callable[[], Iterable[SnapshotSchedule]]
    ) -> None:
        self.is_starting = True
        self._all_schedules = all_schedules
        self._busy_until = -math.inf
        self._transfers = transfers
        self._group = group
        self._current_at: dict[Position, float] = {}
        """When each recent snapshot was last known to be current, in the order of their positions."""
        self._changed_since: Position | None = None
        self._began_at = self._rested_at = -math.inf
        """When the last round began, and when the next may begin. That is infinite until the round ends."""
        self._rounds = RecentRounds()
        self._taking_s = self._changed_bytes_per_s = 0.0

    @property
    def is_idle(self) -> bool:
        """Whether the live data is being watched, and has not changed for a moment."""
        watch = self._group.store.watched
        if watch is None or watch.position == self._changed_since or self.is_starting:
            return False
        return self._began_at + RENEW_S <= self._group.now < watch.ends_at + OVERDUE_S

    def advance(self) -> None:
        group, newest = self._group, self._group.store.newest
        if group.store.contents is None or group.spec is None:
            return
        if self.is_starting and not self._current_at:
            self._read_times()
        is_ready = group.saved.stage is LiveStage.READY and group.store.has_live_data
        if newest is None or newest.term != group.record.term or not is_ready:
            self.is_starting = False
            return
        if group.store.watched is None and self._changed_since != newest:
            self._watch(newest, 0.0 if self.is_starting else min(WATCH_S, group.spec.settings.max_data_loss_s / 3))
        if self._rested_at == math.inf:
            self._end_round(newest, group.spec.settings)

    def continue_round(self) -> None:
        """Follow a write or a holder's report in a steady group. Other decisions wait until the next renewal."""
        group = self._group
        self.advance()
        group.wake(group.now if group.spec is None or self.is_due(group.spec.settings) else next_renewal_at(group.now))

    def is_due(self, settings: Replicate) -> bool:
        group, newest = self._group, self._group.store.newest
        is_stuck = group.store.watched is not None and group.is_due(group.store.watched.ends_at + OVERDUE_S)
        is_enough = newest not in (None, self._changed_since) and reaches_minimum(group.record, newest)
        if is_enough and not is_stuck and not self._lacks_versions():
            return False
        latest_at = self._began_at + settings.every_s
        return group.is_due(min(latest_at, self._rested_at) if settings.follows_changes else latest_at)

    def _lacks_versions(self) -> bool:
        """Whether the holders have yet to learn of a version that has been healthy, which an update there needs."""
        newest = self._group.store.find(self._group.store.newest)
        return newest is not None and not set(self._group.saved.versions) <= set(newest.versions or ())

    def minimum(self, at: float) -> int:
        """Return the sequence number of the oldest snapshot that satisfies ``max_data_loss`` at the time ``at``."""
        group, record, spec = self._group, self._group.record, self._group.spec
        since = math.inf if spec is None else at - spec.settings.max_data_loss_s
        recent = (each for each, until in self._current_at.items() if each.term == record.term and until > since)
        return max(record.minimum, (next(recent, None) or next_position(group, record.term)).sequence)

    def note_taken(self, position: Position, began_at: float) -> None:
        group, snapshots = self._group, self._group.store.snapshots[-2:]
        since = math.inf if group.spec is None else group.now - group.spec.settings.max_data_loss_s
        self._current_at = {each: until for each, until in self._current_at.items() if until > since}
        changed_bytes = max(0, snapshots[-1].written_bytes - snapshots[0].written_bytes) if snapshots else 0
        self._changed_bytes_per_s = changed_bytes / max(INTERVAL_S_MIN, began_at - self._began_at)
        self._current_at[position] = self._began_at = began_at
        self._taking_s, self._rested_at = group.now - began_at, math.inf

    def note_replaced(self) -> None:
        """Take the next snapshot at once, because other data has replaced the live data."""
        self._changed_since, self._began_at = self._group.store.newest, -math.inf

    def _watch(self, position: Position, duration_s: float) -> None:
        group, store, ends_at = self._group, self._group.store, self._group.now + duration_s

        def answered(has_changed: bool) -> None:
            store.end_watch(position)
            self.is_starting = False
            if position == store.newest and has_changed:
                self._changed_since = position
            elif position == store.newest and position != self._changed_since:
                self._current_at[position] = ends_at
                store.note_current(position, ends_at + group.here.clock.wall_offset_s)
            if has_changed and group.is_steady and group.voter.is_home and not group.is_dropped:
                self.continue_round()
            else:
                group.wake(group.now)

        store.begin_watch(position, ends_at)
        # The snapshot that follows a failure reports its cause.
        request = WatchStore(group.saved.store, name_of(position), duration_s)
        group.here.questions.ask(request, answered, lambda _: answered(True))

    def _end_round(self, newest: Position, settings: Replicate) -> None:
        group = self._group
        if having := [
            n for n in group.record.holders if (report := group.peers.report_of(n)) and report.newest == newest
        ]:
            asked_at = max(self._transfers.increment_since.get(node, group.now) for node in having)
            self._rounds.add(self._taking_s + group.now - asked_at, self._changed_bytes_per_s)
            busy = (each._rounds for each in self._all_schedules() if each is not self and each._busy_until > group.now)
            self._rested_at = self._began_at + min(settings.every_s, self._rounds.interval_s(busy))
            self._busy_until = max(group.now, self._rested_at) + self._rounds.usual_s + INTERVAL_S

    def _read_times(self) -> None:
        """Recall when the snapshots from before the agent's start were taken, so that their copies stay usable.

        The monotonic clock begins again at a boot, and the wall clock can be set back, so the greater age counts.
        """
        group = self._group
        for each in group.store.snapshots:
            if each.position.term == group.record.term and each.monotonic_s is not None:
                ages_s = group.now - each.monotonic_s, group.here.clock.wall_s() - each.taken_s
                if max(ages_s) >= 0:
                    self._current_at[each.position] = group.now - max(ages_s)
