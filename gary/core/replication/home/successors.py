"""Rank the holders to which a home could hand its group over."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from gary.core.deployments.scheduling.grades import Grade
from gary.core.deployments.status.memory_waits import lacking_bytes
from gary.model.identity import NodeId
from gary.spec import Partition

if TYPE_CHECKING:
    from gary.core.replication.participant import Participant


def may_succeed(group: Participant, node: NodeId) -> bool:
    """Whether ``node`` could win the election after a handover. The only voter passes that role on to any node."""
    voters = group.record.voters
    is_only_voter = voters == (frozenset({group.here.node}),)
    is_settled_voter = len(voters) == 1 and node in voters[0]
    return (is_only_voter or is_settled_voter) and node in group.here.cluster.alive


def ranked_holders(group: Participant, since: float = -math.inf) -> list[NodeId]:
    """Return the holders that may succeed this home and have reported a copy ``since``, best first."""
    ranks = {}
    for node in sorted(group.record.holders):
        if may_succeed(group, node) and (report := group.peers.report_of(node, since)) and report.newest:
            lacking = lacking_bytes(group.state, group.slots, group.here.cluster.room(node))
            ranks[node] = -group.fitness(node).grade, -lacking, report.newest
    return sorted(ranks, key=lambda node: ranks[node], reverse=True)


def best_holder(group: Participant) -> NodeId:
    """Return the holder that is best able to take over now, or an empty string."""
    copying = (node for node in ranked_holders(group) if not group.peers.reports[node][0].problem)
    return next((node for node in copying if group.fitness(node).grade < Grade.UNABLE), "")


def successor_at_shutdown(group: Participant) -> NodeId:
    """Return the holder that should take over, or an empty string. With ``hold``, only an operator moves the data."""
    return "" if group.spec is None or group.spec.mode is Partition.HOLD else best_holder(group)


def must_stop_with_agent(group: Participant) -> bool:
    """Whether the services must stop before their agent stays down, because a takeover would lose their next writes.

    The holders' fitness does not count: one that cannot start the services now may do so later.
    """
    if len(group.record.all_voters) > 1:
        return True
    may_move = group.spec is not None and group.spec.mode is not Partition.HOLD
    return may_move and any(map(group.peers.is_staying, group.record.holders))
