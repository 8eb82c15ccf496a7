"""Decide which nodes may get a deployment's document (rule 2), and prove to others that this node may."""

from __future__ import annotations

from gary.core.deployments.documents.document_entries import MEMBERS, Fact
from gary.core.deployments.documents.document_store import DocumentStore
from gary.core.deployments.documents.members import GONE, MemberRole
from gary.core.deployments.documents.membership_proofs import proofs, proofs_of_instances
from gary.core.deployments.node_interface import MemberNode
from gary.core.messaging.messages import Acquaintance, Dismissed
from gary.model.identity import DeploymentId, NodeId


class DocumentPeers:
    """The nodes that the document lists, and those that have proved that they have it."""

    def __init__(self, id: DeploymentId, here: MemberNode, store: DocumentStore) -> None:
        self._id = id
        self._node = here
        self._store = store
        self._proven: dict[NodeId, Fact | None] = {}
        """Nodes that have proved that they have the document, each with its membership entry at that time."""
        self._live: tuple[object, list[NodeId]] = None, []
        """What the last result of ``live`` depends on, and that result. Each message needs it."""

    def live(self) -> list[NodeId]:
        """Return the live nodes to sync the document with, sorted by id."""
        cluster, state = self._node.cluster, self._store.state
        permitted = (*state.holders, *filter(self.includes, self._proven))
        if (inputs := (permitted, cluster.revision)) != self._live[0]:
            others = set(permitted).difference([self._node.node], cluster.refused)
            self._live = inputs, sorted(node for node in others if node in cluster.alive)
        return list(self._live[1])

    def includes(self, node: NodeId) -> bool:
        """Whether ``node`` is allowed to receive the deployment's document.

        It is if the document lists it as a member. It also is if it has proved that it has the document, and its
        membership entry has not changed since.
        """
        membership = self._store.state.members.get(node)
        if membership is not None and membership.role not in GONE:
            return True
        return node in self._proven and self._proven[node] == self.membership_of(node)

    def membership_of(self, node: NodeId) -> Fact | None:
        return self._store.document.facts.get((MEMBERS, node))

    def add_proven(self, node: NodeId) -> None:
        self._proven[node] = self.membership_of(node)

    def forget_proof(self, node: NodeId) -> None:
        self._proven.pop(node, None)

    def ask_for_proof(self, node: NodeId) -> None:
        """Ask an unlisted node that advertises this deployment to prove that it has the document."""
        membership = self._store.state.members.get(node)
        if membership is None:
            self.send_proof(node, asks=True)
        elif membership.role is MemberRole.FORGOTTEN:
            self.dismiss(node)  # If it has removed this node too, it replies with a proof.

    def send_proof(self, node: NodeId, *, asks: bool) -> None:
        """Send ``node`` proof that this node has the document, once it is on disk. Skip it if the disk fails."""
        message = Acquaintance(self._id, proofs(self._store.state, self._node.node, node), asks)
        if not self._store.unwritten:
            self._node.outbox.send(node, message)
        elif not self._store.failure:
            self._store.when_written(lambda _: self._node.outbox.send(node, message))

    def dismiss(self, node: NodeId) -> None:
        """Tell a former member that it is no longer a member of the deployment."""
        gone = self._store.document.facts[MEMBERS, node]
        known = proofs_of_instances(self._store.state, self._node.node, node)
        self._node.outbox.send(node, Dismissed(self._id, gone.epoch, gone.counter, known, self.changed_at_s()))

    def changed_at_s(self) -> int:
        """Return the time of the newest generation. A dismissal does not apply to a node that has a later one."""
        state = self._store.state
        return max((state.dated(generation).wall_s for generation in state.specs), default=0)
