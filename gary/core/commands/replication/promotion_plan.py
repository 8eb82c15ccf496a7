"""Decide where ``gary promote`` starts a group, and whether that is safe without ``--force``. No IO."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass

from gary.core.commands.node_names import listed
from gary.core.commands.replication.member_reports import ListedSnapshot
from gary.core.commands.replication.survey import Survey
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId


@dataclass(frozen=True, slots=True)
class PromotionPlan:
    """Start on ``target`` from ``snapshot``, which ``source`` has. Without a snapshot, the home keeps its live data.

    ``risk``: why two nodes might write afterwards, or an empty string. ``is_forced``: there is no election.
    """

    target: NodeId
    source: NodeId
    snapshot: ListedSnapshot | None
    is_forced: bool
    risk: str


def plan_promotion(
    survey: Survey,
    to: NodeId,
    *,
    is_forced: bool,
    left: Collection[NodeId],
    unfit: Collection[NodeId],
    names: Callable[[NodeId], str],
) -> PromotionPlan:
    """Plan to promote ``to``, or the best reachable member. Raises ``CommandError`` if none has a copy.

    ``left``: the nodes that have left the cluster, and so have stopped their containers. ``unfit``: those that should
    not run the services.
    """
    record, home, copies = survey.record, survey.home, dict(survey.copies())
    has_live_data = home is not None and not home.is_data_missing
    if not copies and not has_live_data:
        hint = "bring back a host that has one, restore a backup, or see 'gary release --help'"
        raise CommandError(ErrorCode.CONFLICT, f"cannot promote {survey.name}: no reachable node has a copy", hint)

    def rank(node: NodeId) -> tuple[bool, ...]:
        report = survey.reports[node]
        is_failing = bool(report.errors or report.obstacle)
        is_current = report.is_home and has_live_data
        return node in unfit or is_failing, node not in record.all_voters, not is_current, node not in record.nodes

    target = to or min([*copies, *([record.home] if has_live_data else [])], key=rank)
    keeps_live_data = has_live_data and target == record.home
    # The target asks only the nodes in the record for their copies.
    source = next((node for node in copies if node in record.nodes or node == target), next(iter(copies), target))
    snapshot = None if keeps_live_data else copies.get(source)
    if snapshot is None and not keeps_live_data:
        raise CommandError(ErrorCode.CONFLICT, f"cannot promote {survey.name}: no reachable node has a copy")
    if keeps_live_data or (target in copies and copies[target].position == copies[source].position):
        source = target
    can_elect = target in record.all_voters and record.has_majority(survey.reports.keys())
    if can_elect and not is_forced and not (home is not None and len(record.all_voters) == 1):
        return PromotionPlan(target, source, snapshot, False, "")
    return PromotionPlan(target, source, snapshot, True, _risk(survey, target, left, names))


def _risk(survey: Survey, target: NodeId, left: Collection[NodeId], names: Callable[[NodeId], str]) -> str:
    """Return which other node may write if ``target`` takes over without an election, or an empty string."""
    record = survey.record
    responsible = record.successor or record.home
    report = survey.reports.get(responsible)
    has_no_data = report is not None and (report.is_data_missing or not (report.is_home or report.snapshots))
    if responsible != target and responsible not in left and not has_no_data:
        return f"{names(responsible)} may still be writing"
    absent = sorted(names(node) for node in record.all_voters - survey.reports.keys() if node not in left)
    if len(record.all_voters) > 1 and absent:
        return f"{listed(absent)} may have taken over, and may be writing"
    return ""
