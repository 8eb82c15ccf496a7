"""Handles ``gary stats``: asks nodes to measure the CPU and memory usage of their hosts and replicas.

Any node may ask for a host's totals, which say nothing about a deployment. Only members may ask about its replicas.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import asdict
from math import isfinite
from typing import Any

from gary.core.commands.command import Command, Json
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.replies.status_json import validate_report, with_last_known_names
from gary.core.deployments.deployment import Deployment
from gary.core.io.io_requests import MeasureUsage, UsageSeen
from gary.core.tasks import Future
from gary.model.errors import CommandError
from gary.model.identity import NodeId, Slot, service_of, slot_order
from gary.protocol import operations as ops
from gary.protocol.operations import Operation
from gary.runtime.base import Container, ContainerState

ANSWER_WAIT_S = 8.0
"""Longer than a measurement can take, so that a slow engine is not mistaken for an unreachable node."""

_HOST: Json = {"cpu_percent": float, "cpus": int, "memory_bytes": int, "memory_total_bytes": int}
_HOST |= {"disk_bytes": int, "disk_total_bytes": int}
_LOAD: Json = {"cpu_percent": float, "memory_bytes": int, "memory_limit_bytes": int, "pids": int}
_REPORT: Json = {
    "host": {**_HOST, "unavailable": str},
    "replicas": [{"slot": str, "container": str, **_LOAD, "unavailable": str}],
    "engine_trouble": str,
}


async def host_stats(here: CommandedNode, command: Command) -> Json:
    reports = await usage_reports(here, (*here.cluster.alive, *here.cluster.away()), ops.LOCAL_HOST_STATS, {})
    return {"hosts": _host_rows(reports, here.cluster.display_name)}


async def stats(here: CommandedNode, command: Command, deployment: Deployment) -> Json:
    state, cluster = deployment.state, here.cluster
    names = with_last_known_names(state, cluster.display_name)
    promised: dict[NodeId, list[Slot]] = {}
    for slot, promises in state.active_promises.items():
        # A dead node's promise stays in the document after another node has taken over.
        present = [promise for promise in promises if promise.node in cluster.alive]
        for promise in present or [promise for promise in promises if promise.node not in cluster.left]:
            promised.setdefault(promise.node, []).append(slot)
    reports = await usage_reports(here, promised, ops.LOCAL_STATS, {"deployment": deployment.id})
    rows = [
        {**row, "service": service_of(row["slot"]), "node": node, "node_name": names(node)}
        for node, report in reports.items()
        for row in _replica_rows(report, promised[node])
    ]
    rows.sort(key=lambda row: (slot_order(row["slot"]), row["node_name"]))
    return {"name": state.name, "replicas": rows, "hosts": _host_rows(reports, names)}


async def usage_reports(
    here: CommandedNode, nodes: Iterable[NodeId], operation: Operation, arguments: Json
) -> dict[NodeId, Json]:
    """Return a report for each node. That of a node which gave none has only ``unavailable``."""

    async def ask(node: NodeId) -> Json:
        if node not in here.cluster.alive:
            return {"unavailable": "the node is down"}
        try:
            return _checked(await here.tasks.call(node, operation, arguments, ANSWER_WAIT_S))
        except CommandError:
            return {"unavailable": "the node is not responding"}

    return await here.tasks.all_of({node: ask(node) for node in sorted(set(nodes))})


class Measurements:
    """A measurement takes about a second. Requests that arrive meanwhile share it, which bounds the work."""

    def __init__(self) -> None:
        self._running: dict[Deployment | None, Future[Json]] = {}

    async def report(self, here: CommandedNode, command: Command, deployment: Deployment | None = None) -> Json:
        """Reply with the load of this host, and of the running containers of ``deployment``."""
        if deployment not in self._running:
            self._running[deployment] = here.tasks.start(self._measure(here, deployment))
        return await here.tasks.shield(self._running[deployment])

    async def _measure(self, here: CommandedNode, deployment: Deployment | None) -> Json:
        engines = here.engines
        containers = engines.containers(deployment.id) if deployment else []
        running = [container for container in containers if container.state is ContainerState.RUNNING]
        used = set(map(engines.runtime_for, deployment.state.services.values() if deployment else ()))
        trouble = next((f"the {name} engine is not responding" for name in engines.away() if name in used), "")
        try:
            seen = await here.tasks.io(MeasureUsage(engines.ids_by_runtime(running)))
        finally:
            del self._running[deployment]
        return {**_report(seen, running), "engine_trouble": trouble}


def _report(seen: UsageSeen, running: Iterable[Container]) -> Json:
    def fields(load: Any) -> Json:
        return {"unavailable": load} if isinstance(load, str) else asdict(load)

    replicas = [
        {"slot": container.labels.slot, "container": container.id, **fields(seen.containers[container.id])}
        for container in running
        if container.id in seen.containers
    ]
    return {"host": fields(seen.host), "replicas": replicas}


def _checked(reply: Mapping[str, Any]) -> Json:
    """Validate the report of a node."""
    report = validate_report(reply, _REPORT)
    replicas = report.get("replicas", ())
    if (
        "host" in report
        and all("slot" in row for row in replicas)
        and all(isfinite(row.get("cpu_percent", 0.0)) for row in (report["host"], *replicas))
    ):
        return report
    return {"unavailable": "the node sent an invalid response"}


def _replica_rows(report: Json, promised: Iterable[Slot]) -> Iterator[Json]:
    """Yield a row for each measured container, and for each slot that the node should run but did not measure."""
    empty: Json = {"container": None, **dict.fromkeys(_LOAD), "unavailable": None}
    measured = report.get("replicas", ())
    yield from ({**empty, **row} for row in measured)
    reason = report.get("unavailable") or report.get("engine_trouble") or "not running"
    slots = {row["slot"] for row in measured}
    yield from ({**empty, "slot": slot, "unavailable": reason} for slot in promised if slot not in slots)


def _host_rows(reports: Mapping[NodeId, Json], names: Callable[[NodeId], str]) -> list[Json]:
    empty: Json = {**dict.fromkeys(_HOST), "unavailable": None}
    return [
        {"node": node, "node_name": names(node), **empty, **reports[node].get("host", reports[node])}
        for node in sorted(reports, key=lambda node: (names(node), node))
    ]
