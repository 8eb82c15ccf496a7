"""Validate a spec's private networks, subnets and fixed addresses, and decide whether a service needs one."""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import IPv4Address, IPv4Network
from itertools import combinations
from typing import Final

from gary.spec.ipv6 import ipv6_faults
from gary.spec.limits import DEFAULT_NETWORK
from gary.spec.model import EndpointMode, Fault, Network, Service, Spec
from gary.spec.sidecars import sidecar_faults

PRIVATE: Final = tuple(map(IPv4Network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16")))
"""The private IPv4 ranges of RFC 1918."""
_PREFIXES: Final = range(12, 26)
"""The allowed prefix lengths. Each host takes at least 16 addresses, so a /25 is enough for six hosts."""


def needs_network(service: Service) -> bool:
    """Whether the service uses a feature that needs a cross-host network, so it can run only on nodes that support
    those.

    Any other service runs with or without such a network. This includes a service with an alias in all of its networks
    (``container_name``, ``hostname``), which needs nothing more than the service name does.
    """
    has_aliases = any(alias.network for alias in service.aliases)
    has_endpoints = service.endpoint_mode is not EndpointMode.VIP or service.ingress or service.docker_socket
    return bool(service.networks or has_aliases or service.links or has_endpoints)


def shared_network(name: str, *, is_internal: bool = False) -> Spec:
    """Return the spec of a network that applications can share. It has no services."""
    return Spec(name, (), networks=(Network(DEFAULT_NETWORK, is_internal),))


def parse_subnet(written: str) -> IPv4Network:
    """Parse and validate a user-chosen IPv4 subnet for a private network. Raises ``ValueError`` if it is invalid."""
    try:
        found = IPv4Network(written)
    except ValueError as error:
        raise ValueError(f"invalid subnet {written[:64]!r}: expected an IPv4 range such as 172.20.0.0/24") from error
    if not any(map(found.subnet_of, PRIVATE)):
        raise ValueError(f"invalid subnet {found}: must be within one of {', '.join(map(str, PRIVATE))}")
    if found.prefixlen not in _PREFIXES:
        raise ValueError(
            f"invalid subnet {found}: must be a /{_PREFIXES[0]} to /{_PREFIXES[-1]}, because each host takes 16 "
            "addresses"
        )
    return found


def network_faults(spec: Spec) -> Iterator[Fault]:
    """Yield the conflicts in a spec's network settings, such as overlapping subnets or duplicate addresses."""
    yield from _subnet_faults(spec)
    yield from _address_faults(spec)
    yield from ipv6_faults(spec)
    yield from sidecar_faults(spec)
    for service in spec.services:
        if any(port.host_ip for port in service.ingress):
            reason = "an ingress port cannot have a host_ip, because it is open on all addresses"
            yield Fault(("services", service.name, "ports"), reason, "Use mode: host")
        if service.entries and not service.ingress:
            reason = "x-gary.entries requires a port with mode: ingress"
            yield Fault(("services", service.name, "x-gary", "entries"), reason, "Remove entries, or add such a port")


def _subnet_faults(spec: Spec) -> Iterator[Fault]:
    chosen = [network for network in spec.networks if network.subnet]
    for network in chosen:
        if network.external_name:
            reason = "cannot set a subnet for a network that applications share: Gary chooses its addresses"
            yield Fault(("networks", network.name, "ipam", "config"), reason, "Remove ipam.config")
    for first, second in combinations(chosen, 2):
        if IPv4Network(first.subnet).overlaps(IPv4Network(second.subnet)):
            reason = f"subnet {second.subnet} overlaps subnet {first.subnet} of network {first.name}"
            yield Fault(("networks", second.name, "ipam", "config"), reason, "Give each network its own range")


def _address_faults(spec: Spec) -> Iterator[Fault]:
    subnets = {network.name: IPv4Network(network.subnet) for network in spec.networks if network.subnet}
    owners: dict[str, str] = {}
    for service in spec.services:
        for network, address in service.addresses:
            keys, subnet = ("services", service.name, "networks", network, "ipv4_address"), subnets.get(network)
            if subnet is None:
                yield Fault(
                    keys,
                    f"a fixed address requires a subnet for network {network}",
                    "Add a subnet under the network's ipam.config",
                )
            elif not subnet[0] < IPv4Address(address) < subnet[-1]:
                yield Fault(
                    keys,
                    f"address {address} is outside the range {subnet[1]} to {subnet[-2]}",
                    "Choose an address in that range",
                )
            elif owners.setdefault(address, service.name) != service.name:
                yield Fault(
                    keys, f"address {address} is already used by service {owners[address]}", "Choose another address"
                )
            elif service.endpoint_mode is EndpointMode.DNSRR:
                yield Fault(
                    keys, "a fixed address cannot be combined with endpoint_mode: dnsrr", "Remove one of the two"
                )
