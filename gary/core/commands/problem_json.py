"""The verdict on a deployment and the problems of hosts, as this node sees them, for commands and metrics."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.replication.group_json import GroupJson
from gary.core.commands.replication.survey import Survey
from gary.core.commands.replies.convergence import is_converged, is_deployed, unavailable_services
from gary.core.commands.replies.status_json import claim_commands
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.status.current_problems import current_problems, with_last_known_names
from gary.core.deployments.status.group_health import awaits_restart
from gary.core.deployments.status.problems import Naming, Problem, host_problems, of_version
from gary.model.identity import service_of
from gary.model.problem_codes import REPLICA_CODES
from gary.spec.stops import is_stopped

if TYPE_CHECKING:
    from gary.protocol.replies.problems import ProblemRow
    from gary.protocol.replies.status import Verdict

PROBLEMS_MAX = 20
Labels = tuple[tuple[str, str], ...]


def verdict(here: CommandedNode, deployment: Deployment, surveys: Sequence[Survey] = ()) -> Verdict:
    """Return the deployment's verdict and its first problems. ``surveys`` adds what only other members know.

    ``problems`` has only the causes of ``degraded``, and the rest is in ``other_problems``.
    """
    state, names = deployment.state, _names(here, deployment)
    found = _problems(here, deployment, surveys)
    degrading, others = [each for each in found if each.degrades], [each for each in found if not each.degrades]
    may_be_outdated = not deployment.sync.is_synced and not state.is_shared_resource
    awaits_replication = bool(surveys) and awaits_restart(state, here.cluster.alive)
    view, is_settled = deployment.view(), not may_be_outdated and not awaits_replication
    converged = is_converged(state, view) and is_settled
    overall = "degraded" if degrading else "whole" if converged else "converging"
    reply: Verdict = {
        "state": overall,
        "verdict": "stopped" if overall == "whole" and _is_stopped(state) else overall,
        "needs_attention": bool(found),
        "converged": converged,
        "problems": [_row(problem, names) for problem in degrading[:PROBLEMS_MAX]],
        "other_problems": [_row(problem, names) for problem in others[:PROBLEMS_MAX]],
    }
    if overall != "whole" and is_settled and is_deployed(state, view, degrading):
        reply["is_deployed"] = True
    if degrading and (unavailable := unavailable_services(state, view)):
        reply["unavailable"] = unavailable
    if state.drill:
        reply["is_drill"] = True
    return reply


def _is_stopped(state: State) -> bool:
    names = state.services.keys() - claim_commands(state)
    return bool(names) and all(is_stopped(state.services[name]) for name in names)


def _row(problem: Problem, names: Naming) -> ProblemRow:
    row: ProblemRow = {
        "node": problem.node or None,
        "node_name": names(problem.node) if problem.node else None,
        "code": str(problem.code),
        "cause": problem.cause,
        "fix": problem.fix,
    }
    if problem.code in REPLICA_CODES:
        row["service"] = service_of(problem.item)
    return {**row, "title": problem.title} if problem.title else row


def _names(here: CommandedNode, deployment: Deployment) -> Naming:
    return with_last_known_names(deployment.state, here.cluster.display_name)


def _problems(here: CommandedNode, deployment: Deployment, surveys: Sequence[Survey] = ()) -> list[Problem]:
    groups = [*map(GroupJson(here, deployment).health, surveys)] if surveys else here.replicator.health(deployment.id)
    return current_problems(here, deployment.state, deployment.view(), groups)


def host_problem_rows(here: CommandedNode) -> list[ProblemRow]:
    """Return the problems of all live hosts."""
    view, names = here.cluster.view(State()), here.cluster.display_name
    nodes = sorted({*view.faults, *view.unreachable}, key=lambda node: (names(node), node))
    faults = (problem for node in nodes for problem in host_problems(node, view, names))
    versions = (of_version(*each) for each in sorted(here.cluster.refused.items()) if each[0] in view.alive)
    return [_row(problem, names) for problem in (*faults, *versions)]


def problem_gauges(here: CommandedNode) -> dict[str, Counter[Labels]]:
    """Count problems by host and cause. The labels name no application, because metrics need no access."""

    def labels(found: Iterable[Problem], names: Naming) -> set[Labels]:
        return {(("host", names(each.node) if each.node else ""), ("cause", str(each.code))) for each in found}

    degrading, others = Counter[Labels](), Counter[Labels]()
    for deployment in (each for each in here.deployments.values() if each.state.effective and not each.state.drill):
        found, names = _problems(here, deployment), _names(here, deployment)
        degrading.update(labels((each for each in found if each.degrades), names))
        others.update(labels((each for each in found if not each.degrades), names))
    names = here.cluster.display_name
    faults = Counter(labels(host_problems(here.node, here.cluster.view(State()), names), names))
    return {"problems": degrading, "other_problems": others, "host_faults": faults}
