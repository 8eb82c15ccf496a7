"""List the containers and services in a reverse proxy's networks, for its cluster socket. No IO."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field

from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.address_keys import slot_at
from gary.core.deployments.networks.addresses import SharedEndpoint
from gary.core.deployments.networks.dns_records import domain_of
from gary.core.deployments.networks.network_services import NetworkService, services_in
from gary.core.deployments.networks.routing import Routing, routing_of
from gary.core.deployments.networks.traffic_targets import may_run, reachable
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.model.identity import NodeId, index_of, is_one_off, service_of
from gary.network.cluster_socket.base import ListedContainer, ListedNetwork, ListedService, Listing
from gary.spec.domains import PROXY_NETWORK, domains_in, https_names, unavailable_labels
from gary.spec.routing_labels import Labels, routing_labels


@dataclass(frozen=True, slots=True)
class ProxyNetwork:
    """A network of a proxy: ``key`` in its Compose file, and ``name`` in the document with ``state``."""

    key: str
    name: str
    state: State
    view: ClusterView


@dataclass(frozen=True, slots=True)
class _Replica:
    index: str
    node: NodeId
    address: str
    routing: Routing


@dataclass(slots=True)
class _Service:
    """One service in all networks. Addresses are by network name, and ``replicas`` by index and node."""

    labels: Labels
    virtual: dict[str, str] = field(default_factory=dict)
    replicas: dict[tuple[str, NodeId], tuple[Routing, dict[str, str]]] = field(default_factory=dict)


def awaits_labels(network: ProxyNetwork) -> bool:
    """Whether a host of this shared network has not recorded its routing labels yet."""
    state, view = network.state, network.view
    return state.is_network and any(guest.routing is None and may_run(state, view, guest) for guest in state.guests)


def listing_of(networks: Sequence[ProxyNetwork], own: tuple[str, ...]) -> Listing:
    """Return the listing for a proxy in ``networks``, each of which must have a range."""
    listed, found = [], dict[tuple[str, str], _Service]()
    for network in networks:
        name = domain_of(network.state, network.name)
        listed.append(ListedNetwork(name, network.key, str(network.state.network.allocation.ranges[network.name])))
        for connected, labels, replicas in (_shared if network.state.is_network else _own)(network):
            service = found.setdefault((connected.application, connected.service.name), _Service(labels))
            service.virtual |= {name: connected.virtual} if connected.virtual else {}
            for replica in replicas:
                _, addresses = service.replicas.setdefault((replica.index, replica.node), (replica.routing, {}))
                addresses[name] = replica.address
    ordered = sorted(found.items())
    containers = [container for names, service in ordered for container in _containers(*names, service)]
    services = [ListedService(*names, tuple(service.virtual.items()), service.labels) for names, service in ordered]
    routed = [*(each.labels for each in containers), *(each.labels for each in services if each.addresses)]
    exited = _unavailable(networks, {names for names, service in ordered if service.replicas}, routed)
    return Listing(tuple(listed), tuple(containers), tuple(services), own, tuple(exited))


def _unavailable(
    networks: Sequence[ProxyNetwork], healthy: set[tuple[str, str]], routed: Sequence[Labels]
) -> Iterator[ListedContainer]:
    """Yield one exited container for the domains of all services that are not ``healthy``, if there are any.

    A domain in the ``routed`` labels is left out, because Traefik ignores the TLS options of routers that disagree.
    """
    states = (each.state for each in networks if each.state.is_network and each.state.name == PROXY_NETWORK)
    guests = (guest for state in states for guest in state.guests if not state.is_gone(guest.node))
    down = (each for each in guests if (each.application, each.service) not in healthy)
    routings = (each.routing for each in down if each.routing and not is_one_off(slot_at(each.slot)))
    names = {name for each in routings for name in https_names(each.labels) | https_names(each.service_labels)}
    if names and (names := names - domains_in(label for labels in routed for label in labels)):
        yield ListedContainer("gary", "unavailable", "1", "", (), (), tuple(unavailable_labels(sorted(names)).items()))


def _containers(application: str, name: str, service: _Service) -> Iterator[ListedContainer]:
    """Once a replica has the deployed labels, omit those with others. Traefik drops a router that is defined twice."""
    has_current = not all(routing.is_outdated for routing, _ in service.replicas.values())
    for (index, node), (routing, addresses) in sorted(service.replicas.items()):
        if not (has_current and routing.is_outdated):
            for each, labels in ((name, routing.labels), *routing.sidecars):
                yield ListedContainer(application, each, index, node, tuple(addresses.items()), routing.ports, labels)


_Found = Iterator[tuple[NetworkService, Labels, Iterable[_Replica]]]
"""Each service of a network, with its service labels and its healthy replicas."""


def _own(network: ProxyNetwork) -> _Found:
    state, view = network.state, network.view
    others = state.services.values() if state.network_owners else ()
    for connected in services_in(state, view, network.name).values():
        replicas, service, healthy = [], connected.service, set(connected.healthy)
        for replica in (each for each in connected.replicas if each.address in healthy):
            promise = reachable(state, view, replica.slot)
            assert promise is not None
            routing = routing_of(state.versions.promised(promise) or service, service, promise.exposed, others)
            replicas.append(_Replica(index_of(replica.slot), promise.node, replica.address, routing))
        if connected.replicas:
            yield connected, routing_labels(service, service.service_labels), replicas


def _without_usurpers(state: State, guests: list[SharedEndpoint]) -> list[SharedEndpoint]:
    """Leave out a preview's services with another application's domain, which a partition can hide from a deploy."""

    def domains(guest: SharedEndpoint) -> set[str]:
        return domains_in(guest.routing.labels + guest.routing.service_labels) if guest.routing else set()

    if not any(guest.is_preview for guest in guests):
        return guests
    others = (guest for guest in guests if not guest.is_preview and not state.is_gone(guest.node))
    owned = {domain for guest in others for domain in domains(guest)}
    return [guest for guest in guests if not guest.is_preview or owned.isdisjoint(domains(guest))]


def _shared(network: ProxyNetwork) -> _Found:
    state, view = network.state, network.view
    addresses = state.network.allocation.addresses(network.name)
    # The entries of reachable nodes come last, so that theirs are the service labels.
    guests = sorted(state.guests, key=lambda guest: may_run(state, view, guest))
    guests = [guest for guest in guests if guest.application and not is_one_off(slot_at(guest.slot))]
    guests = _without_usurpers(state, guests)
    labels = {service_of(guest.slot): (guest.routing or Routing()).service_labels for guest in guests}
    at = {addresses.get((guest.node, guest.slot)): guest for guest in guests}
    for key, connected in services_in(state, view, network.name).items():
        healthy = ((at[address], address) for address in connected.healthy if address in at)
        replicas = [
            _Replica(index_of(slot_at(guest.slot)), guest.node, address, guest.routing or Routing())
            for guest, address in healthy
        ]
        if key in labels:
            yield connected, labels[key], replicas
