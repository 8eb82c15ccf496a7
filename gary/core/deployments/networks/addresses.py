"""The IP address layout of a deployment's private networks, and the records with which nodes claim addresses.

An application may have several networks, and each claim names one. A network has a *range* of 4,096 addresses, divided
into 256 *subnets* of 16. A member that runs containers claims subnets and assigns their addresses to its containers on
its own. An *offset* is an address's position in the range, so it stays the same when the range is replaced.

  subnet 0            unused, because the first address of a range cannot be assigned
  subnets 1 to 223    for members: each has the engine's gateway, the host's router and 14 containers
  subnets 224 to 255  virtual addresses of services, except the last address, which is the broadcast address

A range set in a Compose file may have a different size. A smaller one is divided in the same proportions. Of a larger
one, only the first 4,096 addresses are used.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from ipaddress import IPv4Address, IPv4Network
from typing import Final

from gary.core.deployments.networks.routing import Routing
from gary.model.identity import DeploymentId, NodeId, Slot
from gary.spec import DEFAULT_NETWORK, RuntimeName, Service, Spec
from gary.spec.networks import PRIVATE

SPACE: Final = IPv4Network("10.128.0.0/9")
"""The default pool for network ranges. Few corporate networks, and none of Docker's defaults, use it."""
RANGE_PREFIX: Final = 20
SUBNET_PREFIX: Final = 28
SUBNET_SIZE: Final = 16
CONTAINERS_PER_SUBNET: Final = SUBNET_SIZE - 2
MEMBER_SUBNETS: Final = range(1, 224)
OFFSETS: Final = range(256 * SUBNET_SIZE)
NO_ADDRESS: Final = 0
"""The offset that marks a slot as no longer having an IP address."""
APPLICATION_ID_LENGTH: Final = 16
"""How many characters of an application's id identify the application in a shared network."""


@dataclass(frozen=True)
class Layout:
    """The division of a network's address range into node subnets and virtual service addresses.

    ``chosen``: the range, if the spec sets one. ``fixed``: the offsets of the services with a static IP address.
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
    chosen = next((IPv4Network(item.subnet) for item in spec.networks if item.name == network and item.subnet), None)
    if chosen is None:
        return Layout()
    static = {
        item.name: IPv4Address(address)
        for item in spec.services
        for name_there, address in item.addresses
        if name_there == network
    }
    return Layout(
        chosen, {name: int(address) - int(chosen[0]) for name, address in static.items() if address in chosen}
    )


@dataclass(frozen=True, slots=True)
class RangeClaim:
    """A node's claim of an IP address range for a private network.

    ``turn``: how many ranges the network had before. ``since``: the deployment's clock at the time of the claim.
    """

    node: NodeId
    network: str
    turn: int
    since: int
    addresses: IPv4Network


@dataclass(frozen=True, slots=True)
class SubnetClaim:
    """A node's claim of a subnet for its containers. ``lamport`` is higher than in all claims that the node knew."""

    node: NodeId
    network: str
    lamport: int
    subnet: int


@dataclass(frozen=True, slots=True)
class VirtualClaim:
    """A node's claim of a virtual IP address for a service. ``since``: the deployment's clock at that time."""

    node: NodeId
    network: str
    service: str
    since: int
    offset: int


@dataclass(frozen=True, slots=True)
class SlotAddress:
    """A node's record of the IP address that its container for a slot has in a network."""

    node: NodeId
    network: str
    slot: Slot
    offset: int


@dataclass(frozen=True, slots=True)
class SharedEndpoint:
    """A node's record that one of its containers is attached to a network that several applications share.

    ``slot``: see ``shared_slot``. ``service`` and ``aliases``: its DNS names. ``has_virtual``: the service name
    resolves to a stable virtual IP address. ``application``: its application's name. ``host_name``: its hostname,
    unless that is one of the aliases. ``boot_epoch``: that of its promise. ``is_proxy``: it has a cluster socket.
    ``routing``: recorded once the network has a proxy. ``is_preview``: its application is a preview, so others know it
    only by names that contain the application's. ``is_unnamed``: ``service`` is not one of its DNS names.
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
    is_proxy: bool = False
    routing: Routing | None = None
    is_preview: bool = False
    is_unnamed: bool = False

    @property
    def application_id(self) -> str:
        """The prefix of the id of the application that the container belongs to."""
        return self.slot.partition(".")[0]


def shared_slot(application: DeploymentId, slot: Slot) -> Slot:
    """Return the name of an application's slot in a shared network: the slot, prefixed with the application's id."""
    return f"{application[:APPLICATION_ID_LENGTH]}.{slot}"


def networks_of(service: Service | None) -> tuple[str, ...]:
    """Return the names of the private networks that the containers of ``service`` are attached to."""
    if service is None or service.network_mode != "bridge" or service.runtime is RuntimeName.PROCESS:
        return ()
    return service.networks or (DEFAULT_NETWORK,)


def parse_range(text: str) -> IPv4Network:
    """Parse a private network's address range in CIDR notation. Raise ``ValueError`` if it is not a valid one."""
    found = IPv4Network(text)
    if found.prefixlen != RANGE_PREFIX or str(found) != text or not any(map(found.subnet_of, PRIVATE)):
        raise ValueError(f"invalid network range {text!r}: expected a private IPv4 /{RANGE_PREFIX} network")
    return found


def subnet_of(offset: int) -> int:
    return offset // SUBNET_SIZE


def container_offsets(subnet: int) -> range:
    """Return the offsets of the addresses in ``subnet`` that can be assigned to containers.

    Any subnet may become its node's first, so each reserves addresses for the gateway and the router.
    """
    return range((subnet + 1) * SUBNET_SIZE - CONTAINERS_PER_SUBNET, (subnet + 1) * SUBNET_SIZE)


def address_at(network: IPv4Network, offset: int) -> str:
    """Return ``str(network[offset])``, but faster. Each change of a network formats all its addresses."""
    number = int(network.network_address) + offset
    return f"{number >> 24}.{number >> 16 & 255}.{number >> 8 & 255}.{number & 255}"


def subnet_at(network: IPv4Network, subnet: int) -> str:
    """Return subnet number ``subnet`` of ``network`` in CIDR notation, such as ``10.130.16.16/28``."""
    return f"{address_at(network, subnet * SUBNET_SIZE)}/{SUBNET_PREFIX}"


def position_of(seed: str) -> int:
    """Return where every node begins its search for a free range or address."""
    return int.from_bytes(hashlib.blake2b(seed.encode(), digest_size=8).digest(), "big")


def rotated(start: int, numbers: Sequence[int]) -> Iterator[int]:
    """Yield all ``numbers``, beginning at index ``start`` and wrapping around."""
    return (numbers[(start + step) % len(numbers)] for step in range(len(numbers)))
