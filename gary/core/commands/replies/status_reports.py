"""Asks the members of a deployment for their status reports."""

from __future__ import annotations

from collections.abc import Iterable

from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.peers import ask_all
from gary.core.deployments.deployment import Deployment
from gary.model.identity import NodeId
from gary.protocol import operations as ops
from gary.protocol.reading import read_or_none
from gary.protocol.replies.reports import ReportReply


async def ask_reports(
    here: CommandedNode, deployment: Deployment, nodes: Iterable[NodeId], **flags: bool
) -> dict[NodeId, ReportReply]:
    """Return the reports of the ``nodes`` that reply in time. A malformed one is empty."""
    replies = await ask_all(here, nodes, ops.REPORT, {"deployment": deployment.id, **flags})
    return {
        node: reply if node == here.node else read_or_none(ReportReply, reply) or {} for node, reply in replies.items()
    }
