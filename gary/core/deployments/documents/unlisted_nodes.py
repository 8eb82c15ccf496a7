"""Handle the nodes that a deployment's document does not list, and the notice that it does not list this one.

Such a node may still be a member, for example if it was invited while this node was down. It then proves that it has
the document; see ``membership_proofs``.
"""

from __future__ import annotations

import math

from gary.core.deployments.documents.document_peers import DocumentPeers
from gary.core.deployments.documents.document_store import DocumentStore
from gary.core.deployments.documents.document_sync import ASK_AGAIN_S, DocumentSync
from gary.core.deployments.documents.members import MemberRole
from gary.core.deployments.documents.membership_proofs import is_proven, knows_all
from gary.core.deployments.node_interface import MemberNode
from gary.core.messaging.messages import Acquaintance, Dismissed
from gary.model.identity import DeploymentId, NodeId

ASK_PEERS_S = 0.5
"""How soon to sync with the other members after a message from an unknown node, which they may have invited."""


class UnlistedNodes:
    """Refuses the messages of other nodes until they have proved their access, and checks proofs and dismissals."""

    def __init__(
        self, id: DeploymentId, here: MemberNode, store: DocumentStore, peers: DocumentPeers, sync: DocumentSync
    ) -> None:
        self._id = id
        self._node = here
        self._store = store
        self._peers = peers
        self._sync = sync
        self._reported: set[NodeId] = set()
        """Nodes that claim to have the document but failed to prove it, and for which an event was already logged."""
        self._ask_peers_at = -math.inf

    def refuse(self, sender: NodeId, now: float) -> bool:
        """Reject a message from a node that is not a member. Return whether the deployment must be evaluated.

        The sender gets nothing from the document. A former member is told that it is no longer one. Any other node is
        asked to prove that it has the document. Other members may have invited it meanwhile, so a sync is scheduled
        soon.
        """
        self._node.counters["strangers_refused"] += 1
        was_member = sender in self._store.state.members
        if was_member:
            self._peers.dismiss(sender)
        if now < self._ask_peers_at:
            return False
        self._ask_peers_at = now + ASK_AGAIN_S
        self._sync.compare_by(now + ASK_PEERS_S)
        if not was_member:
            self._peers.send_proof(sender, asks=True)
        return True

    def node_came(self, node: NodeId, now: float) -> None:
        """Sync with a node that has joined or come back, or ask it for proof if it only claims to have the document."""
        if self._peers.includes(node):
            self._sync.probe(node, now)
        elif node in self._node.cluster.responsible(self._id):
            self._peers.ask_for_proof(node)

    def received_acquaintance(self, sender: NodeId, message: Acquaintance, now: float) -> None:
        """Check a node's proof that it has this deployment's document, and sync with it if the proof is valid."""
        if not self._peers.includes(sender):
            if is_proven(self._store.state, message.proofs, sender, self._node.node):
                self._peers.add_proven(sender)
                self._sync.probe(sender, now)
            else:
                self._node.counters["strangers_refused"] += 1
                self._report_unproven(sender)
        if message.asks and not self._sync.is_leaving:
            self._peers.send_proof(sender, asks=False)

    def _report_unproven(self, node: NodeId) -> None:
        if node not in self._reported:
            self._reported.add(node)
            message = (
                f"not syncing with node {self._node.cluster.display_name(node)}: it advertises a deployment with "
                "this name, but cannot prove that it is the same one"
            )
            self._node.events.tell("stranger", message, deployment=self._store.state.name)

    def received_dismissed(self, sender: NodeId, message: Dismissed) -> bool:
        """Handle a notice that this node is no longer a member. Return whether this node must delete the document.

        In four cases it stays, and sends ``sender`` proof that it has the document:

        - According to this node's document, ``sender`` is not a member either, or is only invited. Then two parts of
          the cluster have removed each other, and each has changes that the other lacks.
        - ``sender`` does not know all current instances, so it refers to an earlier deployment of the same name.
        - The notice refers to an entry older than this node's own latest one. For example, ``sender`` learned that this
          node was leaving, but not that it stayed because no other member was left.
        - This node has a newer generation. ``sender`` may be the one that was cut off, and would undo that command.
        """
        own, theirs = self._peers.membership_of(self._node.node), self._store.state.members.get(sender)
        if theirs is not None and theirs.role is not MemberRole.MEMBER and not self._sync.is_leaving:
            self._peers.send_proof(sender, asks=True)
            return False
        if own is None or not self._peers.includes(sender):
            self._node.counters["strangers_refused"] += 1
            return False
        if knows_all(self._store.state, message.proofs, sender, self._node.node):
            if self._sync.is_leaving:
                self._sync.dismissed_by.add(sender)
                return False
            has_newer_generation = 0 < message.changed_at_s < self._peers.changed_at_s()
            if (message.epoch, message.counter) > (own.epoch, own.counter) and not has_newer_generation:
                return True
        self._peers.send_proof(sender, asks=True)
        return False
