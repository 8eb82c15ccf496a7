"""What the other nodes of a group have said, and which of them can still vote."""

from __future__ import annotations

import math
from collections.abc import Iterable

from gary.core.replication.failover.protocol import RENEW_S, WAIT_S, Term
from gary.core.replication.failover.records import Intent, Report
from gary.core.replication.group_interface import CheckedGroup
from gary.core.replication.outbox import GroupOutbox
from gary.model.host_faults import HostFault
from gary.model.identity import NodeId


class Peers:
    """``reports``: each peer's last report, with the time at which it arrived."""

    def __init__(self, group: CheckedGroup, outbox: GroupOutbox) -> None:
        self.reports: dict[NodeId, tuple[Report, float]] = {}
        self._group = group
        self._outbox = outbox
        self._going_down: dict[NodeId, int] = {}

    def note_report(self, sender: NodeId, report: Report) -> None:
        self.reports[sender] = report, self._group.now
        if sender == self._group.record.home or not self._group.here.clock.is_future(report.current_s):
            self._group.store.note_current(report.newest, report.current_s)
        if report.is_going_down:
            self.note_going_down(sender)

    def note_going_down(self, node: NodeId) -> None:
        """The note names the node's boot epoch, so it ends when its agent starts again."""
        self._going_down[node] = self._group.here.cluster.alive.get(node) or 0

    def report_of(self, node: NodeId, since: float = -math.inf) -> Report | None:
        """Return the last report of ``node``, unless it arrived before ``since``."""
        report, at = self.reports.get(node, (None, since))
        return report if at >= since else None

    @property
    def awaited_scrub(self) -> int:
        """The number of the scrub of this node's copy for which the home waits, or 0."""
        report = self.report_of(self._group.record.home, since=self._group.now - WAIT_S)
        asked = 0 if report is None else report.scrub.asked
        return 0 if asked == self._outbox.scrub_passed else asked

    @property
    def home_intent(self) -> Intent:
        report = self.report_of(self._group.record.home, since=self._group.now - 2 * RENEW_S)
        return Intent.STAYS if report is None or report.record.term != self._group.record.term else report.intent

    def highest_term(self) -> Term:
        return max((report.term for report, _ in self.reports.values()), default=Term())

    def is_staying(self, node: NodeId) -> bool:
        """Whether ``node`` is up, and has not said that it is going down."""
        return self._group.here.cluster.alive.get(node) not in (None, self._going_down.get(node))

    def unwritable_voters(self, future: Iterable[NodeId] = ()) -> set[NodeId]:
        """Return the other voters, and the ``future`` ones, that report that they cannot store their state."""
        faults, others = (
            self._group.here.cluster.faults,
            self._group.record.all_voters.union(future) - {self._group.here.node},
        )
        return {node for node in others if HostFault.STATE_UNWRITABLE in faults.get(node, ())}

    def can_others_elect(self) -> bool:
        others = self._group.record.all_voters - self.unwritable_voters() - {self._group.here.node}
        return self._group.record.has_majority([node for node in others if node in self._group.here.cluster.alive])
