"""Handles ``gary ps``, ``status``, ``promises`` and ``endpoints``, and builds this node's status report for peers."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from gary.core.commands.access.grant_json import grant_row
from gary.core.commands.command import Command
from gary.core.commands.containers import previous_logs
from gary.core.commands.deployment_lookup import locate_others
from gary.core.commands.networks import network_json
from gary.core.commands.networks.endpoints_json import endpoint_rows, ingress_rows
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.nodes.rebalance import violation_rows
from gary.core.commands.problem_json import verdict
from gary.core.commands.replication.group_json import GroupJson
from gary.core.commands.replication.survey import Survey, survey, survey_all, survey_held
from gary.core.commands.replies import status_json
from gary.core.commands.replies.address_json import address_rows
from gary.core.commands.replies.backup_json import backup_status
from gary.core.commands.replies.drill_json import drill_status
from gary.core.commands.replies.loss_json import unanswered
from gary.core.commands.replies.replica_addresses import all_replicas, local_replicas
from gary.core.commands.replies.slot_json import limit_unassigned
from gary.core.commands.replies.status_reports import ask_reports
from gary.core.commands.status import promises_json, report_json, summary_json
from gary.core.commands.status.content_json import copies, own_content
from gary.core.commands.status.schedule_json import schedules
from gary.core.commands.volume_names import sizes_of
from gary.core.commands.volumes.move_json import move_row
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.scheduling.assignment import current_assignments, live_members
from gary.core.deployments.volumes.data_places import data_on
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, is_one_off, service_of
from gary.model.reasons import Reason

if TYPE_CHECKING:
    from gary.protocol.replies.reports import ReportReply
    from gary.protocol.replies.status import (
        EndpointsReply,
        PromisesReply,
        PsReply,
        StatusOfGroups,
        StatusReply,
        SummaryOfBackups,
        SummaryReply,
    )

# All deployments


async def ps(here: CommandedNode, command: Command) -> PsReply:
    """Reply with a summary of each deployment on this node, and only the IDs and nodes of other deployments."""
    surveys, elsewhere = await survey_all(here), locate_others(here)
    held = (deployment for deployment in here.deployments.values() if deployment.state.effective is not None)
    own = [_summarise(here, deployment, surveys.get(deployment, ())) for deployment in held]
    return {
        "deployments": sorted(own, key=lambda summary: summary["name"]),
        "elsewhere": [place for place in elsewhere if place["holders"]],
        **unanswered(here, elsewhere),
    }


async def summary(here: CommandedNode, command: Command, deployment: Deployment) -> SummaryReply:
    return _summarise(here, deployment, await survey_held(here, deployment))


def _summarise(here: CommandedNode, deployment: Deployment, surveys: Sequence[Survey]) -> SummaryReply:
    state, names, now_s = deployment.state, here.cluster.display_name, here.clock.wall_s()
    backups: SummaryOfBackups = {}
    if backup := backup_status(state, now_s, names).get("backup"):
        backups["backup"] = {"last": backup["last"]}
    if drills := drill_status(state, now_s, names).get("drills"):
        backups["drills"] = drills
    return {
        **summary_json.summary(state, deployment.view(), deployment.id, names),
        **verdict(here, deployment, surveys),
        **backups,
        **GroupJson(here, deployment).summary(surveys),
    }


# One deployment


async def status(here: CommandedNode, command: Command, deployment: Deployment) -> StatusReply:
    reports = await _reports(here, deployment, sizes=True, brief=command["brief"])
    surveys, state = await survey(here, deployment), deployment.state
    if state.effective is None:
        raise CommandError(ErrorCode.NOT_FOUND, "the deployment was removed while its status was being collected")
    view, names = deployment.view(), here.cluster.display_name
    status = status_json.status(state, view, deployment.id, names, reports, is_brief=command["brief"])
    networked = network_json.nodes_with_networked_containers(state, view)
    groups: StatusOfGroups = {"replication": GroupJson(here, deployment).groups(surveys)} if surveys else {}
    return {
        **status,
        **verdict(here, deployment, surveys),
        "images": copies(state, view, names, reports, of_images=True),
        "moves": [move_row(state, view, names, move) for move in state.data_moves.unanswered],
        "schedules": schedules(state, view, names, here.clock.wall_s()),
        **backup_status(state, here.clock.wall_s(), names),
        **drill_status(state, here.clock.wall_s(), names),
        **groups,
        "large_files": copies(state, view, names, reports, of_images=False),
        "networks": network_json.overview(state, here.networks.shared(state)),
        "without_network": network_json.hosts_without(state.services.values(), networked, here.cluster),
        "one_offs": [
            {"name": name, "node": names(node)}
            for node in sorted(reports, key=names)
            for name in reports[node].get("one_offs", ())
        ],
        "grants": [grant_row(here, key, state.operators[key]) for key in sorted(state.operators)],
        "violations": violation_rows(here, deployment),
        "down_nodes": sorted(map(names, _down_nodes(here, deployment))),
    }


def _down_nodes(here: CommandedNode, deployment: Deployment) -> list[NodeId]:
    """The document soon forgets a member that is down, but its last advertisement still has the deployment."""
    advertised = {node: here.swim.advertisement(node) for node in here.cluster.away()}
    down = [node for node, last in advertised.items() if last is None or deployment.id in last.names]
    return down and sorted(set(down) - here.losses.find_replaced() - {*here.enrolment.former})


async def promises(here: CommandedNode, command: Command, deployment: Deployment) -> PromisesReply:
    reports = await _reports(here, deployment, brief=True)
    return promises_json.promises(deployment.state, here.cluster.display_name, reports, deployment.state.holders)


async def endpoints(here: CommandedNode, command: Command, deployment: Deployment) -> EndpointsReply:
    reports = await _reports(here, deployment, brief=True, replicas=True)
    state, view, names = deployment.state, deployment.view(), here.cluster.display_name
    running = (node for node in live_members(state, view) if state.promises_of(node))
    return {
        "endpoints": endpoint_rows(state, view, names, reports),
        "ingress": ingress_rows(state, view, names, reports, here.cluster.paths),
        "addresses": address_rows(state, view, names),
        "names": network_json.names(state, view),
        "name": deployment.name,
        "replicas": all_replicas(reports, names),
        "unreported": sorted(names(node) for node in running if "replicas" not in reports.get(node, {})),
    }


# Reports


async def _reports(here: CommandedNode, deployment: Deployment, **flags: bool) -> dict[NodeId, ReportReply]:
    """Return the status reports of this node and of all live members that reply in time."""
    nodes = dict.fromkeys((here.node, *live_members(deployment.state, deployment.view())))
    return await ask_reports(here, deployment, nodes, **flags)


async def report(here: CommandedNode, command: Command, deployment: Deployment) -> ReportReply:
    sizes = await here.volumes.sizes() if command["sizes"] and data_on(deployment.state, here.node) else {}
    state, view = deployment.state, deployment.view()
    situation = current_assignments(state, view)
    declined = deployment.recruitment.missing_report(limit_unassigned(situation) if command["brief"] else situation)
    trouble = f"cannot write to disk: {deployment.store.failure}" if deployment.store.failure else ""
    used = {here.engines.runtime_for(service) for service in state.services.values()}
    address = here.swim.address.rpartition(":")[0]
    present = (*here.engines.containers(deployment.id), *here.engines.living(deployment.id))
    is_at_rest = deployment.local_slots.kept.is_at_rest
    containers = [each for each in present if not is_one_off(each.labels.slot) and not is_at_rest(each)]
    report = report_json.report(
        state,
        view,
        containers,
        deployment.local_slots.restart_states,
        declined,
        address,
        trouble,
        sizes=sizes_of(deployment, here.node, sizes),
    )
    for slot, text in here.supply.files.progress(deployment.id).items():
        report["reasons"][slot] = report_json.reported(Reason(text))
    if engines_down := [runtime for runtime in here.engines.away() if runtime in used]:
        report["engines_down"] = engines_down
    if restoring := here.backups.progress(deployment.id):
        report["restoring"] = restoring
    if one_offs := sorted(service_of(c.labels.slot) for c in present if is_one_off(c.labels.slot)):
        report["one_offs"] = one_offs
    if command["replicas"]:
        report["replicas"] = local_replicas(here, deployment)
    report["failures"] = previous_logs.unresolved(here, deployment)
    if deployment.id in here.deployments and (content := own_content(here.supply.content_of(deployment.id))):
        report["content"] = content
    return report
