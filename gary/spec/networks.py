"""What a spec says about private networks."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from itertools import combinations
from typing import Final

from gary.spec.limits import DEFAULT_NETWORK
from gary.spec.model import EndpointMode, Network, RuntimeName, Service, Spec

PRIVATE: Final = tuple(map(IPv4Network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16")))
"""The addresses that anybody may use (RFC 1918)."""
_PREFIXES: Final = range(12, 26)
"""Each host takes 16 addresses or more, so a /25 has room for six."""


def needs_network(service: Service) -> bool:
    """Whether the service says something that only a network across hosts can honour, so that it can run nowhere else.

    Any other service runs with such a network as well as without one. So does one with a further name in whichever
    networks it has (``container_name``, ``hostname``): that asks for no more than the service's own name does.
    """
    has_aliases = any(alias.network for alias in service.aliases)
    has_endpoints = service.endpoint_mode is not EndpointMode.VIP or service.ingress
    return bool(service.networks or has_aliases or service.links or has_endpoints)


def shared_network(name: str, *, is_internal: bool = False) -> Spec:
    """A network that applications share."""
    return Spec(name, (), networks=(Network(DEFAULT_NETWORK, is_internal),))


def parse_subnet(written: str) -> IPv4Network:
    """The addresses that somebody has chosen for a network. Raises ``ValueError`` with the reason."""
    try:
        found = IPv4Network(written)
    except ValueError as error:
        raise ValueError(f"is {written[:64]!r}; it must be a range of IPv4 addresses, as 172.20.0.0/24") from error
    if not any(map(found.subnet_of, PRIVATE)):
        raise ValueError(f"is {found}; it must lie in one of {', '.join(map(str, PRIVATE))}")
    if found.prefixlen not in _PREFIXES:
        raise ValueError(f"is {found}; it must be a /{_PREFIXES[0]} to /{_PREFIXES[-1]}: each host takes 16 addresses")
    return found


@dataclass(frozen=True, slots=True)
class NetworkFault:
    """``keys``: the way to what is wrong, as Compose files have it."""

    keys: tuple[str, ...]
    reason: str
    hint: str


def network_faults(spec: Spec) -> Iterator[NetworkFault]:
    """What does not fit together among the networks of a spec and its services."""
    yield from _subnet_faults(spec)
    yield from _address_faults(spec)
    for service in spec.services:
        if service.network_of and (reason := _unfit_owner(service, spec.service(service.network_of))):
            keys = ("services", service.name, "network_mode")
            yield NetworkFault(keys, f"names the service {service.network_of!r}, {reason}", "Name another one")
        if any(port.host_ip for port in service.ingress):
            reason = "has an ingress port with a host_ip, but ingress ports are open on all addresses"
            yield NetworkFault(("services", service.name, "ports"), reason, "Use mode: host")
        if service.entries and not service.ingress:
            reason = "has no effect without a port with mode: ingress"
            yield NetworkFault(("services", service.name, "x-gary", "entries"), reason, "Remove it, or add such a port")


def _subnet_faults(spec: Spec) -> Iterator[NetworkFault]:
    chosen = [network for network in spec.networks if network.subnet]
    for network in chosen:
        if network.external_name:
            reason = "does not go with a network that applications share: Gary chooses its addresses"
            yield NetworkFault(("networks", network.name, "ipam", "config"), reason, "Remove ipam.config")
    for one, other in combinations(chosen, 2):
        if IPv4Network(one.subnet).overlaps(IPv4Network(other.subnet)):
            reason = f"has {other.subnet}, which overlaps {one.subnet} of the network {one.name}"
            yield NetworkFault(("networks", other.name, "ipam", "config"), reason, "Give each network its own range")


def _address_faults(spec: Spec) -> Iterator[NetworkFault]:
    subnets = {network.name: IPv4Network(network.subnet) for network in spec.networks if network.subnet}
    owners: dict[str, str] = {}
    for service in spec.services:
        for network, address in service.addresses:
            keys, subnet = ("services", service.name, "networks", network, "ipv4_address"), subnets.get(network)
            if subnet is None:
                yield NetworkFault(keys, f"needs a subnet of the network {network}", "Add one under its ipam.config")
            elif not subnet[0] < IPv4Address(address) < subnet[-1]:
                yield NetworkFault(keys, f"is {address}, outside of {subnet[1]} to {subnet[-2]}", "Choose one of these")
            elif owners.setdefault(address, service.name) != service.name:
                yield NetworkFault(keys, f"is {address}, which {owners[address]} has already", "Choose another one")
            elif service.endpoint_mode is EndpointMode.DNSRR:
                yield NetworkFault(keys, "does not go with endpoint_mode: dnsrr", "Remove one of the two")


def _unfit_owner(sidecar: Service, owner: Service | None) -> str:
    """Why ``sidecar`` cannot use the network of ``owner``; empty: it can."""
    if owner is None:
        return "which the application does not have"
    if owner.network_of:
        return "which has no network of its own"
    if RuntimeName.DOCKER is not owner.runtime:
        return "which may run without a container"
    return "" if owner.mode is sidecar.mode else f"which is {owner.mode}, while this one is {sidecar.mode}"
