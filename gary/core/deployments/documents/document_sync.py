"""Store one member's copy of a deployment's document, and keep it in sync with the other members' copies.

Every local or received change is written to disk first. Only then is it sent to other members or confirmed to a waiting
caller (rule 3). This module does not decide what the document contains.

``crdt.replica`` validates each change, and rebuilds the document if Automerge still panics. On disk, changes are
appended, and a snapshot replaces them after every 400.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass

from crdt import CorruptReplica, Exchange, Outgoing
from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.document_compaction import (
    changes_allowed,
    changes_until,
    facts_to_copy,
    has_replaced_values,
    has_too_much_obsolete_data,
    is_reachable,
)
from gary.core.deployments.documents.document_entries import MEMBERS, Fact
from gary.core.deployments.documents.document_write_rules import permit_in
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.members import GONE, MemberRole
from gary.core.deployments.documents.membership_proofs import is_proven, knows_all, proofs, proofs_of_instances
from gary.core.deployments.documents.state import State
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.io.effects import Alarm, SetAlarm
from gary.core.messaging.messages import Acceptance, Acquaintance, Behind, Dismissed, Snapshot, Sync
from gary.core.storage.write_queue import After, WriteQueue
from gary.core.tasks import Future
from gary.model.identity import DeploymentId, NodeId, Slot
from gary.storage.base import AppendChanges, PutSnapshot, Write

BOOT_GRACE_S = 3.0
"""How long a restarted node waits for changes from peers before it trusts its own disk; doubled if peers are up."""
ASK_PEERS_S = 0.5
"""How soon to sync with the other members after a message from an unknown node, which they may have invited."""
ASK_AGAIN_S = 2.0
"""How soon to request the compacted document again from a member that is in a later epoch."""
COMPARE_S = 20.0
"""The sync interval. It is multiplied by the node's ``idle_factor`` while all members are known to agree."""
AWAITED_COMPARE_S = 1.0
"""The sync interval while a caller waits for other members to store a change.

Changes and acknowledgements can get lost, and a member that has entered a new epoch must acknowledge again.
"""
CHANGES_PER_SNAPSHOT = 400
RETRY_WRITE_S = 2.0


@dataclass(eq=False, slots=True)
class _DurabilityWait:
    """``holders`` is set once ``enough()`` live members have ``heads`` on disk. This node has after ``writes``."""

    heads: tuple[bytes, ...]
    writes: int
    enough: Callable[[], int]
    holders: Future[tuple[NodeId, ...]]


class DocumentSync:
    """Writes a deployment's document to disk and syncs it with the other members.

    ``slots_here()``: the slots that have, or may have, a container on this node.

    After a restart this node knows only what is on its disk, and other nodes may have taken over its slots.
    ``is_synced``: at least one member has sent its changes, or the wait has timed out, since the agent started and
    since the last disk failure. ``is_synced_with_all``: the same for all members, since the agent started and since
    this node was invited to run a slot that uses data.

    ``durable_promises``: the slots whose promise by this node is on disk. ``durable_homes``: the slots for which the
    record that their data is on this node is on disk.
    """

    def __init__(
        self,
        id: DeploymentId,
        document: Document,
        here: MemberNode,
        slots_here: Callable[[], AbstractSet[Slot]],
        now: float,
        *,
        is_restored: bool,
    ) -> None:
        self.document = document
        self._id = id
        self._node = here
        self._slots_here = slots_here
        self.is_synced = self.is_synced_with_all = not is_restored
        self.durable_promises = self._promised() if is_restored else frozenset()
        self.durable_homes = self._homes() if is_restored else frozenset()
        self._exchange = Exchange(document.replica, here.rng, name=here.node)
        self._outbox = WriteQueue(self._next_write_token, here.emit)
        self.is_writing_own = False
        """Whether this node has made a change since all writes were last on disk."""
        self._appended = 0
        """The number of writes appended on disk since the last snapshot."""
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

        membership = document.state.members.get(here.node)
        has_left = is_restored and membership is not None and membership.role is MemberRole.LEFT
        self._leaving_heads: tuple[bytes, ...] = document.replica.heads() if has_left else ()
        """The changes that a member must have to know that this node is leaving. Empty if it is not leaving."""
        self._dismissed_by: set[NodeId] = set()
        """The members that have replied to this leaving node that it is no longer a member."""

        self._proven: dict[NodeId, Fact | None] = {}
        """Nodes that have proved that they have the document, each with its membership entry at that time."""
        self._reported: set[NodeId] = set()
        """Nodes that claim to have the document but failed to prove it, and for which an event was already logged."""
        self._ask_peers_at = now
        self._ask_snapshot_at = now
        self._peers_behind: set[NodeId] = set()
        """Members that have requested this epoch's document and have not been sent it yet."""
        self._checked_state: State | None = None
        self._live_peers: tuple[object, list[NodeId]] = None, []
        """What the last result of ``live_peers`` depends on, and that result. Each message needs it."""

    @property
    def state(self) -> State:
        return self.document.state

    @property
    def failure(self) -> str:
        """The reason why writes to disk currently fail, or an empty string if they work."""
        return self._outbox.failure

    @property
    def unwritten(self) -> int:
        """The number of writes that are not on disk yet."""
        return len(self._outbox)

    # Access to the document

    def live_peers(self) -> list[NodeId]:
        """Return the live nodes to sync the document with, sorted by id."""
        cluster, state = self._node.cluster, self.state
        permitted = (*state.holders, *filter(self.is_peer, self._proven))
        if (inputs := (permitted, cluster.revision)) != self._live_peers[0]:
            others = set(permitted).difference([self._node.node], cluster.refused)
            self._live_peers = inputs, sorted(node for node in others if node in cluster.alive)
        return list(self._live_peers[1])

    def is_peer(self, node: NodeId) -> bool:
        """Whether ``node`` is allowed to receive the deployment's document.

        It is if the document lists it as a member. It also is if it has proved that it has the document, and its
        membership entry has not changed since.
        """
        membership = self.state.members.get(node)
        if membership is not None and membership.role not in GONE:
            return True
        return node in self._proven and self._proven[node] == self._membership_of(node)

    def _membership_of(self, node: NodeId) -> Fact | None:
        return self.document.facts.get((MEMBERS, node))

    # Writing

    def write(self, draft: Draft, now: float, after: After | None = None) -> bytes:
        """Commit ``draft`` and write it to disk, then send it to the other members and call ``after``.

        Return the hash of the change, or empty bytes if nothing changed. A change depends on all earlier heads, so its
        hash is the only head afterwards.
        """
        change = self.document.commit(draft, self._slots_here)
        if change:
            self.is_writing_own = True
            outgoing = self._exchange.publish(change, self.live_peers())
            self._persist((AppendChanges(self._id, (change,)),), outgoing, now, after)
            return self.document.replica.heads()[0]
        if after is not None:
            self._persist((), (), now, after)
        return b""

    def write_local(self, writes: Sequence[Write], after: After | None = None) -> None:
        """Write local records that are not part of the document to disk. They are not sent to other members."""
        self._outbox.add(writes, after or (lambda at: None))

    def save(self, now: float) -> None:
        """Write a full snapshot of the document to disk. This is done initially and after many appended changes."""
        self._appended = 0
        self._persist((PutSnapshot(self._id, self.document.replica.save()),), (), now, None)

    def _next_write_token(self) -> int:
        token = self._node.next_number()
        self._node.writers[token] = self._id
        return token

    def _persist(self, writes: Sequence[Write], outgoing: Iterable[Outgoing], now: float, after: After | None) -> None:
        epoch = self.document.epoch
        messages = [(message.to, Sync(self._id, epoch, message.message)) for message in outgoing]

        def durable(at: float) -> None:
            for to, message in messages:
                self._node.outbox.send(to, message)
            if after is not None:
                after(at)

        self._appended += len(writes)
        if writes:
            self._node.advertising.reservations.invalidate(self._id)
        self.durable_promises &= self._promised()
        self.durable_homes &= self._homes()
        self._outbox.add(writes, durable)
        if self._appended >= CHANGES_PER_SNAPSHOT:
            self.save(now)

    def _send(self, outgoing: Sequence[Outgoing], now: float) -> None:
        """Send sync messages once all pending writes are on disk. If the disk fails, drop them until a later sync."""
        if self.failure:
            return
        if outgoing and self._outbox:
            self._persist((), outgoing, now, None)
            return
        for message in outgoing:
            self._node.outbox.send(message.to, Sync(self._id, self.document.epoch, message.message))

    def persisted(self, token: int, now: float) -> bool:
        """Handle the completion of a disk write. Return False if the write does not belong to this document."""
        has_failed = bool(self.failure)
        if not self._outbox.persisted(token, now):
            return False
        if has_failed and self.live_peers():
            # No sync took place while the disk was failing, so this node may have missed changes.
            self.is_synced, self._synced_by = False, now + BOOT_GRACE_S
            self.compare(now)
        if not self._outbox:
            self.is_writing_own = False
            self.durable_promises, self.durable_homes = self._promised(), self._homes()
            self._send_snapshot_to_those_behind()
        return True

    def persist_failed(self, token: int, reason: str) -> bool:
        """Handle a failed disk write and schedule a retry. Return False if the write is not this document's."""
        if not self._outbox.holds(token):
            return False
        if self._outbox.persist_failed(reason):
            message = (
                f"cannot write the deployment's state to disk: {reason}; changes are on hold until a retry succeeds"
            )
            self._node.events.tell("storage", message, deployment=self.state.name)
        self._node.emit([SetAlarm(Alarm("rewrite", self._id, 0), RETRY_WRITE_S)])
        return True

    def rewrite(self) -> None:
        """Retry the disk writes that failed."""
        self._outbox.retry()

    def hold_back(self, reason: str) -> None:
        """Hold all writes as if they had failed, because the agent could not record its own start on disk."""
        self._outbox.persist_failed(reason)

    def resume(self, now: float) -> None:
        """Retry the held writes and sync with all members, now that the agent's start is recorded on disk."""
        self.is_synced = False
        self.ask_all(now)
        self.write_local(())  # Only a successful write clears the failure.
        self.rewrite()

    def _promised(self) -> frozenset[Slot]:
        return frozenset(promise.slot for promise in self.state.promises_of(self._node.node))

    def _homes(self) -> frozenset[Slot]:
        return frozenset(self.state.data.data_at(self._node.node))

    # Waiting for replication

    def durable(self, change: bytes, enough: Callable[[], int]) -> Future[tuple[NodeId, ...]]:
        """Wait until ``change`` is on the disks of ``enough()`` live members, this one among them, and return them."""
        future: Future[tuple[NodeId, ...]] = Future(lambda: self._waits.remove(wait))
        wait = _DurabilityWait((change,), self._outbox.written + self.unwritten, enough, future)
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
        return self.document.replica.save(), self._waits_begun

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
        for wait in [wait for wait in self._waits if wait.writes <= self._outbox.written]:
            known = {self._node.node, *self._holding(wait.heads), *self._accepted_with_all}
            holding = tuple(sorted(node for node in known if node in alive))
            if len(holding) >= wait.enough():
                wait.holders.set(holding)

    def end_waiting(self) -> None:
        """End all waits once this node has saved the removal of the deployment."""
        if self.unwritten:
            return
        for wait in list(self._waits):
            wait.holders.set((self._node.node,))

    def _holding(self, heads: Sequence[bytes]) -> set[NodeId]:
        """Return the other members that have acknowledged all changes up to ``heads``."""
        return set(self.live_peers()).intersection(*(self._exchange.confirmed(head) for head in heads))

    # Leaving

    @property
    def is_leaving(self) -> bool:
        """Whether this node has recorded that it leaves the deployment, and is waiting for other members to confirm."""
        return bool(self._leaving_heads)

    def begin_leaving(self, now: float) -> None:
        """Begin waiting for the other members to confirm that this node leaves, and sync more often until they do."""
        self._leaving_heads = self.document.replica.heads()
        self._compare_at = now + AWAITED_COMPARE_S

    def cancel_leaving(self) -> None:
        self._leaving_heads = ()

    def members_aware_of_leaving(self) -> set[NodeId]:
        """Return the members that know this node is leaving: they acknowledged it, or reject it as a non-member."""
        return self._holding(self._leaving_heads) | self._dismissed_by

    # Exchanging changes

    def received_sync(self, sender: NodeId, sync: Sync, now: float) -> bool:
        """Apply a sync message from another member. Return whether the deployment must be evaluated."""
        if not self.is_peer(sender):
            return self.refuse(sender, now)
        epoch = self.document.epoch
        if sync.epoch != epoch:
            return self._handle_other_epoch(sender, sync.epoch, now)
        before = self.document.facts
        received = self._exchange.receive(sender, sync.body, self.live_peers(), permit_in(epoch))
        is_level = self._exchange.is_level_with(sender)
        if is_level:
            self._synced_with.add(sender)
        was_synced = self.is_synced
        self.is_synced = was_synced or is_level or bool(received.changes)
        if received.changes:
            self._persist((AppendChanges(self._id, received.changes),), received.outgoing, now, None)
            if self.state.removed:
                draft = self.document.draft()
                draft.restore_own_facts(before, self.document.facts, self.state.removed)
                self.write(draft, now)
        else:
            self._send(received.outgoing, now)
        # A caller that waits for acknowledgements may need this one.
        is_awaited = self.is_awaited or self.is_leaving or not self.is_synced_with_all
        return bool(received.changes) or self.is_synced is not was_synced or is_awaited

    def probe(self, peer: NodeId, now: float) -> None:
        """Ask one member for the changes that this node is missing."""
        self._send([self._exchange.probe(peer)], now)

    def ask_for_acknowledgements(self, now: float) -> None:
        """Members acknowledge a change only to its author. So ask them, unless this node is about to push one."""
        for peer in () if self._outbox else self.live_peers():
            if not self.is_stored_by(peer):
                self.probe(peer, now)

    def ask_all(self, now: float) -> None:
        """Ask every member for missing changes, for example because the snapshot in an invitation may be outdated."""
        self.is_synced_with_all, self._synced_by = False, now + BOOT_GRACE_S
        self._synced_with.clear()
        for peer in self.live_peers():
            self.probe(peer, now)

    @property
    def has_heard_all(self) -> bool:
        """Whether this node has got the changes of every member since its start, or since ``ask_all``."""
        return self._synced_with.issuperset(node for node in self.state.holders if node != self._node.node)

    def compare(self, now: float) -> None:
        """Sync with a few members to recover changes that were lost in transit (anti-entropy)."""
        self._send(self._exchange.compare(self.live_peers()), now)
        for node in self._node.cluster.responsible(self._id):
            if node in self._node.cluster.alive and node != self._node.node and not self.is_peer(node):
                self._ask_for_proof(node)

    def compare_if_due(self, now: float) -> float:
        """Run the periodic sync with other members if it is due. Return the time of the next one."""
        if self.is_awaited:
            self._compare_at = min(self._compare_at, now + AWAITED_COMPARE_S)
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
        return self.is_synced and not self._outbox and self._exchange.is_confirmed_by(self.live_peers())

    def is_stored_by(self, node: NodeId) -> bool:
        """Whether ``node`` is this one, or has acknowledged all the changes that this one has."""
        return node == self._node.node or self._exchange.is_confirmed_by([node])

    def _is_agreed(self) -> bool:
        """Whether the live members have acknowledged all changes, and exactly they advertise the deployment."""
        here, peers = self._node, self.live_peers()
        advertising = (node for node in here.cluster.responsible(self._id) if node in here.cluster.alive)
        return peers == [node for node in advertising if node != here.node] and self._exchange.is_confirmed_by(peers)

    def check_synced(self, now: float, wake_up: WakeUp) -> None:
        """Set ``is_synced`` if no member has replied within the timeout, which is longer while other members are up."""
        if self.is_synced:
            return
        if now < self._synced_by:
            wake_up.by(self._synced_by)
        elif self.live_peers() and now < self._synced_by + BOOT_GRACE_S:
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
        silent = [node for node in self.state.holders if node != here.node and node not in self._synced_with]
        is_one_alive = any(node in here.cluster.alive for node in silent)
        is_one_unknown = any(not here.cluster.knows(node) for node in silent)
        until = self._synced_by + BOOT_GRACE_S if is_one_alive else self._synced_by
        if now >= until or not (is_one_alive or is_one_unknown):
            self.is_synced_with_all = True
        else:
            wake_up.by(until)

    # Nodes that the document does not list

    def refuse(self, sender: NodeId, now: float) -> bool:
        """Reject a message from a node that is not a member. Return whether the deployment must be evaluated.

        The sender gets nothing from the document. A former member is told that it is no longer one. Any other node is
        asked to prove that it has the document. Other members may have invited it meanwhile, so a sync is scheduled
        soon.
        """
        self._node.counters["strangers_refused"] += 1
        was_member = sender in self.state.members
        if was_member:
            self._dismiss(sender)
        if now < self._ask_peers_at:
            return False
        self._ask_peers_at = now + ASK_AGAIN_S
        self._compare_at = min(self._compare_at, now + ASK_PEERS_S)
        if not was_member:
            self._send_acquaintance(sender, asks=True)
        return True

    def _dismiss(self, node: NodeId) -> None:
        """Tell a former member that it is no longer a member of the deployment."""
        gone = self.document.facts[MEMBERS, node]
        known = proofs_of_instances(self.state, self._node.node, node)
        self._node.outbox.send(node, Dismissed(self._id, gone.epoch, gone.counter, known, self._changed_at_s()))

    def _changed_at_s(self) -> int:
        return max((self.state.dated(generation).wall_s for generation in self.state.specs), default=0)

    def node_came(self, node: NodeId, now: float) -> None:
        """Sync with a node that has joined or come back, or ask it for proof if it only claims to have the document."""
        if self.is_peer(node):
            self.probe(node, now)
        elif node in self._node.cluster.responsible(self._id):
            self._ask_for_proof(node)

    def _ask_for_proof(self, node: NodeId) -> None:
        """Ask an unlisted node that advertises this deployment to prove that it has the document."""
        membership = self.state.members.get(node)
        if membership is None:
            self._send_acquaintance(node, asks=True)
        elif membership.role is MemberRole.FORGOTTEN:
            self._dismiss(node)  # If it has removed this node too, it replies with a proof.

    def _send_acquaintance(self, node: NodeId, *, asks: bool) -> None:
        """Send ``node`` proof that this node has the document, once it is on disk. Skip it if the disk fails."""
        message = Acquaintance(self._id, proofs(self.state, self._node.node, node), asks)
        if not self._outbox:
            self._node.outbox.send(node, message)
        elif not self.failure:
            self._outbox.add((), lambda _: self._node.outbox.send(node, message))

    def received_acquaintance(self, sender: NodeId, message: Acquaintance, now: float) -> None:
        """Check a node's proof that it has this deployment's document, and sync with it if the proof is valid."""
        if not self.is_peer(sender):
            if is_proven(self.state, message.proofs, sender, self._node.node):
                self._proven[sender] = self._membership_of(sender)
                self.probe(sender, now)
            else:
                self._node.counters["strangers_refused"] += 1
                self._report_unproven(sender)
        if message.asks and not self.is_leaving:
            self._send_acquaintance(sender, asks=False)

    def forget_proof(self, node: NodeId) -> None:
        """Drop the proof of a node that no longer has the document, and stop waiting for its changes."""
        self._proven.pop(node, None)
        self._synced_with.add(node)

    def _report_unproven(self, node: NodeId) -> None:
        if node not in self._reported:
            self._reported.add(node)
            message = (
                f"not syncing with node {self._node.cluster.display_name(node)}: it advertises a deployment with "
                "this name, but cannot prove that it is the same one"
            )
            self._node.events.tell("stranger", message, deployment=self.state.name)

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
        own, theirs = self._membership_of(self._node.node), self.state.members.get(sender)
        if theirs is not None and theirs.role is not MemberRole.MEMBER and not self.is_leaving:
            self._send_acquaintance(sender, asks=True)
            return False
        if own is None or not self.is_peer(sender):
            self._node.counters["strangers_refused"] += 1
            return False
        if knows_all(self.state, message.proofs, sender, self._node.node):
            if self.is_leaving:
                self._dismissed_by.add(sender)
                return False
            has_newer_generation = 0 < message.changed_at_s < self._changed_at_s()
            if (message.epoch, message.counter) > (own.epoch, own.counter) and not has_newer_generation:
                return True
        self._send_acquaintance(sender, asks=True)
        return False

    # Epochs

    def consider_next_epoch(self, members: Sequence[NodeId], now: float) -> None:
        """Compact the document if it has grown enough or has a secret to erase, once all its changes are on disk.

        Compaction also proceeds while received changes wait for a missing earlier change. A member that has the missing
        change copies them into the next epoch. If it was lost with its author, they would wait forever.
        """
        replica, node = self.document.replica, self._node.node
        if not self.is_synced or self._outbox or self.is_leaving or node not in members:
            return
        allowed = changes_allowed(self.state, self._node.settings.changes_per_epoch)
        limit = changes_until(self.document.epoch, node, members, allowed)
        is_large = replica.change_count >= limit or has_too_much_obsolete_data(self.document, members)
        if is_large or (node == min(members) and self._has_values_to_erase()):
            self.begin_epoch(now)

    def _has_values_to_erase(self) -> bool:
        is_checked, self._checked_state = self._checked_state is self.state, self.state
        return not is_checked and has_replaced_values(self.document)

    def begin_epoch(self, now: float) -> None:
        """Compact the document now. The other members follow."""
        self._node.counters["epochs_begun"] += 1
        self._enter(self._node.blank_document(), now)

    def _handle_other_epoch(self, sender: NodeId, epoch: int, now: float) -> bool:
        """Handle a member whose document is in another epoch: the node that is behind fetches the newer document.

        Return whether the deployment must be evaluated.
        """
        if epoch < self.document.epoch:
            self.probe(sender, now)
        elif not is_reachable(epoch, self.document.epoch):
            self._node.counters["epochs_refused"] += 1
        elif now >= self._ask_snapshot_at:
            self._ask_snapshot_at = now + ASK_AGAIN_S
            self._node.outbox.send(sender, Behind(self._id, self.document.epoch))
            # The request or the reply may get lost. The next sync then repeats the request.
            self._compare_at = min(self._compare_at, self._ask_snapshot_at)
            return True
        return False

    def received_behind(self, sender: NodeId, request: Behind, now: float) -> None:
        """Handle a request for the compacted document from a member that is still in an earlier epoch."""
        if not self.is_peer(sender):
            self.refuse(sender, now)
        elif request.epoch < self.document.epoch:
            self._peers_behind.add(sender)
            self._send_snapshot_to_those_behind()

    def _send_snapshot_to_those_behind(self) -> None:
        """Send the compacted document to the members that requested it, once all its changes are on disk."""
        if self._peers_behind and not self._outbox:
            snapshot = Snapshot(self._id, self.document.epoch, self.document.replica.save())
            for peer in sorted(self._peers_behind):
                self._node.outbox.send(peer, snapshot)
            self._peers_behind.clear()

    def received_snapshot(self, sender: NodeId, message: Snapshot, now: float) -> bool:
        """Switch to a compacted document that another member sent. Return whether the deployment must be evaluated."""
        if not self.is_peer(sender):
            return self.refuse(sender, now)
        if message.epoch <= self.document.epoch:
            return False
        try:
            document = self._open(message)
        except CorruptReplica:
            self._node.counters["epochs_refused"] += 1
            return False
        self._node.counters["epochs_followed"] += 1
        self._synced_with.add(sender)
        self._enter(document, now)
        self.is_synced = True
        return True

    def _open(self, message: Snapshot) -> Document:
        """Load a received snapshot. Raise ``CorruptReplica`` if it is not this deployment's document in that epoch."""
        if not is_reachable(message.epoch, self.document.epoch):
            raise CorruptReplica("invalid document snapshot: its epoch is too far ahead of this node's")
        document = self._node.open_document(message.snapshot, message.epoch)
        if document.epoch != message.epoch or document.state.name != self.state.name:
            raise CorruptReplica("invalid document snapshot: its epoch or deployment name does not match")
        return document

    def _enter(self, document: Document, now: float) -> None:
        """Switch to ``document``, which is from a later epoch, and copy into it the facts that only this node has."""
        changes = document.commit_all(facts_to_copy(self.document, document, self._slots_here()))
        document.follow(self.state.effective)
        self.document = document
        self._exchange = Exchange(document.replica, self._node.rng, name=self._node.node)
        heads = document.replica.heads()
        for wait in self._waits:
            wait.heads = heads
        if self.is_leaving:
            self._leaving_heads = heads
        pushed = [message for change in changes[-1:] for message in self._exchange.publish(change, self.live_peers())]
        self._appended = 0
        self._persist((PutSnapshot(self._id, document.replica.save()),), pushed, now, None)
