"""Compute the desired configuration of a deployment's private networks on one host: attachments, DNS and ingress.

It is derived from the addresses in the document (see ``address_claims``) and from which node runs which slot.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.address_claims import (
    ingress_network,
    is_internal,
    networks_in_order,
)
from gary.core.deployments.networks.address_keys import address_key, address_keys
from gary.core.deployments.networks.dns_records import zone
from gary.core.deployments.networks.ingress_ports import ingress_versions
from gary.core.deployments.networks.network_services import NetworkService, best_addresses, services_in
from gary.core.deployments.networks.network_shares import Shared, Shares, shares_of
from gary.core.deployments.networks.per_client_dns import ClientNames
from gary.core.deployments.networks.standings import standings
from gary.core.deployments.networks.traffic_targets import reachable
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.model.identity import DeploymentId, NodeId, Slot, service_of
from gary.model.ipv6_addresses import ipv6_address
from gary.network.base import SEARCH_DOMAIN, Client, Ingress, PrivateNetwork, VirtualAddress
from gary.runtime.base import Attachment
from gary.spec import DEFAULT_NETWORK, Port, Service, fingerprint


def network_id(id: DeploymentId, network: str) -> str:
    """Return the short id that identifies a deployment's network on its hosts."""
    return hashlib.blake2b(f"{id}/{network}".encode(), digest_size=4).hexdigest()


# Containers


@dataclass(frozen=True, slots=True)
class _Endpoint:
    """A container's ``address`` in the network with the id ``network``, which its application calls ``name``."""

    name: str
    network: str
    address: str
    is_internal: bool


def _endpoints(
    id: DeploymentId, state: State, node: NodeId, slot: Slot, service: Service, shares: Shares
) -> list[_Endpoint]:
    """Return the container's entries in the networks in which it has an IP address, non-internal networks first."""
    found, place = [], (node, address_key(slot, service))
    for name in networks_in_order(state, service):
        if (share := shares.get(name)) is not None:
            if address := share.addresses.get(place):
                found.append(_Endpoint(name, network_id(share.network, DEFAULT_NETWORK), address, share.is_internal))
        elif name in state.network.own and (address := state.network.allocation.addresses(name).get(place)):
            found.append(_Endpoint(name, network_id(id, name), address, is_internal(state, name)))
    return sorted(found, key=lambda endpoint: endpoint.is_internal)


def addresses_of(
    id: DeploymentId, state: State, node: NodeId, slot: Slot, service: Service, shared: Shared
) -> dict[str, str]:
    """Return the container's IP addresses, by the application's names for its networks."""
    return {
        each.name: each.address for each in _endpoints(id, state, node, slot, service, shares_of(id, state, shared))
    }


def attachments(
    id: DeploymentId, state: State, node: NodeId, slot: Slot, service: Service, mtu: int, shared: Shared
) -> tuple[Attachment, ...]:
    """Return the network attachments of the container that ``node`` runs on ``slot``, one for each network.

    Networks in which the container has no IP address yet are omitted.
    """
    found = []
    for endpoint in _endpoints(id, state, node, slot, service, shares_of(id, state, shared)):
        document, name = (
            (shared[endpoint.name].state, DEFAULT_NETWORK) if endpoint.name in shared else (state, endpoint.name)
        )
        if subnets := document.network.allocation.subnets(name).get(node):
            range, address, internal = (
                str(document.network.allocation.ranges[name]),
                endpoint.address,
                endpoint.is_internal,
            )
            plain = Attachment(endpoint.network, range, subnets[0], address, SEARCH_DOMAIN, mtu, internal)
            found.append(_with_ipv6(plain, document, name, service))
    return tuple(found)


def _with_ipv6(attachment: Attachment, state: State, network: str, service: Service) -> Attachment:
    subnet = state.network.settings[network].ipv6_subnet
    address = subnet and (dict(service.ipv6_addresses).get(network) or ipv6_address(attachment.address, subnet))
    return replace(attachment, ipv6=_has_ipv6(state, network), ipv6_subnet=subnet, ipv6_address=address)


def _has_ipv6(state: State, network: str) -> bool | None:
    """The engine's default does not apply to a shared or internal network, whose separation is for IPv4."""
    settings = state.network.settings[network]
    return bool(settings.ipv6) if state.is_network or settings.internal else settings.ipv6


# The host's configuration


def private_networks(
    state: State, view: ClusterView, id: DeploymentId, clients: Sequence[tuple[str, Client]]
) -> tuple[PrivateNetwork, ...]:
    """Return the desired configuration of the deployment's networks on this host.

    ``clients``: this host's containers from all deployments, each with the id of its network.
    """
    here = [network for network in state.network.own if view.node in state.network.allocation.subnets(network)]
    services = {network: services_in(state, view, network) for network in here}
    zones = {network: zone(state, view, network, services[network]) for network in here}
    ids, isolated = {network: network_id(id, network) for network in here}, _isolated_networks(state, view.node)
    ingress = _ingress(state, view, services)
    return tuple(
        PrivateNetwork(
            id=ids[network],
            addresses=str(state.network.allocation.ranges[network]),
            subnets=state.network.allocation.subnets(network)[view.node],
            names=zones[network].names,
            virtual=tuple(
                VirtualAddress(connected.virtual, connected.available)
                for connected in services[network].values()
                if connected.virtual
            ),
            is_internal=network in isolated or is_internal(state, network),
            clients=tuple(client for client_network, client in clients if client_network == ids[network]),
            ingress=tuple(port for through, port in ingress if through == network),
            hosts=zones[network].hosts,
            is_isolated=network in isolated,
            containers=tuple(sorted(standings(state, view, network, services[network].values()))),
            ipv6=_has_ipv6(state, network),
        )
        for network in here
    )


def _isolated_networks(state: State, node: NodeId) -> set[str]:
    """After a deploy to a duplicate, a host opens a network only when its last isolated container there has exited."""
    if state.spec is None or not (state.spec.drill or state.spec.copy_of):
        return set()
    services = [
        *map(state.versions.promised, state.promises_of(node)),
        *(state.services.values() if state.original else ()),
    ]
    return {network for service in services if service and service.is_isolated for network in service.networks}


def clients(id: DeploymentId, state: State, view: ClusterView, shares: Shares) -> Iterator[tuple[str, Client]]:
    """Yield a (network id, DNS client) pair for each network of each of the deployment's containers on this node."""
    names = ClientNames(state, view, shares)
    own_slots = (promise.slot for promise in state.promises_of(view.node))
    versions = [(slot, service) for slot in own_slots for service in address_keys(state, view.node, slot).values()]
    for slot, service in versions:
        if service is None:
            continue
        endpoints = _endpoints(id, state, view.node, slot, service, shares)
        own = names.of(slot, service)
        sidecars = (each for each in state.services.values() if each.network_of == service.name)
        may_have_ipv6 = bool(service.dns) and any(each.may_configure_network for each in (service, *sidecars))
        for endpoint in endpoints:
            others = tuple(other.network for other in endpoints if other is not endpoint)
            yield endpoint.network, Client(endpoint.address, own, others, service.dns, may_have_ipv6)


def _ingress(
    state: State, view: ClusterView, services: Mapping[str, Mapping[str, NetworkService]]
) -> list[tuple[str, Ingress]]:
    """Return the ingress ports of this host, each with the network through which it is forwarded.

    During an update, a port may have several definitions. The newest one that has a replica to lead to counts.
    """
    found: dict[tuple[int, str], tuple[str, Ingress]] = {}
    unserved: dict[tuple[int, str], tuple[str, Ingress]] = {}
    versions = ingress_versions(state, view)
    for service in versions:
        network = ingress_network(state, view, service)
        if (connected := services.get(network, {}).get(service.name)) is None:
            continue
        is_current = service is state.services[service.name]
        is_changing = any(each.name == service.name and each.ingress != service.ingress for each in versions)
        for port in service.ingress:
            if port.host is None:
                continue
            key, targets = (port.host, port.protocol), connected.healthy
            if is_changing or not is_current:
                listening = (each for each in connected.replicas if _listens(state, view, each.slot, port, versions))
                targets = best_addresses([each for each in listening if each.is_healthy])
            if targets:
                found.setdefault(key, (network, Ingress(*key, port.container, targets)))
            else:  # A new port leads to the old containers until a new one is healthy.
                targets = connected.healthy if is_current else ()
                unserved.setdefault(key, (network, Ingress(*key, port.container, targets)))
    return list((unserved | found).values())


def _listens(state: State, view: ClusterView, slot: Slot, port: Port, versions: Sequence[Service]) -> bool:
    """Whether the slot's container was deployed with an ingress port that leads to the same container port."""
    promise = reachable(state, view, slot)
    running = promise and state.versions.fingerprints.get((promise.generation, service_of(slot)))
    ports = (each for version in versions if fingerprint(version) == running for each in version.ingress)
    return any((each.container, each.protocol) == (port.container, port.protocol) for each in ports)
