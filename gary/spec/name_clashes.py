"""Warnings about names that several applications have in a shared network."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from gary.spec.limits import DEFAULT_NETWORK
from gary.spec.model import Network, Service, Spec


@dataclass(frozen=True, slots=True)
class _Bearer:
    """A service in the shared network. ``names``: its own name and its aliases there."""

    application: str
    service: str
    names: frozenset[str]

    @property
    def qualified(self) -> str:
        return qualified_name(self.application, self.service)


def qualified_name(application: str, service: str) -> str:
    """The name that Swarm would give the service, as ``shop_web``."""
    return f"{application}_{service}"


def clash_warnings(spec: Spec, present: Mapping[str, object]) -> list[str]:
    """One warning for each name of ``spec`` that is ambiguous in one of its shared networks.

    ``present``: by the name of each shared network, the ``services`` that a node has listed for it. Entries that are
    malformed are skipped, and an older node lists none.
    """
    found: list[str] = []
    for network in spec.networks:
        others = [one for one in _bearers(present.get(network.external_name)) if one.application != spec.name]
        members = [service for service in spec.services if network.name in (service.networks or (DEFAULT_NETWORK,))]
        for name in sorted({name for one in others for name in one.names}):
            theirs = sorted(one.qualified for one in others if name in one.names)
            found += _warnings(spec, network, members, name, theirs)
    return found


def _warnings(spec: Spec, network: Network, members: Sequence[Service], name: str, theirs: list[str]) -> Iterator[str]:
    where = f"the name {name!r} in the shared network {network.external_name!r}"
    if ours := [qualified_name(spec.name, one.name) for one in members if name in _names(one, network.name)]:
        yield (
            f"{where} belongs to several applications, and others reach any of them by it; "
            f"use {' or '.join((*ours, *theirs))} instead"
        )
        return
    owners = [one for one in spec.services if name == one.name or name in (alias.name.lower() for alias in one.aliases)]
    near = {there for owner in owners for there in owner.networks or (DEFAULT_NETWORK,) if name in _names(owner, there)}
    if apart := [one.name for one in members if owners and near.isdisjoint(one.networks or (DEFAULT_NETWORK,))]:
        yield (
            f"{where} has no address for {', '.join(apart)}, because {spec.name} uses that name in another network; "
            f"use {' or '.join(theirs)} to reach the other application"
        )


def _names(service: Service, network: str) -> set[str]:
    return {service.name, *(alias.name.lower() for alias in service.aliases if alias.network in ("", network))}


def _bearers(listed: object) -> Iterator[_Bearer]:
    for entry in listed if isinstance(listed, list | tuple) else ():
        match entry:
            case {"application": str(application), "service": str(service), "aliases": [*aliases]} if application:
                yield _Bearer(application, service, frozenset({service, *map(str, aliases)}))
