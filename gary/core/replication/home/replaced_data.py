"""Make a replacement of the live data last: afterwards, no failover may start from a copy of the data before it.

The holders first copy the new data, and the home then makes that snapshot the minimum. In the other order, a power cut
in between would leave no copy that may take over. Only the minimum protects against a holder that is down. ``heal``
ignores the minimum, so the home waits for every holder that can copy, and not just for one.
"""

from __future__ import annotations

from gary.core.io.snapshot_requests import TakeSnapshot
from gary.core.replication.failover.protocol import Position
from gary.core.replication.lease_renewal import Lease
from gary.core.replication.live_snapshots import next_position
from gary.core.replication.participant import Participant
from gary.model.identity import NodeId

SILENCE_S = 45.0
"""A holder that is up, but has not answered for this long, is not waited for."""


class ReplacedData:
    """The last replacement of a home's live data. A new term counts as one. A restart of the agent forgets others."""

    def __init__(self, group: Participant, lease: Lease) -> None:
        self._group = group
        self._lease = lease
        self._noted = Position()
        self._noted_at = group.now

    def note(self) -> None:
        """The live data has just been replaced. A snapshot that is being taken may still have the data before."""
        group = self._group
        term, sequence = next_position(group, group.record.term)
        self._noted, self._noted_at = Position(term, sequence + (group.store.running is TakeSnapshot)), group.now
        group.wake(group.now)

    @property
    def _first(self) -> Position:
        """The first snapshot that has the new data."""
        return max(self._noted, Position(self._group.record.term))

    @property
    def needs_snapshot(self) -> bool:
        newest = self._group.store.newest
        return newest is None or newest < self._first

    def minimum(self) -> int:
        """Return the lowest minimum that the record may have now."""
        sequence = self._first.sequence
        return sequence if sequence > self._group.record.minimum and not self._is_being_copied() else 0

    @property
    def is_lasting(self) -> bool:
        """Whether the holders that can copy have the new data, and a lease has brought its minimum to the voters."""
        group, leased = self._group, self._lease.record
        is_known = not group.saved.is_fenced or Position(leased.term, leased.minimum) >= self._first
        is_stored = group.durable.stage is group.saved.stage and group.durable.voter.live == group.voter.live
        return group.voter.is_home and is_known and is_stored and not self._is_being_copied()

    def _is_being_copied(self) -> bool:
        group = self._group
        is_impossible = self.needs_snapshot and TakeSnapshot in group.store.errors
        return not is_impossible and any(map(self._will_copy, group.record.holders))

    def _will_copy(self, holder: NodeId) -> bool:
        group = self._group
        report, heard_at = group.peers.reports.get(holder, (None, self._noted_at))
        if holder not in group.here.cluster.alive or group.now >= max(heard_at, self._noted_at) + SILENCE_S:
            return False
        if report is not None and report.obstacle and report.newest and report.newest.term < group.record.term:
            return False  # A former home whose engine is down copies nothing.
        return report is None or (not report.problem and (report.newest is None or report.newest < self._first))
