"""Whose claims on the addresses of a deployment's private networks count: the same for all who hold the same changes.

Of two claims on the same the older one wins. What nodes claim, and why, is in ``networks``.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from ipaddress import IPv4Network

from gary.core.deployments.addresses import (
    Layout,
    RangeClaim,
    SlotAddress,
    SubnetClaim,
    VirtualClaim,
    address_at,
    subnet_at,
    subnet_of,
)
from gary.identity import NodeId, Slot


def is_occupied(network: IPv4Network, occupied: Iterable[IPv4Network]) -> bool:
    """Whether some of its addresses mean something else."""
    return any(network.overlaps(other) for other in occupied)


@dataclass(frozen=True)
class Allocation:
    """``layouts``: of the networks that something is in. The claims are those of nodes that have not left."""

    layouts: Mapping[str, Layout]
    range_claims: tuple[RangeClaim, ...] = ()
    subnet_claims: tuple[SubnetClaim, ...] = ()
    virtual_claims: tuple[VirtualClaim, ...] = ()
    slot_addresses: tuple[SlotAddress, ...] = ()

    @cached_property
    def standing_ranges(self) -> Mapping[str, RangeClaim]:
        """The claim that counts on the range of each network, whether another one has the same or not."""
        found: dict[str, RangeClaim] = {}
        for claim in sorted(self.range_claims, key=lambda claim: (-claim.turn, claim.since, claim.node)):
            found.setdefault(claim.network, claim)
        return found

    @cached_property
    def ranges(self) -> Mapping[str, IPv4Network]:
        """The addresses of each network that has some. No two have the same."""
        found = {network: layout.chosen for network, layout in self.layouts.items() if layout.chosen is not None}
        # Two sides of a broken network may have claimed the same range for two networks.
        for claim in sorted(self.standing_ranges.values(), key=lambda claim: (claim.since, claim.turn, claim.network)):
            if claim.network in self.layouts and not is_occupied(claim.addresses, found.values()):
                found.setdefault(claim.network, claim.addresses)
        return found

    @cached_property
    def owners(self) -> Mapping[tuple[str, int], NodeId]:
        """Whose each subnet of each network is."""
        owners: dict[tuple[str, int], NodeId] = {}
        for claim in sorted(self.subnet_claims, key=lambda claim: (claim.lamport, claim.node)):
            if claim.network in self.layouts and claim.subnet in self.layouts[claim.network].member_subnets:
                owners.setdefault((claim.network, claim.subnet), claim.node)
        return owners

    def is_full_for(self, node: NodeId, network: str) -> bool:
        """Whether others have all subnets of that network."""
        return all(self.owners.get((network, subnet), node) != node for subnet in self.layouts[network].member_subnets)

    def subnets(self, network: str) -> Mapping[NodeId, tuple[str, ...]]:
        """The subnets of each member that has any in that network, the one with its gateway first."""
        return self._subnets.get(network, {})

    @cached_property
    def _subnets(self) -> Mapping[str, Mapping[NodeId, tuple[str, ...]]]:
        found: dict[str, dict[NodeId, tuple[str, ...]]] = {}
        for claim in self.subnet_claims:
            if claim.network in self.ranges and self.owners.get((claim.network, claim.subnet)) == claim.node:
                subnet, those = subnet_at(self.ranges[claim.network], claim.subnet), found.setdefault(claim.network, {})
                those[claim.node] = (*those.get(claim.node, ()), subnet)
        return found

    def addresses(self, network: str) -> Mapping[tuple[NodeId, Slot], str]:
        """The address in that network of what each node keeps on each slot, where that has one and has not lost it."""
        return self._addresses.get(network, {})

    @cached_property
    def _addresses(self) -> Mapping[str, Mapping[tuple[NodeId, Slot], str]]:
        found: dict[str, dict[tuple[NodeId, Slot], str]] = {}
        for one in self.slot_addresses:
            if one.network in self.ranges and self.owners.get((one.network, subnet_of(one.offset))) == one.node:
                address = address_at(self.ranges[one.network], one.offset)
                found.setdefault(one.network, {})[one.node, one.slot] = address
        return found

    def virtual_offsets(self, network: str) -> Mapping[str, int]:
        """Each service's oldest claim on an address of that network that no other service has claimed before.

        So a clash of two services never moves a third one. An address that the spec names comes before any claim.
        """
        layout = self.layouts.get(network, Layout())
        said = (one for one in self.virtual_claims if one.network == network and one.offset in layout.virtual_offsets)
        stated = sorted(said, key=lambda claim: (claim.since, claim.node, claim.service))
        owners: dict[int, str] = {}
        for claim in stated:
            owners.setdefault(claim.offset, claim.service)
        found = dict(layout.fixed)
        for claim in stated:
            if owners[claim.offset] == claim.service:
                found.setdefault(claim.service, claim.offset)
        return found
