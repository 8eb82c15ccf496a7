"""Decide which virtual IP addresses a node claims for the services of a network.

A service's address is claimed rather than derived from its name. There are too few addresses to avoid hash collisions,
and resolving collisions from the rest of the spec would change addresses whenever the spec changes.

The address of a service that has left the network is free again. It is reused last, because clients may have cached it,
and because a shared network cannot tell a removed application from a stopped one. Only its author may change a claim,
and that node may be gone. So the new claim is dated before the old one, which then loses in every version of Gary.
"""

from __future__ import annotations

from itertools import chain

from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.addresses import VirtualClaim, networks_of, position_of, rotated
from gary.model.identity import NodeId, service_of


def virtual_claims(state: State, network: str, node: NodeId) -> tuple[VirtualClaim, ...]:
    """Claim an address for each service without one. If none is free, DNS returns the service's replicas."""
    owners, offsets = (
        state.network.allocation.virtual_owners(network),
        state.network.allocation.layouts[network].virtual_offsets,
    )
    lacking, found = _lacking(state, network), []
    free = _free_offsets(state, network) if lacking else set()
    for name in lacking[: len(free)]:
        best = free - owners.keys() or free
        offset = next(each for each in rotated(position_of(name), offsets) if each in best)
        free.remove(offset)
        since = owners[offset].since - 1 if offset in owners else state.clock
        found.append(VirtualClaim(node, network, name, since, offset))
    return tuple(found)


def without_virtual_address(state: State, network: str) -> list[str]:
    """Return the services for which ``network`` has no virtual address left."""
    lacking = _lacking(state, network)
    return lacking if lacking and not _free_offsets(state, network) else []


def _lacking(state: State, network: str) -> list[str]:
    known = state.network.allocation.virtual_offsets(network)
    return [name for name in _services_in(state, network) if name not in known]


def _services_in(state: State, network: str) -> list[str]:
    if state.is_network:
        return list(dict.fromkeys(service_of(each.slot) for each in state.guests if not state.is_gone(each.node)))
    return [name for name, service in state.services.items() if network in networks_of(service)]


def _free_offsets(state: State, network: str) -> set[int]:
    allocation, known = state.network.allocation, state.network.allocation.virtual_offsets(network)
    running = map(state.versions.promised, chain.from_iterable(state.active_promises.values()))
    users = {*_services_in(state, network), *(each.name for each in running if each and network in networks_of(each))}
    undated = (offset for offset, claim in allocation.virtual_owners(network).items() if not claim.since)
    return set(allocation.layouts[network].virtual_offsets).difference(map(known.get, users), undated)
