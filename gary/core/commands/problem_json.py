"""The problems of deployments and hosts as this node sees them, for commands and metrics."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from gary.core.commands.command import Json
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.data.data_places import all_copies
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.health.problems import Problem, host_problems, of_home, problems
from gary.identity import NodeId
from gossip import Status

if TYPE_CHECKING:
    from gary.core.commands.replication.survey import Survey

PROBLEMS_MAX = 20
Labels = tuple[tuple[str, str], ...]


def problem_rows(here: CommandedNode, deployment: Deployment, surveys: Sequence[Survey] = ()) -> list[Json]:
    """Return the deployment's first problems. ``surveys`` adds what only the homes of replicated data know."""
    state = deployment.state
    hosts = {home.node: home.host for home in all_copies(state) if here.cluster.profile(home.node) is None}

    def names(node: NodeId) -> str:
        return hosts.get(node) or here.cluster.display_name(node)

    members = filter(None, map(here.swim.member, state.holders))
    suspects = {member.node for member in members if member.status is Status.SUSPECT}
    found = problems(state, deployment.view(), here.cluster.paths, names, here.clock.wall_s(), suspects)
    found += (
        _of_homes(state, surveys) if surveys else of_home(state, here.node, here.replicator.failures(deployment.id))
    )
    return [problem.to_json(names) for problem in found[:PROBLEMS_MAX]]


def _of_homes(state: State, surveys: Sequence[Survey]) -> Iterator[Problem]:
    for each in surveys:
        if each.is_active and each.home is not None and each.home.failure:
            yield from of_home(state, each.record.home, {each.slots: each.home.failure})


def host_problem_rows(here: CommandedNode) -> list[Json]:
    """Return the problems of all live hosts."""
    view, names = here.cluster.view(State()), here.cluster.display_name
    nodes = sorted({*view.faults, *view.unreachable}, key=lambda node: (names(node), node))
    return [problem.to_json(names) for node in nodes for problem in host_problems(node, view, names)]


def problem_gauges(here: CommandedNode) -> dict[str, Counter[Labels]]:
    """Count problems by host and cause. The labels name no application, because metrics need no access."""

    def labels(rows: Sequence[Json]) -> set[Labels]:
        return {(("host", row["node_name"] or ""), ("cause", row["code"])) for row in rows}

    held = (each for each in here.deployments.values() if each.state.effective is not None)
    return {
        "problems": Counter(found for deployment in held for found in labels(problem_rows(here, deployment))),
        "host_faults": Counter(labels([row for row in host_problem_rows(here) if row["node"] == here.node])),
    }
