"""Raise a document to the format that every node of the cluster reads. No IO.

Each member does this when it first sees the document, without waiting for the others. The highest format wins, so
several members may do it at once, and a member with an outdated copy does no harm.

Only format 1 means something else afterwards. It has no home records, so a node that has promised a slot may have its
data, even if the container is not healthy. The raised document lists the claims of those promises. It does not name
their nodes as homes, because the slot may have moved since the copy was last synced.
"""

from __future__ import annotations

from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.volumes.home_nodes import GUESSED_TURN
from gary.core.deployments.volumes.volume_locations import MoveOrder
from gary.model import formats


def raise_format(state: State, draft: Draft) -> None:
    if state.format >= formats.FLOOR:
        return
    draft.raise_format(formats.FLOOR)
    claims = [promise.claim for promise in state.promises if state.has_data(promise.slot)]
    if state.format == formats.FIRST and claims:
        draft.record_early_claims(claims)


def bind_stopped_slots(state: State, view: ClusterView, draft: Draft) -> None:
    """Give each slot that was stopped in format 1 the node where it last ran, before compaction drops that promise.

    Call this once the document is synced with all members. Any other member that is down may know of a later start.
    """
    for slot, promises in state.by_slot.items():
        ran = [each for each in promises if each.once_healthy and each.claim in state.early_claims]
        if not ran or slot in state.active_promises or slot in state.recorded_homes or slot in state.latest_moves:
            continue
        node = max(each.claim for each in ran).node
        is_informed = all(member in view.alive for member in state.holders if member != node)
        if is_informed and state.has_data(slot) and (node, slot) not in state.releases:
            draft.move(MoveOrder(slot, GUESSED_TURN, node))
