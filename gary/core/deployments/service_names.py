"""What each DNS name resolves to in one network. ``client_names`` has the answers that depend on who asks.

For the service ``web`` of the application ``shop``:

    web, shop_web, aliases        its virtual address, or else its available replicas
    tasks.web, tasks.shop_web     its available replicas
    web.1, shop-web-1             the first replica, healthy or not
    a hostname                    that container, healthy or not

As in Docker, a name may be followed by the network's domain: ``web.shop_default``. If two things have the same name, a
service's name wins over a name with the application in it, that over an alias, and that over a hostname.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from gary.core.deployments.address_keys import address_keys, version
from gary.core.deployments.addresses import networks_of
from gary.core.deployments.cluster_view import ClusterView
from gary.core.deployments.container_names import compose_name, host_name
from gary.core.deployments.network_services import Addresses, Connected
from gary.core.deployments.serving import is_reachable
from gary.core.deployments.state import State
from gary.identity import Slot, index_of
from gary.network.base import LABEL_LENGTH_MAX
from gary.spec import Service
from gary.spec.name_clashes import qualified_name

_NAME_LENGTH_MAX: Final = 253

Names = Mapping[str, tuple[str, ...]]
"""The addresses of each name."""
HostNames = Sequence[tuple[str, str]]
"""Hostnames, each with the address of its container."""


@dataclass(frozen=True, slots=True)
class Zone:
    """The DNS records of one network, as ``PrivateNetwork`` has them."""

    names: tuple[tuple[str, tuple[str, ...]], ...]
    hosts: tuple[tuple[str, str], ...]


def zone(state: State, view: ClusterView, network: str, services: Mapping[str, Connected]) -> Zone:
    """The records of one of the document's networks, in which ``services`` are."""
    hosts, domain = host_names_in(state, view, network), domain_of(state, network)
    names = with_domain(network_names(services.values(), hosts, network), domain)
    # Docker answers a reverse lookup with the container's name and the network's.
    preferred = [(f"{name}.{domain}", at) for one in services.values() for name, at in _compose_names(one)]
    canonical = {address: name for name, address in (*reversed(hosts), *preferred) if address in names.get(name, ())}
    return Zone(tuple(sorted(names.items())), tuple(sorted(canonical.items())))


def domain_of(state: State, network: str) -> str:
    """The name of that network under Compose: ``shop_default``, or ``proxy`` if it is shared."""
    return state.name if state.is_network else f"{state.name}_{network}"


def with_domain(names: Names, domain: str) -> Names:
    """``names``, each also with ``domain`` after it. Names that are too long for DNS are left out."""
    both = {f"{name}.{domain}": addresses for name, addresses in names.items()} | dict(names)
    return {name: addresses for name, addresses in both.items() if len(name) <= LABEL_LENGTH_MAX or _fits(name)}


def _fits(name: str) -> bool:
    return len(name) <= _NAME_LENGTH_MAX and all(len(label) <= LABEL_LENGTH_MAX for label in name.split("."))


def network_names(services: Iterable[Connected], hosts: HostNames, network: str) -> Names:
    """All names in that network, without its domain."""
    aliases: dict[str, list[Connected]] = {}
    qualified: dict[str, list[Connected]] = {}
    plain: dict[str, list[Connected]] = {}
    compose_names: list[tuple[str, str]] = []
    numbered: list[tuple[str, str]] = []
    for one in services:
        plain.setdefault(one.service.name, []).append(one)
        if one.application:
            qualified.setdefault(qualified_name(one.application, one.service.name), []).append(one)
        for alias in aliases_of(one.service, network):
            aliases.setdefault(alias, []).append(one)
        compose_names += _compose_names(one)
        numbered += ((numbered_name(one.service.name, replica.slot), replica.address) for replica in one.replicas)
    return {
        **_grouped(hosts),
        **{alias: _all_of(bearers) for alias, bearers in aliases.items()},
        **_grouped(compose_names),
        **_with_tasks(qualified),
        **_grouped(numbered),
        **_with_tasks(plain),
    }


def numbered_name(service: str, slot: Slot) -> str:
    return f"{service}.{index_of(slot)}"


def aliases_of(service: Service, network: str) -> list[str]:
    """The service's further names in that network, in lower case. A hostname among them counts with its domain too."""
    names = [alias.name for alias in service.aliases if alias.network in ("", network)]
    if service.domainname and service.hostname in names:
        names.append(f"{service.hostname}.{service.domainname}")
    return list(dict.fromkeys(name.lower() for name in names))


def _compose_names(one: Connected) -> Iterator[tuple[str, str]]:
    for replica in one.replicas if one.application else ():
        # The slot of a guest begins with the id of its application.
        yield compose_name(one.application, f"{one.service.name}/{index_of(replica.slot)}"), replica.address


def _grouped(named: Iterable[tuple[str, str]]) -> Names:
    """A name whose address is empty exists, and has no address."""
    found: dict[str, tuple[str, ...]] = {}
    for name, address in named:
        found[name] = found.get(name, ()) + ((address,) if address else ())
    return found


def _with_tasks(bearers: Mapping[str, Sequence[Connected]]) -> Names:
    tasks = {f"tasks.{name}": _available(services) for name, services in bearers.items()}
    return {name: _all_of(services) for name, services in bearers.items()} | tasks


def _all_of(services: Sequence[Connected]) -> tuple[str, ...]:
    """What a name resolves to that all of ``services`` have."""
    return services[0].named if len(services) == 1 else _available(services)


def _available(services: Sequence[Connected]) -> tuple[str, ...]:
    """The healthy replicas of all of them, or else the starting ones."""
    healthy = tuple(address for one in services for address in one.healthy)
    return healthy or tuple(address for one in services for address in one.starting)


# Hostnames


def host_names_in(state: State, view: ClusterView, network: str) -> HostNames:
    """The hostnames in one of the document's networks."""
    addresses = state.allocation.addresses(network)
    if not state.is_network:
        return promised_host_names(state, view, network, addresses)
    present = (guest for guest in state.guests if guest.host_name and is_reachable(state, view, guest.node))
    return [(guest.host_name, at) for guest in present if (at := addresses.get((guest.node, guest.slot)))]


def promised_host_names(state: State, view: ClusterView, network: str, addresses: Addresses) -> HostNames:
    """The hostnames of an application's containers in that network, also of those that are about to replace others."""
    found = []
    versions: dict[int, str] = {}  # By identity: to hash a service costs more than all the rest.
    for promise in (promise for standing in state.standing.values() for promise in standing):
        if not is_reachable(state, view, promise.node):
            continue
        for address_key, service in address_keys(state, promise.node, promise.slot).items():
            address = addresses.get((promise.node, address_key))
            if service is None or address is None or network not in networks_of(service):
                continue
            if id(service) not in versions:
                versions[id(service)] = version(service)
            if name := host_name(state.name, promise.slot, promise.node, service, versions[id(service)], view):
                found.append((name, address))
                if service.domainname:
                    found.append((f"{name}.{service.domainname.lower()}", address))
    return found
