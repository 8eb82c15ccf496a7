"""What a deployment's private networks are to be on one host: its containers' places, and what each name stands for.

All of it follows from the addresses in the document (``networks``), and from who keeps which slot.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass

from gary.core.deployments.addresses import Guest, address_at, guest_slot, networks_of
from gary.core.deployments.assignment import slots_at_hand
from gary.core.deployments.cluster_view import ClusterView
from gary.core.deployments.networks import (
    in_order,
    ingress_network,
    is_internal,
)
from gary.core.deployments.reconciler import COMPLETED
from gary.core.deployments.seats import seat, seats, slot_at
from gary.core.deployments.state import Promise, PromiseState, State
from gary.identity import DeploymentId, NodeId, Slot, index_of, service_of, slot_order
from gary.network.base import SEARCH_DOMAIN, Client, Ingress, PrivateNetwork, VirtualAddress
from gary.runtime.base import Attachment
from gary.spec import DEFAULT_NETWORK, Alias, EndpointMode, Network, Service

Names = Mapping[str, tuple[str, ...]]
"""What each name stands for."""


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

    def services(self, view: ClusterView) -> Mapping[str, _Connected]:
        """The services of the container's own application that are there, by name."""
        own = self.slot.partition(".")[0] if self.state.is_network else ""
        found = _services(self.state, view, self.name)
        return {one.service.name: one for key, one in found.items() if not own or key.startswith(f"{own}.")}


def _sites(id: DeploymentId, state: State, slot: Slot, service: Service, shared: Shared) -> list[_Site]:
    """The networks of ``service`` of which something is known here, those with a way out first."""
    found = []
    for network in in_order(state, service):
        if network in shared:
            there = shared[network]
            found.append(_Site(there.id, there.state, DEFAULT_NETWORK, guest_slot(id, seat(slot, service))))
        elif network in state.networks:
            found.append(_Site(id, state, network, seat(slot, service)))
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


def guests(
    id: DeploymentId, state: State, view: ClusterView, slots: Collection[Slot]
) -> Iterator[tuple[Network, Guest]]:
    """What this node has to say in the documents of shared networks. ``slots``: where its containers are, or may be."""
    for slot in sorted({*slots, *(promise.slot for promise in state.promises_of(view.node))}, key=slot_order):
        promise, wanted = state.promise(view.node, slot), state.service(slot)
        present = None if promise is None else state.promised(promise)
        for network in state.shared:
            service = next((one for one in (wanted, present) if network.name in networks_of(one)), None)
            if service is None:
                continue
            # A container of an earlier spec may not be there yet.
            is_there = promise is not None and network.name in networks_of(present) and _serves(promise)
            is_second = state.has_data(slot) and _reachable(state, view, slot) is not promise
            aliases = tuple(alias.name for alias in service.aliases if alias.network in ("", network.name))
            has_virtual = service.endpoint_mode is EndpointMode.VIP
            for one in seats(state, view.node, slot):
                serves = is_there and not is_second and one == seat(slot, present)
                yield network, Guest(view.node, guest_slot(id, one), service.name, aliases, serves, has_virtual)


# What the host is to have


def private_networks(
    state: State, view: ClusterView, id: DeploymentId, clients: Sequence[tuple[str, Client]]
) -> tuple[PrivateNetwork, ...]:
    """The deployment's networks that are on this host, as they are to be. ``clients``: those of all deployments."""
    here = [network for network in state.networks if view.node in state.allocation.subnets(network)]
    services = {network: _services(state, view, network) for network in here}
    return tuple(
        PrivateNetwork(
            id=network_id(id, network),
            addresses=str(state.allocation.ranges[network]),
            subnets=state.allocation.subnets(network)[view.node],
            names=tuple(sorted(_names(services[network], network).items())),
            virtual=tuple(
                VirtualAddress(one.virtual, one.healthy) for one in services[network].values() if one.virtual
            ),
            is_internal=is_internal(state, network),
            clients=tuple(client for there, client in clients if there == network_id(id, network)),
            ingress=tuple(_ingress(state, view, network, services[network])),
        )
        for network in here
    )


@dataclass(frozen=True, slots=True)
class _Replica:
    """What can be reached of a slot; ``address`` empty: nothing."""

    slot: Slot
    address: str
    is_healthy: bool


@dataclass(frozen=True, slots=True)
class _Connected:
    """A service in one network. ``virtual``: the address that stands for it; empty: there is none."""

    service: Service
    replicas: tuple[_Replica, ...]
    virtual: str

    @property
    def healthy(self) -> tuple[str, ...]:
        return tuple(one.address for one in self.replicas if one.is_healthy and one.address)

    @property
    def named(self) -> tuple[str, ...]:
        """What the service's name stands for."""
        return (self.virtual,) if self.virtual else self.healthy


def _services(state: State, view: ClusterView, network: str) -> Mapping[str, _Connected]:
    """The services that are in that network, by name; in a shared one by application and name."""
    range, offsets = state.allocation.ranges[network], state.allocation.virtual_offsets(network)
    services = _guest_services(state) if state.is_network else state.services
    replicas = _guest_replicas(state, view) if state.is_network else _replicas(state, view, network)
    found = {}
    for name, service in services.items():
        if state.is_network or network in networks_of(service):
            has_one = name in offsets and service.endpoint_mode is EndpointMode.VIP
            virtual = address_at(range, offsets[name]) if has_one else ""
            found[name] = _Connected(service, tuple(replicas.get(name, ())), virtual)
    return found


def _names(services: Mapping[str, _Connected], network: str) -> Names:
    """All names that there are in that network. What is a service's own is no other one's alias."""
    bearers: dict[str, dict[str, _Connected]] = {}
    namesakes: dict[str, list[_Connected]] = {}
    for key, one in services.items():
        namesakes.setdefault(one.service.name, []).append(one)
        for alias in one.service.aliases:
            if alias.network in ("", network):
                bearers.setdefault(alias.name.lower(), {})[key] = one
    own: dict[str, tuple[str, ...]] = {}
    for name, ones in namesakes.items():
        own |= {name: _all_of(ones), f"tasks.{name}": tuple(address for one in ones for address in one.healthy)}
        for replica in (replica for one in ones for replica in one.replicas):
            task = f"{name}.{index_of(replica.slot)}"
            own[task] = (*own.get(task, ()), *[replica.address] * bool(replica.address))
    return {**{alias: _all_of(tuple(ones.values())) for alias, ones in bearers.items()}, **own}


def _all_of(services: Sequence[_Connected]) -> tuple[str, ...]:
    """What a name stands for that all of ``services`` bear."""
    return services[0].named if len(services) == 1 else tuple(address for one in services for address in one.healthy)


def clients(id: DeploymentId, state: State, view: ClusterView, shared: Shared) -> Iterator[tuple[str, Client]]:
    """The deployment's containers of this node that are in several networks, have names of their own for others, or ask
    other name servers than the host does; each once for each of its networks, whose id comes with it.
    """
    kept = (promise.slot for promise in state.promises_of(view.node))
    versions = [(slot, one) for slot in kept for one in seats(state, view.node, slot).values()]
    for slot, service in versions:
        if service is None:
            continue
        sites = [site for site in _sites(id, state, slot, service, shared) if site.address(view.node)]
        links = tuple(_links(service, [site.services(view) for site in sites])) if service.links else ()
        for site in sites:
            others = tuple(other.network for other in sites if other is not site)
            if others or links or service.dns:
                yield site.network, Client(site.address(view.node), links, others, service.dns)


def _links(service: Service, networks: Sequence[Mapping[str, _Connected]]) -> Iterator[tuple[str, tuple[str, ...]]]:
    """What the links of ``service`` stand for, each in the first of its ``networks`` that the other one is in, too."""
    for name, target in service.links:
        there = next((services[target] for services in networks if target in services), None)
        if there is not None:
            yield name.lower(), there.named


def _ingress(state: State, view: ClusterView, network: str, services: Mapping[str, _Connected]) -> Iterator[Ingress]:
    """The ports of this host that lead to services. Each leads through one of the service's networks."""
    for one in services.values():
        if ingress_network(state, view, one.service) == network:
            for port in one.service.ingress:
                if port.host is not None:
                    yield Ingress(port.host, port.protocol, port.container, one.healthy)


def _replicas(state: State, view: ClusterView, network: str) -> Mapping[str, list[_Replica]]:
    """The wanted slots of each service in that network, in order."""
    addresses = state.allocation.addresses(network)
    found: dict[str, list[_Replica]] = {}
    for slot in slots_at_hand(state, view):
        promise = _reachable(state, view, slot)
        # A container of an earlier spec may be in other networks than the one that is to replace it.
        service = None if promise is None else state.promised(promise)
        is_there = network in networks_of(service)
        address = addresses.get((promise.node, seat(slot, service)), "") if promise is not None and is_there else ""
        is_healthy = promise is not None and _serves(promise)
        found.setdefault(service_of(slot), []).append(_Replica(slot, address, is_healthy))
    return found


def _guest_services(state: State) -> Mapping[str, Service]:
    """The services that are in a shared network, as the last of their containers has them."""
    found = {}
    for guest in state.guests:
        aliases = tuple(map(Alias, guest.aliases))
        mode = EndpointMode.VIP if guest.has_virtual else EndpointMode.DNSRR
        found[service_of(guest.slot)] = Service(guest.service, aliases=aliases, endpoint_mode=mode)
    return found


def _guest_replicas(state: State, view: ClusterView) -> Mapping[str, list[_Replica]]:
    addresses = state.allocation.addresses(DEFAULT_NETWORK)
    found: dict[str, list[_Replica]] = {}
    # Of the seats of one slot the healthy one counts.
    seated = {(slot_at(one.slot), one.node): one for one in sorted(state.guests, key=lambda one: one.is_healthy)}
    for guest in sorted(seated.values(), key=lambda guest: (slot_order(slot_at(guest.slot)), guest.node)):
        if _is_there(state, view, guest.node):
            replica = _Replica(slot_at(guest.slot), addresses.get((guest.node, guest.slot), ""), guest.is_healthy)
            found.setdefault(service_of(guest.slot), []).append(replica)
    return found


def _reachable(state: State, view: ClusterView, slot: Slot) -> Promise | None:
    """The promise that the others are to connect to: a healthy one before one that takes precedence.

    While a slot is handed over, the old container serves until the new one is healthy. But nobody is to write to a
    second set of data, while the one that counts is not healthy. A container serves while its agent is away.
    """
    there = [promise for promise in state.standing.get(slot, ()) if _is_there(state, view, promise.node)]
    if not state.has_data(slot):
        there.sort(key=lambda promise: not _serves(promise))
    return next(iter(there), None)


def _is_there(state: State, view: ClusterView, node: NodeId) -> bool:
    """Whether what that node runs can be reached: its agent is there, or about to come back."""
    return (node in view.alive or node in view.awaited) and not state.is_gone(node)


def _serves(promise: Promise) -> bool:
    """Healthy by its promiser's last word. After a restart of its agent it is soon told if that no longer holds.

    A promise is also healthy when its container has completed, but then nothing listens.
    """
    return promise.state is PromiseState.HEALTHY and promise.reason != COMPLETED
