"""Select the labels of a service that reverse proxies may see, and tell a deploy who sees them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from gary.spec.domains import PROXY_NETWORK, declared_domains
from gary.spec.limits import DEFAULT_NETWORK
from gary.spec.model import Service, Spec

PREFIXES: Final = ("traefik.", "caddy")
SIZE_MAX: Final = 65_536
"""The most characters of routing labels that a service's containers, or the service itself, pass on."""

Labels = tuple[tuple[str, str], ...]


def routing_labels(service: Service, labels: Labels) -> Labels:
    """Return those of ``labels`` that have one of the service's prefixes, or none if they are too large."""
    selected = _selected(service, labels)
    return selected if _fits(selected) else ()


def _selected(service: Service, labels: Labels) -> Labels:
    prefixes = (*PREFIXES, *map(str.lower, service.routing_labels))
    return tuple(label for label in labels if label[0].lower().startswith(prefixes))


def _fits(labels: Labels) -> bool:
    return sum(len(name) + len(value) for name, value in labels) <= SIZE_MAX


def label_remarks(spec: Spec, has_proxy: Mapping[str, bool]) -> tuple[list[str], list[str]]:
    """Return the notes and the warnings about routing labels. ``has_proxy`` is by the name of a shared network."""
    notes, warnings = [], list(_size_warnings(spec))
    for network in (network for network in spec.networks if network.external_name):
        name = network.external_name
        joined = {service.name for service in spec.services if network.name in (service.networks or (DEFAULT_NETWORK,))}
        members = [service for service in spec.services if (service.network_of or service.name) in joined]
        labelled = ", ".join(each.name for each in members if _selected(each, each.labels + each.service_labels))
        if proxies := ", ".join(service.name for service in members if service.docker_socket):
            notes.append(
                f"{proxies} sees the routing labels of all containers in the shared network {name!r}, and every host "
                "of that network stores them"
            )
        elif labelled and has_proxy.get(name):
            notes.append(
                f"the shared network {name!r} has a proxy, so every host of that network stores the routing labels "
                f"of {labelled}"
            )
        elif labelled and name == PROXY_NETWORK and any(map(declared_domains, members)):
            warnings.append(
                f"no proxy serves the domains of {labelled}; deploy one with 'gary https', or start a stopped one"
            )
        elif labelled:
            warnings.append(
                f"no proxy in the shared network {name!r} sees the routing labels of {labelled} on other hosts; deploy "
                "one without 'docker_socket: engine', and every host of that network will store them"
            )
    return notes, warnings


def _size_warnings(spec: Spec) -> Iterator[str]:
    for service in spec.services:
        if not all(_fits(_selected(service, labels)) for labels in (service.labels, service.service_labels)):
            yield f"the routing labels of {service.name} have more than {SIZE_MAX} characters, so no proxy sees them"
