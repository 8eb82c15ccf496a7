"""The addresses and ports of each running replica in ``gary endpoints``, for programs such as Prometheus."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import asdict

from gary.core.commands.command import Json
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.containers.reconciler import promised_container
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.networks.addresses import networks_of
from gary.core.deployments.networks.host_networks import addresses_of
from gary.core.deployments.networks.routing import routing_of
from gary.model.identity import NodeId, service_of, slot_order
from gary.runtime.base import ContainerState
from gary.spec import RuntimeName

REPLICA: Json = {
    "slot": str,
    "host_network": bool,
    "networks": [{"name": str, "address": str, "shared": bool}],
    "exposed": [str],
    "ports": [{"container_port": int, "protocol": str, "host_ip": str, "host_port": int}],
}
"""The schema of a replica in a member's report."""


def local_replicas(here: CommandedNode, deployment: Deployment) -> list[Json]:
    """Return this node's running replicas, healthy or not."""
    state, containers, found = deployment.state, deployment.local_slots.containers(), []
    shared, names = here.networks.shared(state), {network.name: network.external_name for network in state.shared}
    for promise in state.promises_of(here.node):
        service, container = state.promised(promise), promised_container(state, containers, promise)
        if service is None or container is None or container.state is not ContainerState.RUNNING:
            continue
        is_process = here.engines.runtime_of(container.id) == RuntimeName.PROCESS
        is_attached = networks_of(service) and container.labels.wiring
        addresses = addresses_of(deployment.id, state, here.node, promise.slot, service, shared) if is_attached else {}
        found.append(
            {
                "slot": promise.slot,
                "host_network": is_process or service.network_mode == "host",
                "networks": [
                    {"name": names.get(key, key), "address": address, "shared": key in names}
                    for key, address in addresses.items()
                ],
                "exposed": list(routing_of(service, None, container.exposed).ports),
                "ports": [asdict(port) for port in container.ports],
            }
        )
    return found


def all_replicas(reports: Mapping[NodeId, Json], names: Callable[[NodeId], str]) -> list[Json]:
    """Return the replicas in the members' validated reports, each with its node."""
    rows = (
        {"service": service_of(replica["slot"]), "node": node, "node_name": names(node), "address": address, **replica}
        for node, report in reports.items()
        for address in [report.get("address", "")]
        for replica in report.get("replicas", ())
        if replica.keys() == REPLICA.keys()
    )
    return sorted(rows, key=lambda row: (slot_order(row["slot"]), row["node"]))
