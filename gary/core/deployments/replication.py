"""One member's copy of a deployment's document, and how it is kept the same as the copies of the other members.

What is written or received goes to the disk first. Only then do fellows hear of it, and whoever waits for it to be
durable gets an answer (rule 3). Nothing here decides what the document ought to say.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass

from crdt import CorruptReplica, Exchange, ExchangeConfig, Outgoing
from gary import formats
from gary.core.deployments.document import Document, Draft
from gary.core.deployments.epochs import changes_until, is_overgrown, is_reachable, taken_along
from gary.core.deployments.facts import MEMBERS, Fact
from gary.core.deployments.membership_proofs import is_proven, knows_all, proofs, proofs_of_instances
from gary.core.deployments.node import MemberNode
from gary.core.deployments.state import GONE, Role, State
from gary.core.deployments.wake_up import WakeUp
from gary.core.deployments.write_permissions import permit_in
from gary.core.effects import Alarm, SetAlarm
from gary.core.messages import Acceptance, Acquaintance, Behind, Dismissed, Snapshot, Sync, TooOld
from gary.core.write_queue import After, WriteQueue
from gary.identity import DeploymentId, NodeId, Slot
from gary.storage.base import AppendChanges, PutSnapshot, Write

BOOT_GRACE_S = 3.0
"""How long a restarted node waits for news before it trusts its own disk; twice as long if fellows are there."""
ASK_PEERS_S = 0.5
"""How soon fellows are asked about an unknown node, which they may have invited meanwhile."""
ASK_AGAIN_S = 2.0
"""How soon a fellow in a later epoch is asked again for its document."""
COMPARE_S = 20.0
AWAITED_COMPARE_S = 1.0
"""How often fellows are asked while somebody waits for what they hold. Changes and acknowledgements may get lost. And
who has entered another epoch has to say anew what it holds there."""
CHANGES_PER_SNAPSHOT = 400
RETRY_WRITE_S = 2.0


@dataclass(slots=True)
class _DurabilityWait:
    """Call ``done(nodes)`` once at least ``enough()`` live members have everything up to ``heads`` on their disks."""

    heads: tuple[bytes, ...]
    enough: Callable[[], int]
    done: Callable[[tuple[NodeId, ...]], None]


class Replication:
    """``slots_here()``: where this node's containers are or may be.

    After a restart this node has only what its own disk says. The others may have taken over its slots meanwhile.
    ``is_synced``: at least one fellow has told what it knows, or had the time to, since this node's start and since its
    disk failed last. ``is_synced_with_all``: all have since this node's start, and since it was invited to start what
    uses data.

    ``durable_promises``: the slots that this node promises, as its disk says, too. ``durable_homes``: the slots whose
    data are here, as its disk says, too.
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
        self._exchange = Exchange(document.replica, here.rng, ExchangeConfig())
        self._outbox = WriteQueue(here.next_number, here.emit)
        self._appended = 0
        """How many writes have followed the last snapshot on the disk."""
        self._synced_by = now + BOOT_GRACE_S
        self._synced_with: set[NodeId] = set()
        self._compare_at = now + COMPARE_S * here.rng.uniform(0.5, 1.0)

        self._waits: list[_DurabilityWait] = []
        self._waits_begun = 0
        self._invited_with_all: dict[int, NodeId] = {}
        """Invitations, and to whom they went, whose snapshot has all that is waited for."""
        self._accepted_with_all: set[NodeId] = set()
        """Who has accepted one of them."""

        membership = document.state.members.get(here.node)
        has_left = is_restored and membership is not None and membership.role is Role.LEFT
        self._leaving_heads: tuple[bytes, ...] = document.replica.heads() if has_left else ()
        """What a fellow has to hold to know that this node leaves. Empty: it does not leave."""
        self._dismissed_by: set[NodeId] = set()
        """Who has answered this node, while it was leaving, that it is no member any more."""

        self._proven: dict[NodeId, Fact | None] = {}
        """Who has shown that it holds the document, and what the document said of its membership at that time."""
        self._reported: set[NodeId] = set()
        """Nodes of which operators were told that they say so, and that nothing is exchanged with them."""
        self._ask_peers_at = now
        self._ask_snapshot_at = now
        self._peers_behind: set[NodeId] = set()
        """Who has asked for the document of this epoch, and has not got it yet."""

    @property
    def state(self) -> State:
        return self.document.state

    @property
    def failure(self) -> str:
        """Why nothing can be written at the moment; empty if all is well."""
        return self._outbox.failure

    @property
    def unwritten(self) -> int:
        """How many writes are not durable yet."""
        return len(self._outbox)

    # Who may have the document

    def fellows(self) -> list[NodeId]:
        """The live nodes to exchange with, in the order of their ids."""
        alive, state = self._node.cluster.alive, self.state
        permitted = {*state.holders, *filter(self.is_peer, self._proven)}
        return sorted(node for node in permitted if node in alive and node != self._node.node and self._can_read(node))

    def is_peer(self, node: NodeId) -> bool:
        """Whether ``node`` may have the document.

        The document names it as a holder. Or it has shown that it holds the document, and what the document says of its
        membership has not changed since.
        """
        membership = self.state.members.get(node)
        if membership is not None and membership.role not in GONE:
            return True
        return node in self._proven and self._proven[node] == self._membership_of(node)

    def refuse_if_too_old(self, node: NodeId) -> bool:
        """Tell ``node`` if its Gary cannot read the document. Returns whether that is so."""
        if self._can_read(node):
            return False
        self._node.counters["readers_too_old"] += 1
        self._node.outbox.send(node, TooOld(self._id, self.state.format))
        return True

    def _can_read(self, node: NodeId) -> bool:
        """What a holder's Gary can read is not known until it introduces itself. It could read the document when it got
        it, so it is taken to be able to.
        """
        format = self.state.format
        return format == formats.FIRST or (self._node.cluster.reads(node) or format) >= format

    def _membership_of(self, node: NodeId) -> Fact | None:
        return self.document.facts.get((MEMBERS, node))

    # Writing

    def write(self, draft: Draft, now: float, after: After | None = None) -> bytes:
        """Commit, make durable, then tell the fellows and call ``after``. Returns the change's hash, or nothing.

        A change depends on all heads that there were, so its hash is the one head afterwards.
        """
        change = self.document.commit(draft)
        if change:
            outgoing = self._exchange.publish(change, self.fellows())
            self._persist((AppendChanges(self._id, (change,)),), outgoing, now, after)
            return self.document.replica.heads()[0]
        if after is not None:
            self._persist((), (), now, after)
        return b""

    def write_aside(self, writes: Sequence[Write], after: After | None = None) -> None:
        """Make durable what is no part of the document, and not for fellows to know."""
        self._outbox.add(writes, after or (lambda at: None))

    def save(self, now: float) -> None:
        """Write the document whole: the first time, and when many changes were appended."""
        self._appended = 0
        self._persist((PutSnapshot(self._id, self.document.replica.save()),), (), now, None)

    def _persist(self, writes: Sequence[Write], outgoing: Iterable[Outgoing], now: float, after: After | None) -> None:
        epoch = self.document.epoch
        messages = [(message.to, Sync(self._id, epoch, message.message)) for message in outgoing]

        def durable(at: float) -> None:
            for to, message in messages:
                self._node.outbox.send(to, message)
            if after is not None:
                after(at)

        self._appended += len(writes)
        self.durable_promises &= self._promised()
        self.durable_homes &= self._homes()
        needs = self._node.upgrade.needs(self.state.format) if writes else ()
        self._outbox.add((*needs, *writes), durable)
        if self._appended >= CHANGES_PER_SNAPSHOT:
            self.save(now)

    def _send(self, outgoing: Sequence[Outgoing], now: float) -> None:
        """Send once all that is here is durable; nothing while the disk fails, for all are asked again later."""
        if self.failure:
            return
        if outgoing and self._outbox:
            self._persist((), outgoing, now, None)
            return
        for message in outgoing:
            self._node.outbox.send(message.to, Sync(self._id, self.document.epoch, message.message))

    def persisted(self, token: int, now: float) -> bool:
        """The disk has taken a write. False: it was not one of this document's."""
        has_failed = bool(self.failure)
        if not self._outbox.persisted(token, now):
            return False
        if has_failed and self.fellows():
            # Nothing was sent meanwhile, so nothing was asked either. Of what happened since then only fellows know.
            self.is_synced, self._synced_by = False, now + BOOT_GRACE_S
            self.compare(now)
        if not self._outbox:
            self.durable_promises, self.durable_homes = self._promised(), self._homes()
            self._send_snapshot_to_those_behind()
        return True

    def persist_failed(self, token: int, reason: str) -> bool:
        """The disk has not taken a write. False: it was not one of this document's."""
        if not self._outbox.holds(token):
            return False
        if self._outbox.persist_failed(reason):
            words = f"nothing can be written: {reason}; held back until it can"
            self._node.events.tell("storage", words, deployment=self.state.name)
        self._node.emit([SetAlarm(Alarm("rewrite", self._id, 0), RETRY_WRITE_S)])
        return True

    def rewrite(self) -> None:
        """Try again what the disk did not take."""
        self._outbox.retry()

    def hold_back(self, reason: str) -> None:
        """The disk has not taken this node's start. Nothing is written before that, as if each write had failed."""
        self._outbox.persist_failed(reason)

    def resume(self, now: float) -> None:
        """The disk has taken this node's start: write what was held back, and wait for news as after any restart."""
        self.is_synced = False
        self.ask_all(now)
        self.write_aside(())  # Only a write that succeeds ends the failure.
        self.rewrite()

    def _promised(self) -> frozenset[Slot]:
        return frozenset(promise.slot for promise in self.state.promises_of(self._node.node))

    def _homes(self) -> frozenset[Slot]:
        return frozenset(self.state.data_at(self._node.node))

    # On whose disks a change is

    def when_durable(
        self, change: bytes, enough: Callable[[], int], done: Callable[[tuple[NodeId, ...]], None]
    ) -> None:
        """Call ``done(nodes)`` once ``change`` is on the disks of ``enough()`` live members, this one among them."""
        self._waits_begun += 1
        self._invited_with_all.clear()
        self._accepted_with_all.clear()
        self._waits.append(_DurabilityWait((change,), enough, done))

    def wait_no_longer(self, done: Callable[[tuple[NodeId, ...]], None]) -> None:
        """``done`` is not to be called any more."""
        self._waits = [wait for wait in self._waits if wait.done != done]

    @property
    def is_awaited(self) -> bool:
        """Somebody waits for members to hold something."""
        return bool(self._waits)

    def snapshot(self) -> tuple[bytes, int]:
        """The document as it is now, and how many waits (``when_durable``) had begun by now."""
        return self.document.replica.save(), self._waits_begun

    def snapshot_sent(self, invitation: int, node: NodeId, waits_begun: int) -> None:
        """``node`` gets a snapshot with ``invitation``. ``waits_begun``: what ``snapshot`` returned with it.

        If no wait has begun since, that snapshot has all that is waited for. Then ``node`` holds it once it accepts.
        """
        if waits_begun == self._waits_begun:
            self._invited_with_all[invitation] = node

    def received_acceptance(self, sender: NodeId, answer: Acceptance) -> None:
        if self._invited_with_all.get(answer.id) == sender and (answer.accepted or not answer.declined):
            self._accepted_with_all.add(sender)

    def check_waiting(self) -> None:
        """Answer whoever waits for members to hold something, if enough do."""
        if not self._waits or self._outbox:
            return
        alive = self._node.cluster.alive
        for wait in list(self._waits):
            known = {self._node.node, *self._holding(wait.heads), *self._accepted_with_all}
            holding = tuple(sorted(node for node in known if node in alive))
            if len(holding) >= wait.enough():
                self._waits.remove(wait)
                wait.done(holding)

    def end_waiting(self) -> None:
        """The deployment was removed: nobody waits any longer."""
        for wait in self._waits:
            wait.done((self._node.node,))
        self._waits.clear()

    def _holding(self, heads: Sequence[bytes]) -> set[NodeId]:
        """The fellows that have acknowledged everything up to ``heads``."""
        return set(self.fellows()).intersection(*(self._exchange.confirmed(head) for head in heads))

    # Leaving

    @property
    def is_leaving(self) -> bool:
        """The document says that this node holds it no longer, and the others may not know that yet."""
        return bool(self._leaving_heads)

    def begin_leaving(self, now: float) -> None:
        """What was just written says that this node leaves: fellows are asked more often whether they know."""
        self._leaving_heads = self.document.replica.heads()
        self._compare_at = now + AWAITED_COMPARE_S

    def cancel_leaving(self) -> None:
        self._leaving_heads = ()

    def knowing_of_leaving(self) -> set[NodeId]:
        """Who knows that this node leaves: it has acknowledged the change, or answers that this node is no member."""
        return self._holding(self._leaving_heads) | self._dismissed_by

    # Exchanging changes

    def received_sync(self, sender: NodeId, sync: Sync, now: float) -> bool:
        """A message of the exchange. Returns whether the deployment has to be evaluated."""
        if not self.is_peer(sender):
            return self.refuse(sender, now)
        if self.refuse_if_too_old(sender):
            return False
        epoch = self.document.epoch
        if sync.epoch != epoch:
            return self._heard_of_epoch(sender, sync.epoch, now)
        received = self._exchange.receive(sender, sync.body, self.fellows(), permit_in(epoch))
        is_level = self._exchange.is_level_with(sender)
        if is_level:
            self._synced_with.add(sender)
        was_synced = self.is_synced
        self.is_synced = was_synced or is_level or bool(received.changes)
        if received.changes:
            self._persist((AppendChanges(self._id, received.changes),), received.outgoing, now, None)
        else:
            self._send(received.outgoing, now)
        # Whoever waits for acknowledgements may have waited for this one.
        is_awaited = self.is_awaited or self.is_leaving or not self.is_synced_with_all
        return bool(received.changes) or self.is_synced is not was_synced or is_awaited

    def probe(self, fellow: NodeId, now: float) -> None:
        """Ask one fellow what it knows."""
        self._send([self._exchange.probe(fellow)], now)

    def ask_all(self, now: float) -> None:
        """Ask every fellow what it knows: an invitation may have taken long, and its document with it."""
        self.is_synced_with_all, self._synced_by = False, now + BOOT_GRACE_S
        self._synced_with.clear()
        for fellow in self.fellows():
            self.probe(fellow, now)

    def compare(self, now: float) -> None:
        """Ask some fellows what they know: the slow repair of whatever was lost on the way."""
        self._send(self._exchange.compare(self.fellows()), now)
        for node in self._node.cluster.responsible(self._id):
            if node in self._node.cluster.alive and node != self._node.node and not self.is_peer(node):
                self._ask_for_proof(node)

    def compare_if_due(self, now: float) -> float:
        """Compare now if it is time. Returns when it is time next."""
        if self.is_awaited:
            self._compare_at = min(self._compare_at, now + AWAITED_COMPARE_S)
        if now >= self._compare_at:
            pause_s = AWAITED_COMPARE_S if self.is_leaving or self.is_awaited else COMPARE_S
            self._compare_at = now + pause_s * self._node.rng.uniform(0.75, 1.25)
            self.compare(now)
        return self._compare_at

    def check_synced(self, now: float, wake_up: WakeUp) -> None:
        """After a while without an answer this node goes by what it has. It waits longer while fellows are there."""
        if self.is_synced:
            return
        if now < self._synced_by:
            wake_up.by(self._synced_by)
        elif self.fellows() and now < self._synced_by + BOOT_GRACE_S:
            wake_up.by(self._synced_by + BOOT_GRACE_S)
        else:
            self.is_synced = True

    def check_synced_with_all(self, now: float, wake_up: WakeUp) -> None:
        """One fellow's news is not enough: that one may have been away, too."""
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

    # Nodes that are not named in the document

    def refuse(self, sender: NodeId, now: float) -> bool:
        """``sender`` speaks like a member, but is none by this document. Returns whether to evaluate the deployment.

        It gets nothing of the document. If it was a member, it is told that it is none any more. Otherwise it is asked
        to show that it holds the document. Fellows may have invited it meanwhile, so they are soon asked for news.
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
        """Tell ``node``, which has been a member, that it is none any more."""
        gone = self.document.facts[MEMBERS, node]
        known = proofs_of_instances(self.state, self._node.node, node)
        self._node.outbox.send(node, Dismissed(self._id, gone.epoch, gone.counter, known))

    def node_came(self, node: NodeId, now: float) -> None:
        """``node`` has come, or come back: ask what it knows, if it may have the document or says that it holds it."""
        if self.is_peer(node):
            self.probe(node, now)
        elif node in self._node.cluster.responsible(self._id):
            self._ask_for_proof(node)

    def _ask_for_proof(self, node: NodeId) -> None:
        """``node`` advertises that it holds the document, which does not name it: ask it to show that."""
        membership = self.state.members.get(node)
        if membership is None:
            self._send_acquaintance(node, asks=True)
        elif membership.role is Role.FORGOTTEN:
            self._dismiss(node)  # If it has struck off this node, too, it answers that it holds the document.

    def _send_acquaintance(self, node: NodeId, *, asks: bool) -> None:
        """Show ``node`` that this one holds the document, once it is on the disk; nothing while that fails."""
        shown = Acquaintance(self._id, proofs(self.state, self._node.node, node), asks)
        if not self._outbox:
            self._node.outbox.send(node, shown)
        elif not self.failure:
            self._outbox.add((), lambda _: self._node.outbox.send(node, shown))

    def received_acquaintance(self, sender: NodeId, told: Acquaintance, now: float) -> None:
        """Exchange with ``sender`` from now on, if it has shown that it holds what is held here."""
        if not self.is_peer(sender):
            if is_proven(self.state, told.proofs, sender, self._node.node):
                self._proven[sender] = self._membership_of(sender)
                self.probe(sender, now)
            else:
                self._node.counters["strangers_refused"] += 1
                self._report(sender, "holds another one of this name, or says so")
        if told.asks and not self.is_leaving:
            self._send_acquaintance(sender, asks=False)

    def forget_proof(self, node: NodeId) -> None:
        """``node`` does not hold the document, whatever it has shown before. So it has nothing to tell, either."""
        self._proven.pop(node, None)
        self._synced_with.add(node)

    def _report(self, node: NodeId, what: str) -> None:
        if node not in self._reported:
            self._reported.add(node)
            words = f"{self._node.cluster.display_name(node)} {what}: nothing is exchanged with it"
            self._node.events.tell("stranger", words, deployment=self.state.name)

    def received_dismissed(self, sender: NodeId, told: Dismissed) -> bool:
        """``sender`` says that this node is no member any more. Returns whether this node has to go.

        It stays in three cases, and then shows ``sender`` that it holds the document:

        - By the document here ``sender`` is no member either, or was only invited. So it speaks for another part of the
          cluster: the two parts have struck each other off, and each has what the other does not know.
        - ``sender`` does not know all instances that live here: it speaks of an earlier deployment of that name.
        - ``sender`` speaks of what was written before this node's own latest word. So does who heard that this node
          leaves, and not that it stayed after all since nobody else was there.
        """
        mine, theirs = self._membership_of(self._node.node), self.state.members.get(sender)
        if theirs is not None and theirs.role is not Role.MEMBER and not self.is_leaving:
            self._send_acquaintance(sender, asks=True)
            return False
        if mine is None or not self.is_peer(sender):
            self._node.counters["strangers_refused"] += 1
            return False
        if knows_all(self.state, told.proofs, sender, self._node.node):
            if self.is_leaving:
                self._dismissed_by.add(sender)
                return False
            if (told.epoch, told.counter) > (mine.epoch, mine.counter):
                return True
        self._send_acquaintance(sender, asks=True)
        return False

    # Epochs

    def consider_next_epoch(self, members: Sequence[NodeId], now: float) -> None:
        """Begin the next epoch if it is time, and all that is here is durable.

        It is begun even while changes wait for an earlier one that is missing. Who has that one brings them along into
        the next epoch. If its author has died with it, nobody ever does.
        """
        replica, node = self.document.replica, self._node.node
        if not self.is_synced or self._outbox or self.is_leaving or node not in members:
            return
        limit = changes_until(self.document.epoch, node, members, self._node.settings.changes_per_epoch)
        if replica.change_count >= limit or is_overgrown(self.document, members):
            self._node.counters["epochs_begun"] += 1
            self._enter(self._node.blank_document(), now)

    def _heard_of_epoch(self, sender: NodeId, epoch: int, now: float) -> bool:
        """``sender`` is in another epoch: the one that is behind gets the other's document.

        Returns whether the deployment has to be evaluated.
        """
        if epoch < self.document.epoch:
            self.probe(sender, now)
        elif not is_reachable(epoch, self.document.epoch):
            self._node.counters["epochs_refused"] += 1
        elif now >= self._ask_snapshot_at:
            self._ask_snapshot_at = now + ASK_AGAIN_S
            self._node.outbox.send(sender, Behind(self._id, self.document.epoch))
            # The question or its answer may get lost. The next comparison leads here again.
            self._compare_at = min(self._compare_at, self._ask_snapshot_at)
            return True
        return False

    def received_behind(self, sender: NodeId, asked: Behind, now: float) -> None:
        """A fellow in an earlier epoch asks for the document of this one."""
        if not self.is_peer(sender):
            self.refuse(sender, now)
        elif asked.epoch < self.document.epoch and not self.refuse_if_too_old(sender):
            self._peers_behind.add(sender)
            self._send_snapshot_to_those_behind()

    def _send_snapshot_to_those_behind(self) -> None:
        """Send this epoch's document to who asked for it, as soon as all of it is durable."""
        if self._peers_behind and not self._outbox:
            snapshot = Snapshot(self._id, self.document.epoch, self.document.replica.save())
            for fellow in sorted(self._peers_behind):
                self._node.outbox.send(fellow, snapshot)
            self._peers_behind.clear()

    def received_snapshot(self, sender: NodeId, told: Snapshot, now: float) -> bool:
        """The document of a later epoch, from a fellow that is there. Returns whether to evaluate the deployment."""
        if not self.is_peer(sender):
            return self.refuse(sender, now)
        if told.epoch <= self.document.epoch:
            return False
        try:
            document = self._open(told)
        except CorruptReplica:
            self._node.counters["epochs_refused"] += 1
            return False
        self._node.counters["epochs_followed"] += 1
        self._synced_with.add(sender)
        self._enter(document, now)
        self.is_synced = True
        return True

    def _open(self, told: Snapshot) -> Document:
        """The document in ``told``; raises ``CorruptReplica`` if it cannot be this deployment's in that epoch."""
        if not is_reachable(told.epoch, self.document.epoch):
            raise CorruptReplica("it comes from nobody who could have it")
        document = self._node.open_document(told.snapshot, told.epoch)
        if document.epoch != told.epoch or document.state.name != self.state.name:
            raise CorruptReplica("it is another document than it was said to be")
        return document

    def _enter(self, document: Document, now: float) -> None:
        """Go on in ``document``, which is of a later epoch. Add to it what is known here and not there."""
        changes = document.commit_all(taken_along(self.document, document, self._slots_here()))
        self.document = document
        self._exchange = Exchange(document.replica, self._node.rng, ExchangeConfig())
        heads = document.replica.heads()
        for wait in self._waits:
            wait.heads = heads
        if self.is_leaving:
            self._leaving_heads = heads
        pushed = [message for change in changes[-1:] for message in self._exchange.publish(change, self.fellows())]
        self._appended = 0
        self._persist((PutSnapshot(self._id, document.replica.save()),), pushed, now, None)
