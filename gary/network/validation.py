"""What other hosts have said about a network is looked at before it goes into anything that reads commands."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network, ip_address
from typing import Final

from gary.network.base import KEY_SIZE_BYTES, Peer, PrivateNetwork, Wanted

_ID: Final = re.compile(r"[0-9a-f]{8}")
_ENDPOINT: Final = re.compile(r"(?:([0-9.]{7,15})|\[([0-9a-f:.]{2,45})\]):([0-9]{1,5})")


def checked(wanted: Wanted) -> tuple[Wanted, list[str]]:
    """What of it makes sense, and what is wrong with the rest."""
    faults: list[str] = []
    networks: dict[tuple[int, int], PrivateNetwork] = {}
    peers: list[Peer] = []
    for network in wanted.networks:
        try:
            _check_network(network)
            networks[_place(network, networks)] = network
        except ValueError as error:
            faults.append(f"the network {network.id!r:.20} is left out: {error}")
    for peer in wanted.peers:
        try:
            _check_peer(peer)
            peers.append(peer)
        except ValueError as error:
            faults.append(f"the peer at {peer.endpoint!r:.60} is left out: {error}")
    return Wanted(tuple(_with_ports_apart(networks.values(), faults)), tuple(peers)), faults


def _with_ports_apart(networks: Iterable[PrivateNetwork], faults: list[str]) -> Iterator[PrivateNetwork]:
    """Each port of the host leads to the first one that wants it."""
    used: set[tuple[str, int]] = set()
    for network in networks:
        kept = []
        for port in network.ingress:
            if (port.protocol, port.host_port) in used:
                faults.append(f"{port.protocol.upper()} port {port.host_port} leads to another service already")
            else:
                kept.append(port)
            used.add((port.protocol, port.host_port))
        yield replace(network, ingress=tuple(kept))


def _place(network: PrivateNetwork, others: Mapping[tuple[int, int], PrivateNetwork]) -> tuple[int, int]:
    """Its first and last address, as numbers. Raises ``ValueError`` if it is in the way of another one."""
    whole = IPv4Network(network.addresses)
    first, last = int(whole[0]), int(whole[-1])
    for (start, end), other in others.items():
        if network.id == other.id or (first <= end and start <= last):
            raise ValueError(f"the network {other.id} has the same id or some of the same addresses")
    return first, last


def _check_network(network: PrivateNetwork) -> None:
    """Raises ``ValueError``."""
    if not _ID.fullmatch(network.id):
        raise ValueError("its id is not eight hexadecimal digits")
    whole = IPv4Network(network.addresses)
    if not network.subnets:
        raise ValueError("this host has no part of its addresses")
    for subnet in network.subnets:
        if not IPv4Network(subnet).subnet_of(whole) or IPv4Network(subnet).num_addresses < 4:
            raise ValueError(f"{subnet} is no usable part of {whole}")
    for address in dict.fromkeys(_addresses(network)):
        if IPv4Address(address) not in whole:
            raise ValueError(f"{address} is not in {whole}")
    for port in network.ingress:
        if port.protocol not in ("tcp", "udp") or not (0 < port.host_port < 65536 and 0 < port.port < 65536):
            raise ValueError(f"{port.host_port}/{port.protocol} cannot lead to its port {port.port}")
    for client in network.clients:
        for address in client.resolvers:
            ip_address(address)
    answers = dict.fromkeys(addresses for client in network.clients for _, addresses in client.names)
    for address in dict.fromkeys(address for addresses in answers for address in addresses):  # of any network
        IPv4Address(address)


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
    for address, _ in network.hosts:
        yield address


def _check_peer(peer: Peer) -> None:
    """Raises ``ValueError``."""
    if len(peer.key) != KEY_SIZE_BYTES:
        raise ValueError(f"its key has {len(peer.key)} bytes, not {KEY_SIZE_BYTES}")
    endpoint = _ENDPOINT.fullmatch(peer.endpoint)
    if endpoint is None or not 0 < int(endpoint[3]) < 65536:
        raise ValueError("an endpoint is an IP address and a port, as 192.0.2.1:51820 or [2001:db8::1]:51820")
    ip_address(endpoint[1] or endpoint[2])
    if not peer.subnets:
        raise ValueError("it has no addresses")
    for subnet in peer.subnets:
        IPv4Network(subnet)
