"""List the services in one network, with their replicas and IP addresses, for DNS and load balancing.

An application knows its own services from its promises, in shared networks too. It knows the services of other
applications only from the endpoints in the shared network's document.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from weakref import WeakValueDictionary

from gary.core.deployments.backups.restores import refuses_clients
from gary.core.deployments.containers.container_names import host_name, kept_hostname
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.address_keys import address_key, address_keys, slot_at, version
from gary.core.deployments.networks.addresses import SharedEndpoint, address_at, networks_of, shared_slot
from gary.core.deployments.networks.routing import routing_of
from gary.core.deployments.networks.traffic_targets import host_rank, is_second_copy, may_run, reachable, serves
from gary.core.deployments.scheduling.assignment import current_slots, live_promises
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.view_cache import cached_per_view
from gary.model.identity import DeploymentId, NodeId, Slot, service_of, slot_order
from gary.model.reasons import ReasonCode
from gary.spec import DEFAULT_NETWORK, Alias, EndpointMode, Mode, Network, Service
from gary.spec.domains import PROXY_NETWORK, https_domains

Addresses = Mapping[tuple[NodeId, Slot], str]
"""The IP address of each container in one network, by node and address key (see ``address_keys``)."""


@dataclass(frozen=True, slots=True)
class Replica:
    """The container that receives a slot's traffic. ``address`` is empty if there is none.

    ``is_starting``: the container is not healthy, but is running or being started. ``rank``: see ``host_rank``.
    """

    slot: Slot
    address: str
    is_healthy: bool
    is_starting: bool = False
    rank: int = 0


def best_addresses(replicas: Sequence[Replica]) -> tuple[str, ...]:
    """Return the addresses of the replicas on the best hosts. If all hosts are equally bad, that is all of them."""
    best = min((replica.rank for replica in replicas if replica.address), default=0)
    return tuple(replica.address for replica in replicas if replica.address and replica.rank == best)


@dataclass(frozen=True)
class NetworkService:
    """A service that is attached to one network, with its replicas. ``virtual``: its virtual IP address, if any.

    ``is_preview``: it belongs to a preview, and this is a shared network.
    """

    application: str
    service: Service
    replicas: tuple[Replica, ...]
    virtual: str
    is_preview: bool = False

    @cached_property
    def healthy(self) -> tuple[str, ...]:
        return best_addresses([replica for replica in self.replicas if replica.is_healthy])

    @cached_property
    def starting(self) -> tuple[str, ...]:
        return best_addresses([replica for replica in self.replicas if replica.is_starting])

    @property
    def available(self) -> tuple[str, ...]:
        """The addresses of the healthy replicas, or else the starting ones, which may need each other to become
        healthy.
        """
        return self.healthy or self.starting

    @property
    def named(self) -> tuple[str, ...]:
        """The addresses that the service's DNS name resolves to: its virtual IP, or else its available replicas."""
        return (self.virtual,) if self.virtual else self.available


@cached_per_view
def services_in(state: State, view: ClusterView, network: str) -> Mapping[str, NetworkService]:
    """Return the services in ``network`` by name. In a shared network the key also includes the application id."""
    virtual = virtual_addresses(state, network)
    if state.is_network:
        return _shared_services(state, view, virtual)
    return _promised_services(state, view, network, state.network.allocation.addresses(network), virtual)


def own_services_in(
    state: State, view: ClusterView, network: str, addresses: Addresses, virtual: Mapping[str, str]
) -> Mapping[str, NetworkService]:
    """Return an application's own services in a shared network, by name, given its addresses there.

    Other applications use the same virtual addresses, so those lead to healthy replicas only. A service that has only
    starting replicas is therefore listed without its virtual address.
    """
    found = _promised_services(state, view, network, addresses, virtual)
    return {
        name: replace(connected, virtual="") if connected.starting and not connected.healthy else connected
        for name, connected in found.items()
    }


def virtual_addresses(state: State, network: str) -> Mapping[str, str]:
    """Return each service's virtual IP address in ``network``, which must have a range."""
    range, offsets = state.network.allocation.ranges[network], state.network.allocation.virtual_offsets(network)
    return {service: address_at(range, offset) for service, offset in offsets.items()}


def _promised_services(
    state: State, view: ClusterView, network: str, addresses: Addresses, virtual: Mapping[str, str]
) -> Mapping[str, NetworkService]:
    replicas = _replicas(state, view, network, addresses)
    found = {}
    for name, service in state.services.items():
        # A replica of an older spec keeps serving in its old networks until it is updated.
        if network in networks_of(service) or any(replica.is_healthy for replica in replicas.get(name, ())):
            address = virtual.get(name, "") if service.endpoint_mode is EndpointMode.VIP else ""
            found[name] = NetworkService(state.name, service, tuple(replicas.get(name, ())), address)
    return found


def _replicas(state: State, view: ClusterView, network: str, addresses: Addresses) -> Mapping[str, list[Replica]]:
    """Return each service's replicas in ``network``, in slot order. A stopped one serves until it is withdrawn."""
    found: dict[str, list[Replica]] = {}
    stopped = (slot for slot in state.active_promises if service_of(slot) in state.stopped_services)
    waiting = sorted((slot for slot in stopped if live_promises(state, view, slot)), key=slot_order)
    for slot in (*current_slots(state, view), *waiting, *_silent_global_slots(state, view)):
        promise = reachable(state, view, slot)
        # A container of an older spec may be in different networks than its replacement.
        service = None if promise is None else state.versions.promised(promise)
        if promise is None or network not in networks_of(service):
            replica = Replica(slot, "", is_healthy=False)
        else:
            address, is_healthy = addresses.get((promise.node, address_key(slot, service)), ""), serves(promise)
            is_starting = not is_healthy and _is_starting(state, promise) and not refuses_clients(state, slot)
            replica = Replica(slot, address, is_healthy, is_starting, host_rank(view, promise.node))
        found.setdefault(service_of(slot), []).append(replica)
    return found


def _silent_global_slots(state: State, view: ClusterView) -> Iterator[Slot]:
    """Yield the global slots of the dead nodes that are still reached. The spec requires only those of live nodes."""
    for promise in (promise for node in sorted(view.answering) for promise in state.promises_of(node)):
        if (service := state.service(promise.slot)) is not None and service.mode is Mode.GLOBAL:
            yield promise.slot


def _is_starting(state: State, promise: Promise) -> bool:
    """Whether a container that is not healthy is running, or will be in a moment.

    A failing container counts too, because members of a quorum fail their health checks until they reach each other
    again. So does one that waits only for a lease, so that no host has to change its routes when that arrives. A
    starting slot with any other reason is waiting for something. Then it is better to refuse a connection than to let
    it time out.
    """
    if promise.state is PromiseState.FAILING:
        return not promise.reason_code.is_by_operator and state.exits.status_of(promise) is None
    is_near = promise.reason_code in (ReasonCode.NONE, ReasonCode.STARTED, ReasonCode.NO_LEASE)
    return promise.is_restarting or (promise.state is PromiseState.STARTING and is_near)


# Endpoints in shared networks


def _shared_services(state: State, view: ClusterView, virtual: Mapping[str, str]) -> Mapping[str, NetworkService]:
    """Return the services in a shared network. Each takes its aliases and endpoint mode from its last container."""
    replicas, applications = _shared_replicas(state, view), attached_applications(state)
    found = {}
    for key, endpoint in {service_of(endpoint.slot): endpoint for endpoint in state.guests}.items():
        service = _guest_service(endpoint)
        address = virtual.get(key, "") if endpoint.has_virtual else ""
        application = applications.get(endpoint.application_id, "")
        found[key] = NetworkService(application, service, tuple(replicas.get(key, ())), address, endpoint.is_preview)
    return found


_guest_services: WeakValueDictionary[tuple[str, tuple[str, ...], bool, bool], Service] = WeakValueDictionary()


def _guest_service(endpoint: SharedEndpoint) -> Service:
    """Return the same object for as long as it is in use, because building and comparing services is slow."""
    key = endpoint.service, endpoint.aliases, endpoint.has_virtual, endpoint.is_unnamed
    if (service := _guest_services.get(key)) is None:
        service = _guest_services[key] = Service(
            endpoint.service,
            aliases=tuple(map(Alias, endpoint.aliases)),
            endpoint_mode=EndpointMode.VIP if endpoint.has_virtual else EndpointMode.DNSRR,
            unnamed_in=(DEFAULT_NETWORK,) if endpoint.is_unnamed else (),
        )
    return service


def attached_applications(state: State) -> Mapping[str, str]:
    """The names of the applications in a shared network, by ``SharedEndpoint.application_id``."""
    return {endpoint.application_id: endpoint.application for endpoint in state.guests if endpoint.application}


def _shared_replicas(state: State, view: ClusterView) -> Mapping[str, list[Replica]]:
    addresses = state.network.allocation.addresses(DEFAULT_NETWORK)
    present = [endpoint for endpoint in state.guests if may_run(state, view, endpoint)]
    if view.answering:  # A dead node cannot report that its container has been replaced.
        watched = {slot_at(each.slot) for each in present if each.is_healthy and each.node not in view.answering}
        present = [each for each in present if each.node not in view.answering or slot_at(each.slot) not in watched]
    # If a slot has healthy containers, ignore its other ones.
    served = {slot_at(endpoint.slot) for endpoint in present if endpoint.is_healthy}
    by_slot_and_node = {
        (slot_at(endpoint.slot), endpoint.node): endpoint
        for endpoint in present
        if endpoint.is_healthy or slot_at(endpoint.slot) not in served
    }
    found: dict[str, list[Replica]] = {}
    for endpoint in sorted(
        by_slot_and_node.values(), key=lambda endpoint: (slot_order(slot_at(endpoint.slot)), endpoint.node)
    ):
        address = addresses.get((endpoint.node, endpoint.slot), "")
        replica = Replica(slot_at(endpoint.slot), address, endpoint.is_healthy, rank=host_rank(view, endpoint.node))
        found.setdefault(service_of(endpoint.slot), []).append(replica)
    return found


def guests(
    id: DeploymentId, state: State, view: ClusterView, slots: Collection[Slot]
) -> Iterator[tuple[Network, SharedEndpoint]]:
    """Yield the endpoints that this node must record in shared networks for the application's containers.

    ``slots``: the slots that have, or may have, a container on this node.
    """
    node, others = view.node, state.services.values() if state.network_owners else ()
    for slot in sorted({*slots, *(promise.slot for promise in state.promises_of(node))}, key=slot_order):
        promise, wanted = state.promise(node, slot), state.service(slot)
        present = None if promise is None else state.versions.promised(promise)
        keys, boot_epoch = address_keys(state, node, slot), 0 if promise is None else promise.boot_epoch
        for network in state.network.shared:
            versions = (wanted, present, *keys.values())
            service = next((candidate for candidate in versions if network.name in networks_of(candidate)), None)
            if service is None:
                continue
            # A container of an older spec may not be in this network.
            is_serving = promise is not None and network.name in networks_of(present) and serves(promise)
            is_second = is_second_copy(state, view, slot, promise)
            aliases = tuple(alias.name for alias in service.aliases if alias.network in ("", network.name))
            has_virtual = service.endpoint_mode is EndpointMode.VIP
            for candidate, keyed_service in keys.items():
                is_healthy = is_serving and not is_second and candidate == address_key(slot, present)
                running = keyed_service or service
                host = (
                    ""
                    if keyed_service is None
                    else ("" if is_second else kept_hostname(state, slot, keyed_service).lower())
                    or host_name(state.name, slot, node, keyed_service, version(keyed_service), view)
                )
                yield (
                    network,
                    SharedEndpoint(
                        node,
                        shared_slot(id, candidate),
                        service.name,
                        aliases,
                        is_healthy,
                        has_virtual,
                        state.name,
                        host,
                        boot_epoch,
                        bool(service.docker_socket),
                        routing_of(running, wanted, () if promise is None else promise.exposed, others),
                        is_unnamed=network.name in service.unnamed_in,
                    ),
                )
    yield from _stopped_sites(id, state, node, slots)


def _stopped_sites(
    id: DeploymentId, state: State, node: NodeId, present: Collection[Slot]
) -> Iterator[tuple[Network, SharedEndpoint]]:
    """The kept container of a site stays in the proxy's network until it starts, so its domains remain its own."""
    network = next((each for each in state.network.shared if each.external_name == PROXY_NETWORK), None)
    if network is None or state.spec is None:
        return
    marked = (each for each in state.promises if each.old_run and each.node == node and each.slot not in present)
    kept = [each.slot for each in marked if each.state is PromiseState.WITHDRAWN]
    sites = {name for _, name in https_domains(state.spec)} if kept else ()
    for slot in (each for each in kept if service_of(each) in sites):
        service = state.services[service_of(slot)]
        aliases = tuple(alias.name for alias in service.aliases if alias.network in ("", network.name))
        has_virtual = service.endpoint_mode is EndpointMode.VIP and service.name not in state.stopped_services
        endpoint = SharedEndpoint(node, shared_slot(id, slot), service.name, aliases, False, has_virtual, state.name)
        is_unnamed = network.name in service.unnamed_in
        yield network, replace(endpoint, routing=routing_of(service, None, ()), is_unnamed=is_unnamed)
