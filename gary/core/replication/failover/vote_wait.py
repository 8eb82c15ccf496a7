"""Decide when a voter may vote for a node other than the home.

Two waits prevent two homes. A voter waits ``WAIT_S`` after each request for a lease, and after the start of its agent,
which has forgotten the last request. Each outlasts the home's timer, which began before that request was sent.

All other waits only prevent a needless failover, which would lose the home's last writes. They cover the times in
which a healthy home could not have reached this voter. An operator who accepts that loss skips them.

- The voter's host has booted. It waits 120 s, or until the home's first request begins the usual wait. If all hosts
  boot together, the home may be the slowest.
- It has just become a voter, or first hears the home after its own shutdown. It waits 17 s. The home has had no time to
  ask for a lease.
- It hears the home after a network gap. It waits 3 s. The home's request is about to arrive.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from gary.core.replication.failover.protocol import BOOT_WAIT_S, RENEW_S, WAIT_S, Election, Record, Voter
from gary.core.replication.failover.records import Kind, Report
from gary.model.identity import NodeId

LISTEN_S: Final = 13.0
"""How long a holder listens for the home. That allows for a port that returns 10 s late, and for reconnecting."""
GAP_S: Final = 3.5
"""After a longer time between two messages of a node, one of the two was cut off or paused."""

IsDue = Callable[[float], bool]
"""Tells whether a time has come. The agent's version also sets a timer for one that has not."""


class VoteWait:
    """The wait of ``node`` in one group, from the start of its agent at ``now``.

    ``leases_end_at``: when each lease that it may have granted has ended. ``ends_at``: when all waits for a fixed time
    have ended. ``has_booted``: the host has just booted, and was in the group before.
    """

    def __init__(self, node: NodeId, now: float, *, has_booted: bool) -> None:
        self.leases_end_at = now + WAIT_S
        # When all hosts boot together, the home may be the slowest.
        self.ends_at = now + (BOOT_WAIT_S if has_booted else WAIT_S)
        self._node = node
        self._heard_at: dict[NodeId, float] = {}
        self._contact_s: dict[NodeId, float] | None = None
        """While it listens for a late home: for how long it has been in contact with each node."""

    # Events

    def note_record(self, before: Record, after: Record, now: float) -> None:
        """The node has learned the record ``after``, from a message or from the document."""
        if after.term != before.term:
            self._listen_again()  # The old home's silence says nothing about the new one.
        if self._node not in before.all_voters and self._node in after.all_voters:
            self._extend(now + WAIT_S)  # The home has had no time to ask a new voter for a lease.

    def note_message(self, sender: NodeId, report: Report, before: Voter, after: Voter, now: float) -> None:
        """A message has arrived. ``before`` and ``after``: the voter around its calls of ``learn`` and ``hear``."""
        silence_s, self._heard_at[sender] = now - self._heard_at.get(sender, -math.inf), now
        self._count_contact(sender, silence_s)
        if sender == before.record.home and silence_s > GAP_S and len(before.record.all_voters) > 1:
            self._extend(now + RENEW_S)  # The home is back, and its request for a lease may follow.
        if before.was_down and not after.was_down:
            self._extend(now + WAIT_S)  # The note of the shutdown no longer protects a home that is still starting.
        if sender != report.record.home:
            return
        if report.kind is Kind.RENEW and report.record.term == after.record.term:
            # This ends the wait after a boot. It also applies if the voter refuses, because the home then stands again.
            self.ends_at = self.leases_end_at = now + WAIT_S
            self._listen_again()
        elif report.kind is Kind.QUERY and len(after.record.all_voters) == 1:
            # An only voter asks for no lease, so this is the sign that it has booted too.
            self.ends_at = min(self.ends_at, now)

    def note_home(self, *, is_late: bool) -> None:
        """Listen while the home is late. The caller polls the voters meanwhile.

        A holder that was cut off or paused cannot tell whether the home was silent. The voters' messages show for how
        long its own host and network have worked. After a power loss of the home, that time passes within ``WAIT_S``.
        """
        self._contact_s = (self._contact_s or {}) if is_late else None

    def _extend(self, until: float) -> None:
        self.ends_at = max(self.ends_at, until)

    def _listen_again(self) -> None:
        if self._contact_s is not None:
            self._contact_s = {}

    def _count_contact(self, node: NodeId, silence_s: float) -> None:
        if self._contact_s is None:
            return
        if node not in self._contact_s:
            self._contact_s[node] = 0.0
        elif silence_s <= GAP_S:
            self._contact_s[node] += silence_s

    # Questions

    def allows_vote(self, election: Election, record: Record, is_due: IsDue) -> bool:
        """Return ``has_waited`` for ``vote`` and ``win``. ``record``: the voter's own."""
        if self.is_over_for(election.term.candidate, record, is_due):
            return True
        return election.accepts_loss and is_due(self.leases_end_at)

    def is_over_for(self, candidate: NodeId, record: Record, is_due: IsDue) -> bool:
        """Whether ``candidate``, which may be this node, may replace the home without an operator."""
        return is_due(self.ends_at) and self._has_listened(candidate, record)

    def _has_listened(self, candidate: NodeId, record: Record) -> bool:
        if self._contact_s is None:
            return True
        reached = {node for node, contact_s in self._contact_s.items() if contact_s >= LISTEN_S}
        if candidate == self._node:
            return record.has_majority({candidate, *reached})
        return candidate in reached
