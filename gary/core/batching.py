"""Handle the news from many peers in batches.

The loss of a zone brings news from every peer, and each round of work reads all peers. A pause between the rounds keeps
a node's work from growing with the square of their number.

A host pauses before it computes its networks again, and a deployment with as many members before it evaluates news
about them. The two pauses overlap, so they do not add up. A container that waits for its network ends the host's pause.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from gary.core.clock import Clock

MANY_PEERS: Final = 16
"""With fewer peers, there is no pause."""
PAUSE_PER_PEER_S: Final = 0.02
PAUSE_S_MAX: Final = 1.0
"""Shorter than ``DRAIN_S``, so that all members take a container out of service before it stops."""


def pause_for_peers_s(peers: int) -> float:
    return peers * PAUSE_PER_PEER_S if peers >= MANY_PEERS else 0.0


class Batching:
    """The pause after a round of work. ``resume`` is called at its end, if news has waited for that."""

    def __init__(self, clock: Clock, resume: Callable[[], None] = lambda: None) -> None:
        self._clock = clock
        self._resume = resume
        self._paused_until = -math.inf
        self._timer: int | None = None

    def pause(self, pause_s: float) -> None:
        """Begin a pause, because all news so far has been handled."""
        if self._timer is not None:
            self._clock.forget(self._timer)
        self._paused_until, self._timer = self._clock.now + min(pause_s, PAUSE_S_MAX), None

    def defer(self) -> bool:
        """Leave news to the end of the pause. Return False if there is none, so that the caller must handle it now."""
        if self._clock.now >= self._paused_until:
            return False
        if self._timer is None:
            self._timer = self._clock.after(self._paused_until - self._clock.now, self._end)
        return True

    def _end(self, now: float) -> None:
        self._paused_until, self._timer = now, None
        self._resume()
