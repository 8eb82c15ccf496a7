"""Fake members that only claim network addresses in a deployment's document."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Address, IPv4Network

from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.address_claims import (
    Claims,
    claims,
    record_claims,
)
from gary.core.deployments.networks.addresses import networks_of
from gary.core.deployments.networks.host_networks import clients, network_id, private_networks
from gary.model import formats
from gary.model.identity import Generation, NodeId, Slot
from gary.network.base import PrivateNetwork
from gary.spec import DEFAULT_NETWORK, Network, Service
from tests.gary.epochs import hear, meet, write
from tests.gary.facts import INSTANCE, NODES, Copy, promise, service, spec, view
from tests.gary.members import ID

NET = DEFAULT_NETWORK


def address_of(state: State, node: NodeId, slot: Slot, network: str = NET) -> str:
    """Return the slot's address on ``node``, or an empty string if it has none."""
    return state.network.allocation.addresses(network).get((node, slot), "")


@dataclass
class Host:
    """A member, and the slots for which it has containers."""

    copy: Copy
    slots: set[Slot] = field(default_factory=set)
    occupied: tuple[IPv4Network, ...] = ()

    @property
    def node(self) -> NodeId:
        return self.copy.node

    @property
    def state(self) -> State:
        return self.copy.state

    def promise(self, slot: Slot, state: PromiseState = PromiseState.HEALTHY) -> None:
        write(self.copy, lambda draft: draft.promise(promise(self.node, slot, state=state)))

    def keep(self, *slots: Slot) -> None:
        self.slots.update(slots)
        for slot in slots:
            self.promise(slot)

    def drop(self, slot: Slot) -> None:
        self.slots.discard(slot)
        self.promise(slot, PromiseState.WITHDRAWN)

    def claim(self, alive: Iterable[NodeId] = NODES) -> Claims:
        """Write the claims that are due, and assert that valid addresses stay the same unless a range is claimed."""
        before = self.addresses()
        due = claims(self.state, view(self.node, alive), self.slots, self.occupied)
        write(self.copy, lambda draft: record_claims(draft, due))
        if not due.ranges:
            assert self.addresses().items() >= {(slot, address) for slot, address in before.items() if address}
        return due

    def addresses(self, network: str = NET) -> dict[Slot, str]:
        """Return the addresses of the containers that are attached to ``network``."""
        attached = [slot for slot in sorted(self.slots) if network in networks_of(self.state.service(slot))]
        return {slot: address_of(self.state, self.node, slot, network) for slot in attached}

    def networks(self, alive: Iterable[NodeId] = NODES) -> dict[str, PrivateNetwork]:
        """Return the private networks that this host must set up, by name."""
        ids = {network_id(ID, network): network for network in self.state.network.own}
        cluster_view = view(self.node, alive)
        dns_clients = list(clients(ID, self.state, cluster_view, {}))
        return {ids[found.id]: found for found in private_networks(self.state, cluster_view, ID, dns_clients)}

    def network(self, alive: Iterable[NodeId] = NODES) -> PrivateNetwork:
        (found,) = self.networks(alive).values()
        return found


def application(nodes: Sequence[NodeId], *services: Service, networks: tuple[Network, ...] = ()) -> list[Host]:
    """Return one host per node. All are members, the first has deployed the application, and none has claims yet."""
    hosts = [Host(Copy(node)) for node in nodes]
    first, generation = hosts[0].copy, Generation(INSTANCE, 1 << 16, nodes[0])
    wanted = replace(spec(*(services or (service(replicas=9),))), networks=networks)
    write(first, lambda draft: draft.deploy(generation, wanted))
    write(first, lambda draft: draft.raise_format(formats.READS))
    for host in hosts:
        hear(host.copy.document, first.document)
        write(host.copy, lambda draft: draft.stay(nodes[0]))
    meet(*(host.copy for host in hosts))
    return hosts


def settle(hosts: Sequence[Host]) -> None:
    """Sync all hosts and let them claim, until no host has anything left to claim."""
    alive = [host.node for host in hosts]
    for _ in range(8):
        meet(*(host.copy for host in hosts))
        if not [due for host in hosts if (due := host.claim(alive)) != Claims()]:
            return
    raise AssertionError("the hosts never stop claiming")


def assert_sound(hosts: Sequence[Host]) -> None:
    """Assert that all hosts agree on the allocation, and that no two containers in a network share an address."""
    ranges = hosts[0].state.network.allocation.ranges
    assert not [pair for pair in itertools.combinations(ranges.values(), 2) if pair[0].overlaps(pair[1])]
    assert [host.state.network.allocation.ranges for host in hosts] == [ranges] * len(hosts)
    for network in hosts[0].state.network.own:
        _assert_sound_in(hosts, network)


def _assert_sound_in(hosts: Sequence[Host], network: str) -> None:
    range, parts = hosts[0].state.network.allocation.ranges[network], hosts[0].state.network.allocation.subnets(network)
    assert [host.state.network.allocation.subnets(network) for host in hosts] == [parts] * len(hosts)
    addresses = [address for host in hosts for address in host.addresses(network).values()]
    assert all(addresses)
    assert len(set(addresses)) == len(addresses)
    subnets = [IPv4Network(subnet) for given in parts.values() for subnet in given]
    assert not [pair for pair in itertools.combinations(subnets, 2) if pair[0].overlaps(pair[1])]
    for host in hosts:
        own = [IPv4Network(subnet) for subnet in parts.get(host.node, ())]
        reserved = [address for subnet in own for address in (subnet[0], subnet[1])]
        for address in map(IPv4Address, host.addresses(network).values()):
            assert address in range
            assert [address in subnet for subnet in own].count(True) == 1
            assert address not in reserved
