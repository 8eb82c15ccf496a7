"""Builds the network parts of command output: private networks, their DNS names, and hosts without networking."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING

from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.address_claims import is_internal
from gary.core.deployments.networks.addresses import networks_of
from gary.core.deployments.networks.dns_records import host_names_in, network_names
from gary.core.deployments.networks.network_services import NetworkService, attached_applications, services_in
from gary.core.deployments.networks.network_shares import Shared
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.nodes.cluster import Cluster
from gary.model.identity import NodeId
from gary.spec import DEFAULT_NETWORK, Service

if TYPE_CHECKING:
    from gary.protocol.replies.status import NameRow, NetworkRow


def overview(state: State, shared: Shared) -> list[NetworkRow]:
    """Return a status row for each network of the application."""
    external = {network.name: network.external_name for network in state.network.shared}
    found: list[NetworkRow] = []
    for name in sorted({*state.network.own, *external}):
        document, called = (shared[name].state, DEFAULT_NETWORK) if name in shared else (state, name)
        addresses = document.network.allocation.ranges.get(called)
        found.append(
            {
                "name": name,
                "range": None if addresses is None else str(addresses),
                "internal": is_internal(document, called),
                "shared": external.get(name),
                "services": [service.name for service in state.services.values() if name in networks_of(service)],
            }
        )
    return found


def names(state: State, view: ClusterView) -> list[NameRow]:
    """Return the DNS names in the deployment's own networks, with their addresses."""
    found: list[NameRow] = []
    for network in state.network.own:
        if not state.network.allocation.subnets(network):
            continue
        services, hosts = services_in(state, view, network).values(), host_names_in(state, view, network)
        owners = _owners(state, services) if state.is_network else None
        for name, addresses in sorted(network_names(services, hosts, network).items()):
            found.append({"name": name, "network": network, "addresses": list(addresses)})
            if owners is not None:
                found[-1]["applications"] = sorted({owners[address] for address in addresses} - {""})
    return found


def _owners(state: State, services: Iterable[NetworkService]) -> Mapping[str, str]:
    """Map each IP address in a shared network to the application that uses it, or to an empty string if unknown."""
    addresses, applications = state.network.allocation.addresses(DEFAULT_NETWORK), attached_applications(state)
    at = ((addresses.get((endpoint.node, endpoint.slot), ""), endpoint) for endpoint in state.guests)
    containers = {address: applications.get(endpoint.application_id, "") for address, endpoint in at}
    return containers | {service.virtual: service.application for service in services}


def nodes_with_networked_containers(state: State, view: ClusterView) -> set[NodeId]:
    """Return the live nodes that run containers which should be attached to a private network."""
    promises = (promise for active in state.active_promises.values() for promise in active)
    return {
        assigned.node
        for assigned in promises
        if assigned.node in view.alive and networks_of(state.versions.promised(assigned))
    }


def hosts_without(services: Iterable[Service], nodes: Iterable[NodeId], cluster: Cluster) -> list[str]:
    """Return the names of the ``nodes`` without private networks, if at least two ``services`` use such a network."""
    if sum(bool(networks_of(service)) for service in services) < 2:
        return []
    profiles = (cluster.profile(node) for node in nodes if node not in cluster.vote_only)
    return sorted(profile.name for profile in profiles if profile is not None and not profile.tunnel_port)
