"""Decide which node should hold a floating address. No IO.

Each member grades all members from the document and its own view. A node takes the address if its grade is better than
the holder's, and the holder lets go when it sees that. Equal grades move nothing, so a returning host does not take the
address back. There is no quorum: each side of a partition has a holder, and the higher turn wins afterwards.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import combinations
from typing import NamedTuple

from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.address_claims import forwarding_network
from gary.core.deployments.networks.address_holds import AddressHold, HoldState
from gary.core.deployments.networks.traffic_targets import may_run, reachable, serves
from gary.core.deployments.scheduling.assignment import live_members, live_promises
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.grades import Fitness, Grade
from gary.core.deployments.scheduling.suitability import fault_fitness
from gary.model.host_faults import HostFault
from gary.model.identity import NodeId, rendezvous, service_of
from gary.spec import Service
from gary.spec.floating_addresses import needs_local_replica


class AddressGrade(NamedTuple):
    """How well a node would serve an address. Lower is better, and earlier fields count first.

    ``unserved``: how many of the address's services it cannot serve. ``host``: the grade of its host's faults.
    ``is_leaving``: it is draining, or hands a replica over.
    """

    unserved: int
    host: Grade = Grade.ABLE
    is_leaving: bool = False


def valid_holds(state: State, view: ClusterView, address: str) -> list[AddressHold]:
    """Return the entries of the members whose hosts have not rebooted since, the highest turn first."""
    holds = (each for each in state.holds if each.address == address and not state.is_gone(each.node))
    valid = (each for each in holds if each.boot_epoch >= view.host_epoch(each.node))
    return sorted(valid, key=lambda each: (each.turn, each.node), reverse=True)


def live_holder(state: State, view: ClusterView, address: str) -> AddressHold | None:
    holds = valid_holds(state, view, address)
    return next((each for each in holds if each.state is HoldState.HELD and each.node in view.alive), None)


def lost_holder(state: State, view: ClusterView, address: str) -> AddressHold | None:
    """Return the entry of the last holder if its node is down. Its host may still have the address."""
    last = next((each for each in valid_holds(state, view, address) if each.turn or each.state is HoldState.HELD), None)
    return last if last and last.state is HoldState.HELD and last.node not in view.alive else None


def holder_of(state: State, view: ClusterView, address: str) -> AddressHold | None:
    """Return the entry of the node that clients reach. It may be one whose agent is restarting."""
    lost = lost_holder(state, view, address)
    return live_holder(state, view, address) or (lost if lost and lost.node in view.awaited else None)


def grade(state: State, view: ClusterView, address: str, node: NodeId) -> AddressGrade:
    users = state.address_users[address]
    served = [(service, replicas) for service in users if (replicas := _replicas_for(state, view, service, node))]
    if not served or any(view.cannot_hold(node, service, address) for service in users):
        return AddressGrade(len(users))
    is_handing_over = any(needs_local_replica(each) and all(p.yielding for p in replicas) for each, replicas in served)
    is_leaving = node in view.draining or is_handing_over
    return AddressGrade(len(users) - len(served), host_fitness(state, view, address, node).grade, is_leaving)


def host_fitness(state: State, view: ClusterView, address: str, node: NodeId) -> Fitness:
    """Return the worst fault of ``node`` that affects the address's services."""
    if _is_cut_off(view, node):
        view = replace(view, faults={node: (*view.faults.get(node, ()), HostFault.TUNNEL_BLOCKED)})
    return fault_fitness(view, node, *state.address_users[address])


def _is_cut_off(view: ClusterView, node: NodeId) -> bool:
    """Whether the container traffic of two peers reaches each other, but not ``node``.

    The node reports its blocked tunnel only some seconds later, because that also moves data. Clients cannot wait.
    """
    peers = [peer for peer, missed in view.unreachable.items() if node in missed and peer in view.alive]
    return any(b not in view.unreachable[a] and a not in view.unreachable[b] for a, b in combinations(peers, 2))


def serving_replicas(state: State, view: ClusterView, service: Service) -> list[Promise]:
    """Return the replicas that take traffic. Of a stateful slot, that is only the one with the winning data."""
    slots = (slot for slot in state.active_promises if service_of(slot) == service.name and state.wants(slot))
    promises = (
        promise
        for slot in slots
        for promise in live_promises(state, view, slot)
        if not state.data.has_data(slot) or promise == reachable(state, view, slot)
    )
    return [promise for promise in promises if serves(promise) and may_run(state, view, promise)]


def _replicas_for(state: State, view: ClusterView, service: Service, node: NodeId) -> list[Promise]:
    """Return the replicas that answer a client who connects to the published ports of ``service`` on ``node``."""
    if service.ingress:
        network = forwarding_network(state, service)
        is_entry = node in view.entries.get(service.name, [node])
        if not (is_entry and network and node in state.network.allocation.subnets(network)):
            return []
    replicas = serving_replicas(state, view, service)
    return [each for each in replicas if each.node == node] if needs_local_replica(service) else replicas


def successors(state: State, view: ClusterView, address: str) -> list[NodeId]:
    """Return the members that would serve the address better than its live holder, in the order in which they try.

    Nodes that have failed to take it come last.
    """
    holder = live_holder(state, view, address)
    to_beat = (
        AddressGrade(len(state.address_users[address])) if holder is None else grade(state, view, address, holder.node)
    )
    if to_beat == AddressGrade(0):
        return []
    grades = {node: grade(state, view, address, node) for node in rendezvous(address, live_members(state, view))}
    failed = {each.node for each in valid_holds(state, view, address) if each.problem}
    return sorted((node for node in grades if grades[node] < to_beat), key=lambda node: (node in failed, grades[node]))


def majority_margin(state: State, view: ClusterView) -> int:
    """Return how many more of the deployment's members are up than down. Below 0, this node may be the one cut off."""
    return sum(1 if node in view.alive else -1 for node in state.holders)


def next_turn(state: State, view: ClusterView, address: str) -> int:
    """Return the turn for taking the address now. A node that may be cut off leaves precedence to the lost holder."""
    may_be_cut_off = majority_margin(state, view) < 0 and live_holder(state, view, address) is None
    if may_be_cut_off and lost_holder(state, view, address):
        return 0
    return 1 + max((each.turn for each in state.holds if each.address == address), default=0)
