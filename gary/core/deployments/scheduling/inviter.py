"""Send a deployment's invitations: to the nodes that were chosen for slots, and to those that lost the document."""

from __future__ import annotations

import math
from collections.abc import Callable

from gary.core.deployments.documents.document_compaction import has_replaced_values
from gary.core.deployments.documents.document_epochs import DocumentEpochs
from gary.core.deployments.documents.document_peers import DocumentPeers
from gary.core.deployments.documents.document_store import DocumentStore
from gary.core.deployments.documents.document_sync import DocumentSync
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.membership_proofs import is_proven, proof_of_instance, proofs
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.assignment import (
    current_assignments,
    is_believed_healthy,
    live_members,
    live_promises,
)
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.departure import Departure
from gary.core.deployments.scheduling.volunteer_search import Placement
from gary.core.messaging.messages import Invitation, OrphanQuery, Released
from gary.model.identity import DeploymentId, NodeId, Slot

RESEND_INTERVAL_S = 5.0
"""The minimum interval between resending the document to a member that has lost it."""
NEWS_TIMEOUT_S = 30.0
"""The longest expected time for an invitation, or the news that a member has left, to arrive."""


class Inviter:
    """The invitations of one deployment. ``view`` and ``evaluate`` are the methods of its ``Deployment``."""

    def __init__(
        self,
        id: DeploymentId,
        here: MemberNode,
        store: DocumentStore,
        peers: DocumentPeers,
        sync: DocumentSync,
        epochs: DocumentEpochs,
        departure: Departure,
        view: Callable[[], ClusterView],
        evaluate: Callable[[float], None],
    ) -> None:
        self._id = id
        self._node = here
        self._store = store
        self._peers = peers
        self._sync = sync
        self._epochs = epochs
        self._departure = departure
        self._view = view
        self._evaluate = evaluate
        self._resent_at: dict[NodeId, float] = {}
        """When the document was last resent to each member that had lost it."""
        self._without_since: dict[NodeId, float] = {}
        """When each member first reported that it does not have the deployment's document."""

    def write_and_invite(self, draft: Draft, placement: Placement, now: float) -> None:
        """Write ``draft`` to the document, and send the invitations of ``placement`` once it is on disk.

        Slots that are assigned or removed meanwhile are left out. A node that lacks the document gets a snapshot,
        from which the replaced values of secrets are dropped first.
        """
        if not placement.invited:
            if draft and self._sync.write(draft, now):
                self._node.advertising.publish_soon()
            return

        def invite(at: float) -> None:
            state = self._store.state
            if state.is_removed or self._store.document.epoch != epoch:
                return
            view = self._view()
            assignments, holding = current_assignments(state, view), live_members(state, view)
            for node, placed in sorted(placement.invited.items()):
                slots = tuple(slot for slot in placed if slot in assignments and assignments[slot].is_needed)
                if slots or not placed:
                    self._send(node, slots, b"" if node in holding else snapshot, waits_begun)

        newcomers = placement.invited.keys() - live_members(self._store.state, self._view())
        if newcomers and has_replaced_values(self._store.document):
            self._sync.write(draft, now)
            self._epochs.begin_next()
            draft = self._store.document.draft()
        self._sync.write(draft, now, invite)
        # Take the snapshot now. By the time this write is on disk, the document may have newer changes that are not.
        snapshot, waits_begun = self._sync.snapshot()
        epoch = self._store.document.epoch
        self._node.advertising.publish_soon()

    def received_orphans(self, sender: NodeId, query: OrphanQuery, now: float) -> None:
        """Answer a node that runs containers of this deployment but does not have the deployment's document.

        The node is told that it may stop the containers that are healthy elsewhere or no longer in the spec. If others
        remain, it is invited to become a member, so that it can read its promises in the document.
        """
        state, view, slots = self._store.state, self._view(), query.slots
        if sender in live_members(state, view):
            self.consider_resending(sender, now, has_left=False)
            return
        if not self._is_proven(sender, query):
            self._node.counters["strangers_refused"] += 1
            return
        vacant = [
            slot
            for slot in slots
            if state.wants(slot)
            and not any(is_believed_healthy(promise, view) for promise in live_promises(state, view, slot))
        ]
        released = tuple(slot for slot in slots if slot not in vacant)
        if released:
            self._node.outbox.send(sender, Released(self._id, released, proofs(state, self._node.node, sender)))
        # The sender has proved that one of its applications may use this shared network or external secret.
        is_user = state.is_shared_resource and not slots
        if not (vacant or is_user) or self._store.unwritten:
            return
        draft = self._store.document.draft()
        if sender not in state.holders:
            draft.invite(sender)
        self.write_and_invite(draft, Placement(invited={sender: ()}), now)

    def _is_proven(self, sender: NodeId, query: OrphanQuery) -> bool:
        """Whether ``sender`` may have the document. For a secret, what a revoked user knows is not enough."""
        state, here = self._store.state, self._node
        if state.value is None:
            return is_proven(state, query.proofs, sender, here.node)
        tokens = here.secrets.access(self._store.document).tokens
        return any(proof_of_instance(token, sender, here.node) in query.proofs for token in tokens)

    def consider_resending(self, node: NodeId, now: float, *, has_left: bool) -> None:
        """Resend the deployment's document to ``node``, which has reported that it lacks it, if the node should have
        it.

        - A member that has not left has lost the document with its disk. It gets the document at once.
        - A member that has left has told other members, and that news should arrive soon. If it does not, their disks
          have lost it. The member then gets the document and leaves again.
        - A node that was invited again may have earlier promises. Its invitation should arrive soon. If it does not,
          the node gets the document and reads its promises there.
        """
        self._peers.forget_proof(node)
        self._sync.stop_waiting_for(node)
        state, view = self._store.state, self._view()
        members = live_members(state, view)
        invited = [holder for holder in state.holders if holder in view.alive and state.promises_of(holder)]
        self._without_since = {
            member: at for member, at in self._without_since.items() if member in (*members, *invited)
        }
        if node not in members and node not in invited:
            return
        if has_left or self._sync.is_leaving:
            self._departure.without_document.add(node)
            self._evaluate(now)
        if self._sync.is_leaving:
            return
        has_lost_it = node in members and not has_left
        if has_lost_it or now >= self._without_since.setdefault(node, now) + NEWS_TIMEOUT_S:
            self._resend_document(node, now)

    def _resend_document(self, member: NodeId, now: float) -> None:
        """Send the deployment's document to a member that has lost it, so it can see which slots it must run."""
        if now - self._resent_at.get(member, -math.inf) < RESEND_INTERVAL_S:
            self._node.counters["given_again_refused"] += 1
        elif not self._store.unwritten:
            self._resent_at[member] = now
            self._send(member, (), *self._sync.snapshot())

    def _send(self, node: NodeId, slots: tuple[Slot, ...], snapshot: bytes, waits_begun: int) -> None:
        invitation = Invitation(self._node.next_number(), self._id, slots, snapshot)
        if snapshot:
            self._sync.snapshot_sent(invitation.id, node, waits_begun)
        self._node.outbox.send(node, invitation)
