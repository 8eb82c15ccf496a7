"""The limits of a *preview*: an application that a key has created with its grant for a pattern of names.

They add to those of the role ``deploy``, for every key that is no admin. That role trusts its key with what
applications share on a host or in a network. The code in a preview is unreviewed, so it gets no fixed port, no route,
and no name in a shared network that could be another application's.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from dataclasses import replace

from gary.core.commands.access.preview_limits import excesses, within_limits
from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.documents.state import State
from gary.core.deployments.updates.update_records import UpdateStage
from gary.model.preview_limits import PreviewLimits
from gary.model.roles import matches
from gary.spec import DEFAULT_NETWORK, Service, Spec
from gary.spec.domains import domain_labels, domains_in
from gary.spec.routing_labels import PREFIXES
from gary.spec.stops import as_started

_QUALIFIED = re.compile(r"[._]|-\d+$")
"""Finds what a name of the internet has, and what ``shop_web`` and ``shop-web-1`` have."""
_FORGING = frozenset({"NET_ADMIN", "NET_RAW"})
"""With these capabilities, a container can take the address of a neighbor."""


def owner_of(here: CommandedNode, command: Command, state: State, name: str) -> bytes:
    """Return the key whose preview the application is, or becomes through ``command``. Empty if it is none."""
    if state.spec is not None:
        return state.creator
    return command.operator if command.is_confined and here.key_access.patterns(command.operator, name) else b""


def foreign_domains(here: CommandedNode, creator: bytes, name: str, domains: Collection[str]) -> list[str]:
    """Return those of ``domains`` that no grant of the key ``creator`` covers."""
    granted = [pattern for grant in here.key_access.patterns(creator, name) for pattern in grant.domains]
    return sorted(domain for domain in domains if not any(matches(pattern, domain) for pattern in granted))


def added_reach(old: Spec, spec: Spec, limits: PreviewLimits) -> Iterator[str]:
    """Yield the reasons why ``spec`` could disturb other applications, except for what an admin has deployed."""
    approved = set(_reach(old, limits))
    yield from (reason for reason, value in _reach(spec, limits) if (reason, value) not in approved)


def newly_shared(state: State, spec: Spec) -> Iterator[str]:
    """Yield a reason if ``spec`` would put an earlier version into a shared network, whose limits it has not passed.

    Such a version still runs, or a failed update returns to it. It gets the networks of ``spec``, and a sidecar gets
    those of its owner there.
    """
    updates = (each for each in state.updates.last_statuses.values() if each.stage is not UpdateStage.OVER)
    for old in (*state.network.specs, *filter(None, (state.specs.get(each.before) for each in updates))):
        for service in old.services:
            for name in sorted(_shared_networks(spec, service) - _shared_networks(old, service)):
                yield f"the old version of {service.name} would join the shared network {name}; remove the preview"


def restricted(spec: Spec, limits: PreviewLimits) -> Spec:
    """Return ``spec`` within ``limits``, and without raw sockets in shared networks."""

    def without_raw_sockets(service: Service) -> Service:
        if not _shared_networks(spec, service) or {"ALL", "NET_RAW"} & {*service.cap_drop, *service.cap_add}:
            return service
        return replace(service, cap_drop=tuple(sorted((*service.cap_drop, "NET_RAW"))))

    return replace(spec, services=tuple(within_limits(without_raw_sockets(each), limits) for each in spec.services))


def _reach(spec: Spec, limits: PreviewLimits) -> Iterator[tuple[str, object]]:
    subnets = (subnet for each in spec.networks for subnet in (each.subnet, each.ipv6_subnet) if subnet)
    yield from ((f"a preview cannot choose the subnet {subnet}", "") for subnet in subnets)
    for service in spec.services:
        for excess, value in excesses(as_started(service), limits):
            yield f"a preview cannot {excess} (service {service.name})", value
        for port in (*service.ports, *service.expose, *service.ingress):
            if fixed := port.host or port.host_range:
                yield f"a preview cannot publish the fixed port {fixed} (service {service.name})", port
        for key, label in _own_routing(service):
            yield f"a preview cannot set the routing label {key} (service {service.name})", label
        if networks := _shared_networks(spec, service):
            for setting in _impersonation(service, networks):
                yield f"a preview cannot have {setting} in a shared network (service {service.name})", ""


def _own_routing(service: Service) -> Iterator[tuple[str, str]]:
    """Yield the routing labels that ``x-gary.domain`` would not set. They could match or redefine any route."""
    labels, prefixes = (*service.labels, *service.service_labels), (*PREFIXES, *map(str.lower, service.routing_labels))
    ports = [int(value) for key, value in labels if key.endswith(".port") and value.isdecimal() and len(value) < 6]
    domains = domains_in(labels)
    usual = {label for domain in domains for label in domain_labels([domain], next(iter(ports), None)).items()}
    usual.add(("traefik.enable", "false"))
    yield from (label for label in labels if label[0].lower().startswith(prefixes) and label not in usual)


def _shared_networks(spec: Spec, service: Service) -> set[str]:
    owner = spec.service(service.network_of) or service
    return {each.name for each in spec.networks if each.external_name} & {*(owner.networks or (DEFAULT_NETWORK,))}


def _impersonation(service: Service, networks: Collection[str]) -> Iterator[str]:
    aliases = (alias.name for alias in service.aliases if not alias.network or alias.network in networks)
    for name in (service.name, *aliases):
        if _QUALIFIED.search(name):
            yield f"the name {name}"
    if service.hostname:  # The engine itself resolves it for the neighbors on its host.
        yield f"the hostname {service.hostname}"
    if service.domainname:
        yield f"the domainname {service.domainname}"
    if service.mac_address:
        yield f"the MAC address {service.mac_address}"
    yield from (f"the address {address}" for network, address in service.addresses if network in networks)
    yield from (f"the capability {name}" for name in service.cap_add if name.upper().removeprefix("CAP_") in _FORGING)
