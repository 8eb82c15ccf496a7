"""The DNS answers that depend on which container asks. They come before those of its networks, in this order:

1. Its links.
2. Its own names, which resolve to its own address first, so that a server can bind to them.
3. If it is in a shared network, all names of its own application. So another application cannot take them over.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from gary.core.deployments.address_claims import in_order
from gary.core.deployments.address_keys import address_key, slot_at
from gary.core.deployments.cluster_view import ClusterView
from gary.core.deployments.container_names import compose_name
from gary.core.deployments.network_services import Addresses, Connected, own_addresses_in, own_services_in, services_in
from gary.core.deployments.service_names import (
    Names,
    aliases_of,
    domain_of,
    network_names,
    numbered_name,
    promised_host_names,
    with_domain,
)
from gary.core.deployments.state import State
from gary.identity import DeploymentId, Slot
from gary.spec import DEFAULT_NETWORK, Service
from gary.spec.name_clashes import qualified_name

OWN_NAME_ADDRESSES_MAX: Final = 16
"""A container's own service name has at most so many addresses, since each container has its own list."""


@dataclass(frozen=True, slots=True)
class _OwnPart:
    """An application's part of one network."""

    network: str
    domain: str
    addresses: Addresses
    services: Mapping[str, Connected]


class ClientNames:
    """The answers for one application's containers on ``view.node``.

    ``shared``: the documents of its shared networks, by the names that it has for them.
    """

    def __init__(self, id: DeploymentId, state: State, view: ClusterView, shared: Mapping[str, State]) -> None:
        self._id = id
        self._state = state
        self._view = view
        self._shared = shared
        self._parts: dict[str, _OwnPart | None] = {}
        self._application_names: dict[tuple[str, ...], Names] = {}

    def of(self, slot: Slot, service: Service) -> tuple[tuple[str, tuple[str, ...]], ...]:
        """``Client.names`` for the container that runs ``service`` on ``slot``."""
        # Private networks come first: their virtual addresses also lead to starting replicas.
        networks = sorted(in_order(self._state, service), key=self._shared.__contains__)
        place = self._view.node, address_key(slot, service)
        parts = [part for part in map(self._part, networks) if part is not None and place in part.addresses]
        names = dict(self._of_application(parts)) if any(part.network in self._shared for part in parts) else {}
        for part in reversed(parts):
            names |= self._of_container(part, slot, service, part.addresses[place])
        names.update(_links(service, parts))
        return tuple(names.items())

    def _part(self, network: str) -> _OwnPart | None:
        """None while the network has no range."""
        if network not in self._parts:
            self._parts[network] = (
                self._shared_part(network) if network in self._shared else self._private_part(network)
            )
        return self._parts[network]

    def _private_part(self, network: str) -> _OwnPart | None:
        state = self._state
        if network not in state.allocation.ranges:
            return None
        services = services_in(state, self._view, network)
        return _OwnPart(network, domain_of(state, network), state.allocation.addresses(network), services)

    def _shared_part(self, network: str) -> _OwnPart | None:
        shared = self._shared[network]
        if DEFAULT_NETWORK not in shared.allocation.ranges:
            return None
        services = own_services_in(self._id, self._state, self._view, network, shared)
        return _OwnPart(network, domain_of(shared, DEFAULT_NETWORK), own_addresses_in(self._id, shared), services)

    def _of_container(self, part: _OwnPart, slot: Slot, service: Service, address: str) -> Names:
        """The container's own names in one network. As under Compose they list its peers, healthy or not."""
        application, connected = self._state.name, part.services.get(service.name)
        peers = () if connected is None else (*connected.healthy, *connected.starting)
        everybody = (address, *(peer for peer in peers if peer != address))
        own = (service.name, qualified_name(application, service.name))
        aliases = (alias for alias in aliases_of(service, part.network) if alias not in self._state.services)
        first = everybody[:OWN_NAME_ADDRESSES_MAX]
        names = dict.fromkeys(own, first)
        for alias in aliases:
            others = (one for name, one in part.services.items() if name != service.name and one.service.aliases)
            bearers = (one for one in others if alias in aliases_of(one.service, part.network))
            names[alias] = (*first, *(peer for one in bearers for peer in one.available))[:OWN_NAME_ADDRESSES_MAX]
        names |= dict.fromkeys((numbered_name(service.name, slot), compose_name(application, slot)), (address,))
        if connected is None or len(everybody) != len(connected.available):
            names |= {f"tasks.{name}": everybody for name in own}
        return with_domain(names, part.domain)

    def _of_application(self, parts: Sequence[_OwnPart]) -> Names:
        """The application's names in these networks. Of two networks that have a name, the first one counts."""
        key = tuple(part.network for part in parts)
        if key not in self._application_names:
            names: dict[str, tuple[str, ...]] = dict.fromkeys(self._contested, ())
            for part in reversed(parts):
                hosts = promised_host_names(self._state, self._view, part.network, part.addresses)
                names |= with_domain(network_names(part.services.values(), hosts, part.network), part.domain)
            self._application_names[key] = names
        return self._application_names[key]

    @cached_property
    def _contested(self) -> Sequence[str]:
        """The application's names that guests of its shared networks have too.

        A container that shares no network with its application's ``db`` gets no address for it, rather than another
        application's.
        """
        own = short_names(self._state)
        found: list[str] = []
        for guest in (guest for shared in self._shared.values() for guest in shared.guests):
            found += (name for alias in (*guest.aliases, guest.host_name) if (name := alias.lower()) in own)
            if guest.service in own:
                found += (guest.service, f"tasks.{guest.service}", numbered_name(guest.service, slot_at(guest.slot)))
        return found


def short_names(state: State) -> set[str]:
    """The names of an application's services and their aliases, which other applications may have too."""
    aliases = (alias.name.lower() for service in state.services.values() for alias in service.aliases)
    return {*state.services, *aliases}


def _links(service: Service, parts: Sequence[_OwnPart]) -> Iterator[tuple[str, tuple[str, ...]]]:
    """Each link resolves in the first network that its target is in too."""
    for name, target in service.links:
        there = next((part.services[target] for part in parts if target in part.services), None)
        if there is not None:
            yield name.lower(), there.named
