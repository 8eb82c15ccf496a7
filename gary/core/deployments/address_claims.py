"""The private networks of a deployment: who has which of their addresses, as one node sees it.

Nobody hands out addresses. For each network each node claims what it needs, and says so in the document:

- The first caller (``assignment.callers``) with a host that can have private networks claims the range, and an address
  for each service.
- A member that keeps slots claims subnets, and gives each slot an address in them.

Two that did not hear of each other may claim the same. Then the older claim wins, which is the same one for all who
hold the same changes, and the other node claims something else. So that this is rare, each begins to look in a place of
its own: members by their rank among all nodes. For a service and for the range all begin in the same place, where both
sides of a broken network claim alike.

The address of a service is claimed, and not derived from its name: there are too few for names that hash alike to be
rare, and to tell such names apart by what else is in the spec would change addresses with the spec. A claim on a
service's address is never given back, so the address is the same for as long as there is the deployment.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network
from itertools import chain, islice

from gary.core.deployments.address_allocation import is_occupied
from gary.core.deployments.address_keys import address_keys
from gary.core.deployments.addresses import (
    CONTAINERS_PER_SUBNET,
    NOWHERE,
    RANGE_PREFIX,
    SPACE,
    RangeClaim,
    SlotAddress,
    SubnetClaim,
    VirtualClaim,
    container_offsets,
    networks_of,
)
from gary.core.deployments.assignment import callers
from gary.core.deployments.cluster_view import ClusterView
from gary.core.deployments.document import Draft
from gary.core.deployments.state import State
from gary.identity import NodeId, Slot, service_of, slot_order
from gary.spec import Service

NETWORKS_SINCE = 2
"""The format of documents that has private networks."""


@dataclass(frozen=True, slots=True)
class Claims:
    """What a node has to state now; empty: nothing. ``subnets``: if any of a network, all that it has there from now
    on.
    """

    ranges: tuple[RangeClaim, ...] = ()
    virtuals: tuple[VirtualClaim, ...] = ()
    subnets: tuple[SubnetClaim, ...] = ()
    addresses: tuple[SlotAddress, ...] = ()


def claims(
    state: State,
    view: ClusterView,
    slots: Collection[Slot],
    occupied: Collection[IPv4Network],
    lacking: Collection[NodeId] = (),
    space: IPv4Network = SPACE,
) -> Claims:
    """What this node has to claim, so that each of ``slots`` has an address in each of its networks.

    ``slots``: all that it keeps, is about to start, or still has a container of. ``occupied``: addresses that mean
    something else on this host, such as the ranges of other deployments. ``lacking``: members whose hosts have no
    private networks, and that claim nothing. ``space``: from where this node draws ranges.
    """
    if state.format < NETWORKS_SINCE or not state.networks:
        return Claims()
    is_first = next((caller for caller in callers(state, view, "") if caller not in lacking), "") == view.node
    seated = (address_key for slot in slots for address_key in address_keys(state, view.node, slot))
    order, ranges = sorted(seated, key=slot_order), dict(state.allocation.ranges)
    due = Claims()
    for network in state.networks:
        said = _said(state, view.node, network)
        connected = [slot for slot in order if said.get(slot) or _is_in(state, slot, network)]
        others = (*occupied, *(addresses for name, addresses in ranges.items() if name != network))
        # Other applications are in a shared network, too: one host does not give all of them other addresses.
        may_move = bool(connected) and not state.is_network and state.allocation.layouts[network].chosen is None
        present = ranges.get(network)
        is_due = is_first if present is None else may_move and is_occupied(present, others)
        range = _range(state, network, view.node, others, space) if is_due else None
        if range is not None:
            ranges[network] = range.addresses
        subnets = _subnets(state, network, view, len(connected) or _is_entered(state, view, network, occupied))
        due = Claims(
            ranges=(*due.ranges, *([] if range is None else [range])),
            virtuals=(*due.virtuals, *(_virtuals(state, network, view.node) if is_first else ())),
            subnets=(*due.subnets, *(() if subnets == _claimed_by(state, network, view.node) else subnets)),
            addresses=(*due.addresses, *_addresses(state, network, view.node, connected, subnets)),
        )
    return due


def state_claims(draft: Draft, due: Claims) -> None:
    for range in due.ranges:
        draft.claim_range(range)
    for network in dict.fromkeys(claim.network for claim in due.subnets):
        draft.claim_subnets(network, [claim for claim in due.subnets if claim.network == network])
    for virtual in due.virtuals:
        draft.claim_virtual(virtual)
    for address in due.addresses:
        draft.give_address(address)


# Which networks


def in_order(state: State, service: Service | None) -> list[str]:
    """The networks of ``service``, those with a way out first: its containers take that of the first one."""
    return sorted(networks_of(service), key=lambda network: (is_internal(state, network), network))


def _is_in(state: State, slot: Slot, network: str) -> bool:
    return state.is_network or network in networks_of(state.service(slot))


def _services_in(state: State, network: str) -> Iterable[str]:
    if state.is_network:
        return dict.fromkeys(service_of(guest.slot) for guest in state.guests)
    return [name for name, service in state.services.items() if network in networks_of(service)]


def is_internal(state: State, network: str) -> bool:
    said = () if state.spec is None else state.spec.networks
    return any(one.name == network and one.internal for one in said)


def ingress_network(state: State, view: ClusterView, service: Service) -> str:
    """The network through which the ports of this node lead to ``service``; empty: there are none.

    Not all members have a part in networks that are shared with other applications.
    """
    own = [network for network in in_order(state, service) if network in state.networks]
    is_entry = not service.entries or view.node in view.entries.get(service.name, ())
    return own[0] if service.ingress and is_entry and own else ""


# Ranges


def _range(
    state: State, network: str, node: NodeId, occupied: Collection[IPv4Network], space: IPv4Network
) -> RangeClaim | None:
    """A claim on a new range for that network; None: none is free."""
    standing = state.allocation.standing_ranges.get(network)
    assert state.effective is not None
    turn = 0 if standing is None else standing.turn + 1
    ranges = _ranges(f"{state.effective.instance}/{network}/{turn}", space)
    free = next((addresses for addresses in ranges if not is_occupied(addresses, occupied)), None)
    return None if free is None else RangeClaim(node, network, turn, state.clock, free)


def _ranges(seed: str, space: IPv4Network) -> Iterator[IPv4Network]:
    """All ranges that there are, from one that ``seed`` names."""
    size, count = 1 << (space.max_prefixlen - RANGE_PREFIX), 1 << (RANGE_PREFIX - space.prefixlen)
    first = int(space.network_address)
    return (IPv4Network((first + number * size, RANGE_PREFIX)) for number in _from(_hash(seed), range(count)))


# Subnets


def _is_entered(state: State, view: ClusterView, network: str, occupied: Collection[IPv4Network]) -> bool:
    """Whether a host without containers there has a part in it, too, because its ports lead there."""
    addresses = state.allocation.ranges.get(network)
    leads_there = any(ingress_network(state, view, service) == network for service in state.services.values())
    return leads_there and addresses is not None and not is_occupied(addresses, occupied)


def _claimed_by(state: State, network: str, node: NodeId) -> tuple[SubnetClaim, ...]:
    return tuple(claim for claim in state.subnets if (claim.node, claim.network) == (node, network))


def _subnets(state: State, network: str, view: ClusterView, containers: int) -> tuple[SubnetClaim, ...]:
    """What this node is to have: what it has, without what it has lost, and as much more as it needs."""
    node, owners = view.node, state.allocation.owners
    kept = tuple(claim for claim in _claimed_by(state, network, node) if owners.get((network, claim.subnet)) == node)
    missing = -(-containers // CONTAINERS_PER_SUBNET) - len(kept)
    if missing <= 0:
        return kept
    stated = [claim for claim in state.subnets if claim.network == network]
    claimed = {claim.subnet for claim in stated}
    order = list(_by_rank(node, {node, *view.alive, *state.members}, state.allocation.layouts[network].member_subnets))
    given_back = [one for one in order if one in claimed and (network, one) not in owners]
    # Who was forgotten may come back. So what nobody has ever claimed comes first.
    free = chain((one for one in order if one not in claimed), given_back)
    lamport = 1 + max((claim.lamport for claim in stated), default=0)
    return (*kept, *(SubnetClaim(node, network, lamport, subnet) for subnet in islice(free, missing)))


def _by_rank(node: NodeId, known: Collection[NodeId], subnets: Sequence[int]) -> Iterator[int]:
    """All subnets for members, in the order in which ``node`` takes them.

    It begins at its rank among those that are known, and goes on in steps of their number. So they do not meet, however
    many subnets each needs, until there are none left in its steps.
    """
    rank = sum(other < node for other in known)
    steps = subnets[rank :: len(known)]
    return chain(steps, (subnet for subnet in _from(rank, subnets) if subnet not in steps))


# Addresses of containers


def _addresses(
    state: State, network: str, node: NodeId, slots: Sequence[Slot], subnets: Iterable[SubnetClaim]
) -> tuple[SlotAddress, ...]:
    """An address for each of ``slots`` that has none in ``subnets``, which are this node's."""
    said = _said(state, node, network)
    usable = {offset: None for claim in subnets for offset in container_offsets(claim.subnet)}
    kept: dict[int, Slot] = {}
    for slot in slots:
        if said.get(slot) in usable:
            kept.setdefault(said[slot], slot)
    missing = sorted({*slots} - {*kept.values()}, key=slot_order)
    former = {slot: said[slot] for slot in said.keys() - {*slots}}
    # Some clients remember an address for long. So those that nobody had before come first.
    free = sorted((offset for offset in usable if offset not in kept), key={*former.values()}.__contains__)
    given = dict(zip(missing, free, strict=False))
    # A slot that comes back is not to find its former address, which is another one's now.
    taken = {slot: NOWHERE for slot in sorted(former) if former[slot] in given.values()}
    return tuple(SlotAddress(node, network, slot, offset) for slot, offset in {**given, **taken}.items())


def _said(state: State, node: NodeId, network: str) -> dict[Slot, int]:
    return {one.slot: one.offset for one in state.addresses if (one.node, one.network) == (node, network)}


# Addresses of services


def _virtuals(state: State, network: str, node: NodeId) -> tuple[VirtualClaim, ...]:
    """A claim for each service that has no address. Without a free one, its name stands for its replicas."""
    known, offsets = state.allocation.virtual_offsets(network), state.allocation.layouts[network].virtual_offsets
    claimed = {claim.offset for claim in state.virtuals if claim.network == network}
    found = []
    for name in _services_in(state, network):
        if name not in known:
            offset = next((one for one in _from(_hash(name), offsets) if one not in claimed), None)
            if offset is not None:
                claimed.add(offset)
                found.append(VirtualClaim(node, network, name, state.clock, offset))
    return tuple(found)


# Where to begin


def _hash(text: str) -> int:
    return int.from_bytes(hashlib.blake2b(text.encode(), digest_size=8).digest(), "big")


def _from(start: int, numbers: Sequence[int]) -> Iterator[int]:
    """All ``numbers``, from one of them on and round to it."""
    return (numbers[(start + step) % len(numbers)] for step in range(len(numbers)))
