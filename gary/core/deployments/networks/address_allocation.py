"""Resolve the nodes' competing claims on IP ranges, subnets and addresses into one allocation.

The older of two conflicting claims wins, so nodes with the same changes get the same result. ``address_claims`` decides
what a node claims.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from ipaddress import IPv4Network

from gary.core.deployments.networks.addresses import (
    Layout,
    RangeClaim,
    SlotAddress,
    SubnetClaim,
    VirtualClaim,
    address_at,
    subnet_at,
    subnet_of,
)
from gary.core.deployments.networks.range_set import RangeSet
from gary.model.identity import NodeId, Slot


def is_occupied(network: IPv4Network, occupied: Iterable[IPv4Network]) -> bool:
    """Whether ``network`` overlaps any of the ``occupied`` IP ranges."""
    return RangeSet.of(occupied).overlaps(network)


@dataclass(frozen=True)
class Allocation:
    """The IP ranges, subnets and addresses that are in effect in a deployment's private networks.

    ``layouts``: the layout of each network that is in use. The claims are those of nodes that have not left.
    """

    layouts: Mapping[str, Layout]
    range_claims: tuple[RangeClaim, ...] = ()
    subnet_claims: tuple[SubnetClaim, ...] = ()
    virtual_claims: tuple[VirtualClaim, ...] = ()
    slot_addresses: tuple[SlotAddress, ...] = ()

    @cached_property
    def winning_ranges(self) -> Mapping[str, RangeClaim]:
        """The winning range claim of each network, even if it overlaps the range of another network."""
        found: dict[str, RangeClaim] = {}
        for claim in sorted(self.range_claims, key=lambda claim: (-claim.turn, claim.since, claim.node)):
            found.setdefault(claim.network, claim)
        return found

    @cached_property
    def ranges(self) -> Mapping[str, IPv4Network]:
        """The IP range of each network that has one. No two networks have the same range."""
        found = {network: layout.chosen for network, layout in self.layouts.items() if layout.chosen is not None}
        # Two sides of a network partition may have claimed the same range for different networks.
        for claim in sorted(self.winning_ranges.values(), key=lambda claim: (claim.since, claim.turn, claim.network)):
            if claim.network in self.layouts and not is_occupied(claim.addresses, found.values()):
                found.setdefault(claim.network, claim.addresses)
        return found

    @cached_property
    def owners(self) -> Mapping[tuple[str, int], NodeId]:
        """The node that owns each subnet, by network name and subnet number."""
        owners: dict[tuple[str, int], NodeId] = {}
        for claim in sorted(self.subnet_claims, key=lambda claim: (claim.lamport, claim.node)):
            if claim.network in self.layouts and claim.subnet in self.layouts[claim.network].member_subnets:
                owners.setdefault((claim.network, claim.subnet), claim.node)
        return owners

    def is_full(self, network: str) -> bool:
        """Whether each subnet of ``network`` has an owner."""
        return all((network, subnet) in self.owners for subnet in self.layouts[network].member_subnets)

    def is_full_for(self, node: NodeId, network: str) -> bool:
        """Whether other nodes own all subnets of ``network``, so that none is left for ``node``."""
        return all(self.owners.get((network, subnet), node) != node for subnet in self.layouts[network].member_subnets)

    def subnets(self, network: str) -> Mapping[NodeId, tuple[str, ...]]:
        """Return each member's subnets in ``network``. A member's first subnet contains its gateway."""
        return self._subnets.get(network, {})

    @cached_property
    def _subnets(self) -> Mapping[str, Mapping[NodeId, tuple[str, ...]]]:
        found: dict[str, dict[NodeId, tuple[str, ...]]] = {}
        for claim in self.subnet_claims:
            if claim.network in self.ranges and self.owners.get((claim.network, claim.subnet)) == claim.node:
                subnet, by_node = (
                    subnet_at(self.ranges[claim.network], claim.subnet),
                    found.setdefault(claim.network, {}),
                )
                by_node[claim.node] = (*by_node.get(claim.node, ()), subnet)
        return found

    def addresses(self, network: str) -> Mapping[tuple[NodeId, Slot], str]:
        """Return each container's IP address in ``network``, by node and slot. Lost subnets are ignored."""
        return self._addresses.get(network, {})

    @cached_property
    def _addresses(self) -> Mapping[str, Mapping[tuple[NodeId, Slot], str]]:
        found: dict[str, dict[tuple[NodeId, Slot], str]] = {}
        for entry in self.slot_addresses:
            if entry.network in self.ranges and self.owners.get((entry.network, subnet_of(entry.offset))) == entry.node:
                address = address_at(self.ranges[entry.network], entry.offset)
                found.setdefault(entry.network, {})[entry.node, entry.slot] = address
        return found

    def virtual_offsets(self, network: str) -> Mapping[str, int]:
        """Return the offset of each service's virtual IP address: its oldest claim that no other service made first.

        So a conflict between two services never changes the address of a third. A static address in the spec wins over
        any claim.
        """
        found = dict(self.layouts.get(network, Layout()).fixed)
        for offset, claim in self.virtual_owners(network).items():
            found.setdefault(claim.service, offset)
        return found

    def virtual_owners(self, network: str) -> Mapping[int, VirtualClaim]:
        """Return the winning claim of each virtual address by its offset, the oldest first."""
        return self._virtual_owners.get(network, {})

    @cached_property
    def _virtual_owners(self) -> Mapping[str, Mapping[int, VirtualClaim]]:
        found: dict[str, dict[int, VirtualClaim]] = {}
        default = Layout()
        for claim in sorted(self.virtual_claims, key=lambda claim: (claim.since, claim.node, claim.service)):
            if claim.offset in self.layouts.get(claim.network, default).virtual_offsets:
                found.setdefault(claim.network, {}).setdefault(claim.offset, claim)
        return found

    def lost_virtual_claims(self) -> list[VirtualClaim]:
        """Return the claims of addresses that another service has."""
        pairs = ((claim, self.virtual_owners(claim.network).get(claim.offset, claim)) for claim in self.virtual_claims)
        return [claim for claim, winner in pairs if claim.service != winner.service]
