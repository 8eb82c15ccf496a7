"""Handles ``gary stats``: asks nodes to measure the CPU and memory usage of their hosts and replicas.

Any node may ask for a host's totals, which say nothing about a deployment. Only members may ask about its replicas.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import asdict
from functools import partial
from math import isfinite
from typing import Any

from gary.core.commands.command import Command, Json
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.older_nodes import older_version
from gary.core.commands.status_json import validate_report, with_last_known_names
from gary.core.deployments.deployment import Deployment
from gary.core.io_requests import MeasureUsage, UsageSeen
from gary.errors import CommandError
from gary.identity import DeploymentId, NodeId, Slot, service_of, slot_order
from gary.runtime.base import Container, ContainerState

LOCAL_STATS, LOCAL_HOST_STATS = "local_stats", "local_host_stats"
STATS_SINCE = (0, 14)
ANSWER_WAIT_S = 8.0
"""Longer than a measurement can take, so that a slow engine is not mistaken for an unreachable node."""

_HOST: Json = {"cpu_percent": float, "cpus": int, "memory_bytes": int, "memory_total_bytes": int}
_LOAD: Json = {"cpu_percent": float, "memory_bytes": int, "memory_limit_bytes": int, "pids": int}
_REPORT: Json = {
    "host": {**_HOST, "unavailable": str},
    "replicas": [{"slot": str, "container": str, **_LOAD, "unavailable": str}],
    "engine_trouble": str,
}


class StatsCommands:
    """A measurement takes about a second. Requests that arrive meanwhile share it, which bounds the work."""

    def __init__(self, here: CommandedNode) -> None:
        self._node = here
        self._waiting: dict[DeploymentId, list[Callable[[Json], None]]] = {}
        """The callbacks of each measurement in progress. The key is empty for the host alone."""

    def local_host_stats(self, command: Command) -> None:
        self._measure("", command.responder.end)

    def local_stats(self, command: Command, deployment: Deployment) -> None:
        self._measure(deployment.id, command.responder.end)

    def host_stats(self, command: Command) -> None:
        cluster = self._node.cluster

        def answer(reports: Mapping[NodeId, Json]) -> None:
            command.responder.end({"hosts": _host_rows(reports, cluster.display_name)})

        self._gather((*cluster.alive, *cluster.away()), "", answer)

    def stats(self, command: Command, deployment: Deployment) -> None:
        state, cluster = deployment.state, self._node.cluster
        names = with_last_known_names(state, cluster.display_name)
        promised: dict[NodeId, list[Slot]] = {}
        for slot, promises in state.active_promises.items():
            # A dead node's promise stays in the document after another node has taken over.
            present = [promise for promise in promises if promise.node in cluster.alive]
            for promise in present or [promise for promise in promises if promise.node not in cluster.left]:
                promised.setdefault(promise.node, []).append(slot)

        def answer(reports: Mapping[NodeId, Json]) -> None:
            rows = [
                {**row, "service": service_of(row["slot"]), "node": node, "node_name": names(node)}
                for node, report in reports.items()
                for row in _replica_rows(report, promised[node])
            ]
            rows.sort(key=lambda row: (slot_order(row["slot"]), row["node_name"]))
            command.responder.end({"name": state.name, "replicas": rows, "hosts": _host_rows(reports, names)})

        self._gather(promised, deployment.id, answer)

    def _gather(
        self, nodes: Iterable[NodeId], deployment: DeploymentId, done: Callable[[Mapping[NodeId, Json]], None]
    ) -> None:
        """Call ``done`` with a report for each node. That of a node which gave none has only ``unavailable``."""
        here, asked = self._node, sorted(set(nodes))
        reports: dict[NodeId, Json] = {}

        def settle(node: NodeId, report: Json) -> None:
            reports[node] = report
            if len(reports) == len(asked):
                done(reports)

        def failed(node: NodeId, error: CommandError) -> None:
            version = older_version(here, node, error, STATS_SINCE)
            reason = f"the node runs Gary {version}, which has no stats" if version else "the node is not responding"
            settle(node, {"unavailable": reason})

        def answered(node: NodeId, reply: Mapping[str, Any]) -> None:
            settle(node, _checked(reply))

        if not asked:
            done(reports)
        for node in asked:
            if node == here.node:
                self._measure(deployment, partial(settle, node))
            elif node not in here.cluster.alive:
                settle(node, {"unavailable": "the node is down"})
            else:
                here.requests.ask_once(
                    node,
                    LOCAL_STATS if deployment else LOCAL_HOST_STATS,
                    {"deployment": deployment} if deployment else {},
                    here.clock.now,
                    timeout_s=ANSWER_WAIT_S,
                    answered=partial(answered, node),
                    failed=partial(failed, node),
                )

    def _measure(self, deployment: DeploymentId, done: Callable[[Json], None]) -> None:
        """Call ``done`` with this node's report: its host, and the running containers of ``deployment``, if given."""
        waiting = self._waiting.setdefault(deployment, [])
        waiting.append(done)
        if len(waiting) > 1:
            return
        engines = self._node.engines
        containers = engines.containers(deployment) if deployment else []
        running = [container for container in containers if container.state is ContainerState.RUNNING]
        trouble = self._engine_trouble(deployment)

        def measured(seen: UsageSeen) -> None:
            report = {**_report(seen, running), "engine_trouble": trouble}
            for callback in self._waiting.pop(deployment):
                callback(report)

        self._node.questions.ask(MeasureUsage(engines.ids_by_runtime(running)), measured)

    def _engine_trouble(self, deployment: DeploymentId) -> str:
        engines, held = self._node.engines, self._node.deployments.get(deployment)
        used = set() if held is None else {engines.runtime_for(service) for service in held.state.services.values()}
        return next((f"the {name} engine is not responding" for name in engines.away() if name in used), "")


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
    """Validate the report of another node."""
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
