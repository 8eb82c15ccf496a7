"""Warns at the end of ``gary deploy`` about hosts that lack what replication needs, such as btrfs-progs."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from gary import formats
from gary.core.commands.command import Command, Json
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.scatter_gather import gather
from gary.core.data_requests import CheckReplicationHost
from gary.core.deployments.scheduling.placement import is_suitable
from gary.core.replication.node_interface import CHECK_REPLICATION
from gary.errors import CommandError
from gary.identity import DeploymentId, NodeId
from gary.printable import printable
from gary.spec import Spec
from gary.spec.replication_faults import replicated_groups

ASKED_MAX: Final = 64
_PROBLEMS_MAX, _PROBLEM_LENGTH_MAX = 8, 200


def add_host_warnings(here: CommandedNode, spec: Spec, answer: Json, done: Callable[[Json], None]) -> None:
    """Call ``done`` with the deploy's ``answer``, plus a warning for each problem of a host that may get its data.

    A host that does not reply within a second is not mentioned.
    """
    nodes = _candidates(here, spec, answer["id"])

    def gathered(replies: Mapping[NodeId, Json]) -> None:
        hosts: dict[str, list[str]] = {}
        for node in sorted(replies, key=here.cluster.display_name):
            for problem in _problems(replies[node]):
                hosts.setdefault(problem, []).append(here.cluster.display_name(node))
        warnings = [f"{listed(names)} cannot keep replicated data: {problem}" for problem, names in hosts.items()]
        done({**answer, "warnings": [*answer["warnings"], *warnings]})

    def ask_others(own: Mapping[NodeId, Json]) -> None:
        others = [node for node in nodes if node != here.node]
        # If too many requests are pending, the deploy has still succeeded, and ``gather`` ends after its timeout.
        with suppress(CommandError):
            gather(here, others, CHECK_REPLICATION, {}, lambda replies: gathered({**own, **replies}))

    if not nodes:
        done(answer)
    elif here.node in nodes:
        _check_locally(here, lambda reply: ask_others({here.node: reply}))
    else:
        ask_others({})


def answer_check(here: CommandedNode, command: Command) -> None:
    """Tell another node why this host cannot keep replicated data."""
    _check_locally(here, command.responder.end)


def _check_locally(here: CommandedNode, done: Callable[[Json], None]) -> None:
    here.questions.ask(CheckReplicationHost(), lambda problems: done({"problems": list(problems)}))


def _candidates(here: CommandedNode, spec: Spec, id: DeploymentId) -> list[NodeId]:
    """Return the live nodes that could run a replicated group of ``spec``. The deployment's members come first."""
    cluster, groups = here.cluster, replicated_groups(spec)
    members = cluster.responsible(id)

    def could_run(node: NodeId) -> bool:
        room = cluster.room(node)
        if room is None or cluster.reads(node) < formats.REPLICATION or not (room.accepting or node in members):
            return False
        return any(all(is_suitable(service, room, is_running_there=False) for service in group) for group in groups)

    nodes = sorted(cluster.alive, key=lambda node: (node not in members, node)) if groups else ()
    return list(filter(could_run, nodes))[:ASKED_MAX]


def _problems(reply: Json) -> list[str]:
    problems = reply.get("problems")
    valid = problems[:_PROBLEMS_MAX] if isinstance(problems, list | tuple) else ()
    return [printable(problem[:_PROBLEM_LENGTH_MAX]) for problem in valid if isinstance(problem, str)]
