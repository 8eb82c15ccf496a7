"""Explains why the replicas that this node offers have not moved, from the reasons that other nodes gave."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from gary.core.commands import status_json
from gary.core.commands.command import Json
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import NAMED_MAX
from gary.core.commands.scatter_gather import gather
from gary.core.deployments.deployment import Deployment
from gary.identity import NodeId, Slot


def explain_stuck(here: CommandedNode, stuck: Sequence[Deployment], done: Callable[[str], None]) -> None:
    """Find a replica of this node in the ``stuck`` deployments that other nodes declined, and pass on their reasons.

    ``done`` gets a clause that starts with a semicolon, or an empty string if there is no such replica.
    """
    if not stuck:
        done("")
        return

    def explained(why: str) -> None:
        if why:
            done(f"; {why}")
        else:
            explain_stuck(here, stuck[1:NAMED_MAX], done)

    explain_declined(here, stuck[0], [promise.slot for promise in stuck[0].state.promises_of(here.node)], explained)


def explain_declined(
    here: CommandedNode, deployment: Deployment, slots: Sequence[Slot], done: Callable[[str], None]
) -> None:
    """Call ``done`` with the reasons why nodes declined one of ``slots``, or with an empty string if none did.

    Members keep these reasons only while the slot is on offer.
    """
    own = {here.node: {"declined": deployment.recruitment.missing_report(slots)}}

    def answered(answers: Mapping[NodeId, Json]) -> None:
        reports = {**own, **{node: status_json.validate_report(answer) for node, answer in answers.items()}}
        for slot in slots:
            if refusals := sorted(status_json.refusals(slot, reports, len(here.cluster.alive)).items()):
                done(f"no node can take {slot}: {', '.join(f'{reason} ({count})' for reason, count in refusals)}")
                return
        done("")

    peers = [node for node in deployment.state.holders if node in here.cluster.alive and node != here.node]
    gather(here, peers, "report", {"deployment": deployment.id}, answered)
