"""Local health: a node's estimate of whether it is itself overloaded or cut off.

Such a node receives no acks and would suspect every peer. It can detect this: its probes fail, the members it asks for
indirect probes (relays) do not reply, peers suspect it, and its timers fire late. The worse its score, the longer it
waits before suspecting a peer (Lifeguard, Dadgar, Phillips and Currey 2018, section IV-A: Local Health Aware Probe).
"""

from __future__ import annotations

from collections import defaultdict

from gossip.membership.config import SwimConfig


class LocalHealth:
    """This node's own health score, from 0 (healthy) to ``awareness_max - 1``. A higher score lengthens probe timeouts.

    A successful probe subtracts 1. Each of these adds 1: a probe fails with no relay available, a relay does not even
    send a nack, this node has to refute a suspicion, or its process stalls for ``stall_s``. The penalty for a silent
    relay is undone if another member also suspects that relay, so the survivors of a mass failure stay healthy. If
    ``awareness_max`` is 0 or 1, the score is always 0.
    """

    def __init__(self, config: SwimConfig, counters: defaultdict[str, int]) -> None:
        self._config = config
        self._score_max = max(0, config.awareness_max - 1)
        self._counters = counters
        self._stalled_at = float("-inf")
        self._silences: defaultdict[str, int] = defaultdict(int)
        self.score = 0

    @property
    def caught_up_at(self) -> float:
        """The time by which this node has read the frames that arrived during its last stall. Timeouts wait for it."""
        return self._stalled_at + self._config.probe_window_s

    def better(self, by: int = 1) -> None:
        """Improve this node's health score by ``by``, for example after a successful probe."""
        if self.score:
            self.score = max(0, self.score - by)
            if not self.score:
                self._silences.clear()

    def worse(self) -> None:
        """Worsen this node's health score by 1, after a failure that this node may have caused itself."""
        self.score = min(self._score_max, self.score + 1)

    def silence(self, relay: str) -> None:
        """Worsen this node's health score because ``relay``, which no other member suspects, ignored an indirect probe
        request.
        """
        if self.score < self._score_max:
            self._silences[relay] += 1
            self.worse()

    @property
    def has_silences(self) -> bool:
        """Whether the health score includes penalties for unresponsive relays, which ``explained`` could undo."""
        return bool(self._silences)

    def explained(self, relay: str) -> None:
        """Undo the health penalties for ``relay``, because another member cannot reach it either."""
        silences = self._silences.pop(relay, 0)
        if silences:
            self.better(silences)

    def scaled(self, duration_s: float) -> float:
        """Return the timeout or interval ``duration_s`` multiplied by the health score plus 1."""
        return duration_s * (self.score + 1)

    def stalled_s(self, due: float, now: float) -> float:
        """Return how long this process stalled, given a timer that was due at ``due`` and fired at ``now``.

        A stall worsens the health score. Returns 0 if the timer was on time or an earlier timer reported the same
        stall.
        """
        late_s = now - due
        if not self._config.stall_s or late_s < self._config.stall_s or due <= self._stalled_at:
            return 0.0
        self._stalled_at = now
        self._counters["stalls"] += 1
        self.worse()
        return late_s
