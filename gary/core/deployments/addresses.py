"""The addresses of a deployment's private networks: what nodes state of them, and where each lies in its range.

An application may have several networks; each claim names its own. A network has a *range* of 4,096 addresses. It is
divided into 256 *subnets* of 16. A member that runs containers claims subnets, and gives their addresses to its
containers without asking anybody. An *offset* says where in the range an address lies, so it stays the same when the
range is replaced.

    subnet 0            nobody's: the first address of a range cannot be used
    subnets 1 to 223    of members: in each the engine's gateway, the host's router and 14 containers
    subnets 224 to 255  virtual addresses of services, but for the last one, to which the range broadcasts

A range that a Compose file chooses may have another size. A smaller one is divided in the same proportions; of a larger
one the first 4,096 addresses are divided.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from ipaddress import IPv4Address, IPv4Network
from typing import Final

from gary.identity import DeploymentId, NodeId, Slot
from gary.spec import DEFAULT_NETWORK, RuntimeName, Service, Spec
from gary.spec.networks import PRIVATE

SPACE: Final = IPv4Network("10.128.0.0/9")
"""From here ranges are drawn. Few networks of companies, and none of Docker's own, lie there."""
RANGE_PREFIX: Final = 20
SUBNET_PREFIX: Final = 28
SUBNET_SIZE: Final = 16
CONTAINERS_PER_SUBNET: Final = SUBNET_SIZE - 2
MEMBER_SUBNETS: Final = range(1, 224)
OFFSETS: Final = range(256 * SUBNET_SIZE)
NOWHERE: Final = 0
"""In place of the offset of a slot that has no address any more."""
GUEST_ID_LENGTH: Final = 16
"""So much of an application's id tells it from others in a network that they share."""


@dataclass(frozen=True)
class Layout:
    """How a network's range is divided. ``chosen``: the range, if the spec names it. ``fixed``: the offsets of the
    services whose addresses the spec names.
    """

    chosen: IPv4Network | None = None
    fixed: Mapping[str, int] = field(default_factory=dict)

    @property
    def _size(self) -> int:
        return len(OFFSETS) if self.chosen is None else min(len(OFFSETS), self.chosen.num_addresses)

    @cached_property
    def member_subnets(self) -> Sequence[int]:
        return _without(range(1, subnet_of(self._size * 7 // 8)), {*map(subnet_of, self.fixed.values())})

    @cached_property
    def virtual_offsets(self) -> Sequence[int]:
        return _without(range(self._size * 7 // 8, self._size - 1), {*self.fixed.values()})


def _without(numbers: range, taken: Collection[int]) -> Sequence[int]:
    return [number for number in numbers if number not in taken] if taken else numbers


def layout_of(spec: Spec, network: str) -> Layout:
    chosen = next((IPv4Network(one.subnet) for one in spec.networks if one.name == network and one.subnet), None)
    if chosen is None:
        return Layout()
    said = {one.name: IPv4Address(at) for one in spec.services for there, at in one.addresses if there == network}
    return Layout(chosen, {name: int(at) - int(chosen[0]) for name, at in said.items() if at in chosen})


@dataclass(frozen=True, slots=True)
class RangeClaim:
    """A node's own statement: "These are the addresses of that network".

    ``turn``: how many ranges the network has had before. ``since``: the deployment's clock when this one was claimed.
    """

    node: NodeId
    network: str
    turn: int
    since: int
    addresses: IPv4Network


@dataclass(frozen=True, slots=True)
class SubnetClaim:
    """A node's own statement: "This subnet is mine". ``lamport``: higher than that of all claims it knew of."""

    node: NodeId
    network: str
    lamport: int
    subnet: int


@dataclass(frozen=True, slots=True)
class VirtualClaim:
    """A node's statement: "This address stands for that service". ``since``: the deployment's clock at that time."""

    node: NodeId
    network: str
    service: str
    since: int
    offset: int


@dataclass(frozen=True, slots=True)
class SlotAddress:
    """A node's own statement: "What I keep on this slot has that address"."""

    node: NodeId
    network: str
    slot: Slot
    offset: int


@dataclass(frozen=True, slots=True)
class SharedEndpoint:
    """A node's own statement about a network that applications share: "This container of one of them is there".

    ``slot``: see ``guest_slot``. ``service`` and ``aliases``: how others may call it. ``has_virtual``: its service's
    name stands for an address that never changes. ``application``: the name of its application. ``host_name``: its
    hostname, unless that is among the aliases. ``boot_epoch``: that of its promise. Nodes before Gary 0.4 state none
    of these three.
    """

    node: NodeId
    slot: Slot
    service: str
    aliases: tuple[str, ...] = ()
    is_healthy: bool = False
    has_virtual: bool = True
    application: str = ""
    host_name: str = ""
    boot_epoch: int = 0

    @property
    def application_id(self) -> str:
        """The first characters of its application's id."""
        return self.slot.partition(".")[0]


def guest_slot(application: DeploymentId, slot: Slot) -> Slot:
    """What a slot of that application is called in networks that it shares with others."""
    return f"{application[:GUEST_ID_LENGTH]}.{slot}"


def networks_of(service: Service | None) -> tuple[str, ...]:
    """The private networks that the containers of ``service`` are in."""
    if service is None or service.network_mode != "bridge" or service.runtime is RuntimeName.PROCESS:
        return ()
    return service.networks or (DEFAULT_NETWORK,)


def parse_range(text: str) -> IPv4Network:
    """The range that ``text`` names; raises ``ValueError`` for what can be no private network's."""
    found = IPv4Network(text)
    if found.prefixlen != RANGE_PREFIX or str(found) != text or not any(map(found.subnet_of, PRIVATE)):
        raise ValueError("not the range of a private network")
    return found


def subnet_of(offset: int) -> int:
    return offset // SUBNET_SIZE


def container_offsets(subnet: int) -> range:
    """Those that containers may have.

    Any subnet may become its node's first, so each has room for the gateway and the router.
    """
    return range((subnet + 1) * SUBNET_SIZE - CONTAINERS_PER_SUBNET, (subnet + 1) * SUBNET_SIZE)


def address_at(network: IPv4Network, offset: int) -> str:
    return str(network[offset])


def subnet_at(network: IPv4Network, subnet: int) -> str:
    """As ``10.130.16.16/28``."""
    return f"{network[subnet * SUBNET_SIZE]}/{SUBNET_PREFIX}"
