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


def move_target(state: State, slot: Slot) -> NodeId:
    """Return the node to which an operator last moved ``slot``, or an empty string."""
    return max(((move.turn, move.to) for move in state.moves if move.slot == slot), default=(0, ""))[1]


def active_groups(state: State) -> list[GroupEntry]:
    """Return the newest entry of each replicated group that has not ended."""
    newest = {entry.group: entry for entry in sorted(state.groups, key=lambda e: (e.record.term, e.record.version))}
    return [entry for entry in newest.values() if not entry.record.is_ended]
