"""Spread a deployment's members, a group's copies and its voters over zones. No IO.

All three follow one rule: no zone may have so many of them that the others could not continue without it. While one
has, a ``ZoneSearch`` names a node elsewhere to add. Once that node is ready, ``Zones.spread`` ranks a node of the full
zone last, and so it is dropped. A set that survives the loss of each zone is left alone, however uneven it is.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Collection, Iterable

from gary.core.host.resources import AvailableResources
from gary.model.identity import NodeId
from gossip.backoff import Backoff

STEADY_S = 30.0
"""A node that was down must have been up this long before it replaces a node that works."""
SEARCH_INTERVAL_S = 10.0
PAUSE = Backoff(120.0, 1800.0)
"""The pause between two attempts with the same node."""


class Zones:
    """What ``node`` knows about the zones of the cluster. ``room(node)``: what a node advertises, if that is known."""

    def __init__(self, node: NodeId = "", room: Callable[[NodeId], AvailableResources | None] = lambda _: None) -> None:
        self.room = room
        self.are_several = False
        self._node = node
        self._own: str | None = None
        self._returned_at: dict[NodeId, float] = {}

    def note_peers(self, rooms: Iterable[AvailableResources]) -> None:
        if self._own is None and (own := self.room(self._node)) is not None:
            self._own = own.zone
        self.are_several = self.are_several or any(room.zone != self._own for room in rooms)

    def note_return(self, node: NodeId, now: float) -> None:
        self._returned_at[node] = now

    def forget(self, node: NodeId) -> None:
        self._returned_at.pop(node, None)

    def is_steady(self, node: NodeId, now: float) -> bool:
        return now >= self._returned_at.get(node, -math.inf) + STEADY_S and self.room(node) is not None

    def of(self, node: NodeId) -> str:
        """Return the node's zone. A node without a known profile is alone in its zone, so that it is not replaced."""
        if node == self._node or not self.are_several:
            return self._own or ""
        room = self.room(node)
        return node if room is None else room.zone

    def with_more_than(self, limit: int, nodes: Iterable[NodeId]) -> str | None:
        """Return a zone that has more than ``limit`` of ``nodes``, if the cluster has other zones."""
        if not self.are_several:
            return None
        return next((zone for zone, count in Counter(map(self.of, nodes)).items() if count > limit), None)

    def with_all(self, nodes: Collection[NodeId]) -> str | None:
        """Return the zone that has all of ``nodes``, if the cluster has other zones."""
        zones = map(self.of, nodes)
        first = next(zones, None)
        return first if self.are_several and all(zone == first for zone in zones) else None

    def spread(self, fixed: Iterable[NodeId], ranked: Iterable[NodeId], limit: int, home: NodeId = "") -> list[NodeId]:
        """Move the nodes to the end of ``ranked`` that would give their zone more than ``limit``, counting ``fixed``.

        Among the moved nodes, those in the zone of ``home`` come first.
        """
        if not self.are_several:
            return list(ranked)
        counts, ranks = Counter(map(self.of, fixed)), {}
        for node in ranked:
            zone = self.of(node)
            counts[zone] += 1
            ranks[node] = 0 if counts[zone] <= limit else 1 if home and zone == self.of(home) else 2
        return sorted(ranks, key=lambda node: ranks[node])


NO_ZONES = Zones()


class Pauses:
    """The nodes that are not tried again yet. A pause doubles if the previous one has ended recently."""

    def __init__(self) -> None:
        self._pauses: dict[NodeId, tuple[float, float]] = {}
        """The end and the length of each node's last pause."""

    def has(self, node: NodeId, now: float) -> bool:
        return node in self._pauses and now < self._pauses[node][0]

    def add(self, node: NodeId, now: float) -> None:
        if not self.has(node, now):
            self._pauses = {each: pause for each, pause in self._pauses.items() if now < pause[0] + PAUSE.max_s}
            pause_s = PAUSE.after(self._pauses.get(node, (0.0, 0.0))[1])
            self._pauses[node] = now + pause_s, pause_s


class ZoneSearch:
    """Paces the additions to one set of nodes. ``newcomer``: the last node that it has chosen, at ``chosen_at``."""

    def __init__(self) -> None:
        self.newcomer: NodeId = ""
        self.chosen_at = -math.inf
        self._searched_at = -math.inf
        self._pauses = Pauses()

    def choose(self, zones: Zones, candidates: Callable[[], Iterable[NodeId]], now: float) -> NodeId:
        """Return the first of ``candidates()`` that may be added now, or an empty string."""
        if now < self._searched_at + SEARCH_INTERVAL_S:
            return ""
        self._searched_at = now
        for node in candidates():
            if zones.is_steady(node, now) and not self._pauses.has(node, now):
                self._pauses.add(node, now)
                self.newcomer, self.chosen_at = node, now
                return node
        return ""
