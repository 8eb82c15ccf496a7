"""Lists the published ports in ``gary endpoints``. No IO."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING

from gary.core.commands.replies.slot_json import reported_container
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.ingress_ports import ingress_versions, is_entry
from gary.core.deployments.networks.traffic_targets import host_rank, reachable
from gary.core.deployments.scheduling.assignment import current_slots, is_believed_healthy
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.status.problems import Naming
from gary.core.host.path_reports import NO_REPORT, PathReport
from gary.model.identity import NodeId, service_of

if TYPE_CHECKING:
    from gary.protocol.replies.reports import ReportReply
    from gary.protocol.replies.status import EndpointRow, EntryRow


_ANY_ADDRESS = ("", "0.0.0.0", "::")


def endpoint_rows(
    state: State, view: ClusterView, names: Naming, reports: Mapping[NodeId, ReportReply]
) -> list[EndpointRow]:
    """Return the addresses and published ports of the replicas that get traffic."""
    return [
        {
            "service": service_of(holder.slot),
            "slot": holder.slot,
            "node": holder.node,
            "node_name": names(holder.node),
            "address": reports[holder.node].get("address", "") if port["host_ip"] in _ANY_ADDRESS else port["host_ip"],
            "port": port["host_port"],
            "container_port": port["container_port"],
            "protocol": port["protocol"],
        }
        for holder in _traffic_targets(state, view)
        if (container := reported_container(holder.slot, holder.node, reports))
        for port in container["ports"]
    ]


def ingress_rows(
    state: State,
    view: ClusterView,
    names: Naming,
    reports: Mapping[NodeId, ReportReply],
    paths: Mapping[NodeId, PathReport],
) -> list[EntryRow]:
    """Return the addresses at which ingress ports lead to a replica that gets traffic, and that nothing else uses."""
    served = {service_of(holder.slot) for holder in _traffic_targets(state, view)}
    rows: list[EntryRow] = [
        {
            "service": service.name,
            "node": node,
            "node_name": names(node),
            "address": reports[node].get("address", ""),
            "port": port.host,
            "container_port": port.container,
            "protocol": port.protocol,
        }
        for service in ingress_versions(state, view)
        for port in service.ingress
        if service.name in served and port.host is not None
        for node in sorted(reports, key=names)
        if is_entry(state, view, service, node) and (service.entries or node in state.holders)
        if (port.protocol, port.host) not in paths.get(node, NO_REPORT).taken_ports
    ]
    newest: dict[tuple[NodeId, int, str], EntryRow] = {}
    for row in rows:
        newest.setdefault((row["node"], row["port"], row["protocol"]), row)
    return list(newest.values())


def _traffic_targets(state: State, view: ClusterView) -> list[Promise]:
    """Return each service's healthy replicas on the best hosts, as load balancing chooses them."""
    live = replace(view, awaited=frozenset())  # Only a running agent reports ports.
    chosen = filter(None, (reachable(state, live, slot) for slot in current_slots(state, view)))
    ranked = [(host_rank(view, each.node), each) for each in chosen if is_believed_healthy(each, view)]
    best = {service_of(each.slot): rank for rank, each in sorted(ranked, key=lambda pair: -pair[0])}
    return [each for rank, each in ranked if rank == best[service_of(each.slot)]]
