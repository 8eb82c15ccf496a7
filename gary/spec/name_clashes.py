"""Warn about DNS names that several applications use in the same shared network."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from gary.spec.domains import declared_domains
from gary.spec.limits import DEFAULT_NETWORK
from gary.spec.model import Network, Service, Spec


@dataclass(frozen=True, slots=True)
class AttachedService:
    """A service attached to a shared network. ``names`` holds its service name and its aliases in that network."""

    application: str
    service: str
    names: frozenset[str]

    @property
    def qualified(self) -> str:
        return qualified_name(self.application, self.service)


def qualified_name(application: str, service: str) -> str:
    """Return the name that Swarm would give the service, such as ``shop_web``."""
    return f"{application}_{service}"


def clash_warnings(spec: Spec, present: Mapping[str, Sequence[AttachedService]]) -> list[str]:
    """Return a warning for each DNS name of ``spec`` that is ambiguous in one of its shared networks.

    ``present`` has the services in each shared network, by the network's name.
    """
    found: list[str] = []
    for network in spec.networks:
        others = [other for other in present.get(network.external_name, ()) if other.application != spec.name]
        members = [service for service in spec.services if network.name in (service.networks or (DEFAULT_NETWORK,))]
        # The proxy finds a service with a domain by its address, and its own application resolves it first.
        routed = {service.name for service in members if declared_domains(service)}
        for name in sorted({name for other in others for name in other.names} - routed):
            theirs = sorted(other.qualified for other in others if name in other.names)
            found += _warnings(spec, network, members, name, theirs)
    return found


def _warnings(spec: Spec, network: Network, members: Sequence[Service], name: str, theirs: list[str]) -> Iterator[str]:
    where = f"the name {name!r} in the shared network {network.external_name!r}"
    if ours := [
        qualified_name(spec.name, service.name) for service in members if name in _names(service, network.name)
    ]:
        yield (
            f"{where} is used by several applications, so it may resolve to any of them; use "
            f"{' or '.join((*ours, *theirs))} instead"
        )
        return
    owners = [
        service
        for service in spec.services
        if name == service.name or name in (alias.name.lower() for alias in service.aliases)
    ]
    owner_networks = {
        owner_network
        for owner in owners
        for owner_network in owner.networks or (DEFAULT_NETWORK,)
        if name in _names(owner, owner_network)
    }
    if isolated := [
        service.name
        for service in members
        if owners and owner_networks.isdisjoint(service.networks or (DEFAULT_NETWORK,))
    ]:
        yield (
            f"{where} does not resolve for {', '.join(isolated)}, because {spec.name} uses that name in another "
            f"network; use {' or '.join(theirs)} to reach the other application"
        )


def _names(service: Service, network: str) -> set[str]:
    own = () if network in service.unnamed_in else (service.name,)
    return {*own, *(alias.name.lower() for alias in service.aliases if alias.network in ("", network))}
