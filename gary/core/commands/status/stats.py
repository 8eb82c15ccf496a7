"""Handles ``gary stats``: asks nodes to measure the CPU and memory usage of their hosts and replicas.

Any node may ask for a host's totals, which say nothing about a deployment. Only members may ask about its replicas.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from math import isfinite
from typing import TYPE_CHECKING

from gary.core.commands.command import Command, Json
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.status.current_problems import with_last_known_names
from gary.core.io.io_requests import ContainerLoad, HostLoad, MeasureUsage
from gary.core.tasks import Future
from gary.model.errors import CommandError
from gary.model.identity import NodeId, Slot, service_of, slot_order
from gary.protocol import operations as ops
from gary.protocol.operations import Operation
from gary.protocol.reading import read_or_none
from gary.protocol.replies.usage import UsageReport
from gary.runtime.base import Container, ContainerState

if TYPE_CHECKING:
    from gary.protocol.replies.diagnostics import HostStats, HostStatsReply, ReplicaStats, StatsReply
    from gary.protocol.replies.usage import HostUsage, ReplicaUsage

ANSWER_WAIT_S = 8.0
"""Longer than a measurement can take, so that a slow engine is not mistaken for an unreachable node."""


async def host_stats(here: CommandedNode, command: Command) -> HostStatsReply:
    reports = await usage_reports(here, (*here.cluster.alive, *here.cluster.away()), ops.LOCAL_HOST_STATS, {})
    return {"hosts": _host_rows(reports, here.cluster.display_name)}


async def stats(here: CommandedNode, command: Command, deployment: Deployment) -> StatsReply:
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
        _replica_row(usage, node, names(node))
        for node, report in reports.items()
        for usage in _with_unmeasured(report, promised[node])
    ]
    rows.sort(key=lambda row: (slot_order(row["slot"]), row["node_name"]))
    return {"name": state.name, "replicas": rows, "hosts": _host_rows(reports, names)}


async def usage_reports(
    here: CommandedNode, nodes: Iterable[NodeId], operation: Operation[UsageReport], arguments: Json
) -> dict[NodeId, UsageReport]:
    """Return a report for each node. That of a node which gave none only says why."""

    async def ask(node: NodeId) -> UsageReport:
        if node not in here.cluster.alive:
            return _unavailable("the node is down")
        try:
            return _checked(await here.tasks.call(node, operation, arguments, ANSWER_WAIT_S))
        except CommandError:
            return _unavailable("the node is not responding")

    return await here.tasks.all_of({node: ask(node) for node in sorted(set(nodes))})


class Measurements:
    """A measurement takes about a second. Requests that arrive meanwhile share it, which bounds the work."""

    def __init__(self) -> None:
        self._running: dict[Deployment | None, Future[UsageReport]] = {}

    async def report(self, here: CommandedNode, command: Command, deployment: Deployment | None = None) -> UsageReport:
        """Reply with the load of this host, and of the running containers of ``deployment``."""
        if deployment not in self._running:
            self._running[deployment] = here.tasks.start(self._measure(here, deployment))
        return await here.tasks.shield(self._running[deployment])

    async def _measure(self, here: CommandedNode, deployment: Deployment | None) -> UsageReport:
        engines = here.engines
        containers = engines.containers(deployment.id) if deployment else []
        running = [container for container in containers if container.state is ContainerState.RUNNING]
        used = set(map(engines.runtime_for, deployment.state.services.values() if deployment else ()))
        trouble = next((f"the {name} engine is not responding" for name in engines.away() if name in used), "")
        try:
            seen = await here.tasks.io(MeasureUsage(engines.ids_by_runtime(running)))
        finally:
            del self._running[deployment]
        replicas = [_replica_usage(each, seen.containers[each.id]) for each in running if each.id in seen.containers]
        return {"host": _host_usage(seen.host), "replicas": replicas, "engine_trouble": trouble}


def _host_usage(load: HostLoad | str) -> HostUsage:
    if isinstance(load, str):
        return {"unavailable": load}
    return {
        "cpu_percent": load.cpu_percent,
        "cpus": load.cpus,
        "memory_bytes": load.memory_bytes,
        "memory_total_bytes": load.memory_total_bytes,
        "disk_bytes": load.disk_bytes,
        "disk_total_bytes": load.disk_total_bytes,
    }


def _replica_usage(container: Container, load: ContainerLoad | str) -> ReplicaUsage:
    usage: ReplicaUsage = {"slot": container.labels.slot, "container": container.id}
    if isinstance(load, str):
        return {**usage, "unavailable": load}
    return {
        **usage,
        "cpu_percent": load.cpu_percent,
        "memory_bytes": load.memory_bytes,
        "memory_limit_bytes": load.memory_limit_bytes,
        "pids": load.pids,
    }


def _unavailable(reason: str) -> UsageReport:
    return {"host": {"unavailable": reason}, "engine_trouble": reason}


def _checked(reply: object) -> UsageReport:
    if (report := read_or_none(UsageReport, reply)) is not None:
        shares = (report["host"].get("cpu_percent"), *(row.get("cpu_percent") for row in report.get("replicas", ())))
        if all(map(isfinite, filter(None, shares))):
            return report
    return _unavailable("the node sent an invalid response")


def _with_unmeasured(report: UsageReport, promised: Iterable[Slot]) -> Iterator[ReplicaUsage]:
    """Yield each measured container, and each slot that the node should run but did not measure."""
    yield from (measured := report.get("replicas", ()))
    slots, reason = {row["slot"] for row in measured}, report.get("engine_trouble") or "not running"
    for slot in (slot for slot in promised if slot not in slots):
        yield {"slot": slot, "unavailable": reason}


def _replica_row(usage: ReplicaUsage, node: NodeId, name: str) -> ReplicaStats:
    return {
        "container": usage.get("container"),
        "cpu_percent": usage.get("cpu_percent"),
        "memory_bytes": usage.get("memory_bytes"),
        "memory_limit_bytes": usage.get("memory_limit_bytes"),
        "pids": usage.get("pids"),
        "unavailable": usage.get("unavailable"),
        "slot": usage["slot"],
        "service": service_of(usage["slot"]),
        "node": node,
        "node_name": name,
    }


def _host_rows(reports: Mapping[NodeId, UsageReport], names: Callable[[NodeId], str]) -> list[HostStats]:
    ordered = sorted(reports, key=lambda node: (names(node), node))
    return [_host_row(reports[node]["host"], node, names(node)) for node in ordered]


def _host_row(usage: HostUsage, node: NodeId, name: str) -> HostStats:
    return {
        "node": node,
        "node_name": name,
        "cpu_percent": usage.get("cpu_percent"),
        "cpus": usage.get("cpus"),
        "memory_bytes": usage.get("memory_bytes"),
        "memory_total_bytes": usage.get("memory_total_bytes"),
        "disk_bytes": usage.get("disk_bytes"),
        "disk_total_bytes": usage.get("disk_total_bytes"),
        "unavailable": usage.get("unavailable"),
    }
