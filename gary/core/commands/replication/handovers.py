"""Begins and cancels the move of a replicated group on its home. Such a move sends snapshots instead of files."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.replication.group_json import GroupJson
from gary.core.commands.replication.member_reports import MOVE, operation_id
from gary.core.commands.replication.survey import STATUS_HINT, Survey
from gary.core.deployments.backups.restores import unfinished
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.replication.replicated_groups import group_with
from gary.core.deployments.scheduling.grades import Grade
from gary.core.deployments.scheduling.suitability import assess
from gary.core.deployments.volumes.data_mounts import data_left_behind
from gary.core.replication.operations import Phase
from gary.core.volumes.moves.target_choice import move_targets, reason_for_no_target
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, Slot

if TYPE_CHECKING:
    from gary.core.replication.group import Group
    from gary.core.replication.home.handover import RequestedHandover
    from gary.protocol.replies.volumes import MoveMethod, MoveRow

_UNUSED: MoveMethod = {"copied_bytes": None, "data": [], "left_out": [], "set_aside": [], "is_replicated": True}
"""The fields of a move that only a copy of files fills in."""


def replicated_group(here: CommandedNode, deployment: Deployment, slot: Slot) -> Group | None:
    spec = group_with(deployment.state, slot)
    return None if spec is None else here.replicator.groups(deployment.id).get(spec.id)


def begin_handover(here: CommandedNode, group: Group, to: NodeId, *, is_dry_run: bool) -> MoveRow:
    """Begin to move ``group`` to ``to`` or the best node, unless it is being moved. Raises ``CommandError``."""
    local = group.local
    if (running := _running(group)) is not None:
        if to not in ("", running.target):
            message = f"{local.slots[0]} is already being moved to {local.name(running.target)}"
            raise CommandError(ErrorCode.CONFLICT, message, "wait for that move, or end it with --cancel")
        return _row(group, running.target, running)
    if reason := _reason_not_to_begin(here, group):
        raise _refused(group, reason)
    targets, refusals = move_targets(local.here, local.state, local.slots, to, local.fitness(here.node).grade)
    if not targets:
        raise _refused(group, reason_for_no_target(local.here, refusals))
    target = min(targets, key=partial(_rank, group))
    return _row(group, target, None if is_dry_run else group.home.operations.hand_over(target))


def cancel_handover(group: Group) -> MoveRow:
    """End the move of ``group``. Raises ``CommandError`` if there is none, or if the target may have taken over."""
    if (running := _running(group)) is None:
        message = f"{group.local.slots[0]} is not being moved"
        raise CommandError(ErrorCode.CONFLICT, message, "'gary status' shows where it runs")
    running.cancel("the move was cancelled")
    group.local.tell(f"the move to {group.local.name(running.target)} was cancelled")
    return {**_row(group, running.target, running), "step": "failed", "reason": running.error}


def handover_rows(json: GroupJson, surveys: Sequence[Survey]) -> list[MoveRow]:
    """Return each member's latest move of each group."""
    return [
        {
            **json.operation(survey, node, progress),
            **_UNUSED,
            "size_bytes": None if report.newest is None else report.newest.size_bytes,
        }
        for survey in surveys
        for node, report in sorted(survey.reports.items())
        for progress in report.operations
        if progress.kind == MOVE
    ]


def _running(group: Group) -> RequestedHandover | None:
    move = group.home.operations.move
    return None if move is None or move.is_over else move


def _reason_not_to_begin(here: CommandedNode, group: Group) -> str:
    local = group.local
    if not local.voter.is_home:
        cause = next(iter(local.store.errors.values()), "")
        return f"its data is not replicated: {cause}" if cause else "its replicated data is not ready; try again soon"
    if unfinished(local.state):
        return "a restore of the application is not finished"
    if here.backups.is_saving(local.deployment.id):
        return "a backup of the application is running; try again when it has ended"
    if failure := local.deployment.store.failure:
        return f"its node cannot write to disk: {failure}"
    return group.home.failure() or data_left_behind(local.state, local.slots)


def _rank(group: Group, node: NodeId) -> tuple[Grade, bool, bool]:
    """Rank a target, lower first. Of equally fit ones, holders come first: they need only the latest changes."""
    local = group.local
    report = local.peers.report_of(node) if node in local.record.holders else None
    # Only a holder fetches the images, so the report of a mere voter would make it look unable.
    fitness = local.fitness(node) if report else assess(local.here, local.state, local.slots, node)
    is_declined = node in group.home.recruiting.declined.reasons
    has_copy = report is not None and report.newest is not None
    return Grade.UNABLE if is_declined else fitness.grade, not has_copy, node not in local.record.all_voters


def _row(group: Group, target: NodeId, handover: RequestedHandover | None) -> MoveRow:
    local, snapshots = group.local, group.local.store.snapshots
    report = local.peers.report_of(target) if target in local.record.holders else None
    return {
        "id": "" if handover is None else operation_id(group, MOVE, handover),
        "kind": MOVE,
        "slots": list(local.slots),
        "from": local.name(local.here.node),
        "to": local.name(target),
        "step": "planned" if handover is None else "copying" if handover.phase is Phase.CATCHING_UP else "stopped",
        "reason": "",
        "down": [],
        "size_bytes": snapshots[-1].size_bytes if snapshots else None,
        "has_copy": report is not None and report.newest is not None,
        **_UNUSED,
    }


def _refused(group: Group, reason: str) -> CommandError:
    message = f"cannot move {', '.join(group.local.slots)}: {reason}"
    return CommandError(ErrorCode.REFUSED, message, f"nothing was moved; {STATUS_HINT}")
