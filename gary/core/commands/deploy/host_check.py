"""Finds the hosts that lack what replication needs, such as loop devices."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.peers import ask_each
from gary.core.deployments.scheduling.placement import is_suitable
from gary.core.io.data_requests import CheckReplicationHost
from gary.model.errors import CommandError
from gary.model.identity import DeploymentId, NodeId
from gary.protocol import operations as ops
from gary.spec import Spec
from gary.spec.replication_faults import replicated_groups
from gary.text.printable import printable

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import CheckReplicationReply

ASKED_MAX: Final = 64
WAIT_S: Final = 3.0
"""For its first check, a host formats and mounts a disk image."""
_PROBLEMS_MAX, _PROBLEM_LENGTH_MAX = 8, 200


async def host_warnings(here: CommandedNode, spec: Spec, id: DeploymentId) -> list[str]:
    """Return a warning for each problem of a host that may get the data of ``spec``, and replies in time."""
    return _described(here, await ask_each(here, _candidates(here, spec, id), ops.CHECK_REPLICATION, {}, WAIT_S))


async def lack_of_replication(here: CommandedNode, spec: Spec) -> list[str]:
    """Like ``host_warnings``, but only if all of those hosts have a problem."""
    candidates = _candidates(here, spec, here.enrolment.id_of(spec.name))
    replies = await ask_each(here, candidates, ops.CHECK_REPLICATION, {}, WAIT_S)
    return _described(here, replies) if all(map(_problems, replies.values())) else []


def _described(here: CommandedNode, replies: Mapping[NodeId, CheckReplicationReply | CommandError]) -> list[str]:
    hosts: dict[str, list[str]] = {}
    for node in sorted(replies, key=here.cluster.display_name):
        for problem in _problems(replies[node]):
            hosts.setdefault(problem, []).append(here.cluster.display_name(node))
    return [f"{listed(names)} cannot keep replicated data: {problem}" for problem, names in hosts.items()]


async def answer_check(here: CommandedNode, command: Command) -> CheckReplicationReply:
    """Tell a node why this host cannot keep replicated data."""
    return {"problems": list(await here.tasks.io(CheckReplicationHost()))}


def _candidates(here: CommandedNode, spec: Spec, id: DeploymentId) -> list[NodeId]:
    """Return the live nodes that could run a replicated group of ``spec``. The deployment's members come first."""
    cluster, groups = here.cluster, replicated_groups(spec)
    members = cluster.responsible(id)

    def could_run(node: NodeId) -> bool:
        room = cluster.room(node)
        if room is None or not (room.accepting or node in members):
            return False
        return any(all(is_suitable(service, room, is_running_there=False) for service in group) for group in groups)

    nodes = sorted(cluster.alive, key=lambda node: (node not in members, node)) if groups else ()
    return list(filter(could_run, nodes))[:ASKED_MAX]


def _problems(reply: CheckReplicationReply | CommandError) -> list[str]:
    problems = None if isinstance(reply, CommandError) else reply.get("problems")
    valid = problems[:_PROBLEMS_MAX] if isinstance(problems, list | tuple) else ()
    return [printable(problem[:_PROBLEM_LENGTH_MAX]) for problem in valid if isinstance(problem, str)]
