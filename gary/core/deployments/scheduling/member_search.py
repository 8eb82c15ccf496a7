"""Find the members that a deployment needs besides those with slots: witnesses, owners of data, voters and entry nodes.

No leader is elected. Each of these nodes is invited by one member, on which all members agree. Any node can be a
witness, so ``Recruitment`` chooses those among its volunteers. A lost one is replaced without ``WITNESS_DELAY_S`` if
only one copy of the document is left, or if a command waits for copies.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from functools import partial

from gary.core.deployments.documents.document_sync import DocumentSync
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.state import State
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.assignment import (
    failover_order,
    live_members,
    nodes_outside,
    staying_members,
    witnesses_needed,
    zone_with_all_members,
)
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.failover_delay import FailoverDelay
from gary.core.deployments.scheduling.pending_invitations import PendingInvitations
from gary.core.deployments.scheduling.zones import SEARCH_INTERVAL_S, STEADY_S, ZoneSearch
from gary.model.identity import DeploymentId, NodeId, rendezvous

WITNESS_DELAY_S = (5.0, 20.0)
"""The bounds of the extra wait before a lost witness is replaced, so that lost containers are replaced first."""
WITNESS_DELAY_FACTOR_MAX = 4.0
"""That wait grows with the node's ``burst_factor``, up to this factor."""


class MemberSearch:
    """Decides when this member of one deployment invites a node without giving it a slot."""

    def __init__(
        self,
        deployment: DeploymentId,
        here: MemberNode,
        sync: DocumentSync,
        failover: FailoverDelay,
        pending: PendingInvitations,
    ) -> None:
        self._deployment = deployment
        self._node = here
        self._sync = sync
        self._failover = failover
        self._pending = pending
        self._zone_search = ZoneSearch()
        self.short_since: float | None = None
        """Since when this member has waited for its turn to find witnesses, or None if none are needed."""
        self.needs_other_zone = False
        """Whether all members are in one zone, and this one must add a witness elsewhere."""

    def choose(
        self, state: State, view: ClusterView, draft: Draft, now: float, wake_up: WakeUp, *, is_placing: bool
    ) -> list[NodeId]:
        """Return the nodes to invite now, and list them in ``draft``. ``is_placing``: a placement round is open."""
        return [
            *self._invite_owners(state, view, draft, now, wake_up),
            *self._invite_entries(state, view, draft, now, wake_up),
            *self._invite_other_zone(state, view, draft, now, wake_up, is_placing=is_placing),
        ]

    def _invite_owners(
        self, state: State, view: ClusterView, draft: Draft, now: float, wake_up: WakeUp
    ) -> list[NodeId]:
        """Return the nodes to invite because they have data from an earlier deploy.

        An invited node records which slots the data belongs to. These nodes are added to the document even if they are
        down, so that the slots still wait for them after gossip has forgotten them.
        """
        members = live_members(state, view)
        own_share = [node for node in sorted(view.owners) if rendezvous(node, members)[:1] == [view.node]]
        due = [node for node in own_share if node in view.alive and node not in view.departing | view.behind]
        invited = [node for node in due if node not in self._pending.until]
        for node in own_share:
            is_named = node in state.unheard or node in self._node.cluster.expelled
            if not is_named or (node in invited and node not in state.holders):
                draft.invite_owner(node)
        return self._await_answers(invited, due, now, wake_up)

    def _invite_entries(
        self, state: State, view: ClusterView, draft: Draft, now: float, wake_up: WakeUp
    ) -> list[NodeId]:
        """Return the nodes to invite for ports, data, votes or a take-over."""
        members = live_members(state, view)
        own_share = {node for node in view.entry_nodes if rendezvous(node, members)[:1] == [view.node]}
        own_share.update(
            m.target for m in state.data_moves.unanswered if m.source == view.node and m.target in view.alive
        )
        for entry in state.data.group_entries.values():
            own_share.update(node for node in entry.nodes if entry.record.home == view.node and node in view.alive)
        if state.take_over and state.take_over.node in view.alive:
            own_share.update(node for node in (state.take_over.node,) if rendezvous(node, members)[:1] == [view.node])
        due = sorted(own_share - view.departing - view.behind - set(members))
        invited = [node for node in due if node not in self._pending.until]
        for node in invited:
            if node not in state.holders:
                draft.invite(node)
        return self._await_answers(invited, due, now, wake_up)

    def _invite_other_zone(
        self, state: State, view: ClusterView, draft: Draft, now: float, wake_up: WakeUp, *, is_placing: bool
    ) -> list[NodeId]:
        """Return a witness to invite because all members are in one zone."""
        zone = zone_with_all_members(state, view)
        self.needs_other_zone = zone is not None and failover_order(state, view, "")[:1] == [view.node]
        outside = nodes_outside(view, zone) if zone is not None and self.needs_other_zone else []
        if not outside:
            return []
        candidates = partial(rendezvous, self._deployment, outside)
        is_settled = not is_placing and self._are_members_settled(state, view, now)
        if is_settled and (node := self._zone_search.choose(view.zones, candidates, now)):
            if node not in state.holders:
                draft.invite(node)
            return self._await_answers([node], [node], now, wake_up)
        # Each deployment has its own interval, so that a zone that returns does not get all documents at once.
        wake_up.by(now + SEARCH_INTERVAL_S * (1 + self._node.idle_factor * random.Random(self._deployment).random()))
        return []

    def _are_members_settled(self, state: State, view: ClusterView, now: float) -> bool:
        """Whether no member is about to join or to return."""
        if self._pending.until or not self._sync.is_synced:
            return False
        absent = (node for node in state.holders if node not in view.alive)
        return all(now >= self._node.cluster.missing_since(node) + STEADY_S for node in absent)

    def _await_answers(self, invited: list[NodeId], due: Sequence[NodeId], now: float, wake_up: WakeUp) -> list[NodeId]:
        for node in invited:
            self._pending.add(node, now)
        for node in due:
            wake_up.by(self._pending.until[node])
        return invited

    def witnesses_due(self, state: State, view: ClusterView, now: float, wake_up: WakeUp) -> int:
        """Return how many more nodes this member must now find to store a copy of the deployment's document."""
        needed = len(witnesses_needed(state, view))
        if not needed:
            self.short_since = None
        short = needed - len(self._pending.until)
        if short <= 0:
            for until in self._pending.until.values():
                wake_up.by(until)
            return 0
        absent = [node for node in state.holders if node not in view.alive]
        latest = max(absent, key=self._node.cluster.missing_since, default="")
        rank_delay_s = self._failover.rank_delay_s(state, view, latest)
        if self.short_since is None:
            self.short_since = now
        at = self.short_since + rank_delay_s
        if latest and self._can_wait_for_witness(state, view, latest):
            # All members draw the same delay, so they still act in the order of their ranks.
            factor = self._node.pace * min(self._node.burst_factor, WITNESS_DELAY_FACTOR_MAX)
            delay_s = factor * random.Random(self._deployment).uniform(*WITNESS_DELAY_S)
            not_before = self._node.cluster.missing_since(latest) + delay_s + rank_delay_s
            if now < not_before:
                wake_up.by(not_before)
                return 0
        if latest:
            at = max(at, self._failover.due_at(state, view, latest, now, wake_up))
        if at > now:
            wake_up.by(at)
            return 0
        return short

    def _can_wait_for_witness(self, state: State, view: ClusterView, lost: NodeId) -> bool:
        """Whether ``lost`` was only a witness, the document survives another loss, and no command waits for a copy."""
        return not state.runs_on(lost) and len(staying_members(state, view)) > 1 and not self._sync.is_awaited
