"""Find what waits because a network has run out of subnets or of virtual addresses. No IO."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.address_claims import forwarding_network
from gary.core.deployments.networks.addresses import networks_of
from gary.core.deployments.networks.virtual_claims import without_virtual_address
from gary.core.deployments.scheduling.assignment import SlotAssignment, live_members
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.model.identity import NodeId, service_of
from gary.model.reasons import no_subnet
from gary.spec import EndpointMode
from gary.spec.name_clashes import qualified_name


def missing_subnets(
    state: State, view: ClusterView, assignments: Iterable[SlotAssignment]
) -> Iterator[tuple[NodeId, str]]:
    """Yield the host, if there is one, and the cause. Only a replica's host knows about its shared networks."""
    allocation = state.network.allocation
    full = list(filter(allocation.is_full, state.network.own))
    for each in assignments:
        name = service_of(each.slot)
        if each.holder is not None and (network := each.holder.reason.full_network):
            yield each.holder.node, f"{name} gets no IP address: {no_subnet(network)}"
        for network in full if each.holder is None and each.is_needed else ():
            is_limiting = any(node not in allocation.subnets(network) for node in view.alive)
            if is_limiting and network in networks_of(state.services[name]):
                yield "", f"{name} cannot run on another host: {no_subnet(network)}"
    for service in state.services.values():
        if service.ingress and (network := forwarding_network(state, service)) in full:
            for node in view.entries.get(service.name, live_members(state, view)):
                if node not in allocation.subnets(network):
                    yield node, f"the ingress ports of {service.name} are closed: {no_subnet(network)}"


def missing_virtual_addresses(state: State) -> Iterator[tuple[str, str]]:
    """Yield the DNS name of each service that gets no virtual address, and the name of the network."""
    for network in state.network.own:
        for key in without_virtual_address(state, network):
            if state.is_network:
                guests = (each for each in state.guests if service_of(each.slot) == key and each.has_virtual)
                yield from ((qualified_name(each.application, each.service), state.name) for each in guests)
            elif state.services[key].endpoint_mode is EndpointMode.VIP:
                yield key, network
