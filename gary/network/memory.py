"""Networks that are only remembered, for simulations and for tests.

All hosts that can reach each other share a ``MemoryWire``. It judges as the real thing would: by what the hosts at both
ends were told.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Address, IPv4Network

from gary.network.base import Client, NetworkFailed, Peer, PrivateNetwork, Taken, Wanted, router_of
from gary.network.validation import checked


@dataclass
class MemoryWire:
    """The hosts by their public keys. Take one out, and it is lost."""

    hosts: dict[bytes, MemoryNetwork] = field(default_factory=dict)

    def take_out(self, network: MemoryNetwork) -> None:
        """Its host is lost, until it is told again what ought to be."""
        self.hosts = {key: host for key, host in self.hosts.items() if host is not network}

    def reaches(self, source: str, target: str) -> str:
        """Which container answers when the one at ``source`` asks ``target``, which may be virtual; empty: none."""
        asking = next((host for host in self.hosts.values() if host.network_of(source)), None)
        return "" if asking is None else asking.reaches(source, target)


class MemoryNetwork:
    """A ``HostNetwork``. ``applied``: what it was last told, as far as that made sense. ``key``: its public key."""

    def __init__(self, key: bytes, wire: MemoryWire) -> None:
        self.applied = Wanted()
        self.obstacle = ""
        """What this host lacks, if a test wants that."""
        self.routes: tuple[str, ...] = ()
        """Addresses that the host has for something else."""
        self.size_bytes_max = 1420
        """The largest packet that gets to this host and from it; 0: its port is shut."""
        self.questions: Mapping[str, int] = {}
        self._key = key
        self._wire = wire

    async def obstacles(self) -> Sequence[str]:
        return [self.obstacle] if self.obstacle else []

    async def taken(self) -> Sequence[Taken]:
        return self.taken_now()

    def taken_now(self) -> Sequence[Taken]:
        """``taken``, for who has no event loop."""
        others = [Taken(IPv4Network(addresses)) for addresses in self.routes]
        return [*others, *(Taken(IPv4Network(own.addresses), own.id) for own in self.applied.networks)]

    async def apply(self, wanted: Wanted) -> None:
        self.shape(wanted)

    def shape(self, wanted: Wanted) -> None:
        """``apply``, for who has no event loop."""
        self.applied, failures = checked(wanted.keeping(self._present().peers))
        self._wire.hosts[self._key] = self
        if failures:
            raise NetworkFailed("; ".join(failures))

    def _present(self) -> Wanted:
        """What the host has, be it from an earlier agent."""
        earlier = self._wire.hosts.get(self._key)
        return Wanted() if earlier is None else earlier.applied

    async def answer_names(self, networks: Sequence[PrivateNetwork]) -> None:
        self.shape(self.with_names(networks))

    def with_names(self, networks: Sequence[PrivateNetwork]) -> Wanted:
        """What ``answer_names`` makes of the host."""
        present, told = self._present(), {network.id: network for network in networks}
        named = tuple(
            replace(one, names=told[one.id].names, clients=told[one.id].clients, hosts=told[one.id].hosts)
            if one.id in told
            else one
            for one in present.networks
        )
        return replace(present, networks=named or tuple(networks))

    async def carried(self, wanted: Wanted) -> Mapping[bytes, int]:
        return self.carried_now(wanted)

    def carried_now(self, wanted: Wanted) -> Mapping[bytes, int]:
        """``carried``, for who has no event loop."""
        return {peer.key: self._carried_to(self._wire.hosts.get(peer.key)) for peer in wanted.peers}

    def _carried_to(self, other: MemoryNetwork | None) -> int:
        if other is None or all(peer.key != self._key for peer in other.applied.peers):
            return 0
        return min(self.size_bytes_max, other.size_bytes_max)

    async def close(self) -> None:
        return None

    def network_of(self, address: str) -> PrivateNetwork | None:
        """The network that has one of this host's containers at ``address``."""
        return next((network for network in self.applied.networks if _holds(network, address)), None)

    def reaches(self, source: str, target: str) -> str:
        """``MemoryWire.reaches`` for a container of this host: other applications may have the same addresses."""
        network = self.network_of(source)
        if network is None or self not in self._wire.hosts.values():
            return ""
        virtual = {address.address: address.replicas for address in network.virtual}
        return next((end for end in virtual.get(target, (target,)) if self._passes(network, source, end)), "")

    def enters(self, protocol: str, host_port: int) -> str:
        """Which container answers at that port of this host; empty: none."""
        found = [
            (network, replica)
            for network in self.applied.networks
            for port in network.ingress
            if (port.protocol, port.host_port) == (protocol, host_port)
            for replica in port.replicas
        ]
        return next((end for network, end in found if self._passes(network, router_of(network.subnets[0]), end)), "")

    def _passes(self, network: PrivateNetwork, source: str, target: str) -> bool:
        """A host with that address has the network, too, and each host knows that the other one has its address."""
        for other in self._wire.hosts.values():
            there = other.network_of(target)
            if there is not None and there.id == network.id:
                return other is self or (self.knows(other, target) and other.knows(self, source))
        return False

    def knows(self, other: MemoryNetwork, address: str) -> bool:
        """Whether it would look for ``address`` at the other host."""
        return any(peer.key == other._key and not peer.is_lost and _holds(peer, address) for peer in self.applied.peers)

    def names(self, asker: str, name: str) -> tuple[str, ...]:
        """What the container at ``asker`` is told when it asks for a name; nothing: there is no such name."""
        network = self.network_of(asker)
        if network is None:
            return ()
        client = next((client for client in network.clients if client.address == asker), Client(asker))
        others = [other.names for other in self.applied.networks if other.id in client.networks]
        heard = (client.names, network.names, *others)
        return next((dict(names)[name] for names in heard if name in dict(names)), ())


def _holds(holder: PrivateNetwork | Peer, address: str) -> bool:
    return any(IPv4Address(address) in IPv4Network(subnet) for subnet in holder.subnets)
