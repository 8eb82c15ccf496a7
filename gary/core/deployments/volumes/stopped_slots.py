"""Record where a stopped or scaled-down slot has its anonymous volumes, so that it starts there again. No IO.

Unwritten volumes give no home record, but a program may write when it exits. So the node marks the promise as stopped
when it withdraws it, and stays a member. Its next promise for the slot replaces the mark. See ``State.stopped_on``.
"""

from __future__ import annotations

from collections.abc import Container
from dataclasses import replace

from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.model.identity import NodeId, Slot


def mark_if_stopped(state: State, stated: Promise, anonymous: Container[Slot], draft: Draft) -> Promise:
    """Return the promise to write in place of ``stated``. ``anonymous``: the slots with anonymous volumes here."""
    slot = stated.slot
    if stated.state is not PromiseState.WITHDRAWN or slot not in anonymous:
        return stated
    is_home_known_to_all = state.data.has_data(slot) and slot not in state.data.bound_by_adoption
    if state.wants(slot) or state.service(slot) is None or is_home_known_to_all:
        return stated
    if (stated.node, slot) in state.releases:
        draft.cancel_release(slot)  # It was meant for older data.
    return replace(stated, is_stopped=True)


def clear_old_marks(state: State, node: NodeId, draft: Draft) -> None:
    """Remove the marks of ``node`` that no longer count, so that they cannot count again later."""
    for promise in state.promises:
        if promise.is_stopped and promise.node == node and state.stopped_on.get(promise.slot) != node:
            draft.promise(replace(promise, is_stopped=False))
