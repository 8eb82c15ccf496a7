"""What a deployment's private networks are to be on one host: its containers' places, and what each name stands for.

All of it follows from the addresses in the document (``networks``), and from who keeps which slot.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from gary.core.deployments.address_claims import (
    in_order,
    ingress_network,
    is_internal,
)
from gary.core.deployments.address_keys import address_key, address_keys
from gary.core.deployments.addresses import guest_slot
from gary.core.deployments.client_names import ClientNames
from gary.core.deployments.cluster_view import ClusterView
from gary.core.deployments.network_services import Connected, services_in
from gary.core.deployments.service_names import zone
from gary.core.deployments.state import State
from gary.identity import DeploymentId, NodeId, Slot
from gary.network.base import SEARCH_DOMAIN, Client, Ingress, PrivateNetwork, VirtualAddress
from gary.runtime.base import Attachment
from gary.spec import DEFAULT_NETWORK, Service


@dataclass(frozen=True, slots=True)
class SharedNetwork:
    """A network that several applications share, by its own document."""

    id: DeploymentId
    state: State


Shared = Mapping[str, SharedNetwork]
"""Those whose documents are here, by what an application calls them."""


def network_id(id: DeploymentId, network: str) -> str:
    """What that network of the deployment is called on its hosts."""
    return hashlib.blake2b(f"{id}/{network}".encode(), digest_size=4).hexdigest()


# Containers


@dataclass(frozen=True, slots=True)
class _Site:
    """A network that a container is in. ``id``, ``state`` and ``name``: the document that says where, and what the
    network is called there; ``slot``: what the container is called there.
    """

    id: DeploymentId
    state: State
    name: str
    slot: Slot

    @property
    def network(self) -> str:
        return network_id(self.id, self.name)

    def address(self, node: NodeId) -> str:
        """Empty: it has none there yet."""
        return self.state.allocation.addresses(self.name).get((node, self.slot), "")


def _sites(id: DeploymentId, state: State, slot: Slot, service: Service, shared: Shared) -> list[_Site]:
    """The networks of ``service`` of which something is known here, those with a way out first."""
    found = []
    for network in in_order(state, service):
        if network in shared:
            there = shared[network]
            found.append(_Site(there.id, there.state, DEFAULT_NETWORK, guest_slot(id, address_key(slot, service))))
        elif network in state.networks:
            found.append(_Site(id, state, network, address_key(slot, service)))
    return sorted(found, key=lambda site: is_internal(site.state, site.name))


def attachments(
    id: DeploymentId, state: State, node: NodeId, slot: Slot, service: Service, mtu: int, shared: Shared
) -> tuple[Attachment, ...]:
    """Where the container is that ``node`` runs on ``slot`` as ``service`` says: one place in each of its networks.

    There are fewer while it has yet to get some of its addresses.
    """
    found = []
    for site in _sites(id, state, slot, service, shared):
        address, allocation = site.address(node), site.state.allocation
        subnets = allocation.subnets(site.name).get(node)
        if address and subnets:
            range, internal = str(allocation.ranges[site.name]), is_internal(site.state, site.name)
            found.append(Attachment(site.network, range, subnets[0], address, SEARCH_DOMAIN, mtu, internal))
    return tuple(found)


# What the host is to have


def private_networks(
    state: State, view: ClusterView, id: DeploymentId, clients: Sequence[tuple[str, Client]]
) -> tuple[PrivateNetwork, ...]:
    """The deployment's networks that are on this host, as they are to be. ``clients``: those of all deployments."""
    here = [network for network in state.networks if view.node in state.allocation.subnets(network)]
    services = {network: services_in(state, view, network) for network in here}
    zones = {network: zone(state, view, network, services[network]) for network in here}
    ids = {network: network_id(id, network) for network in here}
    return tuple(
        PrivateNetwork(
            id=ids[network],
            addresses=str(state.allocation.ranges[network]),
            subnets=state.allocation.subnets(network)[view.node],
            names=zones[network].names,
            virtual=tuple(
                VirtualAddress(one.virtual, one.available) for one in services[network].values() if one.virtual
            ),
            is_internal=is_internal(state, network),
            clients=tuple(client for there, client in clients if there == ids[network]),
            ingress=tuple(_ingress(state, view, network, services[network])),
            hosts=zones[network].hosts,
        )
        for network in here
    )


def clients(id: DeploymentId, state: State, view: ClusterView, shared: Shared) -> Iterator[tuple[str, Client]]:
    """The deployment's containers on this node, each once for each of its networks, with that network's id."""
    names = ClientNames(id, state, view, {name: network.state for name, network in shared.items()})
    kept = (promise.slot for promise in state.promises_of(view.node))
    versions = [(slot, one) for slot in kept for one in address_keys(state, view.node, slot).values()]
    for slot, service in versions:
        if service is None:
            continue
        sites = [site for site in _sites(id, state, slot, service, shared) if site.address(view.node)]
        own = names.of(slot, service)
        for site in sites:
            others = tuple(other.network for other in sites if other is not site)
            yield site.network, Client(site.address(view.node), own, others, service.dns)


def _ingress(state: State, view: ClusterView, network: str, services: Mapping[str, Connected]) -> Iterator[Ingress]:
    """The ports of this host that lead to services. Each leads through one of the service's networks."""
    for one in services.values():
        if ingress_network(state, view, one.service) == network:
            for port in one.service.ingress:
                if port.host is not None:
                    yield Ingress(port.host, port.protocol, port.container, one.healthy)
