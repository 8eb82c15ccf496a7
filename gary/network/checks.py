"""Validates network data from other hosts before it is used in ``ip``, ``nft`` or ``wg`` commands. No IO."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from ipaddress import ip_address
from typing import Final

from gary.network.base import KEY_SIZE_BYTES, Peer, PrivateNetwork, Wanted
from gary.network.ip_ranges import is_within, number_of, numbers_in

_ID: Final = re.compile(r"[0-9a-f]{8}")
_ENDPOINT: Final = re.compile(r"(?:([0-9.]{7,15})|\[([0-9a-f:.]{2,45})\]):([0-9]{1,5})")


def checked(wanted: Wanted) -> tuple[Wanted, list[str]]:
    """Return the valid networks and peers of ``wanted``, and an error message for each part that was dropped."""
    errors: list[str] = []
    networks: dict[tuple[int, int], PrivateNetwork] = {}
    peers: list[Peer] = []
    for network in wanted.networks:
        try:
            _check_network(network)
            networks[_unique_range(network, networks)] = network
        except ValueError as error:
            errors.append(f"ignoring the invalid network {network.id!r:.20}: {error}")
    for peer in wanted.peers:
        try:
            _check_peer(peer)
            peers.append(peer)
        except ValueError as error:
            errors.append(f"ignoring the invalid peer at {peer.endpoint!r:.60}: {error}")
    valid = tuple(_without_duplicate_ports(networks.values(), errors))
    return Wanted(valid, tuple(peers), probe_address=wanted.probe_address), errors


def _without_duplicate_ports(networks: Iterable[PrivateNetwork], errors: list[str]) -> Iterator[PrivateNetwork]:
    """Yield the networks without duplicate ingress ports. The first network that publishes a host port keeps it."""
    used: set[tuple[str, int]] = set()
    for network in networks:
        kept = []
        for port in network.ingress:
            if (port.protocol, port.host_port) in used:
                errors.append(f"{port.protocol.upper()} port {port.host_port} is already published by another service")
            else:
                kept.append(port)
            used.add((port.protocol, port.host_port))
        yield network if len(kept) == len(network.ingress) else replace(network, ingress=tuple(kept))


def _unique_range(network: PrivateNetwork, others: Mapping[tuple[int, int], PrivateNetwork]) -> tuple[int, int]:
    """Return the network's first and last IP address as numbers.

    Raises ``ValueError`` if its id or its IP range conflicts with one of ``others``.
    """
    numbers = numbers_in(network.addresses)
    first, last = numbers[0], numbers[-1]
    for (start, end), other in others.items():
        if network.id == other.id or (first <= end and start <= last):
            raise ValueError(f"the network {other.id} has the same id or an overlapping IP range")
    return first, last


def _check_network(network: PrivateNetwork) -> None:
    """Validate a network's id, subnets, addresses and ports. Raises ``ValueError``."""
    if not _ID.fullmatch(network.id):
        raise ValueError("the network id must be eight hexadecimal digits")
    ip_range, numbers = network.addresses, numbers_in(network.addresses)
    if not network.subnets:
        raise ValueError("this host has no subnet in the network")
    for subnet in network.subnets:
        if not is_within(subnet, ip_range) or len(numbers_in(subnet)) < 4:
            raise ValueError(f"invalid subnet {subnet}: expected at least 4 addresses within {ip_range}")
    for address in dict.fromkeys(_addresses(network)):
        if number_of(address) not in numbers:
            raise ValueError(f"the address {address} is not in {ip_range}")
    for port in network.ingress:
        if port.protocol not in ("tcp", "udp") or not (0 < port.host_port < 65536 and 0 < port.port < 65536):
            raise ValueError(f"invalid port mapping {port.host_port}:{port.port}/{port.protocol}")
    for client in network.clients:
        for address in client.resolvers:
            ip_address(address)
    answers = dict.fromkeys(addresses for client in network.clients for _, addresses in client.names)
    for address in dict.fromkeys(address for addresses in answers for address in addresses):  # may be in any network
        number_of(address)


def _addresses(network: PrivateNetwork) -> Iterator[str]:
    for _, addresses in network.names:
        yield from addresses
    for virtual in network.virtual:
        yield virtual.address
        yield from virtual.replicas
    for port in network.ingress:
        yield from port.replicas
    for client in network.clients:
        yield client.address
    for address, _ in (*network.hosts, *network.containers):
        yield address
    yield from (*network.enclosed, *network.proxies)


def _check_peer(peer: Peer) -> None:
    """Validate a peer's public key, endpoint and subnets. Raises ``ValueError``."""
    if len(peer.key) != KEY_SIZE_BYTES:
        raise ValueError(f"the public key has {len(peer.key)} bytes, expected {KEY_SIZE_BYTES}")
    endpoint = _ENDPOINT.fullmatch(peer.endpoint)
    if endpoint is None or not 0 < int(endpoint[3]) < 65536:
        raise ValueError(
            "invalid endpoint: expected an IP address and a port, such as 192.0.2.1:51820 or [2001:db8::1]:51820"
        )
    ip_address(endpoint[1] or endpoint[2])
    if not peer.routed:
        raise ValueError("the peer has no subnets")
    for subnet in (*peer.routed, *dict(peer.mtus)):
        numbers_in(subnet)
