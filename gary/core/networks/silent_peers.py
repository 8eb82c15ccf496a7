"""Find out whether the tunnel still answers when gossip suspects a peer, or has declared it dead.

A busy or paused agent, or a full link, silences gossip while the peer's containers serve. The peer's kernel answers
pings in any case. They begin with the suspicion, so the result is there when the peer is declared dead, and no answer
from before a power loss counts. Nothing is sent while all peers are alive.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Final

from gary.core.clock import Clock, DelayedCall
from gary.core.host.conditions import Conditions
from gary.core.io.io_requests import IoRequests, ProbeTunnel
from gary.core.nodes.cluster import Cluster
from gary.model.identity import NodeId
from gary.network.base import Peer, PrivateNetwork, Wanted

PAUSE_S: Final = 1.0
RECENT_S: Final = 30.0
"""For this long after a peer's death, pings continue without an answer, and its last reports are taken to be true."""
SAME_OUTAGE_S: Final = 10.0
"""A path that recovers this soon after its peer's silence has ended was down for the same reason."""


class SilentPeers:
    """Keeps two sets in ``conditions`` up to date.

    ``answering``: the silent peers whose last ping got a reply. ``unwatched``: those that died ``RECENT_S`` ago.
    ``tunnel_to(node)`` returns what to ping in ``networks()``, or None if the node is no peer any more.
    ``changed(node)`` is called when a dead peer enters or leaves one of the sets.
    """

    def __init__(
        self,
        clock: Clock,
        cluster: Cluster,
        conditions: Conditions,
        questions: IoRequests,
        networks: Callable[[], tuple[PrivateNetwork, ...]],
        tunnel_to: Callable[[NodeId], Peer | None],
        changed: Callable[[NodeId], None],
    ) -> None:
        self._found = conditions
        self._clock = clock
        self._cluster = cluster
        self._questions = questions
        self._networks = networks
        self._tunnel_to = tunnel_to
        self._changed = changed
        self._considered = self.revision
        self._pinged: set[NodeId] = set()
        self._pausing: list[NodeId] = []
        self._next_pings = DelayedCall(clock, PAUSE_S, self._ping_again)
        self._silent_until: dict[NodeId, float] = {}

    @property
    def revision(self) -> int:
        """Grows with every change in the cluster, including suspicions."""
        return self._cluster.revision + self._cluster.status_changes

    def consider(self, peers: Collection[NodeId]) -> None:
        """Begin to ping those of ``peers`` that have become silent, and forget the answers of those that are back."""
        if self._considered == self.revision:
            return
        self._considered, now = self.revision, self._clock.now
        nodes = self._cluster.unresponsive.intersection(peers) - self._cluster.left
        before, silent = self._silent_until, dict.fromkeys(sorted(nodes), math.inf)
        self._silent_until = {node: min(at, now) for node, at in before.items() if now < at + SAME_OUTAGE_S} | silent
        for node in sorted(self._found.answering - silent.keys()):
            self._record(node, has_answered=False)
        for node in silent:
            if node not in self._pinged and before.get(node) != math.inf:
                self._pinged.add(node)
                self._ping([node])

    def was_silent(self, node: NodeId) -> bool:
        """Whether gossip does not hear ``node``, or did not a moment ago."""
        return self._clock.now < self._silent_until.get(node, -math.inf) + SAME_OUTAGE_S

    def is_silent(self, node: NodeId) -> bool:
        return node in self._cluster.unresponsive and node not in self._cluster.left

    def _is_recent(self, node: NodeId) -> bool:
        return node in self._cluster.alive or self._clock.now < self._cluster.died_at(node) + RECENT_S

    def _ping(self, nodes: Sequence[NodeId]) -> None:
        peers = {}
        for node in nodes:
            is_due = self.is_silent(node) and (node in self._found.answering or self._is_recent(node))
            if is_due and (peer := self._tunnel_to(node)) is not None:
                peers[node] = peer
            else:
                self._pinged.remove(node)
                self._record(node, has_answered=False)
        if peers:
            request = ProbeTunnel(Wanted(self._networks(), tuple(peers.values())))
            # A tunnel that cannot be pinged carries no traffic either. Applying the networks reports the error.
            self._questions.ask(request, partial(self._pinged_once, peers), lambda _: self._pinged_once(peers, {}))

    def _pinged_once(self, peers: Mapping[NodeId, Peer], sizes: Mapping[bytes, int]) -> None:
        for node, peer in peers.items():
            self._record(node, has_answered=bool(sizes.get(peer.key)) and self.is_silent(node))
        self._pausing += peers
        self._next_pings.schedule()

    def _ping_again(self) -> None:
        """A request lasts until its slowest ping ends, so only the dead peers that do not answer share one."""
        nodes, self._pausing, lost = self._pausing, [], []
        for node in nodes:
            if node in self._cluster.alive or node in self._found.answering:
                self._ping([node])
            else:
                lost.append(node)
        self._ping(lost)

    def _record(self, node: NodeId, *, has_answered: bool) -> None:
        found = self._found
        if not has_answered and node not in found.answering:
            return
        before = found.answering, found.unwatched
        found.answering = found.answering | {node} if has_answered else found.answering - {node}
        is_unwatched = has_answered and not self._is_recent(node)
        found.unwatched = found.unwatched | {node} if is_unwatched else found.unwatched - {node}
        if before != (found.answering, found.unwatched) and node not in self._cluster.alive:
            self._changed(node)
