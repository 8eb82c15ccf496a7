"""An in-memory fake network driver for simulations and tests.

Hosts that can reach each other share a ``MemoryWire``. As in a real network, whether a packet arrives depends on the
configuration of the hosts at both ends.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network

from gary.network.base import PATH_MTU_MIN, Client, NetworkFailed, Peer, PrivateNetwork, Taken, Wanted, router_of
from gary.network.checks import checked

_MTU = 1420


@dataclass
class MemoryWire:
    """A simulated physical network that connects fake hosts. ``hosts`` has the reachable hosts by public key."""

    hosts: dict[bytes, MemoryNetwork] = field(default_factory=dict)

    def take_out(self, network: MemoryNetwork) -> None:
        """Disconnect a host, as if it had crashed. It reconnects when its network is next configured."""
        self.hosts = {key: host for key, host in self.hosts.items() if host is not network}
        self.changed()

    def size_bytes_max(self, source: MemoryNetwork, target: MemoryNetwork) -> int:
        """Return the size of the largest packet that gets from one host to another, before encryption."""
        return min(source.size_bytes_max, target.size_bytes_max)

    def changed(self) -> None:
        """Let the hosts probe their peers again. Call it after changing a path."""
        for host in self.hosts.values():
            host.report(host.probe())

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
        self.size_bytes_max = _MTU
        """The simulated path MTU to and from this host. 0 means that its tunnel port is blocked."""
        self.questions: Mapping[str, int] = {}
        self.measured: Mapping[str, int] = {}
        """The results that ``watch_paths`` reports."""
        self._on_measured: Callable[[Mapping[str, int]], None] | None = None
        self._peers: Mapping[bytes, Peer] = {}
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
        self._peers = {peer.key: peer for peer in self.applied.peers}
        self.report(self.measured)
        self._wire.changed()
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
        if other is None or self._key not in other._peers:
            return 0
        size_bytes = min(self._wire.size_bytes_max(self, other), self._wire.size_bytes_max(other, self))
        return size_bytes if size_bytes >= PATH_MTU_MIN else 0

    def probe(self) -> Mapping[str, int]:
        """Return what probes would measure now, by probe address."""
        probed = (
            (peer.probe_address, self._wire.hosts.get(key)) for key, peer in self._peers.items() if peer.is_probed
        )
        return {to: self._carried_to(host) if host and host.applied.probe_address == to else 0 for to, host in probed}

    def report(self, sizes: Mapping[str, int]) -> None:
        """Store the results for the peers that are still probed, and pass them on if they have changed."""
        probed = (peer.probe_address for peer in self.applied.peers if peer.is_probed)
        before, self.measured = self.measured, {address: sizes[address] for address in probed if address in sizes}
        if self._on_measured is not None:
            self.watch(before, self._on_measured)

    async def watch_paths(self, known: Mapping[str, int] | None) -> Mapping[str, int]:
        changed = asyncio.Event()
        self.watch(known, lambda sizes: changed.set())
        await changed.wait()
        return self.measured

    def watch(self, known: Mapping[str, int] | None, changed: Callable[[Mapping[str, int]], None]) -> None:
        """Call ``changed`` once. The synchronous form of ``watch_paths``. A new agent starts without results."""
        if known is None:
            self.measured = {}
            self._wire.changed()
        self._on_measured = changed if self.measured == known else None
        if self.measured != known:
            changed(self.measured)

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
        return next((end for end in virtual.get(target, (target,)) if self.delivers(source, end)), "")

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
        return next((end for network, end in found if self.delivers(router_of(network.subnets[0]), end)), "")

    def delivers(self, source: str, target: str, size_bytes: int = 1) -> bool:
        """Whether a request and a response of this size pass between the local ``source`` and ``target``."""
        other = self._destination(source, target, size_bytes)
        return other is not None and other._destination(target, source, size_bytes) is self

    def _destination(self, source: str, target: str, size_bytes: int) -> MemoryNetwork | None:
        """Follow packets through at most one relay. Return the host that has ``target``, or None if they are lost."""
        host, network = self, self.network_of(source)
        if network is None:
            return None
        for _ in range(3):
            local = next((each for each in host.applied.networks if each.id == network.id), None)
            if local is not None and local.enclosures and host._separates(local, source, target):
                return None
            if local is not None and _holds(local, target):
                return host
            peer = next((peer for peer in host.applied.peers if not peer.is_lost and _holds(peer, target)), None)
            following = None if peer is None else self._wire.hosts.get(peer.key)
            if local is None or peer is None or following is None or not following.knows(host, source):
                return None
            lowered = (mtu for subnet, mtu in peer.mtus if _is_in(target, subnet))
            size_bytes = min(size_bytes, _MTU, *lowered)
            if size_bytes > self._wire.size_bytes_max(host, following):
                return None
            host = following
        return None

    def _separates(self, network: PrivateNetwork, *ends: str) -> bool:
        subnets = (*network.subnets, *(subnet for peer in self.applied.peers for subnet in peer.subnets))
        others = set(ends) - {*network.proxies, *map(router_of, subnets)}
        return any(not others.isdisjoint(group) and not others.issubset(group) for group in network.enclosures)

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
    return any(_is_in(address, subnet) for subnet in holder.subnets)


@lru_cache(maxsize=4096)
def _is_in(address: str, subnet: str) -> bool:
    return IPv4Address(address) in IPv4Network(subnet)
