"""Begins and cancels the move of a replicated group on its home. Such a move sends snapshots instead of files."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from gary.core.commands.command import Json
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.replication.group_json import GroupJson
from gary.core.commands.replication.member_reports import MOVE, operation_id
from gary.core.commands.replication.survey import STATUS_HINT, Survey
from gary.core.deployments.data.data_mounts import data_left_behind
from gary.core.deployments.data.data_moves import refusal_to_receive
from gary.core.deployments.data.replicated_groups import group_with
from gary.core.deployments.data.restores import unfinished
from gary.core.deployments.deployment import Deployment
from gary.core.moves.planning import REASONS_SHOWN_MAX, ranked_targets
from gary.core.replication.fitness import SelfReport, fitness_of
from gary.core.replication.grades import Grade
from gary.core.replication.operations import Handover
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId, Slot

if TYPE_CHECKING:
    from gary.core.replication.group import Group

_UNUSED: Json = {"copied_bytes": None, "data": [], "left_out": [], "set_aside": [], "is_replicated": True}
"""The fields of a move that only a copy of files fills in."""


def replicated_group(here: CommandedNode, deployment: Deployment, slot: Slot) -> Group | None:
    spec = group_with(deployment.state, slot)
    return None if spec is None else here.replicator.groups(deployment.id).get(spec.id)


def begin_handover(here: CommandedNode, group: Group, to: NodeId, *, is_dry_run: bool) -> Json:
    """Begin to move ``group`` to ``to`` or the best node, unless it is being moved. Raises ``CommandError``."""
    local = group.local
    if (running := _running(group)) is not None:
        if to not in ("", running.target):
            message = f"{local.slots[0]} is already being moved to {local.name(running.target)}"
            raise CommandError(ErrorCode.CONFLICT, message, "wait for that move, or end it with --cancel")
        return _row(group, running.target, running)
    if reason := _reason_not_to_begin(here, group):
        raise _refused(group, reason)
    target = _target(here, group, to)
    return _row(group, target, None if is_dry_run else group.hand_over(target))


def cancel_handover(group: Group) -> Json:
    """End the move of ``group``. Raises ``CommandError`` if there is none, or if the target may have taken over."""
    if (running := _running(group)) is None:
        message = f"{group.local.slots[0]} is not being moved"
        raise CommandError(ErrorCode.CONFLICT, message, "'gary status' shows where it runs")
    running.end("the move was cancelled")
    group.local.tell(f"the move to {group.local.name(running.target)} was cancelled")
    group.local.wake(group.local.now)
    return {**_row(group, running.target, running), "step": "failed", "reason": running.error}


def handover_rows(json: GroupJson, surveys: Sequence[Survey]) -> list[Json]:
    """Return each member's latest move of each group."""
    return [
        {**json.operation(survey, node, progress), **_UNUSED, "size_bytes": report.newest and report.newest.size_bytes}
        for survey in surveys
        for node, report in sorted(survey.reports.items())
        for progress in report.operations
        if progress.kind == MOVE
    ]


def _running(group: Group) -> Handover | None:
    handover = group.home.handover
    return None if handover is None or handover.is_over or handover.is_shutdown else handover


def _reason_not_to_begin(here: CommandedNode, group: Group) -> str:
    local = group.local
    if not local.voter.is_home:
        cause = next(iter(local.store.errors.values()), "")
        return f"its data is not replicated: {cause}" if cause else "its replicated data is not ready; try again soon"
    if unfinished(local.state):
        return "a restore of the application is not finished"
    if here.backups.is_saving(local.deployment.id):
        return "a backup of the application is running; try again when it has ended"
    if failure := local.deployment.replication.failure:
        return f"its node cannot write to disk: {failure}"
    return group.home.failure() or data_left_behind(local.state, local.slots)


def _target(here: CommandedNode, group: Group, to: NodeId) -> NodeId:
    """Return the best node that may run the group. Holders come first, because they need only the latest changes."""
    local, cluster = group.local, here.cluster
    refusals, free = {}, {}
    for node in sorted(node for node in cluster.alive if to in ("", node) and node != here.node):
        room = cluster.advertised(node)
        if room is None:
            refusals[node] = "it has not reported its resources yet"
        elif cluster.reads(node) < local.state.format:
            refusals[node] = "its Gary version is too old for the application"
        elif reason := refusal_to_receive(local.state, local.slots, room):
            refusals[node] = reason
        elif (fitness := fitness_of(here, local.state, local.slots, node, SelfReport())).grade >= Grade.FAULTY and (
            fitness.grade > local.fitness(here.node).grade
        ):
            refusals[node] = fitness.reason
        else:
            free[node] = room.free_containers

    def rank(node: NodeId) -> tuple[Grade, bool, bool]:
        report = local.report_of(node) if node in local.record.holders else None
        grade = (
            local.fitness(node) if report else fitness_of(here, local.state, local.slots, node, SelfReport())
        ).grade
        is_declined = node in group.home.recruiting.declined.reasons
        return (
            Grade.UNABLE if is_declined else grade,
            report is None or report.newest is None,
            node not in local.record.all_voters,
        )

    if not free:
        reasons = sorted(f"{local.name(node)}: {reason}" for node, reason in refusals.items())
        raise _refused(group, "; ".join(reasons[:REASONS_SHOWN_MAX]) or "no other node is reachable")
    return min(ranked_targets(local.state, local.slots, free), key=rank)


def _row(group: Group, target: NodeId, handover: Handover | None) -> Json:
    local, snapshots = group.local, group.local.store.snapshots
    report = local.report_of(target) if target in local.record.holders else None
    return {
        "id": "" if handover is None else operation_id(group, MOVE, handover),
        "kind": MOVE,
        "slots": list(local.slots),
        "from": local.name(local.here.node),
        "to": local.name(target),
        "step": "planned" if handover is None else "copying" if handover.stopping_since is None else "stopped",
        "reason": "",
        "down": [],
        "size_bytes": snapshots[-1].size_bytes if snapshots else None,
        "has_copy": report is not None and report.newest is not None,
        **_UNUSED,
    }


def _refused(group: Group, reason: str) -> CommandError:
    message = f"cannot move {', '.join(group.local.slots)}: {reason}"
    return CommandError(ErrorCode.REFUSED, message, f"nothing was moved; {STATUS_HINT}")
