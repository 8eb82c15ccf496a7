"""The services in one network, each with its replicas and their addresses."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass

from gary.core.deployments.addresses import Guest, address_at, guest_slot, networks_of
from gary.core.deployments.assignment import slots_at_hand
from gary.core.deployments.cluster_view import ClusterView
from gary.core.deployments.seats import seat, seats, slot_at
from gary.core.deployments.serving import is_reachable, reachable, serves
from gary.core.deployments.state import State
from gary.identity import DeploymentId, Slot, service_of, slot_order
from gary.spec import DEFAULT_NETWORK, Alias, EndpointMode, Network, Service


@dataclass(frozen=True, slots=True)
class Replica:
    """What can be reached of a slot; ``address`` empty: nothing."""

    slot: Slot
    address: str
    is_healthy: bool


@dataclass(frozen=True, slots=True)
class Connected:
    """A service in one network. ``virtual``: the address that stands for it; empty: there is none."""

    service: Service
    replicas: tuple[Replica, ...]
    virtual: str

    @property
    def healthy(self) -> tuple[str, ...]:
        return tuple(one.address for one in self.replicas if one.is_healthy and one.address)

    @property
    def named(self) -> tuple[str, ...]:
        """What the service's name stands for."""
        return (self.virtual,) if self.virtual else self.healthy


def services_in(state: State, view: ClusterView, network: str) -> Mapping[str, Connected]:
    """The services that are in that network, by name; in a shared one by application and name."""
    range, offsets = state.allocation.ranges[network], state.allocation.virtual_offsets(network)
    services = _guest_services(state) if state.is_network else state.services
    replicas = _guest_replicas(state, view) if state.is_network else _replicas(state, view, network)
    found = {}
    for name, service in services.items():
        if state.is_network or network in networks_of(service):
            has_one = name in offsets and service.endpoint_mode is EndpointMode.VIP
            virtual = address_at(range, offsets[name]) if has_one else ""
            found[name] = Connected(service, tuple(replicas.get(name, ())), virtual)
    return found


def _replicas(state: State, view: ClusterView, network: str) -> Mapping[str, list[Replica]]:
    """The wanted slots of each service in that network, in order."""
    addresses = state.allocation.addresses(network)
    found: dict[str, list[Replica]] = {}
    for slot in slots_at_hand(state, view):
        promise = reachable(state, view, slot)
        # A container of an earlier spec may be in other networks than the one that is to replace it.
        service = None if promise is None else state.promised(promise)
        is_there = network in networks_of(service)
        address = addresses.get((promise.node, seat(slot, service)), "") if promise is not None and is_there else ""
        is_healthy = promise is not None and serves(promise)
        found.setdefault(service_of(slot), []).append(Replica(slot, address, is_healthy))
    return found


def _guest_services(state: State) -> Mapping[str, Service]:
    """The services that are in a shared network, as the last of their containers has them."""
    found = {}
    for guest in state.guests:
        aliases = tuple(map(Alias, guest.aliases))
        mode = EndpointMode.VIP if guest.has_virtual else EndpointMode.DNSRR
        found[service_of(guest.slot)] = Service(guest.service, aliases=aliases, endpoint_mode=mode)
    return found


def _guest_replicas(state: State, view: ClusterView) -> Mapping[str, list[Replica]]:
    addresses = state.allocation.addresses(DEFAULT_NETWORK)
    found: dict[str, list[Replica]] = {}
    # Of the seats of one slot the healthy one counts.
    seated = {(slot_at(one.slot), one.node): one for one in sorted(state.guests, key=lambda one: one.is_healthy)}
    for guest in sorted(seated.values(), key=lambda guest: (slot_order(slot_at(guest.slot)), guest.node)):
        if is_reachable(state, view, guest.node):
            replica = Replica(slot_at(guest.slot), addresses.get((guest.node, guest.slot), ""), guest.is_healthy)
            found.setdefault(service_of(guest.slot), []).append(replica)
    return found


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
            is_there = promise is not None and network.name in networks_of(present) and serves(promise)
            is_second = state.has_data(slot) and reachable(state, view, slot) is not promise
            aliases = tuple(alias.name for alias in service.aliases if alias.network in ("", network.name))
            has_virtual = service.endpoint_mode is EndpointMode.VIP
            for one in seats(state, view.node, slot):
                is_healthy = is_there and not is_second and one == seat(slot, present)
                yield network, Guest(view.node, guest_slot(id, one), service.name, aliases, is_healthy, has_virtual)
