"""Derives a container's IPv6 address from its IPv4 address, so that no host has to allocate or publish it. No IO.

These addresses are not routed between hosts. The engine translates them for the outside and for published ports.
"""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network, IPv6Network
from typing import Final

PREFIX: Final = IPv6Network("fd67:6172:7900::/96")


def ipv6_subnet(addresses: str) -> str:
    """Return the subnet that has the IPv6 addresses of the IPv4 range ``addresses``."""
    ipv4 = IPv4Network(addresses)
    return f"{ipv6_address(str(ipv4[0]))}/{PREFIX.prefixlen + ipv4.prefixlen}"


def ipv6_address(address: str, chosen_subnet: str = "") -> str:
    """In a subnet that a file has chosen, the address is far from the low ones that files give to services."""
    number = int(IPv4Address(address))
    if not chosen_subnet:
        return str(PREFIX[number])
    subnet = IPv6Network(chosen_subnet)
    half = min(subnet.num_addresses, PREFIX.num_addresses) // 2
    return str(subnet[half + number % half])
