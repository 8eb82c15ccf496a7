"""Recognize the reports of a usual renewal or round. They need not advance a steady group; see ``Group._is_steady``.

``Group.advance`` decides everything again from the current state, which is too costly for every message. A group is
*steady* if it waits for nothing but renewals and snapshots. It is then not advanced for routine news, such as a higher
minimum or a holder's copy of the newest snapshot. While its data changes, a home still advances it at each renewal,
and before and after each snapshot.
"""

from __future__ import annotations

from dataclasses import replace

from gary.core.replication.failover.protocol import WAIT_S, reaches_minimum, without_minimum
from gary.core.replication.failover.records import Kind, Report
from gary.core.replication.participant import Participant
from gary.model.identity import NodeId


def is_routine(group: Participant, sender: NodeId, report: Report) -> bool:
    """Whether ``report`` has no news, except a higher minimum or a newer copy. Call it before noting the report."""
    last = group.peers.report_of(sender, since=group.now - WAIT_S)
    if last is None or not group.is_steady:
        return False
    if group.voter.is_home:
        # The home adds a node to the voters only just after hearing from it.
        is_listed = sender in (group.record.all_voters if group.saved.is_fenced else group.record.holders)
        is_expected = is_listed and report.kind in (Kind.GRANT, Kind.REPLY)
        is_next_copy = report.newest == group.store.newest and reaches_minimum(group.record, last.newest)
    else:
        is_expected = sender == group.record.home and report.kind is Kind.RENEW and group.has_recent_grant()
        is_next_copy = False
    return is_expected and (is_next_copy or report.newest == last.newest) and _has_same_state(last, report)


def _has_same_state(last: Report, report: Report) -> bool:
    if last.record != report.record and without_minimum(last.record) != without_minimum(report.record):
        return False
    return last == replace(
        report, kind=last.kind, number=last.number, record=last.record, newest=last.newest, current_s=last.current_s
    )
