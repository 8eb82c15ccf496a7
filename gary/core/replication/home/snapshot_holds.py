"""Keep the requests for a new snapshot, from backups, handovers, updates and flushes."""

from __future__ import annotations

from gary.core.replication.failover.protocol import Position
from gary.core.replication.home.flushes import Flush
from gary.core.replication.operations import SnapshotHold
from gary.core.replication.participant import Participant


class SnapshotHolds:
    """The holds and flushes of one group that have not been dropped yet."""

    def __init__(self, group: Participant) -> None:
        self._group = group
        self._holds: list[SnapshotHold] = []

    def __bool__(self) -> bool:
        return bool(self._holds)

    @property
    def waiting(self) -> list[SnapshotHold]:
        """The holds that have no snapshot yet."""
        return [hold for hold in self._holds if hold.position is None and not hold.is_over]

    @property
    def positions(self) -> set[Position]:
        return {hold.position for hold in self._holds if hold.position is not None and not hold.is_over}

    def add(self, hold: SnapshotHold) -> None:
        self._holds.append(hold)

    def flush(self, patience_s: float) -> Flush:
        """Begin to copy all writes so far to a holder."""
        now = self._group.now
        flush = Flush(began_at=now, patience_s=patience_s, possible_at=now)
        self.add(flush)
        self._group.wake(now)
        return flush

    def check(self) -> None:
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

    def cancel(self, reason: str) -> None:
        """End the flushes, and the holds that still wait."""
        for hold in self._holds:
            if not hold.is_over and (hold.position is None or isinstance(hold, Flush)):
                hold.end(reason)
