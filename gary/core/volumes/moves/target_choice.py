"""Choose the target of a move, whether it copies files or sends snapshots. No IO."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Protocol

from gary.core.deployments.documents.state import State
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.data_affinity import are_counterparts
from gary.core.deployments.scheduling.grades import Grade
from gary.core.deployments.scheduling.slot_needs import backup_needs
from gary.core.deployments.scheduling.suitability import assess, refusal_to_take
from gary.core.deployments.volumes.data_moves import services_of
from gary.core.deployments.volumes.data_places import data_nodes
from gary.core.nodes.cluster import Cluster
from gary.model.identity import NodeId, Slot, rendezvous

REASONS_SHOWN_MAX = 5


class _NamingNode(Protocol):
    @property
    def cluster(self) -> Cluster: ...


def move_targets(
    here: MemberNode, state: State, slots: Sequence[Slot], to: NodeId, source: Grade
) -> tuple[list[NodeId], dict[NodeId, str]]:
    """Return the nodes that may take ``slots`` from this one, the best first, and why each other node may not.

    ``to``: the only node to consider; empty means any. ``source``: this node's own grade for the slots.
    """
    grades, free, refusals = {}, {}, {}
    for node in sorted(node for node in here.cluster.alive if to in ("", node) and node != here.node):
        grade, fault = assess(here, state, slots, node)
        # Unlike a failover, a move can be refused, and the service keeps running. An equally faulty target is allowed,
        # so that a fault on all hosts blocks no drain.
        is_harmful = grade >= Grade.FAULTY and grade > source
        reason = refusal_to_take(here, state, slots, node) or _lack_of_backups(here, state, node)
        if reason := reason or (fault if is_harmful else ""):
            refusals[node] = reason
        elif room := here.cluster.room(node):
            grades[node], free[node] = grade, room.free_containers
    return sorted(_by_affinity(state, slots, free), key=grades.__getitem__), refusals


def _lack_of_backups(here: MemberNode, state: State, node: NodeId) -> str:
    """Backups and restores work only on a host that has the repository. A source without it loses nothing."""
    needs = backup_needs(state)
    if not (lack := here.inventory.lack(node, needs)) or here.inventory.lack(here.node, needs):
        return ""
    return f"{lack.refusal}, so first copy that directory there, or mount the same storage"


def reason_for_no_target(here: _NamingNode, refusals: Mapping[NodeId, str]) -> str:
    reasons = sorted(f"{here.cluster.display_name(node)}: {reason}" for node, reason in refusals.items())
    more = len(reasons) - REASONS_SHOWN_MAX
    shown = "; ".join(reasons[:REASONS_SHOWN_MAX]) + (f"; and {more} more nodes" if more > 0 else "")
    return shown or "no other node is reachable"


def _by_affinity(state: State, slots: Sequence[Slot], free_containers: Mapping[NodeId, int]) -> list[NodeId]:
    """Return the nodes in ``free_containers``, the best target for ``slots`` first.

    As for a new service, an application's data stays together, except for services that back each other up.
    """
    homes = data_nodes(state, state.current_replicas)
    homes |= {slot: move.target for move in state.data_moves.unanswered for slot in move.slots}
    moving, others = services_of(state, slots).values(), services_of(state, homes.keys() - set(slots))
    together = Counter(homes[slot] for slot in others)
    avoided = {homes[slot] for slot, other in others.items() if any(are_counterparts(one, other) for one in moving)}
    nodes = rendezvous(slots[0], free_containers)
    return sorted(nodes, key=lambda node: (node in avoided, -together[node], -free_containers[node]))
