"""Compact a deployment's document into a new epoch, and follow the members that have done so.

``document_compaction`` decides when that is due, and which facts are kept.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from crdt import CorruptReplica
from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.document_compaction import (
    changes_allowed,
    changes_until,
    facts_to_copy,
    has_replaced_values,
    has_too_much_obsolete_data,
    is_reachable,
)
from gary.core.deployments.documents.document_store import DocumentStore
from gary.core.deployments.documents.document_sync import ASK_AGAIN_S, DocumentSync
from gary.core.deployments.documents.state import State
from gary.core.deployments.node_interface import MemberNode
from gary.core.messaging.messages import Behind, Snapshot
from gary.model.identity import DeploymentId, NodeId


class DocumentEpochs:
    """The changes of epoch on one member. Pass it only the messages of peers."""

    def __init__(self, id: DeploymentId, here: MemberNode, store: DocumentStore, sync: DocumentSync) -> None:
        self._id = id
        self._node = here
        self._store = store
        self._sync = sync
        self._ask_snapshot_at = -math.inf
        self._peers_behind: set[NodeId] = set()
        """Members that have requested this epoch's document and have not been sent it yet."""
        self._checked_state: State | None = None

    def consider_next(self, members: Sequence[NodeId]) -> None:
        """Compact the document if it has grown enough or has a secret to erase, once all its changes are on disk.

        Compaction also proceeds while received changes wait for a missing earlier change. A member that has the missing
        change copies them into the next epoch. If it was lost with its author, they would wait forever.
        """
        replica, node = self._store.document.replica, self._node.node
        if not self._sync.is_synced or self._store.unwritten or self._sync.is_leaving or node not in members:
            return
        allowed = changes_allowed(self._store.state, self._node.settings.changes_per_epoch)
        limit = changes_until(self._store.document.epoch, node, members, allowed)
        is_large = replica.change_count >= limit or has_too_much_obsolete_data(self._store.document, members)
        if is_large or (node == min(members) and self._has_values_to_erase()):
            self.begin_next()

    def _has_values_to_erase(self) -> bool:
        is_checked, self._checked_state = self._checked_state is self._store.state, self._store.state
        return not is_checked and has_replaced_values(self._store.document)

    def begin_next(self) -> None:
        """Compact the document now. The other members follow."""
        self._node.counters["epochs_begun"] += 1
        self._enter(self._node.blank_document())

    def received_other_epoch(self, sender: NodeId, epoch: int, now: float) -> bool:
        """Handle a member whose document is in another epoch: the node that is behind fetches the newer document.

        Return whether the deployment must be evaluated.
        """
        if epoch < self._store.document.epoch:
            self._sync.probe(sender, now)
        elif not is_reachable(epoch, self._store.document.epoch):
            self._node.counters["epochs_refused"] += 1
        elif now >= self._ask_snapshot_at:
            self._ask_snapshot_at = now + ASK_AGAIN_S
            self._node.outbox.send(sender, Behind(self._id, self._store.document.epoch))
            # The request or the reply may get lost. The next sync then repeats the request.
            self._sync.compare_by(self._ask_snapshot_at)
            return True
        return False

    def received_behind(self, sender: NodeId, request: Behind) -> None:
        """Handle a request for the compacted document from a member that is still in an earlier epoch."""
        if request.epoch < self._store.document.epoch:
            self._peers_behind.add(sender)
            self.answer_those_behind()

    def answer_those_behind(self) -> None:
        """Send the compacted document to the members that requested it, once all its changes are on disk."""
        if self._peers_behind and not self._store.unwritten:
            snapshot = Snapshot(self._id, self._store.document.epoch, self._store.document.replica.save())
            for peer in sorted(self._peers_behind):
                self._node.outbox.send(peer, snapshot)
            self._peers_behind.clear()

    def received_snapshot(self, sender: NodeId, message: Snapshot) -> bool:
        """Switch to a compacted document that another member sent. Return whether the deployment must be evaluated."""
        if message.epoch <= self._store.document.epoch:
            return False
        try:
            document = self._open(message)
        except CorruptReplica:
            self._node.counters["epochs_refused"] += 1
            return False
        self._node.counters["epochs_followed"] += 1
        self._sync.stop_waiting_for(sender)
        self._enter(document)
        self._sync.is_synced = True
        return True

    def _open(self, message: Snapshot) -> Document:
        """Load a received snapshot. Raise ``CorruptReplica`` if it is not this deployment's document in that epoch."""
        if not is_reachable(message.epoch, self._store.document.epoch):
            raise CorruptReplica("invalid document snapshot: its epoch is too far ahead of this node's")
        document = self._node.open_document(message.snapshot, message.epoch)
        if document.epoch != message.epoch or document.state.name != self._store.state.name:
            raise CorruptReplica("invalid document snapshot: its epoch or deployment name does not match")
        return document

    def _enter(self, document: Document) -> None:
        """Switch to ``document``, which is from a later epoch, and copy into it the facts that only this node has."""
        store = self._store
        changes = document.commit_all(facts_to_copy(store.document, document, store.slots_here()))
        document.follow(store.state.effective)
        store.document = document
        self._sync.start_over(changes)
