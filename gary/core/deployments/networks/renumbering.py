"""Decide when this node gives a private network another address range, because its range is in use on this host.

Renumbering recreates all containers of the network, so it is the last resort:

1. A host with a conflict declines an invitation to run a slot.
2. If no other node can take the slot, the inviting member asks again. The host then accepts, and claims a range that is
   free on it. The claim has a higher ``turn``, so it wins on all members of every release.
3. A host knows only its own ranges (rule 2). If the new range is in use on another host of the network, that host
   claims the previous range again before it touches a container, and the first host tries another one.

Each host's claims are limited (see ``RangeHistory``), so this ends even if no range is free on all hosts.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from ipaddress import IPv4Network

from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.address_allocation import is_occupied
from gary.core.deployments.networks.address_claims import (
    RangeHistory,
    claims,
    is_movable,
    next_range,
    record_claims,
    taken_ranges,
)
from gary.core.deployments.networks.addresses import RangeClaim, networks_of
from gary.core.deployments.networks.attachments import reason_to_decline
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.assignment import SlotAssignment
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.faulty_hosts import fault_objection
from gary.model.identity import DeploymentId, Generation, NodeId, Slot
from gary.model.reasons import no_subnet
from gary.spec import Service

STABLE_S = 10.0
"""A range that a network has had for this long is taken to be free on all its hosts."""
ASKED_AGAIN_S = 30.0
"""A second invitation for a slot within this time means that the sender has found no other node."""


class Renumbering:
    """Claims the addresses of one deployment on this node, and remembers the ranges that it has tried."""

    def __init__(self, id: DeploymentId, here: MemberNode) -> None:
        self._id = id
        self._node = here
        self._histories: dict[str, RangeHistory] = {}
        self._generation: Generation | None = None
        """The generation in which the attempts in the histories were made."""
        self._usable: dict[str, tuple[IPv4Network, float]] = {}
        """Each network's range while this host has a subnet in it and no conflict, and since when."""
        self._declined: dict[tuple[NodeId, Slot], tuple[SlotAssignment, float]] = {}
        """The invitations that this node has declined once, by sender and slot: the slot's situation, and the time."""

    # Accepting slots

    def reason_to_decline(
        self, state: State, view: ClusterView, assignment: SlotAssignment, service: Service, *, is_last_resort: bool
    ) -> str:
        """Return why this host cannot take the slot; empty if it can. ``is_last_resort``: no other node can take it."""
        holder = assignment.holder
        full = holder.reason.full_network if holder else ""
        if full in networks_of(service) and full not in (*state.network.own, *self._node.networks.shared(state)):
            return no_subnet(full).text  # This host is not in that shared network yet, so it would get none either.
        # The holder may have tried in vain to renumber. Two such hosts would pass the slot back and forth forever.
        is_stuck = holder is not None and holder.state is PromiseState.STARTING and holder.node not in view.draining
        is_bound = bool(assignment.places) or (is_last_resort and not is_stuck)
        reason = reason_to_decline(self._id, self._node, state, service, is_bound=is_bound)
        return reason.text or self.obstacle(state, service)

    def answer(
        self, sender: NodeId, state: State, view: ClusterView, assignment: SlotAssignment, service: Service, now: float
    ) -> str:
        """Return why this host declines the invitation of ``sender`` to run the slot; empty if it has no objection."""
        oldest = now - ASKED_AGAIN_S * self._node.pace
        self._declined = {key: (situation, at) for key, (situation, at) in self._declined.items() if at > oldest}
        earlier = self._declined.pop((sender, assignment.slot), None)
        is_asked_again = earlier is not None and earlier[0] == assignment
        reason = self.reason_to_decline(state, view, assignment, service, is_last_resort=is_asked_again)
        if not reason and not assignment.places and view.node in view.faults:
            # The sender has tried the other nodes first.
            reason = fault_objection(view, view.node, service, assignment.holder, is_last_resort=True)
        if reason and not is_asked_again:
            self._declined[sender, assignment.slot] = assignment, now
        return reason

    def obstacle(self, state: State, service: Service) -> str:
        """Return a message if a network of ``service`` needs another range on this host and cannot get one."""
        networks, histories = self._node.networks, self._current_histories(state)
        if not networks.are_on or self._node.engines.containers(self._id):
            return ""
        for network in networks_of(service):
            present, history = state.network.allocation.ranges.get(network), histories.get(network, RangeHistory())
            if present is None or present == history.stable or not is_movable(state, network):
                continue
            taken = taken_ranges(state.network.allocation.ranges, network, networks.occupied(self._id))
            if is_occupied(present, taken) and next_range(state, network, taken, networks.space, history) is None:
                return f"{present} is already in use on this host, and network {network} found no other free range"
        return ""

    # Claims

    def claim(
        self,
        state: State,
        view: ClusterView,
        promised: Collection[Slot],
        present: Collection[Slot],
        draft: Draft,
        now: float,
    ) -> None:
        """Add the ranges, subnets and addresses that this node's slots need to ``draft``. See ``claims``.

        ``promised``: the slots that are newly added in ``draft``. ``present``: those that have a container here.
        """
        networks = self._node.networks
        if not networks.are_on:
            return
        if self._node.is_expelled:
            return  # The claims of an expelled node never count, so it would keep making new ones.
        own_slots = {promise.slot for promise in state.promises_of(self._node.node)}
        shared_slots = (endpoint.slot for endpoint in networks.guests(self._id)) if state.is_network else ()
        slots = own_slots.union(promised, present, shared_slots)
        occupied, lacking = networks.occupied(self._id), networks.lacking(state.holders)
        self._observe(state, occupied, now)
        histories = self._current_histories(state)
        arriving = (slot for move in state.data_moves.unanswered if move.target == view.node for slot in move.slots)
        expected = (*arriving, *self._node.replicator.expected_slots(self._id))
        due = claims(
            state,
            view,
            slots,
            occupied,
            lacking,
            networks.space,
            histories,
            has_containers=bool(present),
            expected=expected,
        )
        record_claims(draft, due)
        for claim in due.ranges:
            self._record_attempt(state, claim)

    def _current_histories(self, state: State) -> Mapping[str, RangeHistory]:
        """Return this node's history of each network's ranges. A new generation allows new attempts."""
        if state.effective != self._generation:
            self._generation = state.effective
            self._histories = {
                name: RangeHistory(history.stable)
                for name, history in self._histories.items()
                if name in state.network.own
            }
        return self._histories

    def _observe(self, state: State, occupied: Collection[IPv4Network], now: float) -> None:
        """Note the ranges that work on this host. One that has lasted ends the attempts that led to it."""
        before, self._usable = self._usable, {}
        for network, present in state.network.allocation.ranges.items():
            previous, since = before.get(network, (present, now))
            if now - since >= STABLE_S * self._node.pace:
                self._histories[network] = RangeHistory(previous)
            if self._node.node in state.network.allocation.subnets(network) and not is_occupied(present, occupied):
                self._usable[network] = present, since if previous == present else now

    def _record_attempt(self, state: State, claim: RangeClaim) -> None:
        present, history = (
            state.network.allocation.ranges.get(claim.network),
            self._histories.get(claim.network, RangeHistory()),
        )
        if present is None:
            return
        if claim.addresses == history.stable:
            self._histories[claim.network] = replace(history, returns=history.returns + 1)
            action = f"keeping network {claim.network} at {claim.addresses}"
        else:
            self._histories[claim.network] = replace(history, tried=(*history.tried, claim.addresses))
            action = f"moving network {claim.network} to {claim.addresses} and recreating its containers"
        self._node.events.tell("network", f"{action}: {present} is already in use on this host", deployment=state.name)
