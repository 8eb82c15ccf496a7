"""IP address management (IPAM): decide which ranges, subnets and addresses this node claims in private networks.

There is no central allocator. In each network, every node claims what it needs and records that in the document:

- The first-ranked member (``assignment.failover_order``) whose host supports private networks claims the network's
  range, and a virtual IP address for each service (see ``virtual_claims``).
- Each member that runs slots claims subnets, and assigns each slot an address in them.

Two nodes that have not synced may claim the same thing. All nodes then agree that the older claim wins, and the loser
claims something else. To make that rare, each member starts its search for subnets at a different position, given by
its rank among all nodes. For ranges and service addresses all nodes start at the same position, so both sides of a
network partition make the same claim.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from ipaddress import IPv4Network
from itertools import chain, islice
from types import MappingProxyType

from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.address_allocation import is_occupied
from gary.core.deployments.networks.address_keys import address_keys
from gary.core.deployments.networks.addresses import (
    CONTAINERS_PER_SUBNET,
    NO_ADDRESS,
    RANGE_PREFIX,
    SPACE,
    RangeClaim,
    SlotAddress,
    SubnetClaim,
    VirtualClaim,
    container_offsets,
    networks_of,
    position_of,
    rotated,
)
from gary.core.deployments.networks.ingress_ports import ingress_versions, is_entry
from gary.core.deployments.networks.range_set import RangeSet
from gary.core.deployments.networks.virtual_claims import virtual_claims
from gary.core.deployments.scheduling.assignment import failover_order
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.volumes.layer_data import has_databases_in
from gary.model.identity import NodeId, Slot, is_one_off, slot_order
from gary.spec import Service

ATTEMPTS_MAX = 8
"""How many new ranges a node tries for a network before it gives up."""
RETURNS_MAX = 4 * ATTEMPTS_MAX
"""How often a node claims a network's stable range again. Higher, so that the hosts that try new ones give up first."""


@dataclass(frozen=True, slots=True)
class RangeHistory:
    """What a node remembers of a network's ranges, so that conflicts cannot renumber the network forever.

    ``stable``: the last range that worked on this host for a while. Since then, the node has claimed the new ranges in
    ``tried``, and has claimed the stable one again ``returns`` times.
    """

    stable: IPv4Network | None = None
    tried: tuple[IPv4Network, ...] = ()
    returns: int = 0


@dataclass(frozen=True, slots=True)
class Claims:
    """The new IP ranges, subnets and addresses that a node must record in the document.

    If ``subnets`` has any entry for a network, it lists all of the node's subnets in that network. ``released``: the
    networks in which the node gives up all its subnets.
    """

    ranges: tuple[RangeClaim, ...] = ()
    virtuals: tuple[VirtualClaim, ...] = ()
    subnets: tuple[SubnetClaim, ...] = ()
    addresses: tuple[SlotAddress, ...] = ()
    released: tuple[str, ...] = ()


def claims(
    state: State,
    view: ClusterView,
    slots: Collection[Slot],
    occupied: Collection[IPv4Network],
    lacking: Collection[NodeId] = (),
    space: IPv4Network = SPACE,
    histories: Mapping[str, RangeHistory] = MappingProxyType({}),
    *,
    has_containers: bool = True,
    expected: Collection[Slot] = (),
) -> Claims:
    """Return what this node must claim so that each of ``slots`` has an IP address in each of its networks.

    ``slots``: all slots that the node runs, is about to start or still has a container for. ``occupied``: ranges that
    this host uses for something else, such as other deployments. ``lacking``: members without private networks, which
    claim nothing. ``space``: the pool for new ranges. ``has_containers``: the deployment may have containers on this
    host, so its networks must stay here despite a conflict. ``expected``: slots that may soon come here with their
    data. They get a subnet now, so that they are not down while the host sets up the network.
    """
    if not state.network.own or state.effective is None:
        return Claims()
    is_first = next((caller for caller in failover_order(state, view, "") if caller not in lacking), "") == view.node
    keys = (address_key for slot in slots for address_key in address_keys(state, view.node, slot))
    order, ranges = sorted(keys, key=slot_order), dict(state.network.allocation.ranges)
    due = Claims()
    for network in state.network.own:
        recorded = _recorded_offsets(state, view.node, network)
        connected = [slot for slot in order if recorded.get(slot) or _is_in(state, slot, network)]
        taken, present = taken_ranges(ranges, network, occupied), ranges.get(network)
        history, own = histories.get(network, RangeHistory()), _claimed_by(state, network, view.node)
        is_here = present is not None and bool(connected or own)
        has_conflict = is_here and is_occupied(ranges[network], taken) and is_movable(state, network)
        # Only this node knows of a network that only its one-off containers use.
        is_due = present is None and (is_first or (bool(connected) and all(map(is_one_off, connected))))
        range = next_range(state, network, taken, space, RangeHistory()) if is_due else None
        if has_conflict:
            range = next_range(state, network, taken, space, history) if connected else _stable(history, taken)
        if range is not None:
            ranges[network] = range
            claim = RangeClaim(view.node, network, _turn(state, network), state.clock, range)
            due = replace(due, ranges=(*due.ranges, claim))
        if is_first:
            due = replace(due, virtuals=(*due.virtuals, *virtual_claims(state, network, view.node)))
        if has_conflict and range is None and not has_containers and present != history.stable:
            # A subnet would put the network on this host, where it would displace whatever has the range.
            due = replace(due, released=(*due.released, network)) if own else due
            continue
        subnets = _subnets(
            state, network, view, len(connected) or _needs_subnet(state, view, network, occupied, expected)
        )
        due = replace(
            due,
            subnets=(*due.subnets, *(() if subnets == own else subnets)),
            addresses=(*due.addresses, *_addresses(state, network, view.node, connected, subnets)),
        )
    return due


def record_claims(draft: Draft, due: Claims) -> None:
    """Add the ranges, subnets and addresses in ``due`` to ``draft``."""
    for range in due.ranges:
        draft.claim_range(range)
    for network in dict.fromkeys((*due.released, *(claim.network for claim in due.subnets))):
        draft.claim_subnets(network, [claim for claim in due.subnets if claim.network == network])
    for virtual in due.virtuals:
        draft.claim_virtual(virtual)
    for address in due.addresses:
        draft.give_address(address)


# Network selection


def networks_in_order(state: State, service: Service | None) -> list[str]:
    """Return the service's networks, non-internal ones first. The first one provides the container's default route."""
    return sorted(networks_of(service), key=lambda network: (is_internal(state, network), network))


def _is_in(state: State, slot: Slot, network: str) -> bool:
    return state.is_network or network in networks_of(state.service(slot))


def is_internal(state: State, network: str) -> bool:
    return network in state.network.internal


def forwarding_network(state: State, service: Service) -> str:
    """Return the service's first network that is not shared, because not every member is attached to a shared one."""
    return next((network for network in networks_in_order(state, service) if network in state.network.own), "")


def ingress_network(state: State, view: ClusterView, service: Service) -> str:
    """Return the network through which this node forwards the service's published ports; empty if it forwards none."""
    return forwarding_network(state, service) if service.ingress and is_entry(state, view, service, view.node) else ""


# Ranges


def is_movable(state: State, network: str) -> bool:
    """Whether a conflict on one host may renumber the network: it is not shared, and the spec sets no range for it.

    Renumbering replaces its containers, so none of them may have a database outside its mounts.
    """
    is_free = not state.is_network and state.network.allocation.layouts[network].chosen is None
    return is_free and not has_databases_in(state, network)


def taken_ranges(ranges: Mapping[str, IPv4Network], network: str, occupied: Collection[IPv4Network]) -> RangeSet:
    """Return what ``network`` must not overlap on this host: ``occupied``, and the deployment's other ``ranges``."""
    return RangeSet.of(occupied).plus(RangeSet.of(each for name, each in ranges.items() if name != network))


def next_range(
    state: State, network: str, taken: Collection[IPv4Network], space: IPv4Network, history: RangeHistory
) -> IPv4Network | None:
    """Return the range that this node would claim for the network, or None if none is free or the node has given up."""
    if (stable := _stable(history, taken)) is not None or len(history.tried) >= ATTEMPTS_MAX:
        return stable
    assert state.effective is not None
    seed = f"{state.effective.instance}/{network}/{_turn(state, network)}"
    ranges = _free_ranges(seed, space, (*taken, *history.tried))
    return next((addresses for addresses in ranges if addresses != history.stable), None)


def _stable(history: RangeHistory, taken: Collection[IPv4Network]) -> IPv4Network | None:
    """Return the network's stable range if this node may claim it again. Its containers then keep their addresses."""
    is_free = history.stable is not None and not is_occupied(history.stable, taken)
    return history.stable if is_free and history.returns < RETURNS_MAX else None


def _turn(state: State, network: str) -> int:
    current = state.network.allocation.winning_ranges.get(network)
    return 0 if current is None else current.turn + 1


def _free_ranges(seed: str, space: IPv4Network, taken: Iterable[IPv4Network]) -> Iterator[IPv4Network]:
    """Yield the ranges in ``space`` that overlap none of ``taken``, in an order derived from ``seed``.

    The step depends on the seed too. Otherwise all searches that start in a large route would end at the same range.
    """
    size = 1 << (space.max_prefixlen - RANGE_PREFIX)

    def numbers(addresses: IPv4Network) -> range:
        return range(int(addresses.network_address) // size, int(addresses.broadcast_address) // size + 1)

    pool = numbers(space)
    blocked = {number for other in taken if other.overlaps(space) for number in min(numbers(other), pool, key=len)}
    start, step = position_of(seed), position_of(f"{seed}/step") | 1  # An odd step visits all of 2**n positions.
    order = (pool[(start + index * step) % len(pool)] for index in range(len(pool)))
    return (IPv4Network((number * size, RANGE_PREFIX)) for number in order if number not in blocked)


# Subnets


def _needs_subnet(
    state: State, view: ClusterView, network: str, occupied: Collection[IPv4Network], expected: Collection[Slot]
) -> bool:
    """Whether this host needs a subnet without containers in it: to forward published ports, or for ``expected``."""
    addresses = state.network.allocation.ranges.get(network)
    leads_there = any(ingress_network(state, view, service) == network for service in ingress_versions(state, view))
    is_needed = leads_there or any(_is_in(state, slot, network) for slot in expected)
    return is_needed and addresses is not None and not is_occupied(addresses, occupied)


def lacks_subnet(state: State, network: str, node: NodeId) -> bool:
    """Whether the containers of ``node`` need another subnet of ``network``, and none is left."""
    if not state.network.allocation.is_full(network):
        return False
    versions = (each for own in state.promises_of(node) for each in address_keys(state, node, own.slot).values())
    needed = sum(network in networks_of(each) for each in versions) + sum(each.node == node for each in state.guests)
    return needed > CONTAINERS_PER_SUBNET * len(state.network.allocation.subnets(network).get(node, ()))


def _claimed_by(state: State, network: str, node: NodeId) -> tuple[SubnetClaim, ...]:
    return tuple(claim for claim in state.subnets if (claim.node, claim.network) == (node, network))


def _subnets(state: State, network: str, view: ClusterView, containers: int) -> tuple[SubnetClaim, ...]:
    """Return the subnets that this node should have: those that it still owns, plus enough new ones for its needs."""
    node, owners = view.node, state.network.allocation.owners
    kept = tuple(claim for claim in _claimed_by(state, network, node) if owners.get((network, claim.subnet)) == node)
    missing = -(-containers // CONTAINERS_PER_SUBNET) - len(kept)
    if missing <= 0:
        return kept
    stated = [claim for claim in state.subnets if claim.network == network]
    claimed = {claim.subnet for claim in stated}
    order = list(
        _by_rank(node, {node, *view.alive, *state.members}, state.network.allocation.layouts[network].member_subnets)
    )
    given_back = [subnet for subnet in order if subnet in claimed and (network, subnet) not in owners]
    # A removed member may come back, so prefer subnets that were never claimed.
    free = chain((subnet for subnet in order if subnet not in claimed), given_back)
    lamport = 1 + max((claim.lamport for claim in stated), default=0)
    return (*kept, *(SubnetClaim(node, network, lamport, subnet) for subnet in islice(free, missing)))


def _by_rank(node: NodeId, known: Collection[NodeId], subnets: Sequence[int]) -> Iterator[int]:
    """Yield all subnets in the order in which ``node`` tries to claim them.

    The node starts at its rank among the known nodes and advances in steps of their number. So nodes do not collide,
    however many subnets each needs, until a node has used up its share.
    """
    rank = sum(other < node for other in known)
    steps = subnets[rank :: len(known)]
    return chain(steps, (subnet for subnet in rotated(rank, subnets) if subnet not in steps))


# Addresses of containers


def _addresses(
    state: State, network: str, node: NodeId, slots: Sequence[Slot], subnets: Iterable[SubnetClaim]
) -> tuple[SlotAddress, ...]:
    """Assign an IP address from this node's ``subnets`` to each of ``slots`` that does not have one there yet."""
    recorded = _recorded_offsets(state, node, network)
    usable = {offset: None for claim in subnets for offset in container_offsets(claim.subnet)}
    kept: dict[int, Slot] = {}
    for slot in slots:
        if recorded.get(slot) in usable:
            kept.setdefault(recorded[slot], slot)
    missing = sorted({*slots} - {*kept.values()}, key=slot_order)
    former = {slot: recorded[slot] for slot in recorded.keys() - {*slots}}
    # Some clients cache an address for a long time, so prefer addresses that were never used.
    free = sorted((offset for offset in usable if offset not in kept), key={*former.values()}.__contains__)
    given = dict(zip(missing, free, strict=False))
    # Clear a former slot's address when it is reassigned, so the slot does not get it back if it returns.
    taken = {slot: NO_ADDRESS for slot in sorted(former) if former[slot] in given.values()}
    return tuple(SlotAddress(node, network, slot, offset) for slot, offset in {**given, **taken}.items())


def _recorded_offsets(state: State, node: NodeId, network: str) -> dict[Slot, int]:
    return {
        address.slot: address.offset
        for address in state.addresses
        if (address.node, address.network) == (node, network)
    }
