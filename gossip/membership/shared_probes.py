"""The probe schedule of a small, healthy cluster, in which one ping serves both ends of a pair.

A *round* is the time in which a node probes each member once. A ping shows that its sender is alive, so the receiver
counts the round from that ping. It ends the round a little early, before the sender would ping again. The two ends
therefore take turns, and both measure the round trip. A member that is silent for a round is probed.

A ping does not show that its sender can receive. A sender that gets no ack pings again, so a second ping in a row
cancels the postponement.

Pings are shared in a cluster of up to five nodes. A node stops sharing while an ack is late, a member is suspected, or
its own health is poor.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

# The shares of a round between which a ping is returned.
_EARLIEST: Final = 0.84
_LATEST: Final = 0.96
# The shortest time between two probes, in probe periods. Two that fail together would double the penalty in local
# health before the early probes of the other members have begun.
_PAUSE_MIN: Final = 0.25


class SharedProbes:
    """When each member is probed next. Empty while the schedule is not in use."""

    def __init__(self) -> None:
        self._round_s = self._period_s = self._probed_at = 0.0
        self._due_at: dict[str, float] = {}
        self._postponed_from: dict[str, float] = {}

    def __len__(self) -> int:
        return len(self._due_at)

    @property
    def next_at(self) -> float:
        """The time of the next probe."""
        return max(self._probed_at + _PAUSE_MIN * self._period_s, min(self._due_at.values()))

    def begin(self, nodes: Sequence[str], period_s: float, now: float) -> None:
        """Schedule probes of ``nodes`` in this order, the first one now."""
        self._period_s, self._round_s = period_s, period_s * len(nodes)
        self._due_at = {node: now + position * period_s for position, node in enumerate(nodes)}
        self._postponed_from.clear()

    def end(self) -> list[str]:
        """Empty the schedule, and return its members in the order of their probes."""
        due_at, self._due_at = self._due_at, {}
        return sorted(due_at, key=due_at.__getitem__)

    def take(self, now: float) -> str:
        """Return the member to probe now, and begin its next round."""
        node = min(self._due_at, key=self._due_at.__getitem__)
        self._due_at[node] = now + self._round_s
        self._postponed_from.pop(node, None)
        self._probed_at = now
        return node

    def pinged(self, node: str, now: float) -> bool:
        """Count a ping from ``node``, and return whether ``next_at`` has changed.

        Nothing changes while a probe is overdue, because its late timer must reveal that this process has stalled.
        """
        if node not in self._due_at or (before := self.next_at) <= now:
            return False
        if node in self._postponed_from:
            self._due_at[node] = max(now, self._postponed_from[node])
        else:
            self._postponed_from[node] = self._due_at[node]
            self._due_at[node] = self._return_at(node, now)
        return self.next_at != before

    def _return_at(self, node: str, now: float) -> float:
        """Aim midway between the probes of other members, because evenly spaced probes find a failure soonest."""
        earliest, latest = now + _EARLIEST * self._round_s, now + _LATEST * self._round_s
        others = [at for other, at in self._due_at.items() if other != node]
        if not others:
            return latest
        previous, following = max(others), min(others) + _EARLIEST * self._round_s
        return max(earliest, min(latest, (previous + following) / 2))
