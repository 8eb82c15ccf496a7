"""The services in one network, each with its replicas and their addresses.

An application knows its own services from its promises, in shared networks too. It knows those of other applications
only from the guests in the shared network's document.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace

from gary.core.deployments.address_keys import address_key, address_keys, slot_at, version
from gary.core.deployments.addresses import SharedEndpoint, address_at, guest_slot, networks_of
from gary.core.deployments.assignment import current_slots
from gary.core.deployments.cluster_view import ClusterView
from gary.core.deployments.container_names import host_name
from gary.core.deployments.serving import may_run, reachable, serves
from gary.core.deployments.state import Promise, PromiseState, State
from gary.identity import DeploymentId, NodeId, Slot, service_of, slot_order
from gary.reasons import ReasonCode
from gary.spec import DEFAULT_NETWORK, Alias, EndpointMode, Network, Service

Addresses = Mapping[tuple[NodeId, Slot], str]
"""The address of each container in one network, by node and seat."""


@dataclass(frozen=True, slots=True)
class Replica:
    """The container that stands for a slot. ``address`` is empty if there is none.

    ``is_starting``: it is not healthy, but it runs or is being started.
    """

    slot: Slot
    address: str
    is_healthy: bool
    is_starting: bool = False


@dataclass(frozen=True, slots=True)
class Connected:
    """A service in one network. ``virtual``: its virtual address, if it has one.

    ``application`` is empty if only nodes before Gary 0.4 run this guest of a shared network.
    """

    application: str
    service: Service
    replicas: tuple[Replica, ...]
    virtual: str

    @property
    def healthy(self) -> tuple[str, ...]:
        return tuple(one.address for one in self.replicas if one.is_healthy and one.address)

    @property
    def starting(self) -> tuple[str, ...]:
        return tuple(one.address for one in self.replicas if one.is_starting and one.address)

    @property
    def available(self) -> tuple[str, ...]:
        """The healthy replicas, or else the starting ones: peers may need each other to become healthy."""
        return self.healthy or self.starting

    @property
    def named(self) -> tuple[str, ...]:
        """What the service's name resolves to."""
        return (self.virtual,) if self.virtual else self.available


def services_in(state: State, view: ClusterView, network: str) -> Mapping[str, Connected]:
    """The services in one of the document's networks, by name; in a shared network by application id and name."""
    virtual = _virtual_addresses(state, network)
    if state.is_network:
        return _guest_services(state, view, virtual)
    return _promised_services(state, view, network, state.allocation.addresses(network), virtual)


def own_services_in(
    id: DeploymentId, state: State, view: ClusterView, network: str, shared: State
) -> Mapping[str, Connected]:
    """An application's own services in a shared network, by name. ``shared`` is that network's document.

    Other applications use the same virtual addresses, which therefore lead to healthy replicas only. So a service that
    has only starting replicas is listed without one.
    """
    prefix, everybodys = guest_slot(id, ""), _virtual_addresses(shared, DEFAULT_NETWORK)
    virtual = {key.removeprefix(prefix): address for key, address in everybodys.items() if key.startswith(prefix)}
    found = _promised_services(state, view, network, own_addresses_in(id, shared), virtual)
    return {name: replace(one, virtual="") if one.starting and not one.healthy else one for name, one in found.items()}


def own_addresses_in(id: DeploymentId, shared: State) -> Addresses:
    """The addresses of an application's containers in the shared network whose document is ``shared``."""
    prefix, everybodys = guest_slot(id, ""), shared.allocation.addresses(DEFAULT_NETWORK)
    return {(node, slot.removeprefix(prefix)): at for (node, slot), at in everybodys.items() if slot.startswith(prefix)}


def _virtual_addresses(state: State, network: str) -> Mapping[str, str]:
    range, offsets = state.allocation.ranges[network], state.allocation.virtual_offsets(network)
    return {service: address_at(range, offset) for service, offset in offsets.items()}


def _promised_services(
    state: State, view: ClusterView, network: str, addresses: Addresses, virtual: Mapping[str, str]
) -> Mapping[str, Connected]:
    replicas = _replicas(state, view, network, addresses)
    found = {}
    for name, service in state.services.items():
        # A replica of an earlier spec serves in its own networks until it is updated.
        if network in networks_of(service) or any(one.is_healthy for one in replicas.get(name, ())):
            address = virtual.get(name, "") if service.endpoint_mode is EndpointMode.VIP else ""
            found[name] = Connected(state.name, service, tuple(replicas.get(name, ())), address)
    return found


def _replicas(state: State, view: ClusterView, network: str, addresses: Addresses) -> Mapping[str, list[Replica]]:
    """The wanted slots of each service in that network, in order."""
    found: dict[str, list[Replica]] = {}
    for slot in current_slots(state, view):
        promise = reachable(state, view, slot)
        # A container of an earlier spec may be in other networks than the one that is to replace it.
        service = None if promise is None else state.promised(promise)
        if promise is None or network not in networks_of(service):
            replica = Replica(slot, "", is_healthy=False)
        else:
            address, is_healthy = addresses.get((promise.node, address_key(slot, service)), ""), serves(promise)
            replica = Replica(slot, address, is_healthy, not is_healthy and _is_starting(state, promise))
        found.setdefault(service_of(slot), []).append(replica)
    return found


def _is_starting(state: State, promise: Promise) -> bool:
    """Whether the container of a promise that does not serve runs, or will in a moment.

    One that fails counts too: members of a quorum fail their health checks until they reach each other again. Any other
    reason of a starting promise says what it waits for. Then a connection is better refused than left to time out.
    """
    if promise.state is PromiseState.FAILING:
        return promise.reason_code is not ReasonCode.PAUSED and state.ending(promise) is None
    return promise.state is PromiseState.STARTING and promise.reason_code in (ReasonCode.NONE, ReasonCode.STARTED)


# Guests of shared networks


def _guest_services(state: State, view: ClusterView, virtual: Mapping[str, str]) -> Mapping[str, Connected]:
    """Each service has the aliases and the endpoint mode of its last guest."""
    replicas, applications = _guest_replicas(state, view), guest_applications(state)
    found = {}
    for key, guest in {service_of(guest.slot): guest for guest in state.guests}.items():
        mode = EndpointMode.VIP if guest.has_virtual else EndpointMode.DNSRR
        service = Service(guest.service, aliases=tuple(map(Alias, guest.aliases)), endpoint_mode=mode)
        address = virtual.get(key, "") if guest.has_virtual else ""
        found[key] = Connected(
            applications.get(guest.application_id, ""), service, tuple(replicas.get(key, ())), address
        )
    return found


def guest_applications(state: State) -> Mapping[str, str]:
    """The names of the applications in a shared network, by ``SharedEndpoint.application_id``."""
    return {guest.application_id: guest.application for guest in state.guests if guest.application}


def _guest_replicas(state: State, view: ClusterView) -> Mapping[str, list[Replica]]:
    addresses = state.allocation.addresses(DEFAULT_NETWORK)
    present = [guest for guest in state.guests if may_run(state, view, guest)]
    # Of the containers of one slot the healthy ones count, if there are any.
    served = {slot_at(guest.slot) for guest in present if guest.is_healthy}
    seated = {
        (slot_at(one.slot), one.node): one for one in present if one.is_healthy or slot_at(one.slot) not in served
    }
    found: dict[str, list[Replica]] = {}
    for guest in sorted(seated.values(), key=lambda guest: (slot_order(slot_at(guest.slot)), guest.node)):
        replica = Replica(slot_at(guest.slot), addresses.get((guest.node, guest.slot), ""), guest.is_healthy)
        found.setdefault(service_of(guest.slot), []).append(replica)
    return found


def guests(
    id: DeploymentId, state: State, view: ClusterView, slots: Collection[Slot]
) -> Iterator[tuple[Network, SharedEndpoint]]:
    """What this node has to say in the documents of shared networks. ``slots``: where its containers are, or may be."""
    node = view.node
    for slot in sorted({*slots, *(promise.slot for promise in state.promises_of(node))}, key=slot_order):
        promise, wanted = state.promise(node, slot), state.service(slot)
        present = None if promise is None else state.promised(promise)
        seated_here, boot_epoch = address_keys(state, node, slot), 0 if promise is None else promise.boot_epoch
        for network in state.shared:
            versions = (wanted, present, *seated_here.values())
            service = next((one for one in versions if network.name in networks_of(one)), None)
            if service is None:
                continue
            # A container of an earlier spec may not be there yet.
            is_there = promise is not None and network.name in networks_of(present) and serves(promise)
            is_second = state.has_data(slot) and reachable(state, view, slot) is not promise
            aliases = tuple(alias.name for alias in service.aliases if alias.network in ("", network.name))
            has_virtual = service.endpoint_mode is EndpointMode.VIP
            for one, seated in seated_here.items():
                is_healthy = is_there and not is_second and one == address_key(slot, present)
                host = "" if seated is None else host_name(state.name, slot, node, seated, version(seated), view)
                yield (
                    network,
                    SharedEndpoint(
                        node,
                        guest_slot(id, one),
                        service.name,
                        aliases,
                        is_healthy,
                        has_virtual,
                        state.name,
                        host,
                        boot_epoch,
                    ),
                )
