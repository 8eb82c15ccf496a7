"""Handles ``gary stats --since``: collects the usage samples that nodes keep of themselves and of their replicas.

Any node may ask for those of a host. Only members may ask for those of a deployment's replicas.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf, isfinite

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.peers import ask_each
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.members import MemberRole
from gary.core.io.past_requests import HOST, KEEP_S, SAMPLE_S, ReadUsage, Steps
from gary.model.errors import CommandError
from gary.model.identity import NodeId, service_of, slot_order
from gary.protocol import operations as ops
from gary.protocol.reading import read_or_none
from gary.protocol.replies.usage import PastUsageReply, PastUsageReport, UsageSeries

ANSWER_WAIT_S = 15.0
"""A busy host needs seconds to read a week's samples of many replicas."""
POINTS_MAX = 360
ALL_POINTS_MAX = 80_000
"""With more steps in all series together, a reply might not fit into one frame."""
DEFAULT_RANGE_S = 3600


async def of_hosts(here: CommandedNode, command: Command) -> PastUsageReply:
    nodes = {*here.cluster.alive, *here.cluster.away()}
    return await _collect(here, nodes, _steps(here, command, len(nodes)), None)


async def of_application(here: CommandedNode, command: Command, deployment: Deployment) -> PastUsageReply:
    state = deployment.state
    nodes = {node for node, member in state.members.items() if member.role is MemberRole.MEMBER}
    reply = await _collect(here, nodes, _steps(here, command, len(nodes) + len(state.promises)), deployment)
    used = {row["node"] for row in reply["replicas"]}
    return {**reply, "hosts": [row for row in reply["hosts"] if row["node"] in used]}


async def own(here: CommandedNode, command: Command, deployment: Deployment | None = None) -> PastUsageReport:
    steps = Steps.covering(command["since"] or 0, command["until"] or 0, min(command["points"], POINTS_MAX))
    owners = here.past.owners(deployment.id) if deployment else ()
    return {"series": dict(await here.tasks.io(ReadUsage((HOST, *owners), steps)))}


def _steps(here: CommandedNode, command: Command, series_count: int) -> Steps:
    """Limit the requested range to a week of minutes that have ended."""
    now_s = here.clock.wall_s() // SAMPLE_S * SAMPLE_S
    until_s = min(now_s, inf if command["until"] is None else command["until"])
    since_s = until_s - DEFAULT_RANGE_S if command["since"] is None else command["since"]
    points = min(command["points"], POINTS_MAX, ALL_POINTS_MAX // max(1, series_count))
    return Steps.covering(max(since_s, until_s - KEEP_S), until_s, points)


async def _collect(
    here: CommandedNode, nodes: Iterable[NodeId], steps: Steps, deployment: Deployment | None
) -> PastUsageReply:
    names, alive = here.cluster.display_name, here.cluster.alive
    ordered = sorted(nodes, key=lambda node: (names(node), node))
    arguments: dict[str, object] = {"since": steps.since_s, "until": steps.until_s, "points": steps.count}
    operation = ops.LOCAL_PAST_USAGE if deployment else ops.LOCAL_PAST_HOST_USAGE
    arguments |= {"deployment": deployment.id} if deployment else {}
    answers = await ask_each(here, (node for node in ordered if node in alive), operation, arguments, ANSWER_WAIT_S)
    reply: PastUsageReply = {
        "since": steps.since_s,
        "until": steps.until_s,
        "step_s": steps.step_s,
        "hosts": [],
        "replicas": [],
        "missing": [],
    }
    for node in ordered:
        found = _checked(answers[node], steps) if node in answers else "the node is down"
        if isinstance(found, str):
            reply["missing"].append({"node": node, "node_name": names(node), "unavailable": found})
            continue
        if of_host := found.pop(HOST, None):
            reply["hosts"].append({"node": node, "node_name": names(node), **of_host})
        for slot, series in found.items():
            reply["replicas"].append(
                {"slot": slot, "service": service_of(slot), "node": node, "node_name": names(node), **series}
            )
    reply["replicas"].sort(key=lambda row: slot_order(row["slot"]))
    return reply


def _checked(answer: PastUsageReport | CommandError, steps: Steps) -> dict[str, UsageSeries] | str:
    """Return a node's series, or the reason why there are none."""
    if isinstance(answer, CommandError):
        return answer.message
    report = read_or_none(PastUsageReport, answer)
    if report is None or not all(_is_valid(series, steps.count) for series in report["series"].values()):
        return "the node sent an invalid response"
    return report["series"]


def _is_valid(series: UsageSeries, count: int) -> bool:
    lists = [each for each in series.values() if isinstance(each, list)]
    return all(len(each) == count and all(isfinite(n) and n > 0 for n in filter(None, each)) for each in lists)
