"""An in-memory fake network driver for simulations and tests.

Hosts that can reach each other share a ``MemoryWire``. As in a real network, whether a packet arrives depends on the
configuration of the hosts at both ends.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Address, IPv4Network

from gary.network.base import Client, NetworkFailed, Peer, PrivateNetwork, Taken, Wanted, router_of
from gary.network.checks import checked


@dataclass
class MemoryWire:
    """A simulated physical network that connects fake hosts. ``hosts`` has the reachable hosts by public key."""

    hosts: dict[bytes, MemoryNetwork] = field(default_factory=dict)

    def take_out(self, network: MemoryNetwork) -> None:
        """Disconnect a host, as if it had crashed. It reconnects when its network is next configured."""
        self.hosts = {key: host for key, host in self.hosts.items() if host is not network}

    def reaches(self, source: str, target: str) -> str:
        """Return the address of the container that a connection from ``source`` to ``target`` reaches, or empty if
        none.

        ``target`` may be a virtual IP.
        """
        origin = next((host for host in self.hosts.values() if host.network_of(source)), None)
        return "" if origin is None else origin.reaches(source, target)


class MemoryNetwork:
    """A fake ``HostNetwork``. ``applied`` is the valid part of its last configuration, and ``key`` its public key."""

    def __init__(self, key: bytes, wire: MemoryWire) -> None:
        self.applied = Wanted()
        self.obstacle = ""
        """A missing prerequisite that ``obstacles`` reports. Tests set it to simulate a host without network support.
        """
        self.routes: tuple[str, ...] = ()
        """IP ranges that the simulated host uses for something other than Gary."""
        self.size_bytes_max = 1420
        """The simulated path MTU to and from this host. 0 means that its tunnel port is blocked."""
        self.questions: Mapping[str, int] = {}
        self._key = key
        self._wire = wire

    async def obstacles(self) -> Sequence[str]:
        return [self.obstacle] if self.obstacle else []

    async def taken(self) -> Sequence[Taken]:
        return self.taken_now()

    def taken_now(self) -> Sequence[Taken]:
        """Return the IP ranges in use on the host. The synchronous form of ``taken``."""
        others = [Taken(IPv4Network(addresses)) for addresses in self.routes]
        return [*others, *(Taken(IPv4Network(own.addresses), own.id) for own in self.applied.networks)]

    async def apply(self, wanted: Wanted) -> None:
        self.shape(wanted)

    def shape(self, wanted: Wanted) -> None:
        """Apply the desired network state. The synchronous form of ``apply``."""
        self.applied, failures = checked(wanted.keeping(self._present().peers))
        self._wire.hosts[self._key] = self
        if failures:
            raise NetworkFailed("; ".join(failures))

    def _present(self) -> Wanted:
        """Return the host's current network configuration, which an earlier agent may have applied."""
        earlier = self._wire.hosts.get(self._key)
        return Wanted() if earlier is None else earlier.applied

    async def answer_names(self, networks: Sequence[PrivateNetwork]) -> None:
        self.shape(self.with_names(networks))

    def with_names(self, networks: Sequence[PrivateNetwork]) -> Wanted:
        """Return the host's configuration with the DNS records of ``networks``, as ``answer_names`` applies it."""
        present, by_id = self._present(), {network.id: network for network in networks}
        named = tuple(
            replace(old, names=by_id[old.id].names, clients=by_id[old.id].clients, hosts=by_id[old.id].hosts)
            if old.id in by_id
            else old
            for old in present.networks
        )
        return replace(present, networks=named or tuple(networks))

    async def carried(self, wanted: Wanted) -> Mapping[bytes, int]:
        return self.carried_now(wanted)

    def carried_now(self, wanted: Wanted) -> Mapping[bytes, int]:
        """Return the simulated path MTU to each peer. The synchronous form of ``carried``."""
        return {peer.key: self._carried_to(self._wire.hosts.get(peer.key)) for peer in wanted.peers}

    def _carried_to(self, other: MemoryNetwork | None) -> int:
        if other is None or all(peer.key != self._key for peer in other.applied.peers):
            return 0
        return min(self.size_bytes_max, other.size_bytes_max)

    async def close(self) -> None:
        return None

    def network_of(self, address: str) -> PrivateNetwork | None:
        """Return the network in which ``address`` belongs to one of this host's subnets, or None."""
        return next((network for network in self.applied.networks if _holds(network, address)), None)

    def reaches(self, source: str, target: str) -> str:
        """Return the address of the container that a connection from a local container reaches, or empty if none.

        Unlike ``MemoryWire.reaches``, this works when applications on other hosts use the same addresses.
        """
        network = self.network_of(source)
        if network is None or self not in self._wire.hosts.values():
            return ""
        virtual = {address.address: address.replicas for address in network.virtual}
        return next((end for end in virtual.get(target, (target,)) if self._is_routable(network, source, end)), "")

    def enters(self, protocol: str, host_port: int) -> str:
        """Return the address of the container that answers on this host's published port, or empty if
        none.
        """
        found = [
            (network, replica)
            for network in self.applied.networks
            for port in network.ingress
            if (port.protocol, port.host_port) == (protocol, host_port)
            for replica in port.replicas
        ]
        return next(
            (end for network, end in found if self._is_routable(network, router_of(network.subnets[0]), end)), ""
        )

    def _is_routable(self, network: PrivateNetwork, source: str, target: str) -> bool:
        """Whether a host has ``target`` in the same network, and both hosts have a route to each other's address."""
        for other in self._wire.hosts.values():
            there = other.network_of(target)
            if there is not None and there.id == network.id:
                return other is self or (self.knows(other, target) and other.knows(self, source))
        return False

    def knows(self, other: MemoryNetwork, address: str) -> bool:
        """Whether this host routes ``address`` to the host ``other``."""
        return any(peer.key == other._key and not peer.is_lost and _holds(peer, address) for peer in self.applied.peers)

    def names(self, asker: str, name: str) -> tuple[str, ...]:
        """Resolve ``name`` by DNS for the container at the address ``asker``. Empty if the name does not exist."""
        network = self.network_of(asker)
        if network is None:
            return ()
        client = next((client for client in network.clients if client.address == asker), Client(asker))
        others = [other.names for other in self.applied.networks if other.id in client.networks]
        tables = (client.names, network.names, *others)
        return next((dict(names)[name] for names in tables if name in dict(names)), ())


def _holds(holder: PrivateNetwork | Peer, address: str) -> bool:
    return any(IPv4Address(address) in IPv4Network(subnet) for subnet in holder.subnets)
