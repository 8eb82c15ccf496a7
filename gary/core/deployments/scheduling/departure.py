"""Decide when this node or a lost one stops being a member of a deployment, and when to delete the document."""

from __future__ import annotations

from collections.abc import Callable

from gary.core.deployments.containers.local_slots import LocalSlots
from gary.core.deployments.containers.reconciler import Containers
from gary.core.deployments.documents.document_store import DocumentStore
from gary.core.deployments.documents.document_sync import DocumentSync
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.members import GONE, MemberRole
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.ingress_ports import is_chosen_entry
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.assignment import is_dispensable, live_members, resilience, staying_members
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.volumes.anonymous_volumes import bind_to_lost_node
from gary.core.deployments.volumes.run_volumes import run_data_on
from gary.model.identity import DeploymentId, NodeId, rendezvous

IDLE_MEMBER_S = 30.0
"""How long a node that is no longer needed stays a member of a deployment, in case it is needed again."""
FORGET_AFTER_S = 7 * 24 * 3600.0


class Departure:
    """The departures from one deployment: this node's own, and those of lost members.

    ``without_document``: listed members that no longer have the document. This node does not wait for them.
    """

    def __init__(
        self,
        id: DeploymentId,
        here: MemberNode,
        store: DocumentStore,
        sync: DocumentSync,
        slots: LocalSlots,
        view: Callable[[], ClusterView],
    ) -> None:
        self.without_document: set[NodeId] = set()
        self._id = id
        self._node = here
        self._store = store
        self._sync = sync
        self._slots = slots
        self._view = view
        self._idle_since: float | None = None

    @property
    def _state(self) -> State:
        return self._store.document.state

    def record_membership(self, state: State, draft: Draft) -> None:
        """Record that this node is a member of the deployment, if the document does not show it yet."""
        membership = state.members.get(self._node.node)
        if membership is None:
            # The document lists this host's previous node id, which was lost with its disk.
            draft.stay(self._node.node)
        elif membership.role is MemberRole.INVITED:
            # Two members invited this node, and the second invitation overwrote its reply to the first.
            draft.stay(membership.inviter)

    def forget_lost_members(self, state: State, view: ClusterView, draft: Draft, now: float) -> None:
        """Remove members that were expelled or have been down too long. One chosen member writes each removal."""
        for node in state.holders:
            is_long_gone = node not in view.alive and now - self._node.cluster.missing_since(node) >= FORGET_AFTER_S
            is_expelled = node in self._node.cluster.expelled
            if not is_long_gone and not is_expelled:
                continue
            if rendezvous(node, live_members(state, view))[:1] == [self._node.node]:
                if not is_expelled:
                    bind_to_lost_node(state, node, draft)
                draft.forget(node, is_unheard=node in view.owners and not is_expelled)
        for node in sorted(state.unheard - view.owners):
            if rendezvous(node, live_members(state, view))[:1] == [self._node.node]:
                draft.forget(node)  # The node has left or was expelled, so its data is gone too.
        for node in self._node.enrolment.former:
            if node in state.holders:  # Only this host knows that its previous id will never return.
                draft.forget(node)

    def cancel(self) -> None:
        """Stop leaving, because this node is needed again."""
        self._idle_since = None
        self._sync.cancel_leaving()

    def consider(self, view: ClusterView, containers: Containers, now: float, wake_up: WakeUp) -> None:
        """Leave the deployment after this node has run none of its containers for a while, if enough members remain.

        A node that leaves the cluster does so as soon as it has handed everything over. Any other draining node stays a
        member, and keeps publishing the deployment's ports. So does a node that still has its logs or usage samples.
        """
        is_leaving = self._node.advertising.is_leaving
        is_in_use = bool(containers) or self._slots.is_busy or self._sync.is_awaited
        is_in_use = is_in_use or self._node.replicator.has_unlisted_copy(self._id)
        is_in_use = is_in_use or bool(run_data_on(self._state, self._node.node))
        is_idle = not is_in_use and not self._slots.handover.is_rebalancing and is_dispensable(self._state, view)
        is_idle = is_idle and not self._node.key_access.is_needed_by_drill(self._state)
        is_idle = is_idle and not is_chosen_entry(self._state, view)
        if not is_idle and not (is_leaving and self._is_handed_over(view)):
            self._node.supply.stay(self._id)
            self._idle_since = None
            return
        if self._idle_since is None:
            self._idle_since = now
        if not is_leaving and now - self._idle_since < IDLE_MEMBER_S:
            wake_up.by(self._idle_since + IDLE_MEMBER_S)
        elif (is_leaving or not self._node.past.has(self._id)) and self._node.supply.hand_over(self._id):
            self.leave(now)

    def _is_handed_over(self, view: ClusterView) -> bool:
        """Whether this node runs nothing of the deployment any more, and enough other members store its document."""
        state = self._state
        others = [node for node in staying_members(state, view) if node != self._node.node]
        is_in_use = state.runs_on(self._node.node) or bool(self._slots.containers()) or self._slots.is_busy
        is_in_use = is_in_use or self._node.node in state.data_moves.nodes or self._is_needed_as_voter(view)
        is_in_use = is_in_use or self._node.addresses.is_handing_over(self._id)
        return not is_in_use and len(others) >= max(1, resilience(state, view))

    def _is_needed_as_voter(self, view: ClusterView) -> bool:
        """Whether a home has yet to replace this node as a voter. Two that left together would take its majority."""
        here, records = self._node, (entry.record for entry in self._state.data.group_entries.values())
        homes = {record.home for record in records if here.node in record.all_voters and not record.is_ended}
        return any(home in view.alive for home in homes - {here.node})

    def leave(self, now: float) -> None:
        """Record that this node leaves the deployment. The document is deleted once the other members know."""
        if not self._sync.is_leaving:
            draft = self._store.document.draft()
            draft.leave()
            self._sync.write(draft, now)
            self._sync.begin_leaving(now)

    def is_gone(self, state: State) -> bool:
        """Whether the document shows that this node has left the deployment or was removed from its members.

        The node may still have the document. It may have been down when it was removed. Or it deployed the same name
        again where the old document was unknown, and the two documents have since merged. The other members now have
        all its information, so it leaves. An expelled node stays, because no member would confirm its departure.
        """
        membership = state.members.get(self._node.node)
        return membership is not None and membership.role in GONE and not self._node.is_expelled

    def finish(self, now: float) -> bool:
        """Return whether enough members know that this node leaves, so that it can delete the document.

        The node stays if no other member is left.
        """
        state, view = self._state, self._view()
        staying = (node for node in staying_members(state, view) if node != self._node.node)
        others = [node for node in staying if node not in self.without_document]
        if not others and not self._node.advertising.is_leaving:
            draft = self._store.document.draft()
            draft.stay(self._node.node)
            self.cancel()
            self._sync.write(draft, now)
            return False
        knowing = self._sync.members_aware_of_leaving().intersection(others)
        needed = min(len(others), max(1, resilience(state, view)))
        return not self._store.unwritten and bool(others) and len(knowing) >= needed
