"""Remember which nodes one member has invited, so that no search invites them again before they can reply."""

from __future__ import annotations

from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.failover_delay import Timeouts
from gary.model.identity import NodeId

FIRST_EXCHANGE = 10
"""The round trips of a request and its reply if each needs a new connection: TCP, TLS 1.2 and the protocol header."""


def reply_deadline(here: MemberNode, wait_s: float, now: float) -> float:
    """Return until when to wait for a reply. In a large cluster, the asked nodes may not have been probed yet."""
    return now + wait_s * here.burst_factor + FIRST_EXCHANGE * here.cluster.round_trip_s(here.cluster.alive)


class PendingInvitations:
    """``until`` has the deadline for each invited node's reply."""

    def __init__(self, here: MemberNode, waits: Timeouts) -> None:
        self.until: dict[NodeId, float] = {}
        self._node = here
        self._wait_s = waits.invitation_wait_s

    def add(self, node: NodeId, now: float) -> None:
        self.until[node] = reply_deadline(self._node, self._wait_s, now)

    def end(self, node: NodeId) -> None:
        self.until.pop(node, None)

    def forget_expired(self, view: ClusterView, now: float) -> None:
        self.until = {node: until for node, until in self.until.items() if until > now and node in view.alive}
