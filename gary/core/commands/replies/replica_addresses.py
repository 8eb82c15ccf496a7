"""The addresses and ports of each running replica in ``gary endpoints``, for programs such as Prometheus."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.containers.reconciler import promised_container
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.networks.addresses import networks_of
from gary.core.deployments.networks.attachments import is_attached
from gary.core.deployments.networks.host_networks import addresses_of
from gary.core.deployments.networks.routing import routing_of
from gary.model.identity import NodeId, service_of, slot_order
from gary.runtime.base import Container, ContainerState
from gary.spec import RuntimeName

if TYPE_CHECKING:
    from gary.protocol.replies.reports import PortRow, ReportedReplica, ReportReply
    from gary.protocol.replies.status import ReplicaRow


def port_rows(container: Container) -> list[PortRow]:
    return [
        {
            "container_port": port.container_port,
            "protocol": port.protocol,
            "host_ip": port.host_ip,
            "host_port": port.host_port,
        }
        for port in container.ports
    ]


def local_replicas(here: CommandedNode, deployment: Deployment) -> list[ReportedReplica]:
    """Return this node's running replicas, healthy or not."""
    state, containers = deployment.state, deployment.local_slots.containers()
    found: list[ReportedReplica] = []
    shared, names = (
        here.networks.shared(state),
        {network.name: network.external_name for network in state.network.shared},
    )
    for promise in state.promises_of(here.node):
        service, container = state.versions.promised(promise), promised_container(state, containers, promise)
        if service is None or container is None or container.state is not ContainerState.RUNNING:
            continue
        is_process = here.engines.runtime_of(container.id) == RuntimeName.PROCESS
        is_joined = networks_of(service) and is_attached(container)
        addresses = addresses_of(deployment.id, state, here.node, promise.slot, service, shared) if is_joined else {}
        found.append(
            {
                "slot": promise.slot,
                "host_network": is_process or service.network_mode == "host",
                "networks": [
                    {"name": names.get(key, key), "address": address, "shared": key in names}
                    for key, address in addresses.items()
                ],
                "exposed": list(routing_of(service, None, container.exposed).ports),
                "ports": port_rows(container),
            }
        )
    return found


def all_replicas(reports: Mapping[NodeId, ReportReply], names: Callable[[NodeId], str]) -> list[ReplicaRow]:
    """Return the replicas in the members' validated reports, each with its node."""
    rows: list[ReplicaRow] = [
        {"service": service_of(replica["slot"]), "node": node, "node_name": names(node), "address": address, **replica}
        for node, report in reports.items()
        for address in [report.get("address", "")]
        for replica in report.get("replicas", ())
    ]
    return sorted(rows, key=lambda row: (slot_order(row["slot"]), row["node"]))
