"""Queries on the stored facts of a document, so that checkers need none of the product's derived properties."""

from __future__ import annotations

from gary.core.deployments.documents.members import MemberRole
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.replication.failover.records import GroupEntry
from gary.model.identity import NodeId, Slot


def active_promises(state: State, slot: Slot) -> list[Promise]:
    """Return the promises for ``slot`` that have not been withdrawn."""
    return [promise for promise in state.by_slot.get(slot, ()) if promise.state is not PromiseState.WITHDRAWN]


def is_former_member(state: State, node: NodeId) -> bool:
    """Whether ``node`` has left the deployment or was removed from it."""
    member = state.members.get(node)
    return member is not None and member.role in (MemberRole.LEFT, MemberRole.FORGOTTEN)


def finished_moves(state: State, target: NodeId) -> set[str]:
    """Return the IDs of the data moves for which ``target`` has recorded that it has taken over."""
    return {reply.id for reply in state.receives if (reply.target, reply.result) == (target, "done")}


def confirmed_homes(state: State) -> list[tuple[NodeId, Slot]]:
    """Return each node that has confirmed a slot's own volume, with that slot. The highest turn comes last."""
    own = sorted((c.turn, c.node, c.slot) for c in state.volume_claims if c.is_confirmed and not c.name)
    return [(node, slot) for _, node, slot in own]


def moves_of(state: State, slot: Slot) -> list[tuple[int, NodeId]]:
    """Return the turn and target of each order, guess, move or failover of ``slot``, the last one last."""
    own = (claim for claim in state.volume_claims if (claim.slot, claim.name) == (slot, "") and not claim.is_adopted)
    return sorted((claim.turn, claim.node) for claim in own if claim.turn or not claim.is_confirmed)


def move_target(state: State, slot: Slot) -> NodeId:
    """Return the node to which an operator last moved ``slot``, or an empty string."""
    return max(moves_of(state, slot), default=(0, ""))[1]


def active_groups(state: State) -> list[GroupEntry]:
    """Return the newest entry of each replicated group that has not ended."""
    newest = {entry.group: entry for entry in sorted(state.groups, key=lambda e: (e.record.term, e.record.version))}
    return [entry for entry in newest.values() if not entry.record.is_ended]
