"""Replicate the trust ledger (CA rotations, expulsions, operator grants) to all nodes by gossip and anti-entropy.

A new statement is piggybacked on gossip like a membership update, and each node forwards it once. Every ping and ack
carries a hash of the sender's ledger. A node that sees a different hash compares ledgers with that peer, and both get
what they missed, for example during a partition. While all hashes are equal, nothing else is sent.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from gary.core.access.trust.callbacks import OnDone
from gary.core.access.trust.ledger import Ledger
from gary.core.access.trust.ledger_entries import BadStatement, Signed, Statement
from gary.core.access.trust.node_interface import TrustNode
from gary.core.access.trust.rate_limit import RateLimit
from gary.core.messaging.messages import CompareLedger, LedgerStatements
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId

SETTLED_S = 2.0
"""Ledgers are not compared for this long after a new statement, because it may still be spreading."""
COMPARE_AGAIN_S = 2.0
ANSWER_AGAIN_S = 1.0
"""A peer that compares more often is ignored, because its request is small and the response may be large."""
STATEMENTS_PER_MESSAGE = 256


def require_room(ledger: Ledger, statement: Statement, count: int = 1) -> None:
    """Raise ``CommandError`` unless the ledger has room for ``count`` statements of this kind."""
    if not ledger.has_room_for(statement, count):
        message = (
            f"cannot add to the cluster's trust ledger: it has {len(ledger.ids)} entries, and any room that is left is "
            "reserved for taking access back"
        )
        hint = "entries cannot be removed; grant access per application, or move the applications to a new cluster"
        raise CommandError(ErrorCode.REFUSED, message, hint)


class LedgerSync:
    """The replication of the trust ledger. ``accepted(signed)`` is called for each new statement once it is on disk."""

    def __init__(self, here: TrustNode, accepted: Callable[[Signed], None]) -> None:
        self._node = here
        self._accepted = accepted
        self._compare_at = 0.0
        self._answered = RateLimit(ANSWER_AGAIN_S)

    # Single statements

    def state(self, statement: Statement, done: OnDone) -> None:
        """Sign a statement with the cluster's CA key and publish it. Raises ``CommandError`` if there is no room."""
        require_room(self._node.standing.ledger, statement)
        self.publish([self._node.standing.sign(statement)], done)

    def heard(self, raw: bytes) -> None:
        """Handle a ledger statement from a peer: store and forward it if it is new, or drop it if it is invalid."""
        if self._node.standing.is_moving:
            return
        try:
            signed = self._node.standing.news(raw)
        except BadStatement:
            self._node.counters["statements_refused"] += 1
            return
        if signed is not None and not self._node.standing.ledger.is_removed_receiver(signed):
            self.publish([signed], lambda: None)

    def erase(self) -> None:
        """Delete the removed receivers, and the statements that a retirement has made invalid."""
        here = self._node
        if not here.standing.is_moving and here.standing.ledger.erase_removed_receivers():
            here.announce_trust_state()
        if writes := here.standing.drop_invalid():
            here.persist(writes)

    def publish(self, statements: Sequence[Signed], done: OnDone) -> None:
        """Save signed statements to disk in one write, broadcast them to the cluster, then call ``done``.

        Until it is on disk, a statement has no effect and is not revealed to peers (rule 3).
        """
        here, standing = self._node, self._node.standing
        cluster = standing.ledger.cluster

        def durable(at: float) -> None:
            for signed in statements:
                if standing.take(signed, cluster):
                    self._compare_at = max(self._compare_at, here.clock.now + SETTLED_S)
                    here.outbox.broadcast(signed.id.hex(), signed.raw)
                    self._accepted(signed)
                    here.announce_trust_state()
            self.erase()
            done()
            for raw in standing.ledger.ready():
                self.heard(raw)

        here.persist([standing.save_statement(signed) for signed in statements], durable)

    def repeat_revocations(self) -> None:
        """Sign the revocations again that only this node obeys since a retirement, if it has the CA key."""
        standing = self._node.standing
        if standing.vouches and not standing.is_moving:
            for revocation in standing.ledger.revocations_to_repeat():
                self.heard(standing.sign(revocation).raw)

    # Comparing ledgers

    def mark_differs(self, node: NodeId) -> None:
        """Compare trust ledgers with ``node``, whose ledger hash differs, unless a comparison was made recently."""
        here = self._node
        if here.clock.now >= self._compare_at and not here.standing.is_moving:
            self._compare_at = here.clock.now + COMPARE_AGAIN_S * here.rng.uniform(0.75, 1.25)
            here.outbox.send(node, CompareLedger(here.standing.ledger.ids, is_answer=False))

    def compare_ledger(self, sender: NodeId, message: CompareLedger) -> None:
        """Send ``sender`` the ledger statements that it lacks, and request those that this node lacks."""
        here, ledger = self._node, self._node.standing.ledger
        if here.standing.is_moving:
            return
        if not self._answered.allows(sender, here.clock.now):
            here.counters["ledgers_compared_too_often"] += 1
            return
        lacking = ledger.without(message.ids)
        for start in range(0, len(lacking), STATEMENTS_PER_MESSAGE):
            here.outbox.send(sender, LedgerStatements(tuple(lacking[start : start + STATEMENTS_PER_MESSAGE])))
        if not message.is_answer and set(message.ids) - set(ledger.ids):
            here.outbox.send(sender, CompareLedger(ledger.ids, is_answer=True))
