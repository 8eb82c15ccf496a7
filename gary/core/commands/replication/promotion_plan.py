"""Decide where ``gary promote`` starts a group, and whether that is safe without ``--force``. No IO."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, replace

from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.replication.member_reports import ListedSnapshot
from gary.core.commands.replication.survey import Survey
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.grades import Grade
from gary.core.deployments.status.memory_waits import lacking_bytes
from gary.core.deployments.volumes.data_mounts import data_left_behind
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId


@dataclass(frozen=True, slots=True)
class PromotionPlan:
    """Start on ``target`` from ``snapshot``, which ``source`` has. Without a snapshot, the home keeps its live data.

    ``risk``: why two nodes might write afterwards, or what is damaged, or an empty string.
    ``is_forced``: there is no election.
    """

    target: NodeId
    source: NodeId
    snapshot: ListedSnapshot | None
    is_forced: bool
    risk: str


def plan_on(
    here: CommandedNode, state: State, survey: Survey, to: NodeId, *, is_forced: bool, names: Callable[[NodeId], str]
) -> PromotionPlan:
    """Call ``plan_promotion`` with what this node knows, and add the risk for data that has no copy."""
    grades = {node: survey.fitness(here, state, node).grade for node in survey.reports}
    left = here.cluster.left - here.cluster.expelled
    lacking = {node: lacking_bytes(state, survey.slots, here.cluster.room(node)) for node in survey.reports}
    plan = plan_promotion(survey, to, is_forced=is_forced, left=left, grades=grades, lacking=lacking, names=names)
    if plan.target != survey.record.home and (uncopied := data_left_behind(state, survey.slots)):
        loss = f"{uncopied}, so it may be EMPTY on {names(plan.target)}"
        return replace(plan, risk="; ".join(filter(None, (loss, plan.risk))))
    return plan


def needs_force(here: CommandedNode, state: State, survey: Survey) -> bool:
    """Whether ``gary promote`` would start the group only with ``--force``."""
    try:
        return bool(plan_on(here, state, survey, "", is_forced=False, names=str).risk)
    except CommandError:
        return False  # ``--force`` does not help either, and the command says why.


def plan_promotion(
    survey: Survey,
    to: NodeId,
    *,
    is_forced: bool,
    left: Collection[NodeId],
    grades: Mapping[NodeId, Grade],
    lacking: Mapping[NodeId, int],
    names: Callable[[NodeId], str],
) -> PromotionPlan:
    """Plan to promote ``to``, or the best reachable member. Raises ``CommandError`` if none has a copy.

    ``left``: the nodes that have left the cluster, and so have stopped their containers. ``grades``: how well each
    member could serve. ``lacking``: the bytes of memory that it lacks for that.
    """
    record, home, copies = survey.record, survey.home, dict(survey.copies())
    able = {*copies, record.home} if home is not None and home.lacks_only_lease else set(copies)
    if home is not None and not (home.lacks_only_lease or home.is_data_missing):
        able.discard(record.home)
        if to == record.home or (copies and not able and not to):
            raise CommandError(
                ErrorCode.CONFLICT, f"cannot promote {survey.name} on {names(record.home)}: {home.failure}"
            )

    def rank(node: NodeId) -> tuple[Grade, bool, bool, bool, int, NodeId]:
        report = survey.reports[node]
        role = node not in record.all_voters, not report.lacks_only_lease, node not in record.nodes
        return grades[node], *role, lacking[node], node

    target = to or min(able, key=rank, default="")
    # The target asks only the nodes in the record for their copies.
    source = next((node for node in copies if node in record.nodes or node == target), "")
    if target and survey.reports[target].lacks_only_lease:
        source, snapshot = target, None
    elif source:
        snapshot = copies[source]
        source = target if target in copies and copies[target].position == snapshot.position else source
    elif damaged := survey.damaged_copies():
        source, snapshot = next((copy for copy in damaged if copy[0] == to), damaged[0])
        damage = f"no reachable copy is intact; on {names(source)}, {survey.reports[source].damage}"
        if to not in ("", source):
            hint = "a damaged copy cannot be sent; leave out --to"
            raise CommandError(ErrorCode.CONFLICT, f"cannot promote {survey.name} on {names(to)}: {damage}", hint)
        risks = filter(None, (damage, _risk(survey, source, left, names)))
        return PromotionPlan(source, source, snapshot, True, "; ".join(risks))
    else:
        hint = "bring back a host that has one, restore a backup, or see 'gary release --help'"
        raise CommandError(ErrorCode.CONFLICT, f"cannot promote {survey.name}: no reachable node has a copy", hint)
    can_elect = record.admits(target) and record.has_majority(survey.reports.keys())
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
