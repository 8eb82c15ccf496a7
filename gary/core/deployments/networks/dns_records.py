"""Service discovery: build the DNS records of one network. ``per_client_dns`` has the per-container answers.

For the service ``web`` of the application ``shop``:

  web, shop_web, aliases        its virtual address, or else its available replicas
  tasks.web, tasks.shop_web     its available replicas
  web.1, shop-web-1             the first replica, healthy or not
  a hostname                    that container, healthy or not

As in Docker, a name may be followed by the network's domain: ``web.shop_default``. If names conflict, a service name
wins, then a name that includes the application, then an alias, then a hostname. To other applications, a preview
has only its hostnames and names such as ``shop-pr-1_web``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from gary.core.deployments.containers.container_names import compose_name, host_name, kept_hostname
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.address_keys import address_keys, version
from gary.core.deployments.networks.addresses import networks_of
from gary.core.deployments.networks.network_services import Addresses, NetworkService, best_addresses
from gary.core.deployments.networks.traffic_targets import is_reachable, is_second_copy
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.model.identity import Slot, index_of
from gary.network.base import LABEL_LENGTH_MAX
from gary.spec import Service
from gary.spec.name_clashes import qualified_name

_NAME_LENGTH_MAX: Final = 253

Names = Mapping[str, tuple[str, ...]]
"""The IP addresses that each DNS name resolves to."""
HostNames = Sequence[tuple[str, str]]
"""Pairs of a container's hostname and its IP address."""


@dataclass(frozen=True, slots=True)
class Zone:
    """The DNS records of one network: ``names`` for forward lookups, and ``hosts`` for reverse lookups."""

    names: tuple[tuple[str, tuple[str, ...]], ...]
    hosts: tuple[tuple[str, str], ...]


def zone(state: State, view: ClusterView, network: str, services: Mapping[str, NetworkService]) -> Zone:
    """Build the DNS records of ``network``, which contains ``services``."""
    hosts, domain = host_names_in(state, view, network), domain_of(state, network)
    names = with_domain(network_names(services.values(), hosts, network), domain)
    if state.original:  # Its settings and data have the names from the original.
        as_original = [replace(each, application=state.original) for each in services.values()]
        names = {
            **with_domain(network_names(as_original, hosts, network), f"{state.original}_{network}"),
            **names,
        }
    # Docker answers a reverse lookup with the container name followed by the network name.
    preferred = [(f"{name}.{domain}", at) for connected in services.values() for name, at in _reverse_names(connected)]
    canonical = {address: name for name, address in (*reversed(hosts), *preferred) if address in names.get(name, ())}
    return Zone(tuple(sorted(names.items())), tuple(sorted(canonical.items())))


def domain_of(state: State, network: str) -> str:
    """Return the network's DNS domain, which is its Compose name: ``shop_default``, or ``proxy`` if it is shared."""
    return state.name if state.is_network else f"{state.name}_{network}"


def with_domain(names: Names, domain: str) -> Names:
    """Return ``names`` plus each name with ``domain`` appended. Names that are too long for DNS are omitted."""
    both = {f"{name}.{domain}": addresses for name, addresses in names.items()} | dict(names)
    return {name: addresses for name, addresses in both.items() if len(name) <= LABEL_LENGTH_MAX or _fits(name)}


def _fits(name: str) -> bool:
    return len(name) <= _NAME_LENGTH_MAX and all(len(label) <= LABEL_LENGTH_MAX for label in name.split("."))


def network_names(services: Iterable[NetworkService], hosts: HostNames, network: str) -> Names:
    """Return all DNS names in ``network`` with their addresses, without the domain suffix."""
    aliases: dict[str, list[NetworkService]] = {}
    qualified: dict[str, list[NetworkService]] = {}
    plain: dict[str, list[NetworkService]] = {}
    compose_names: list[tuple[str, str]] = []
    numbered: list[tuple[str, str]] = []
    for connected in services:
        if connected.application:
            qualified.setdefault(qualified_name(connected.application, connected.service.name), []).append(connected)
        if connected.is_preview:
            continue
        for alias in aliases_of(connected.service, network):
            aliases.setdefault(alias, []).append(connected)
        compose_names += _compose_names(connected)
        if network in connected.service.unnamed_in:
            continue
        plain.setdefault(connected.service.name, []).append(connected)
        numbered += (
            (numbered_name(connected.service.name, replica.slot), replica.address) for replica in connected.replicas
        )
    return {
        **_grouped(hosts),
        **{alias: _all_of(owners) for alias, owners in aliases.items()},
        **_grouped(compose_names),
        **_with_tasks(qualified),
        **_grouped(numbered),
        **_with_tasks(plain),
    }


def numbered_name(service: str, slot: Slot) -> str:
    return f"{service}.{index_of(slot)}"


def short_names(state: State) -> set[str]:
    """Return the names and aliases of an application's services, which may clash with those of other applications."""
    aliases = (alias.name.lower() for service in state.services.values() for alias in service.aliases)
    return {*state.services, *aliases}


def aliases_of(service: Service, network: str) -> list[str]:
    """Return the service's DNS aliases in ``network``, in lower case. A hostname is also listed with its domain."""
    names = [alias.name for alias in service.aliases if alias.network in ("", network)]
    if service.domainname and service.hostname in names:
        names.append(f"{service.hostname}.{service.domainname}")
    return list(dict.fromkeys(name.lower() for name in names))


def _compose_names(connected: NetworkService) -> Iterator[tuple[str, str]]:
    for replica in connected.replicas if connected.application else ():
        # In a shared network, a slot's name begins with the id of its application.
        yield compose_name(connected.application, f"{connected.service.name}/{index_of(replica.slot)}"), replica.address


def _reverse_names(connected: NetworkService) -> Iterator[tuple[str, str]]:
    """Yield the names for the addresses of a service and its replicas. Of several for one address, the last is best."""
    yield connected.service.name, connected.virtual
    if connected.application:
        yield qualified_name(connected.application, connected.service.name), connected.virtual
    yield from _compose_names(connected)


def _grouped(named: Iterable[tuple[str, str]]) -> Names:
    """Group (name, address) pairs by name. An empty address creates a DNS name that resolves to nothing."""
    found: dict[str, tuple[str, ...]] = {}
    for name, address in named:
        found[name] = found.get(name, ()) + ((address,) if address else ())
    return found


def _with_tasks(owners: Mapping[str, Sequence[NetworkService]]) -> Names:
    tasks = {f"tasks.{name}": _available(services) for name, services in owners.items()}
    return {name: _all_of(services) for name, services in owners.items()} | tasks


def _all_of(services: Sequence[NetworkService]) -> tuple[str, ...]:
    """Return the addresses for a DNS name that all of ``services`` share."""
    return services[0].named if len(services) == 1 else _available(services)


def _available(services: Sequence[NetworkService]) -> tuple[str, ...]:
    """Return the addresses of the healthy replicas of ``services``, or of the starting ones if none is healthy."""
    healthy = best_addresses(
        [replica for connected in services for replica in connected.replicas if replica.is_healthy]
    )
    return healthy or tuple(address for connected in services for address in connected.starting)


# Hostnames


def host_names_in(state: State, view: ClusterView, network: str) -> HostNames:
    """Return the hostname and IP address of each container in ``network``."""
    addresses = state.network.allocation.addresses(network)
    if not state.is_network:
        return promised_host_names(state, view, network, addresses)
    present = (endpoint for endpoint in state.guests if endpoint.host_name and is_reachable(state, view, endpoint.node))
    return [(endpoint.host_name, at) for endpoint in present if (at := addresses.get((endpoint.node, endpoint.slot)))]


def promised_host_names(state: State, view: ClusterView, network: str, addresses: Addresses) -> HostNames:
    """Return the hostname and IP address of an application's containers in ``network``, including replacements."""
    found = []
    for promise in (promise for promises in state.active_promises.values() for promise in promises):
        if not is_reachable(state, view, promise.node):
            continue
        for address_key, service in address_keys(state, promise.node, promise.slot).items():
            address = addresses.get((promise.node, address_key))
            if service is None or address is None or network not in networks_of(service):
                continue
            names = [host_name(state.name, promise.slot, promise.node, service, version(service), view)]
            # A container from before its hostname was recorded has the first name, so both are listed.
            kept = kept_hostname(state, promise.slot, service).lower()
            if kept and kept not in names and not is_second_copy(state, view, promise.slot, promise):
                names.append(kept)
            for name in filter(None, names):
                found.append((name, address))
                if service.domainname:
                    found.append((f"{name}.{service.domainname.lower()}", address))
    return found
