"""Describes data moves as JSON, for ``gary move`` and ``gary status``."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.volumes.data_mounts import omitted_mounts
from gary.core.deployments.volumes.move_records import DataMove, MoveResult, MoveStage
from gary.model.identity import NodeId

if TYPE_CHECKING:
    from gary.protocol.replies.volumes import MoveProgressReply, MoveRow

_STEPS = {
    MoveStage.COPYING: "copying",
    MoveStage.STOPPED: "stopped",
    MoveStage.CANCELLING: "cancelling",
    MoveStage.ENDED: "failed",
}


def move_row(
    state: State,
    view: ClusterView,
    names: Callable[[NodeId], str],
    move: DataMove,
    progress: MoveProgressReply | None = None,
) -> MoveRow:
    """Return the description of ``move``. ``progress`` is its target's unchecked report on the move that it copies."""
    step, reason = _step(state, move, names(move.target))
    report: MoveProgressReply = progress if progress is not None and progress.get("move") == move.id else {}
    copied_bytes, reply = report.get("copied_bytes"), state.data_moves.reply(move)
    needed = {"copying": (move.source, move.target), "stopped": (move.source, move.target), "failed": (), "done": ()}
    return {
        "id": move.id,
        "slots": list(move.slots),
        "from": names(move.source),
        "to": names(move.target),
        "step": step,
        "reason": reason or str(report.get("error") or report.get("missing") or ""),
        "down": [names(node) for node in needed.get(step, (move.target,)) if node not in view.alive],
        "size_bytes": sum(found.size_bytes for found in move.data),
        "copied_bytes": copied_bytes if isinstance(copied_bytes, int) else None,
        "data": [
            {
                "kind": found.mount.kind.value,
                "name": found.mount.name,
                "slot": found.mount.slot,
                "volume": found.volume,
                "size_bytes": found.size_bytes,
            }
            for found in move.data
        ],
        "left_out": [
            {"slot": mount.slot, "name": mount.name, "reason": mount.reason}
            for mount in omitted_mounts(state, move.slots)
        ],
        "set_aside": [] if reply is None else list(reply.set_aside),
    }


def _step(state: State, move: DataMove, target: str) -> tuple[str, str]:
    """Return how far the move is, and the reason if it has failed or its slots are not healthy yet."""
    reply = state.data_moves.reply(move)
    if reply is None or reply.result is MoveResult.READY or move.is_forced:
        return _STEPS[move.stage], move.reason
    if reply.result is MoveResult.DECLINED:
        return "failed", move.reason or f"{target} declined: {reply.reason}"
    arrived = [promise for promise in state.promises_of(move.target) if promise.slot in move.slots]
    for promise in arrived:
        if promise.state is PromiseState.FAILING and not promise.is_slow_to_start:
            return "failing", f"{promise.slot}: {promise.reason}"
    return ("starting" if reply.is_starting else "done"), ""
