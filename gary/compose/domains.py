"""Expand ``x-gary.domain`` to Traefik's labels and the proxy's shared network."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import chain, count

from gary.compose.errors import InvalidValue, Problems
from gary.compose.readers import one_or_more, parsed
from gary.compose.tree import Entry, Node, entries_under
from gary.compose.values import integer
from gary.spec import DEFAULT_NETWORK, Network, RuntimeName, Service
from gary.spec.domains import PROXY_NETWORK, checked_domain, domain_labels
from gary.spec.limits import ITEMS_MAX


def with_domains(
    services: Sequence[Service], declared: Mapping[str, Network], written: Mapping[str, Entry], problems: Problems
) -> tuple[list[Service], dict[str, Network]]:
    """Return the services with their domains, and the file's networks with the proxy's."""
    network, found = _proxy_network(declared), []
    owners: dict[str, str] = {}
    for service in services:
        gary = entries_under(written[service.name].value, "x-gary")
        if "domain" in gary and (domains := problems.read(_domains, gary["domain"].value, ())):
            for domain in domains:
                if (owner := owners.setdefault(domain, service.name)) != service.name:
                    reason = f"{domain} is already the domain of the service {owner}"
                    problems.add_conflict(gary["domain"].place, reason, "Give each service its own name")
            found.append(_routed(service, domains, network, gary, problems))
            continue
        if "port" in gary and "domain" not in gary:
            problems.add_conflict(gary["port"].place, "this port is used only with a domain", "Add x-gary.domain")
        found.append(service)
    return found, {**declared, network.name: network} if owners else dict(declared)


def _domains(node: Node) -> tuple[str, ...]:
    if not (nodes := one_or_more(node)):
        raise InvalidValue(node.place, "must not be empty")
    if len(nodes) > ITEMS_MAX:
        raise InvalidValue(node.place, f"too many domains: {len(nodes)}, the limit is {ITEMS_MAX}", "Use a wildcard")
    return tuple(dict.fromkeys(map(parsed(checked_domain), nodes)))


def _proxy_network(declared: Mapping[str, Network]) -> Network:
    names = chain([PROXY_NETWORK], (f"{PROXY_NETWORK}-{number}" for number in count(2)))
    added = Network(next(name for name in names if name not in declared), external_name=PROXY_NETWORK)
    return next((each for each in declared.values() if each.external_name == PROXY_NETWORK), added)


def _routed(
    service: Service, domains: Sequence[str], network: Network, gary: Mapping[str, Entry], problems: Problems
) -> Service:
    place = gary["domain"].place
    if service.network_mode != "bridge" or service.runtime is not RuntimeName.DOCKER:
        reason = "the proxy reaches a service through a private network, and this service can join none"
        problems.add_conflict(place, reason, "Use a container without network_mode")
        return service
    ports = sorted({p.container for p in (*service.ports, *service.ingress, *service.expose) if p.protocol == "tcp"})
    if "port" in gary:
        ports = [problems.read(parsed(lambda text: integer(text, 1, 65_535)), gary["port"].value, 1)]
    elif ports[1:]:
        reason = f"the service has several ports, such as {ports[0]} and {ports[1]}"
        problems.add_conflict(place, reason, "Add the one that serves HTTP to x-gary, as in port: 8080")
    labels = domain_labels(domains, ports[0] if ports else None) | dict(service.labels)
    networks = {*(service.networks or (DEFAULT_NETWORK,)), network.name}
    return replace(service, labels=tuple(sorted(labels.items())), networks=tuple(sorted(networks)))
