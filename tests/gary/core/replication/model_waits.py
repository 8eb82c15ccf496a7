"""Translate the real ``VoteWait`` into the model's time, which is only an order.

Each method plays one event on a real wait, and then asks whether the voter would vote while a timer could still run.
The timer starts as late as it can. The waits that only prevent needless failovers are over.
"""

from functools import cache

from gary.core.replication.failover.protocol import LEASE_S, Election, Position, Record, Term
from gary.core.replication.failover.records import Kind, Report

LONG_AGO = -1e6
TIMER_ENDS_AT = LEASE_S * 1.1
"""The timer starts at 0, and the voter's clock may be a tenth faster."""


class Waits:
    """``module``: ``gary.core.replication.failover.vote_wait``, or a mutation of it."""

    def __init__(self, module):
        self._new = module.VoteWait
        self.begins_at_start = cache(self._begins_at_start)
        self.begins_with_request = cache(self._begins_with_request)
        self.survives = cache(self._survives)

    def _begins_at_start(self, voter):
        waits = (self._new(voter.node, 0.0, has_booted=has_booted) for has_booted in (False, True))
        return all(_outlasts_timer(wait, voter) for wait in waits)

    def _begins_with_request(self, voter, record):
        """Whether ``voter`` waits after the home of ``record`` has asked it for a lease."""
        wait = self._new(voter.node, LONG_AGO, has_booted=False)
        wait.note_message(record.home, Report(Kind.RENEW, 1, record.term, record), voter, voter, 0.0)
        return _outlasts_timer(wait, voter)

    def _survives(self, before, after, record):
        """Whether a wait continues after any message with ``record``, from any node."""
        for sender in record.nodes - {after.node}:
            for kind in Kind:
                wait = self._new(after.node, 0.0, has_booted=False)
                wait.note_record(before.record, after.record, 0.0)
                wait.note_message(sender, Report(kind, 0, record.term, record), before, after, 0.0)
                if not _outlasts_timer(wait, after):
                    return False
        return True


def _outlasts_timer(wait, voter):
    elections = (
        Election(Term(candidate=candidate), Record(), Position(), accepts_loss=accepts_loss)
        for candidate in (voter.node, "another node")
        for accepts_loss in (False, True)
    )
    return not any(wait.allows_vote(each, voter.record, lambda at: at <= TIMER_ENDS_AT) for each in elections)
