"""Build the DNS answers that depend on which container sends the query.

They take priority over the records of the container's networks, in this order:

1. The container's ``links``.
2. Its own names, which resolve to its own address first, so that a server can bind to them.
3. If it is in a shared network, all names of its own application, so that another application cannot hijack them.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from gary.core.deployments.containers.container_names import compose_name
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.address_claims import networks_in_order
from gary.core.deployments.networks.address_keys import address_key
from gary.core.deployments.networks.dns_records import (
    Names,
    aliases_of,
    domain_of,
    network_names,
    numbered_name,
    promised_host_names,
    with_domain,
)
from gary.core.deployments.networks.network_services import (
    Addresses,
    NetworkService,
    own_services_in,
    services_in,
)
from gary.core.deployments.networks.network_shares import Shares
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.model.identity import Slot
from gary.spec import Service
from gary.spec.name_clashes import qualified_name

OWN_NAME_ADDRESSES_MAX: Final = 16
"""The most addresses returned when a container looks up its own service name. Each container has its own list."""


@dataclass(frozen=True, slots=True)
class _OwnPart:
    """An application's own services and container addresses in one network."""

    network: str
    domain: str
    addresses: Addresses
    services: Mapping[str, NetworkService]


class ClientNames:
    """Builds the per-container DNS records for one application's containers on this node."""

    def __init__(self, state: State, view: ClusterView, shares: Shares) -> None:
        self._state = state
        self._view = view
        self._shares = shares
        self._parts: dict[str, _OwnPart | None] = {}
        self._application_names: dict[tuple[str, ...], Names] = {}

    def of(self, slot: Slot, service: Service) -> tuple[tuple[str, tuple[str, ...]], ...]:
        """Return the DNS records that apply only to the container that runs ``service`` on ``slot``."""
        # Private networks come first, because their virtual addresses also lead to starting replicas.
        networks = sorted(networks_in_order(self._state, service), key=self._shares.__contains__)
        place = self._view.node, address_key(slot, service)
        parts = [part for part in map(self._part, networks) if part is not None and place in part.addresses]
        names = dict(self._of_application(parts)) if any(part.network in self._shares for part in parts) else {}
        for part in reversed(parts):
            names |= self._of_container(part, slot, service, part.addresses[place])
        names.update(_links(service, parts))
        return tuple(names.items())

    def _part(self, network: str) -> _OwnPart | None:
        """Return the application's services and addresses in ``network``; None if its own has no IP range yet."""
        if network not in self._parts:
            self._parts[network] = (
                self._shared_part(network) if network in self._shares else self._private_part(network)
            )
        return self._parts[network]

    def _private_part(self, network: str) -> _OwnPart | None:
        state = self._state
        if network not in state.network.allocation.ranges:
            return None
        services = services_in(state, self._view, network)
        return _OwnPart(network, domain_of(state, network), state.network.allocation.addresses(network), services)

    def _shared_part(self, network: str) -> _OwnPart:
        share = self._shares[network]
        services = own_services_in(self._state, self._view, network, share.addresses, share.virtual)
        return _OwnPart(network, share.domain, share.addresses, services)

    def _of_container(self, part: _OwnPart, slot: Slot, service: Service, address: str) -> Names:
        """Return the DNS records for a container's own names. As in Compose, they include its peers, healthy or not."""
        application, connected = self._state.name, part.services.get(service.name)
        peers = () if connected is None else connected.healthy + connected.starting
        position = peers.index(address) if address in peers else len(peers)
        addresses = (address, *peers[:position], *peers[position + 1 :])
        qualified = qualified_name(application, service.name)
        own = (qualified,) if part.network in service.unnamed_in else (service.name, qualified)
        aliases = (alias for alias in aliases_of(service, part.network) if alias not in self._state.services)
        first = addresses[:OWN_NAME_ADDRESSES_MAX]
        names = dict.fromkeys(own, first)
        for alias in aliases:
            others = (other for name, other in part.services.items() if name != service.name and other.service.aliases)
            alias_owners = (other for other in others if alias in aliases_of(other.service, part.network))
            names[alias] = (*first, *(peer for other in alias_owners for peer in other.available))[
                :OWN_NAME_ADDRESSES_MAX
            ]
        names |= dict.fromkeys((numbered_name(service.name, slot), compose_name(application, slot)), (address,))
        if connected is None or len(addresses) != len(connected.available):
            names |= {f"tasks.{name}": addresses for name in own}
        return with_domain(names, part.domain)

    def _of_application(self, parts: Sequence[_OwnPart]) -> Names:
        """Return the application's DNS records in these networks. If several have a name, the first one wins.

        Contested names start without an address. A container that shares no network with its own application's ``db``
        then gets no address for that name, rather than the address of another application's ``db``.
        """
        key = tuple(part.network for part in parts)
        if key not in self._application_names:
            names: dict[str, tuple[str, ...]] = {
                name: () for share in self._shares.values() for name in share.contested
            }
            for part in reversed(parts):
                hosts = promised_host_names(self._state, self._view, part.network, part.addresses)
                names |= with_domain(network_names(part.services.values(), hosts, part.network), part.domain)
            self._application_names[key] = names
        return self._application_names[key]


def _links(service: Service, parts: Sequence[_OwnPart]) -> Iterator[tuple[str, tuple[str, ...]]]:
    """Yield the DNS records for the service's ``links``. Each resolves in the first network shared with its target."""
    for name, target in service.links:
        linked = next((part.services[target] for part in parts if target in part.services), None)
        if linked is not None:
            yield name.lower(), linked.named
