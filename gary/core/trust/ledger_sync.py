"""How the statements of the cluster reach every node: as news, and by comparing ledgers.

A new statement spreads as news of membership does, by piggyback: each node to which it is new passes it on once. Every
ping and ack carries a digest of its sender's ledger. A node that sees another digest than its own compares its ledger
with that node's, which brings each of them what it has missed, after a partition for example. While all digests are
equal, nothing more is sent.
"""

from __future__ import annotations

from collections.abc import Callable

from gary.core.messages import CompareLedger, LedgerStatements
from gary.core.trust.callbacks import OnDone
from gary.core.trust.node import TrustingNode
from gary.core.trust.rate_limit import RateLimit
from gary.core.trust.statements import BadStatement, Signed, Statement
from gary.identity import NodeId

SETTLED_S = 2.0
"""For so long after a statement came, others may lack it because it is still on its way: ledgers are not compared."""
COMPARE_AGAIN_S = 2.0
ANSWER_AGAIN_S = 1.0
"""A node that compares more often gets no answer: its message is small, and the answer may be large."""
STATEMENTS_PER_MESSAGE = 256


class LedgerSync:
    """``accepted(signed)`` is called with every statement that is new here, once it is durable."""

    def __init__(self, here: TrustingNode, accepted: Callable[[Signed], None]) -> None:
        self._node = here
        self._accepted = accepted
        self._compare_at = 0.0
        self._answered = RateLimit(ANSWER_AGAIN_S)

    # One statement

    def state(self, statement: Statement, done: OnDone) -> None:
        """Sign a statement in the name of the cluster's root, and publish it."""
        self.publish(self._node.standing.sign(statement), done)

    def heard(self, raw: bytes) -> None:
        """A statement came from another node. It is passed on if it is new, and dropped if no root has signed it."""
        if self._node.standing.is_moving:
            return
        try:
            signed = self._node.standing.news(raw)
        except BadStatement:
            self._node.counters["statements_refused"] += 1
            return
        if signed is not None:
            self.publish(signed, lambda: None)

    def publish(self, signed: Signed, done: OnDone) -> None:
        """Write down what a root has signed, then tell the others; then call ``done``.

        Until it is on the disk it counts for nothing here, and is in no answer and no digest (rule 3).
        """
        here, standing = self._node, self._node.standing
        cluster = standing.ledger.cluster

        def durable(at: float) -> None:
            if standing.take(signed, cluster):
                self._compare_at = max(self._compare_at, here.clock.now + SETTLED_S)
                here.outbox.broadcast(signed.id.hex(), signed.raw)
                self._accepted(signed)
                here.standing_changed()
            done()
            for raw in standing.ledger.ready():
                self.heard(raw)

        here.persist([standing.write_down(signed)], durable)

    # Whole ledgers

    def mark_differs(self, node: NodeId) -> None:
        """A ping or an ack of ``node`` shows another digest: compare ledgers, unless that was done a moment ago."""
        here = self._node
        if here.clock.now >= self._compare_at and not here.standing.is_moving:
            self._compare_at = here.clock.now + COMPARE_AGAIN_S * here.rng.uniform(0.75, 1.25)
            here.outbox.send(node, CompareLedger(here.standing.ledger.ids, is_answer=False))

    def compare_ledger(self, sender: NodeId, message: CompareLedger) -> None:
        """Send ``sender`` the statements that it lacks, and ask it for those that this node lacks."""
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

    def ledger_statements(self, message: LedgerStatements) -> None:
        for raw in message.statements:
            self.heard(raw)
