"""Keep one member's copy of a deployment's document in sync with the other members' copies.

Every local or received change is written to disk first. Only then is it sent to other members or confirmed to a waiting
caller (rule 3).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from crdt import Exchange, Outgoing
from gary.core.deployments.documents.document_peers import DocumentPeers
from gary.core.deployments.documents.document_store import DocumentStore
from gary.core.deployments.documents.document_write_rules import permit_in
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.members import MemberRole
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.messaging.messages import Acceptance, Sync
from gary.core.storage.write_queue import After
from gary.core.tasks import Future
from gary.model.identity import DeploymentId, NodeId

BOOT_GRACE_S = 3.0
"""How long a restarted node waits for changes from peers before it trusts its own disk; doubled if peers are up."""
ASK_AGAIN_S = 2.0
"""How soon to ask again after a message from an unknown node, or from a member that is in a later epoch."""
COMPARE_S = 20.0
"""The sync interval. It is multiplied by the node's ``idle_factor`` while all members are known to agree."""
AWAITED_COMPARE_S = 1.0
"""The sync interval while a caller waits for other members to store a change.

Changes and acknowledgements can get lost, and a member that has entered a new epoch must acknowledge again.
"""


@dataclass(eq=False, slots=True)
class _DurabilityWait:
    """``holders`` is set once ``enough()`` live members have ``heads`` on disk. This node has after ``writes``."""

    heads: tuple[bytes, ...]
    writes: int
    enough: Callable[[], int]
    holders: Future[tuple[NodeId, ...]]


class DocumentSync:
    """Exchanges the changes of one epoch with the peers, and knows which of them have stored what.

    After a restart this node knows only what is on its disk, and other nodes may have taken over its slots.
    ``is_synced``: at least one member has sent its changes, or the wait has timed out, since the agent started and
    since the last disk failure. ``is_synced_with_all``: the same for all members, since the agent started and since
    this node was invited to run a slot that uses data.
    """

    def __init__(
        self,
        id: DeploymentId,
        here: MemberNode,
        store: DocumentStore,
        peers: DocumentPeers,
        now: float,
        *,
        is_restored: bool,
    ) -> None:
        self._id = id
        self._node = here
        self._store = store
        self._peers = peers
        self.is_synced = self.is_synced_with_all = not is_restored
        self._exchange = Exchange(store.document.replica, here.rng, name=here.node)
        self._synced_by = now + BOOT_GRACE_S
        self._synced_with: set[NodeId] = set()
        self._compare_at = now + COMPARE_S * here.rng.uniform(0.5, 1.0)

        self._waits: list[_DurabilityWait] = []
        self._waits_begun = 0
        self._invited_with_all: dict[int, NodeId] = {}
        """The recipient of each invitation whose snapshot contains all changes that callers are waiting to replicate.
        """
        self._accepted_with_all: set[NodeId] = set()
        """The nodes that accepted such an invitation, and therefore have all awaited changes."""

        membership = store.state.members.get(here.node)
        has_left = is_restored and membership is not None and membership.role is MemberRole.LEFT
        self._leaving_heads: tuple[bytes, ...] = store.document.replica.heads() if has_left else ()
        """The changes that a member must have to know that this node is leaving. Empty if it is not leaving."""
        self.dismissed_by: set[NodeId] = set()
        """The members that have replied to this leaving node that it is no longer a member."""

    # Writing

    def write(self, draft: Draft, now: float, after: After | None = None) -> bytes:
        """Commit ``draft`` and write it to disk, then send it to the other members and call ``after``.

        Return the hash of the change, or empty bytes if nothing changed. A change depends on all earlier heads, so its
        hash is the only head afterwards.
        """
        change = self._store.commit(draft)
        if change:
            outgoing = self._exchange.publish(change, self._peers.live())
            self._store.append((change,), self._sender(outgoing, after))
            return self._store.document.replica.heads()[0]
        if after is not None:
            self._store.append((), after)
        return b""

    def start_over(self, changes: Sequence[bytes]) -> None:
        """Save and sync the store's document, which is that of a new epoch. This node has made ``changes`` in it."""
        replica = self._store.document.replica
        self._exchange = Exchange(replica, self._node.rng, name=self._node.node)
        heads = replica.heads()
        for wait in self._waits:
            wait.heads = heads
        if self.is_leaving:
            self._leaving_heads = heads
        pushed = [message for change in changes[-1:] for message in self._exchange.publish(change, self._peers.live())]
        self._store.save(self._sender(pushed))

    def _sender(self, outgoing: Iterable[Outgoing], after: After | None = None) -> After:
        """Return a function that sends ``outgoing`` as messages of the present epoch, and then calls ``after``."""
        epoch = self._store.document.epoch
        messages = [(message.to, Sync(self._id, epoch, message.message)) for message in outgoing]

        def send(at: float) -> None:
            for to, message in messages:
                self._node.outbox.send(to, message)
            if after is not None:
                after(at)

        return send

    def _send(self, outgoing: Sequence[Outgoing], now: float) -> None:
        """Send sync messages once all pending writes are on disk. If the disk fails, drop them until a later sync."""
        if self._store.failure:
            return
        if outgoing and self._store.unwritten:
            self._store.append((), self._sender(outgoing))
            return
        for message in outgoing:
            self._node.outbox.send(message.to, Sync(self._id, self._store.document.epoch, message.message))

    def persisted(self, token: int, now: float) -> bool:
        """Handle the completion of a disk write. Return False if the write does not belong to this document."""
        has_failed = bool(self._store.failure)
        if not self._store.persisted(token, now):
            return False
        if has_failed and self._peers.live():
            # No sync took place while the disk was failing, so this node may have missed changes.
            self.is_synced, self._synced_by = False, now + BOOT_GRACE_S
            self.compare(now)
        return True

    def resume(self, now: float) -> None:
        """Retry the held writes and sync with all members, now that the agent's start is recorded on disk."""
        self.is_synced = False
        self.ask_all(now)
        self._store.when_written(lambda at: None)  # Only a successful write clears the failure.
        self._store.rewrite()

    # Waiting for replication

    def durable(self, change: bytes, enough: Callable[[], int]) -> Future[tuple[NodeId, ...]]:
        """Wait until ``change`` is on the disks of ``enough()`` live members, this one among them, and return them."""
        future: Future[tuple[NodeId, ...]] = Future(lambda: self._waits.remove(wait))
        wait = _DurabilityWait((change,), self._store.written + self._store.unwritten, enough, future)
        self._waits.append(wait)
        self._waits_begun += 1
        self._invited_with_all.clear()
        self._accepted_with_all.clear()
        return future

    @property
    def is_awaited(self) -> bool:
        """Whether a caller is waiting for a change to be stored by other members."""
        return bool(self._waits)

    def snapshot(self) -> tuple[bytes, int]:
        """Return the serialized document, and the number of ``durable`` calls so far."""
        return self._store.document.replica.save(), self._waits_begun

    def snapshot_sent(self, invitation: int, node: NodeId, waits_begun: int) -> None:
        """Record that a snapshot was sent to ``node`` with an invitation. ``waits_begun`` comes from ``snapshot``.

        If no wait has begun since then, the snapshot contains all awaited changes, and ``node`` has them once it
        accepts.
        """
        if waits_begun == self._waits_begun:
            self._invited_with_all[invitation] = node

    def received_acceptance(self, sender: NodeId, answer: Acceptance) -> None:
        if self._invited_with_all.get(answer.id) == sender and (answer.accepted or not answer.declined):
            self._accepted_with_all.add(sender)

    def check_waiting(self) -> None:
        """End the waits whose change is now stored by enough members."""
        if not self._waits:
            return
        alive = self._node.cluster.alive
        # A busy deployment always has later writes in its queue.
        for wait in [wait for wait in self._waits if wait.writes <= self._store.written]:
            known = {self._node.node, *self._holding(wait.heads), *self._accepted_with_all}
            holding = tuple(sorted(node for node in known if node in alive))
            if len(holding) >= wait.enough():
                wait.holders.set(holding)

    def end_waiting(self) -> None:
        """End all waits once this node has saved the removal of the deployment."""
        if self._store.unwritten:
            return
        for wait in list(self._waits):
            wait.holders.set((self._node.node,))

    def _holding(self, heads: Sequence[bytes]) -> set[NodeId]:
        """Return the other members that have acknowledged all changes up to ``heads``."""
        return set(self._peers.live()).intersection(*(self._exchange.confirmed(head) for head in heads))

    # Leaving

    @property
    def is_leaving(self) -> bool:
        """Whether this node has recorded that it leaves the deployment, and is waiting for other members to confirm."""
        return bool(self._leaving_heads)

    def begin_leaving(self, now: float) -> None:
        """Begin waiting for the other members to confirm that this node leaves, and sync more often until they do."""
        self._leaving_heads = self._store.document.replica.heads()
        self._compare_at = now + AWAITED_COMPARE_S

    def cancel_leaving(self) -> None:
        self._leaving_heads = ()

    def members_aware_of_leaving(self) -> set[NodeId]:
        """Return the members that know this node is leaving: they acknowledged it, or reject it as a non-member."""
        return self._holding(self._leaving_heads) | self.dismissed_by

    # Exchanging changes

    def received_sync(self, sender: NodeId, sync: Sync, now: float) -> bool:
        """Apply a sync message of this epoch from a peer. Return whether the deployment must be evaluated."""
        before = self._store.document.facts
        received = self._exchange.receive(sender, sync.body, self._peers.live(), permit_in(sync.epoch))
        is_level = self._exchange.is_level_with(sender)
        if is_level:
            self._synced_with.add(sender)
        was_synced = self.is_synced
        self.is_synced = was_synced or is_level or bool(received.changes)
        if received.changes:
            self._store.append(received.changes, self._sender(received.outgoing))
            if self._store.state.removed:
                draft = self._store.document.draft()
                draft.restore_own_facts(before, self._store.document.facts, self._store.state.removed)
                self.write(draft, now)
        else:
            self._send(received.outgoing, now)
        # A caller that waits for acknowledgements may need this one.
        is_awaited = self.is_awaited or self.is_leaving or not self.is_synced_with_all
        return bool(received.changes) or self.is_synced is not was_synced or is_awaited

    def probe(self, peer: NodeId, now: float) -> None:
        """Ask one member for the changes that this node is missing."""
        self._send([self._exchange.probe(peer)], now)

    @property
    def uses_relays(self) -> bool:
        """Whether there are so many members that most get this node's changes from others."""
        return not self._exchange.pushes_to_all(self._peers.live())

    def ask_for_acknowledgements(self, now: float) -> None:
        """Members acknowledge a change only to its author. So ask them, unless this node is about to push to all."""
        for peer in () if self._store.unwritten and not self.uses_relays else self._peers.live():
            if not self.is_stored_by(peer):
                self.probe(peer, now)

    def ask_all(self, now: float) -> None:
        """Ask every member for missing changes, for example because the snapshot in an invitation may be outdated."""
        self.is_synced_with_all, self._synced_by = False, now + BOOT_GRACE_S
        self._synced_with.clear()
        for peer in self._peers.live():
            self.probe(peer, now)

    def stop_waiting_for(self, node: NodeId) -> None:
        """Count ``node`` as heard, because it has sent its whole document or has none."""
        self._synced_with.add(node)

    @property
    def has_heard_all(self) -> bool:
        """Whether this node has got the changes of every member since its start, or since ``ask_all``."""
        return self._synced_with.issuperset(node for node in self._store.state.holders if node != self._node.node)

    def compare(self, now: float) -> None:
        """Sync with a few members to recover changes that were lost in transit (anti-entropy)."""
        self._send(self._exchange.compare(self._peers.live()), now)
        for node in self._node.cluster.responsible(self._id):
            if node in self._node.cluster.alive and node != self._node.node and not self._peers.includes(node):
                self._peers.ask_for_proof(node)

    def compare_by(self, at: float) -> None:
        """Make the next periodic sync due no later than ``at``."""
        self._compare_at = min(self._compare_at, at)

    def compare_if_due(self, now: float) -> float:
        """Run the periodic sync with other members if it is due. Return the time of the next one."""
        if self.is_awaited:
            self.compare_by(now + AWAITED_COMPARE_S)
        elif self._compare_at > now + 1.25 * COMPARE_S and not self._is_agreed():
            self._compare_at = now + COMPARE_S * self._node.rng.uniform(0.75, 1.25)
        if now >= self._compare_at:
            factor = self._node.idle_factor if self._is_agreed() else 1.0
            pause_s = AWAITED_COMPARE_S if self.is_leaving or self.is_awaited else COMPARE_S * factor
            self._compare_at = now + pause_s * self._node.rng.uniform(0.75, 1.25)
            self.compare(now)
        return self._compare_at

    @property
    def is_confirmed(self) -> bool:
        """Whether this node has synced, and all its changes are on its own disk and on those of the live members."""
        return self.is_synced and not self._store.unwritten and self._exchange.is_confirmed_by(self._peers.live())

    def is_stored_by(self, node: NodeId) -> bool:
        """Whether ``node`` is this one, or has acknowledged all the changes that this one has."""
        return node == self._node.node or self._exchange.is_confirmed_by([node])

    def _is_agreed(self) -> bool:
        """Whether the live members have acknowledged all changes, and exactly they advertise the deployment."""
        here, peers = self._node, self._peers.live()
        advertising = (node for node in here.cluster.responsible(self._id) if node in here.cluster.alive)
        return peers == [node for node in advertising if node != here.node] and self._exchange.is_confirmed_by(peers)

    def check_synced(self, now: float, wake_up: WakeUp) -> None:
        """Set ``is_synced`` if no member has replied within the timeout, which is longer while other members are up."""
        if self.is_synced:
            return
        if now < self._synced_by:
            wake_up.by(self._synced_by)
        elif self._peers.live() and now < self._synced_by + BOOT_GRACE_S:
            wake_up.by(self._synced_by + BOOT_GRACE_S)
        else:
            self.is_synced = True

    def check_synced_with_all(self, now: float, wake_up: WakeUp) -> None:
        """Set ``is_synced_with_all`` once all reachable members have synced or timed out.

        One member's reply is not enough, because that member may have been down too.
        """
        if self.is_synced_with_all:
            return
        here = self._node
        silent = [node for node in self._store.state.holders if node != here.node and node not in self._synced_with]
        is_one_alive = any(node in here.cluster.alive for node in silent)
        is_one_unknown = any(not here.cluster.knows(node) for node in silent)
        until = self._synced_by + BOOT_GRACE_S if is_one_alive else self._synced_by
        if now >= until or not (is_one_alive or is_one_unknown):
            self.is_synced_with_all = True
        else:
            wake_up.by(until)
