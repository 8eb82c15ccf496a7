"""The metrics that name applications. The agent loads this module only with the setting ``metrics_applications``."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.problem_json import Labels, verdict
from gary.core.commands.status.summary_json import healthy_slots
from gary.core.deployments.backups.backup_history import age_s, backup_of, last_record
from gary.core.deployments.containers.restart_backoff import RestartState
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.scheduling.assignment import wanted_slots
from gary.model.identity import index_of, service_of

Series = dict[str, dict[Labels, float]]
_VERDICTS = ("whole", "converging", "degraded", "stopped")


def gauges(here: CommandedNode) -> Series:
    found: Series = defaultdict(dict)
    for deployment in _applications(here):
        for name, labels, value in _gauges_of(here, deployment):
            found[name][("application", deployment.name), *labels] = value
    return found


def counters(here: CommandedNode) -> Series:
    """Each replica of this node is listed from 0 on, or Prometheus would miss its first restart."""
    restarts: dict[Labels, float] = {}
    for deployment in _applications(here):
        for slot in (promise.slot for promise in deployment.state.promises_of(here.node)):
            labels = (("application", deployment.name), ("service", service_of(slot)), ("replica", index_of(slot)))
            restarts[labels] = deployment.local_slots.restart_states.get(slot, RestartState()).restarts
    return {"restarts": restarts}


def _applications(here: CommandedNode) -> Iterator[Deployment]:
    for deployment in here.deployments.values():
        state = deployment.state
        if state.effective and not (state.is_removed or state.drill or state.is_shared_resource):
            yield deployment


def _gauges_of(here: CommandedNode, deployment: Deployment) -> Iterator[tuple[str, Labels, float]]:
    state, view, judged = deployment.state, deployment.view(), verdict(here, deployment)
    yield from (("verdict", (("verdict", each),), int(each == judged["verdict"])) for each in _VERDICTS)
    yield from (("problem", (("cause", row["code"]),), 1) for row in (*judged["problems"], *judged["other_problems"]))
    counted = {"replicas_wanted": wanted_slots(state, view), "replicas_healthy": healthy_slots(state, view)}
    for name, slots in counted.items():
        services = [*map(service_of, slots)]
        yield from ((name, (("service", each),), services.count(each)) for each in state.services)
    if (backup := backup_of(state)) is not None and (record := last_record(state, backup)) is not None:
        yield "backup_age_seconds", (), age_s(record, here.clock.wall_s())
    for group in here.replicator.groups(deployment.id).values():
        if (spec := group.local.spec) is not None:
            for node, copy_age_s in group.late_copies.ages_s().items():
                yield "copy_age_seconds", (("data", spec.name), ("host", here.cluster.display_name(node))), copy_age_s
