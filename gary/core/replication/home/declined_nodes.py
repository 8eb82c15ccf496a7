"""The nodes that could not keep a copy of a group, and when its home asks them again.

Each attempt changes the document, so attempts back off. Meanwhile the home polls each node for the programs that it
lacks, which writes nothing, and ends the backoff when the cause of the failure is gone. The pause also ends when the
node has recovered from its host faults.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from gary.core.replication.participant import Participant
from gary.model.identity import NodeId
from gary.protocol import operations as ops
from gossip.backoff import Backoff

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import CheckReplicationReply

PAUSE = Backoff(60.0, 600.0)
"""How long a node is not asked again. The time doubles with each failure."""
POLL_S = 10.0
POLLED_MAX = 16
"""With more nodes than this, they are polled in turn."""


@dataclass(slots=True)
class _Failure:
    """``may_be_repaired``: no poll has ended a pause since a poll last confirmed a ``reason``."""

    reason: str = ""
    pause_s: float = 0.0
    until: float = 0.0
    polled_at: float = -math.inf
    may_be_repaired: bool = True
    had_fault: bool = False


class DeclinedNodes:
    def __init__(self, group: Participant) -> None:
        self._group = group
        self._failures: dict[NodeId, _Failure] = {}
        self._poll_at = -math.inf

    @property
    def reasons(self) -> dict[NodeId, str]:
        """Why each node that must not be asked now has failed."""
        return {node: failure.reason for node, failure in self._failures.items() if self._group.now < failure.until}

    def add(self, node: NodeId, reason: str) -> None:
        alive, now = self._group.here.cluster.alive, self._group.now
        self._failures = {n: failure for n, failure in self._failures.items() if n in alive or now < failure.until}
        failure = self._failures.setdefault(node, _Failure())
        if now >= failure.until:
            failure.pause_s = PAUSE.after(failure.pause_s)
            failure.reason, failure.until = reason, now + failure.pause_s

    def forget(self, node: NodeId) -> None:
        self._failures.pop(node, None)

    def poll(self) -> None:
        """Ask the nodes what they lack, if that is due."""
        group, here = self._group, self._group.here
        nodes = [node for node in self.reasons if node in here.cluster.alive]
        if not nodes or not group.is_due(self._poll_at):
            return
        self._poll_at = group.now + POLL_S
        for node in nodes:
            failure, has_fault = self._failures[node], node in here.cluster.faults
            if failure.had_fault and not has_fault:
                failure.until = group.now
                group.wake(group.now)
            failure.had_fault = has_fault
        for node in sorted(nodes, key=lambda node: self._failures[node].polled_at)[:POLLED_MAX]:
            self._failures[node].polled_at = group.now
            answered = partial(self._answered, self._failures[node])
            # Without an answer, the pause runs its course.
            here.tasks.call(node, ops.CHECK_REPLICATION, {}, POLL_S).then(answered, lambda reason: None)

    def _answered(self, failure: _Failure, answer: CheckReplicationReply) -> None:
        now = self._group.now
        problems: object = answer.get("problems")
        if not isinstance(problems, list | tuple):
            self._group.here.counters["messages_malformed"] += 1
        elif failure.reason in problems:
            failure.may_be_repaired, failure.until = True, now + PAUSE.first_s
        elif failure.may_be_repaired:
            # A poll cannot see every cause, such as a full disk. Such a cause gets only this one early attempt.
            failure.may_be_repaired, failure.until, failure.pause_s = False, now, 0.0
            self._group.wake(now)
