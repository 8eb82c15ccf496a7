"""Keep the home records of slots whose anonymous volumes were taken over from Docker Compose. No IO.

``State.has_data`` counts such a slot, so it normally gets its record like any other. This module covers the cases in
which the data gets to a node without that: through Gary 0.16, or as part of another slot's replicated group.
"""

from __future__ import annotations

from gary.core.deployments.data.home_nodes import home_of
from gary.core.deployments.data.home_records import take_home
from gary.core.deployments.data.move_records import MoveResult
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.state import Move, State
from gary.core.deployments.node_interface import MemberNode
from gary.identity import NodeId, Slot


def record_adopted_homes(here: MemberNode, state: State, draft: Draft) -> None:
    """Add to ``draft`` what this node knows about the data of ``State.adopted``, and the document lacks."""
    for slot in sorted(state.adopted):
        if (slot, True) not in state.adoptions:
            draft.adopt(slot, has_volumes=True)
        if slot not in state.bound_by_adoption:
            continue
        home = home_of(state, slot)
        if home != here.node:
            is_stopped_here = not home and state.stopped_on.get(slot) == here.node
            if is_stopped_here or _is_in_store_of(state, here.node, slot):
                take_home(here, state, draft, slot, ())
        elif target := _target_of_finished_move(state, here.node, slot):
            draft.move(Move(slot, state.next_turn(slot), target))
        elif (here.node, slot) in state.releases:
            draft.cancel_release(slot)  # The slot is back, and older members would not wait for it.


def _is_in_store_of(state: State, node: NodeId, slot: Slot) -> bool:
    """Whether the slot belongs to the replicated group of another slot, and ``node`` is the home of that."""
    return any(
        slot in entry.slots[1:] and node == entry.record.home == home_of(state, entry.slots[0])
        for entry in state.group_entries.values()
        if not entry.record.is_ended
    )


def _target_of_finished_move(state: State, source: NodeId, slot: Slot) -> NodeId:
    moves = state.data_moves
    own = (move for move in moves.open if move.source == source and slot in move.slots)
    return next((move.target for move in own if moves.result(move) is MoveResult.DONE), "")
