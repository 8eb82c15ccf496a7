"""Suspicion timeouts: how long an unresponsive member has to prove that it is alive before it is declared dead.

The timeout starts at its maximum and shrinks with each further member whose own probe of the suspect fails (Lifeguard,
Dadgar, Phillips and Currey 2018, section IV-B):

    timeout = max(Min, Max - (Max - Min) x ln(C + 1) / ln(K + 1))

C is the number of confirmations, and K of them reduce the timeout to Min. Only alive, unsuspected members can confirm,
so K shrinks when most of a cluster fails at once.

Another node's report that a member is dead or has left only reduces the timeout to Min. Every node therefore gives a
live member time to refute the report before declaring it dead.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from heapq import heapify, heappop, heappush
from typing import Final

from gossip.membership.config import SwimConfig
from gossip.membership.member import Status

_STALE: Final = 4
"""The heap of deadlines is rebuilt when it has this many times more entries than there are suspicions."""


def suspicion_timeout_s(confirmations: int, wanted: int, min_s: float, max_s: float) -> float:
    """Return Lifeguard's suspicion timeout after ``confirmations`` (C) of the ``wanted`` (K) confirmations."""
    if wanted <= 0:
        return min_s
    share = math.log(confirmations + 1) / math.log(wanted + 1)
    return max(min_s, max_s - (max_s - min_s) * share)


@dataclass(frozen=True, slots=True)
class Evidence:
    """The evidence that a member has failed: which nodes observed the failure, and since when.

    Use it for costly decisions, on which several observers should agree (Rapid: Suresh and others 2018, section 4).
    ``observers`` are the members, possibly including this node, that got no reply from it or consider it dead; only as
    many are kept as affect the timeout. ``since`` is when this node began to suspect it.
    """

    observers: tuple[str, ...]
    since: float


@dataclass(slots=True)
class Suspicion:
    """The state of the suspicion that one member has failed.

    ``outcome`` is the status that the member gets at the deadline ``ends``. ``is_reported_down`` is set if another
    node already reports it as dead or left. ``accusers`` are the nodes that reported it.
    """

    started: float
    ends: float = math.inf
    outcome: Status = Status.DEAD
    is_reported_down: bool = False
    accusers: tuple[str, ...] = ()


class Suspicions:
    """The members that this node currently suspects of having failed, with their deadlines."""

    def __init__(self, config: SwimConfig) -> None:
        self._config = config
        self._running: dict[str, Suspicion] = {}
        # A heap of deadlines. Entries of rescheduled or finished suspicions stay until they reach the top.
        self._ends: list[tuple[float, str]] = []
        self._bounds_s = (1, config.suspicion_bounds_s(1))

    @property
    def sizes(self) -> Mapping[str, int]:
        """Gauges by name: the active suspicions, and the entries in the heap of deadlines (a few per suspicion)."""
        return {"suspicions": len(self._running), "suspicion_ends": len(self._ends)}

    def nodes(self) -> tuple[str, ...]:
        """Return the ids of the suspected members, oldest suspicion first."""
        return tuple(self._running)

    def is_suspect(self, node: str) -> bool:
        """Whether ``node`` is currently suspected of having failed."""
        return node in self._running

    def start(self, node: str, accusers: tuple[str, ...], now: float) -> None:
        """Start suspecting that ``node`` has failed, replacing any suspicion of an older incarnation."""
        self._running[node] = Suspicion(now)
        self.accuse(node, accusers)

    def accuse(self, node: str, accusers: tuple[str, ...]) -> bool:
        """Add ``accusers`` (nodes that cannot reach ``node``), up to the number that affects the timeout. Return True
        if any was new.
        """
        running = self._running[node]
        known = before = running.accusers
        for accuser in accusers:
            if len(known) > self._config.suspicion_confirmations:
                break
            if accuser not in known:
                known = (*known, accuser)
        running.accusers = known
        return len(known) > len(before)

    def postpone(self, by_s: float, now: float = math.inf) -> None:
        """Extend all suspicions by ``by_s`` seconds, during which this process was stalled and could not receive
        refutations. One that began after the stall, before a late timer revealed it, only begins again ``now``.
        """
        for running in self._running.values():
            running.started = min(running.started + by_s, now)

    def evidence(self, node: str) -> Evidence | None:
        """Return which nodes suspect ``node`` and since when, or None if it is not suspected."""
        running = self._running.get(node)
        return Evidence(running.accusers, running.started) if running else None

    def mark_reported_down(self, node: str, outcome: Status) -> None:
        """Record that another node reports the suspect ``node`` as dead or left, which minimizes its timeout."""
        running = self._running[node]
        running.is_reported_down = True
        if outcome.rank > running.outcome.rank:
            running.outcome = outcome

    def outcome(self, node: str) -> Status:
        """Return the status that the suspect ``node`` gets if its suspicion times out: dead or left."""
        return self._running[node].outcome

    def disregard(self, accuser: str) -> tuple[str, ...]:
        """Remove ``accuser`` from all suspicions, and return the nodes that it had reported as suspect."""
        accused = tuple(node for node, running in self._running.items() if accuser in running.accusers)
        for node in accused:
            running = self._running[node]
            running.accusers = tuple(known for known in running.accusers if known != accuser)
        return accused

    def accusers(self, node: str) -> tuple[str, ...]:
        """Return the nodes that reported ``node`` as suspect, earliest first. Empty if it is not suspected."""
        running = self._running.get(node)
        return running.accusers if running else ()

    def wanted(self, able: int) -> int:
        """Return how many confirmations (Lifeguard's K) a suspicion waits for when ``able`` members can confirm."""
        return max(0, min(self._config.suspicion_confirmations, able))

    def deadline(self, node: str, able: int, members: int, stretch: float = 1.0) -> float:
        """Return when the suspect ``node`` is declared dead, if ``able`` of the cluster's ``members`` could confirm.

        ``stretch`` multiplies the timeout, for a slow path.
        """
        running = self._running[node]
        if members != self._bounds_s[0]:
            self._bounds_s = (members, self._config.suspicion_bounds_s(members))
        min_s, max_s = self._bounds_s[1]
        confirmations = max(0, len(running.accusers) - 1)
        if running.is_reported_down:
            return running.started + stretch * min_s
        return running.started + stretch * suspicion_timeout_s(confirmations, self.wanted(able), min_s, max_s)

    def time(self, node: str, ends: float) -> None:
        """Set the deadline of the suspicion of ``node`` to the time ``ends``."""
        running = self._running[node]
        if running.ends != ends:
            running.ends = ends
            heappush(self._ends, (ends, node))
            if len(self._ends) > _STALE * len(self._running) + _STALE:
                self._ends = [(running.ends, node) for node, running in self._running.items()]
                heapify(self._ends)

    @property
    def next_end(self) -> float:
        """The earliest deadline of any suspicion, or infinity if there is none."""
        while self._ends and not self._is_valid(*self._ends[0]):
            heappop(self._ends)
        return self._ends[0][0] if self._ends else math.inf

    def take_due(self, at: float) -> list[str]:
        """Return the suspects whose deadline has passed at the time ``at``, and clear their deadlines.

        The caller must either declare each one dead or set a new deadline.
        """
        due = []
        while self.next_end <= at:
            _, node = heappop(self._ends)
            self._running[node].ends = math.inf
            due.append(node)
        return due

    def end(self, node: str) -> None:
        """Stop suspecting ``node``, because it refuted the suspicion, died or left."""
        self._running.pop(node, None)

    def _is_valid(self, ends: float, node: str) -> bool:
        running = self._running.get(node)
        return running is not None and running.ends == ends
