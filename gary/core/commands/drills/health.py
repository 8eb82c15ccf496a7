"""Waits until the instance of a drill has its data and is healthy, or until that is no longer likely."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from gary.core.commands.drills.data.sources import DrillSource
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.replies import status_json
from gary.core.commands.replies.convergence import is_converged
from gary.core.deployments.backups import restores
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.scheduling.assignment import current_assignments
from gary.core.deployments.status.problems import is_exited_server
from gary.core.tasks import TaskFailed
from gary.model.identity import Slot, service_of
from gary.protocol import operations as ops
from gary.runtime.base import ContainerState, Health

if TYPE_CHECKING:
    from gary.protocol.replies.drills import LastOutput
    from gary.protocol.replies.status import DocumentStatus

POLL_S = 0.5
STEADY_S = 5.0
"""How long containers without a health check must keep running. A program may exit once it has read its data."""
FAILING_S = 60.0
"""How long a replica may fail while nothing else makes progress. It may only have started before its database."""
_LOGS_MAX, _LINES_MAX, _LINE_LENGTH_MAX = 3, 15, 300


async def wait_until_healthy(
    here: CommandedNode, instance: Deployment, source: DrillSource, show: Callable[[str], None]
) -> float:
    """Return since when the instance has been healthy. Raises ``TaskFailed``."""
    steady_at = progress_at = here.clock.now
    runs, troubled = None, set[Slot]()
    while True:
        await here.tasks.sleep(POLL_S)
        if instance.state.is_removed:
            raise TaskFailed(source.removal)
        status, now = await _status(here, instance), here.clock.now
        if source.failure:
            raise TaskFailed(source.failure)
        waiting = [row for row in status["slots"] if row["state"] != "healthy" or row.get("job") == "running"]
        trouble = _trouble(status) | _exited_servers(instance)
        troubled.update(trouble)
        is_healthy = _is_healthy(instance) and not trouble
        before, runs = runs, current_runs(here, instance) if is_healthy else None
        steady_at = steady_at if runs == before else now
        if is_healthy and (now >= steady_at + STEADY_S or not without_health_check(here, instance)):
            return steady_at
        is_starting = any(row["container"] and not row["restarts"] and row["slot"] not in troubled for row in waiting)
        if is_starting or not troubled or here.backups.progress(instance.id):
            progress_at = now
        if trouble and now >= progress_at + FAILING_S:
            raise TaskFailed("; ".join(f"{slot} is not healthy: {why}" for slot, why in trouble.items()))
        steps = here.backups.progress(instance.id) or {row["slot"]: row["reason"] or "starting" for row in waiting}
        show("; ".join(f"{slot}: {_shown(step)}" for slot, step in steps.items()) or "watching the containers")


def _shown(step: str) -> str:
    return "waiting for its data" if step == restores.RESTORING else step


async def _status(here: CommandedNode, instance: Deployment) -> DocumentStatus:
    report = await here.tasks.call(here.node, ops.REPORT, {"deployment": instance.id}, POLL_S)
    names = here.cluster.display_name
    return status_json.status(instance.state, instance.view(), instance.id, names, {here.node: report})


def _is_healthy(instance: Deployment) -> bool:
    return not restores.unfinished(instance.state) and is_converged(instance.state, instance.view())


def _trouble(status: DocumentStatus) -> dict[Slot, str]:
    """Return why replicas fail, or have no host."""
    found = {row["slot"]: ", ".join(row["declined"]) for row in status["missing"] if row["declined"]}
    for row in status["slots"]:
        if row["state"] == PromiseState.FAILING:
            found[row["slot"]] = row["reason"]
    return found


def _exited_servers(instance: Deployment) -> dict[Slot, str]:
    assignments = current_assignments(instance.state, instance.view()).values()
    exited = (each.slot for each in assignments if is_exited_server(instance.state, each))
    return dict.fromkeys(exited, "the server has exited with code 0")


def current_runs(here: CommandedNode, instance: Deployment) -> dict[Slot, tuple[str, float]]:
    """Return the ID and the start of each container that runs and is not unhealthy."""
    return {
        each.labels.slot: (each.id, each.started_at_s)
        for each in here.engines.containers(instance.id)
        if each.state is ContainerState.RUNNING and each.health is not Health.UNHEALTHY
    }


def without_health_check(here: CommandedNode, instance: Deployment) -> list[str]:
    """Return the running services that have no health check, neither in the spec nor in their image."""
    running = (each for each in here.engines.containers(instance.id) if each.state is ContainerState.RUNNING)
    return sorted({service_of(each.labels.slot) for each in running if each.health is Health.NONE})


def failure_logs(here: CommandedNode, instance: Deployment) -> list[LastOutput]:
    """Return the last output of the containers that have failed. It would be lost with the instance."""
    logs = {
        slot: [*(text for _, text in failure.lines), *failure.check_output.splitlines()][-_LINES_MAX:]
        for slot, failure in here.failures.of(instance.id)
        if failure.generation.partition(".")[0] in instance.state.instances
    }
    rows: list[LastOutput] = [
        {"slot": slot, "lines": [line[:_LINE_LENGTH_MAX] for line in logs[slot]]} for slot in logs if logs[slot]
    ]
    return rows[:_LOGS_MAX]
