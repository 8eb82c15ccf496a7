"""Decide for how long open connections wait for a host that does not answer.

Until that wait ends, the lost host's containers keep the connections that they have opened.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from gary.core.clock import Clock
from gary.model.identity import NodeId

GAP_S: Final = 10.0
"""The wait while this node reaches half of the hosts. A server holds the locks of a dead client for this long."""
OUTAGE_S: Final = 120.0
"""The wait while it does not. The network is then more likely to be down than the hosts."""


class LostPeers:
    """``wake`` is called when a wait may have ended."""

    def __init__(self, clock: Clock, wake: Callable[[float], None]) -> None:
        self._clock = clock
        self._wake = wake
        self._until: dict[NodeId, float] = {}
        self._is_cut_off = False

    def note(self, lost: Collection[NodeId], *, is_cut_off: bool) -> None:
        """Record the ``lost`` peers. ``is_cut_off``: most of the hosts in this one's networks seem to be down."""
        now, was_cut_off, self._is_cut_off = self._clock.now, self._is_cut_off, is_cut_off
        wait_s = OUTAGE_S if self._is_cut_off else GAP_S
        kept = {node: at for node, at in self._until.items() if was_cut_off == self._is_cut_off or at <= now}
        self._until = {node: kept.get(node, now + wait_s) for node in lost}
        if self._until.keys() - kept.keys():
            self._clock.after(wait_s, self._wake)

    def is_awaited(self, node: NodeId) -> bool:
        return node in self._until and self._clock.now < self._until[node] - 1e-6
