"""Finds a one-off container by its name. Only its own node knows it."""

from __future__ import annotations

from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.replies.status_reports import ask_reports
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.scheduling.assignment import live_members
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.text.shell_commands import shell_command


async def nodes_with(here: CommandedNode, deployment: Deployment, name: str) -> list[NodeId]:
    """Return the members that have the one-off container ``name``. Raises ``CommandError`` if none has."""
    members = live_members(deployment.state, deployment.view())
    reports = await ask_reports(here, deployment, members, brief=True)
    if nodes := [node for node, report in reports.items() if name in report.get("one_offs", ())]:
        return nodes
    hint = f"if it has ended, see: {shell_command('gary logs {}/{} --previous', deployment.name, name)}"
    raise CommandError(ErrorCode.NOT_FOUND, f"no reachable node has a container {name!r} of {deployment.name}", hint)
