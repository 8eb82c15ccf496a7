"""Resolves a container's DNS query, or chooses the upstream servers to forward it to. No IO.

A container is identified by its IP address and can resolve only the names of its own networks. These names have no IPv6
addresses. An AAAA query gets an empty response rather than NXDOMAIN, which some clients apply to all record types.
"""

from __future__ import annotations

from bisect import bisect
from collections.abc import Sequence
from socket import AF_INET, inet_pton

from gary.network.dns.base import Addresses, ClientRow, NetworkRow, Table
from gary.network.dns.wire_format import ANY, NOERROR, NXDOMAIN, PTR, REFUSED, A, BadQuery, Query, encode_name, record

_TTL_S = 1
"""How long clients may cache an answer. It is short because replicas move."""
_REVERSE_DOMAIN = ".in-addr.arpa"
_PLAIN_CLIENT: ClientRow = {}, (), (), False


class _Network:
    def __init__(self, row: NetworkRow) -> None:
        self.id, self.bridge, addresses, self.is_internal, self.names, self.hosts, self.clients = row
        first, _, prefix = addresses.partition("/")
        self.numbers = range(_number(first), _number(first) + (1 << 32 - int(prefix)))


class Names:
    """A resolver for the DNS names of all private networks on one host."""

    def __init__(self, table: Table) -> None:
        domain, rows = table
        self._suffix = f".{domain}"
        self._networks = sorted(map(_Network, rows), key=lambda network: network.numbers.start)
        self._starts = [network.numbers.start for network in self._networks]
        self._by_id = {network.id: network for network in self._networks}

    def answer(self, query: Query, client: str) -> bytes | list[str]:
        """Return the DNS response, or the upstream servers to forward the query to. An empty list means the host's.

        Raises ``BadQuery`` if the IP address ``client`` is not in any private network.
        """
        own = self._network_of(client)
        if own is None:
            raise BadQuery(
                f"the DNS client {client} is not in any private network of this host", query.response(REFUSED)
            )
        own_names, other_ids, servers, _ = own.clients.get(client, _PLAIN_CLIENT)
        networks = [own, *(self._by_id[id] for id in other_ids if id in self._by_id)]
        name = query.name.removesuffix(self._suffix)
        for names in (own_names, *(network.names for network in networks)):
            if name in names:
                return _address_response(query, self._ordered(names[name], query.id, client, own_names))
        address = _reversed_address(query.name)
        if (network := self._network_of(address)) is not None and network in networks:
            return _pointer_response(query, network.hosts.get(address, ""))
        if f".{query.name}".endswith(self._suffix):
            return query.response(NXDOMAIN)
        if all(network.is_internal for network in networks):
            return [server for server in servers if self._network_of(server) in networks] or query.response(NXDOMAIN)
        return list(servers)

    def may_have_ipv6(self, client: str) -> bool:
        network = self._network_of(client)
        return network is None or network.clients.get(client, _PLAIN_CLIENT)[-1]

    def bridge_of(self, client: str) -> str:
        """Return the bridge of the network with the address ``client``, or an empty string."""
        network = self._network_of(client)
        return "" if network is None else network.bridge

    def _ordered(self, addresses: Sequence[str], rotation: int, client: str, own_names: Addresses) -> Sequence[str]:
        """Rotate the addresses for round-robin DNS. The client's own address comes first, because it may bind to it."""
        if client in addresses:
            first = addresses.index(client)
        elif len(addresses) < 2 or (own_names and self._names_of_client(addresses[0]) == own_names):
            first = 0  # A container has the same names in all its networks, so this is its address in another one.
        else:
            first = rotation % len(addresses)
        return (*addresses[first:], *addresses[:first])

    def _names_of_client(self, address: str) -> Addresses:
        network = self._network_of(address)
        return {} if network is None else network.clients.get(address, _PLAIN_CLIENT)[0]

    def _network_of(self, address: str) -> _Network | None:
        number = _number(address)
        place = bisect(self._starts, number) - 1
        return self._networks[place] if place >= 0 and number in self._networks[place].numbers else None


def _address_response(query: Query, addresses: Sequence[str]) -> bytes:
    asked = addresses if query.type in (A, ANY) else ()
    return query.response(NOERROR, [record(A, _TTL_S, inet_pton(AF_INET, address)) for address in asked])


def _pointer_response(query: Query, name: str) -> bytes:
    encoded = encode_name(name)
    if encoded is None:
        return query.response(NXDOMAIN)
    return query.response(NOERROR, [record(PTR, _TTL_S, encoded)] if query.type in (PTR, ANY) else ())


def _reversed_address(name: str) -> str:
    """Return the IP address in an ``in-addr.arpa`` name of a reverse DNS lookup. Empty for other names."""
    if not name.endswith(_REVERSE_DOMAIN):
        return ""
    return ".".join(reversed(name.removesuffix(_REVERSE_DOMAIN).split(".")))


def _number(address: str) -> int:
    """Convert an IPv4 address to an integer. Return -1 if the string is not an IPv4 address."""
    try:
        return int.from_bytes(inet_pton(AF_INET, address))
    except (OSError, ValueError):
        return -1
