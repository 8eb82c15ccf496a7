"""Explains why the replicas that this node offers have not moved, from the reasons that other nodes gave."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import NAMED_MAX
from gary.core.commands.replies.slot_json import refusals
from gary.core.commands.replies.status_reports import ask_reports
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.scheduling.assignment import assignment_of
from gary.core.deployments.status.problems import of_memory
from gary.core.nodes.drain_progress import LocalSlot
from gary.model.identity import NodeId, Slot

if TYPE_CHECKING:
    from gary.protocol.replies.reports import ReportReply


def memory_obstacles(here: CommandedNode, local: LocalSlot) -> list[str]:
    """Return the cause and the fix if no other host has the memory for the slot. This asks no other node."""
    state, view = local.deployment.state, local.deployment.view()
    found = of_memory(state, view, [assignment_of(state, view, local.slot)], here.cluster.room)
    return [f"{local.application}: {each.cause}; {each.fix}" for each in found]


async def explain_stuck(here: CommandedNode, stuck: Sequence[Deployment]) -> str:
    """Find a replica of this node in the ``stuck`` deployments that other nodes declined, and return their reasons.

    The result is a clause that starts with a semicolon, or an empty string if there is no such replica.
    """
    for deployment in stuck[:NAMED_MAX]:
        if why := await explain_declined(here, deployment, [p.slot for p in deployment.state.promises_of(here.node)]):
            return f"; {why}"
    return ""


async def explain_declined(here: CommandedNode, deployment: Deployment, slots: Sequence[Slot]) -> str:
    """Return the reasons why nodes declined one of ``slots``, or an empty string if none did.

    Members keep these reasons only while the slot is on offer.
    """
    reports: dict[NodeId, ReportReply] = {here.node: {"declined": deployment.recruitment.missing_report(slots)}}
    peers = [node for node in deployment.state.holders if node in here.cluster.alive and node != here.node]
    reports |= await ask_reports(here, deployment, peers)
    for slot in slots:
        if counts := sorted(refusals(slot, reports).items()):
            return f"no node can take {slot}: {', '.join(f'{reason} ({count})' for reason, count in counts)}"
    return ""
