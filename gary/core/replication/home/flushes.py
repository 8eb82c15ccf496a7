"""Take an extra snapshot on the home, and wait until a holder has it.

The home does so when its agent restarts or shuts down, when it resigns, when its containers have stopped with their
engine or are frozen, and when a job succeeds.
"""

from __future__ import annotations

from dataclasses import dataclass

from gary.core.replication.operations import SnapshotHold
from gary.core.replication.participant import Participant


@dataclass(slots=True, kw_only=True, eq=False)
class Flush(SnapshotHold):
    """Ends once a holder has every write from before ``began_at``, or at once if the group has no holders.

    It fails when no holder has been able to copy for ``patience_s``. A slow transfer is no failure.
    """

    patience_s: float
    possible_at: float

    def check(self, group: Participant) -> None:
        holders = group.record.holders
        reports = [
            report for node in holders if node in group.here.cluster.alive and (report := group.peers.report_of(node))
        ]
        copies = (r.newest for r in reports if r.newest is not None and r.newest.term == group.record.term)
        if not holders or (self.position is not None and any(copy >= self.position for copy in copies)):
            self.end()
        elif group.store.contents is not None and not all(report.problem for report in reports):
            self.possible_at = group.now
        elif group.is_due(self.possible_at + self.patience_s):
            self.end(group.host.problem() or "no holder can take a copy")
