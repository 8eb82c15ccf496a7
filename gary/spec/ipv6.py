"""Validate fixed IPv6 addresses. They are not routed between hosts, so each ties the services of its network."""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import IPv6Address, IPv6Network
from itertools import combinations
from typing import Final

from gary.spec.model import Fault, Partition, Spec

_PREFIXES: Final = range(32, 113)


def parse_ipv6_subnet(written: str) -> IPv6Network:
    """Raises ``ValueError``."""
    try:
        found = IPv6Network(written, strict=False)
    except ValueError as error:
        raise ValueError(f"invalid subnet {written[:64]!r}: expected an IPv6 range such as fd00:1::/64") from error
    if found.prefixlen not in _PREFIXES or found.is_link_local or found.is_multicast or "%" in written:
        raise ValueError(f"invalid subnet {found}: expected a /{_PREFIXES[0]} to /{_PREFIXES[-1]} such as fd00:1::/64")
    return found


def ipv6_faults(spec: Spec) -> Iterator[Fault]:
    subnets = {each.name: IPv6Network(each.ipv6_subnet) for each in spec.networks if each.ipv6_subnet and each.ipv6}
    for first, second in combinations(subnets, 2):
        if subnets[first].overlaps(subnets[second]):
            reason = f"subnet {subnets[second]} overlaps subnet {subnets[first]} of network {first}"
            yield Fault(("networks", second, "ipam", "config"), reason, "Give each network its own range")
    owners: dict[str, str] = {}
    for service in spec.services:
        for network, address in service.ipv6_addresses:
            keys, subnet = ("services", service.name, "networks", network, "ipv6_address"), subnets.get(network)
            if spec.shared(network) is not None:
                reason = "cannot set an address in a network that applications share"
                yield Fault(keys, reason, "Remove the address, or the network's name")
            elif subnet is None:
                reason = f"a fixed IPv6 address requires enable_ipv6 and an IPv6 subnet for network {network}"
                yield Fault(keys, reason, "Add the subnet under the network's ipam.config")
            elif not subnet[1] < IPv6Address(address) <= subnet[-1]:
                reason = f"address {address} is outside the range {subnet[2]} to {subnet[-1]}"
                yield Fault(keys, reason, "Choose an address in that range")
            elif owners.setdefault(address, service.name) != service.name:
                reason = f"address {address} is already used by service {owners[address]}"
                yield Fault(keys, reason, "Choose another address")
            elif service.replicas > 1:
                yield Fault(keys, "several replicas cannot have the same IPv6 address", "Remove the address")
        if service.partition is Partition.FAILOVER and (fixed := subnets.keys() & service.networks):
            reason = f"cannot fail over, because Gary cannot cut off the fixed IPv6 subnet of network {min(fixed)}"
            hint = "Remove ipv6_address from that network's services, or use partition: hold"
            yield Fault(("services", service.name, "x-gary", "partition"), reason, hint)
