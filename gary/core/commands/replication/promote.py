"""Handles ``gary promote``, and reports the state of a deployment's replicated groups.

Any member plans a promotion, and forwards it to the node that is to become the home.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import find_node, listed
from gary.core.commands.peers import REPLY_WAIT_S, forward
from gary.core.commands.preconditions import check_not_expelled
from gary.core.commands.replication.group_json import GroupJson
from gary.core.commands.replication.member_reports import PROMOTION, operation_id, own_report
from gary.core.commands.replication.promotion_plan import PromotionPlan, plan_on
from gary.core.commands.replication.survey import (
    STATUS_HINT,
    Survey,
    active_survey,
    ending_survey,
    local_group,
    survey_held,
)
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.scheduling.memory_needs import group_need
from gary.core.deployments.scheduling.placement import refusal, requirement
from gary.core.deployments.volumes.data_moves import services_of
from gary.core.host.memory_room import MIB
from gary.core.replication.failover.records import Kind
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.replication import PromotedCopy, PromoteReply, ReplicationReply


async def replication(here: CommandedNode, command: Command, deployment: Deployment) -> ReplicationReply:
    surveys = await survey_held(here, deployment)
    return {"groups": GroupJson(here, deployment).groups(surveys)}


async def promote(here: CommandedNode, command: Command, deployment: Deployment) -> PromoteReply:
    """Reply with the plan. Without ``dry_run``, begin it, and add the ``id`` of the operation."""
    name = command["slot"]
    check_not_expelled(here)
    surveys = await survey_held(here, deployment)
    survey = ending_survey(deployment.state, surveys, name) or active_survey(surveys, deployment.name, name)
    json = GroupJson(here, deployment)
    plan = _plan(here, command, deployment, survey, json)
    row = _plan_row(survey, plan, json)
    room, need = here.cluster.room(plan.target), group_need(deployment.state, survey.slots)
    if room is not None and room.is_exhausted_by(need):
        row["warning"] = f"{row['to']} lacks the {need.expected_bytes // MIB} MiB that it used, so it may be killed"
    if command.has_flag("dry_run"):
        return row
    if plan.risk and not command.has_flag("force"):
        hint = "make sure that the service does not run there, then add --force"
        if plan.snapshot is not None and plan.snapshot.is_damaged:
            hint = "bring back a host with intact data; if all are lost, add --force to use the damaged copy"
        raise CommandError(ErrorCode.REFUSED, f"cannot promote {survey.name}: {plan.risk}", hint)
    arguments = {"group": survey.id, "force": plan.is_forced, "term": survey.record.term, "plan": row}
    return await forward(here, deployment, plan.target, ops.BEGIN_PROMOTION, arguments, STATUS_HINT)


def _plan(
    here: CommandedNode, command: Command, deployment: Deployment, survey: Survey, json: GroupJson
) -> PromotionPlan:
    cluster, home, is_forced = here.cluster, survey.record.home, command.has_flag("force")
    if survey.home is not None and survey.home.is_serving:
        message = f"cannot promote {survey.name}: {json.names(home)} is up and serves its data"
        move = shell_command("gary move {}/{}", deployment.name, survey.name)
        raise CommandError(ErrorCode.CONFLICT, message, f"to move it without losing a write, run: {move}")
    if home in cluster.alive and home not in survey.reports and not is_forced:
        message = f"cannot promote {survey.name}: {json.names(home)} seems to be up, but has not answered"
        raise CommandError(ErrorCode.TIMEOUT, message, "try again in a few seconds")
    to = ""
    if command["to"]:
        to = find_node(command["to"], {node: json.names(node) for node in (*cluster.alive, *cluster.away())})
        if reason := _refusal(here, deployment, survey, to):
            hosts = listed([json.names(node) for node, _ in survey.copies()]) or "none"
            message = f"cannot promote {survey.name} on {json.names(to)}: {reason}"
            raise CommandError(ErrorCode.REFUSED, message, f"the reachable nodes with a copy are: {hosts}")
    return plan_on(here, deployment.state, survey, to, is_forced=is_forced, names=json.names)


def _refusal(here: CommandedNode, deployment: Deployment, survey: Survey, node: NodeId) -> str:
    """Return why ``node`` should not run the group's services, or an empty string."""
    state = deployment.state
    if node not in survey.reports:
        return "it is down, or does not store the application"
    room = here.advertising.room() if node == here.node else here.cluster.advertised(node)
    if room is None or node == survey.record.home:
        return ""
    reasons = (refusal(requirement(service), room) for service in services_of(state, survey.slots).values())
    return next(filter(None, reasons), "")


async def begin(here: CommandedNode, command: Command, deployment: Deployment) -> PromoteReply:
    group = local_group(here, command, deployment)
    term = command["term"]
    plan: PromoteReply = command["plan"]
    if tuple(term) != group.local.record.term:  # After a removal, this node cannot learn it from the document.
        group.local.send(deployment.state.holders, Kind.QUERY)
        await here.tasks.sleep(REPLY_WAIT_S)
        group = local_group(here, command, deployment)
    if own_report(group).is_serving or tuple(term) != group.local.record.term:
        raise CommandError(ErrorCode.CONFLICT, "the home of the data has just changed", STATUS_HINT)
    promotion = group.candidacy.promote(is_forced=command.has_flag("force"))
    group.local.tell(f"an operator has asked {group.local.name(here.node)} to take over")
    return {**plan, "id": operation_id(group, PROMOTION, promotion), "step": "running"}


def _plan_row(survey: Survey, plan: PromotionPlan, json: GroupJson) -> PromoteReply:
    copy: PromotedCopy | None = None
    if plan.snapshot is not None:
        age_s = json.age_s(survey, plan.snapshot)
        copy = {**json.snapshot(plan.snapshot), "node_name": json.names(plan.source), "current_age_s": age_s}
    return {
        "kind": PROMOTION,
        "step": "planned",
        "slots": list(survey.slots),
        "old_home": json.names(survey.record.home),
        "to": json.names(plan.target),
        "node": plan.target,
        "copy": copy,
        "is_elected": not plan.is_forced,
        "risk": plan.risk,
    }
