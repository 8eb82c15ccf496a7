"""The source's steps of a data move: begin it, stop the slots, offer the data, and end or cancel it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from gary.core.deployments.deployment import Deployment
from gary.core.deployments.volumes.data_moves import (
    PEER_DOWN_S_MAX,
    STOPPED_FOR_MOVE,
    as_paused,
    cancelled_stage,
    moved_sources,
    next_stage,
    obstacle,
)
from gary.core.deployments.volumes.home_records import take_back
from gary.core.deployments.volumes.move_records import ID_SIZE_BYTES, DataMove, MoveResult, MoveStage
from gary.core.io.data_requests import OfferData
from gary.core.storage.write_queue import After
from gary.core.volumes.moves.node_interface import MovingNode, owner_of
from gary.runtime.base import ContainerState
from gary.transfer.base import Ticket

CANCELLED = "an operator cancelled the move"
FORCED = "an operator cancelled the move without the target's confirmation"


class Sender:
    """Acts for the moves whose source is this node. All its state is in the deployments' documents."""

    def __init__(self, here: MovingNode) -> None:
        self._node = here

    def begin(self, deployment: Deployment, planned: DataMove, after: Callable[[DataMove], None]) -> None:
        """Record the ``planned`` move, and pass it to ``after`` once it is on disk."""
        here = self._node
        number = 1 + max((move.number for move in deployment.state.sends), default=0)
        move = replace(planned, id=here.random_hex(ID_SIZE_BYTES), number=number)
        self._record(deployment, move, lambda at: after(move))

    def advance(self, deployment: Deployment) -> None:
        for move in deployment.state.data_moves.open:
            if move.source == self._node.node:
                stage, reason = next_stage(deployment.state, deployment.view(), move, self._reason_to_give_up(move))
                if stage is not move.stage:
                    self._record(deployment, replace(move, stage=stage, reason=reason))

    def _reason_to_give_up(self, move: DataMove) -> str:
        """Return why the target will not continue the move. Once the slots are stopped, only its reply counts."""
        cluster = self._node.cluster
        if move.stage is not MoveStage.COPYING:
            return ""
        name, room = cluster.display_name(move.target), cluster.advertised(move.target)
        if move.target in cluster.left | cluster.expelled:
            return f"{name} is no longer in the cluster"
        if move.target in cluster.alive:
            return f"{name} is draining" if room is not None and not room.accepting else ""
        is_long_down = self._node.clock.now - cluster.missing_since(move.target) >= PEER_DOWN_S_MAX
        return f"{name} has been down for {PEER_DOWN_S_MAX / 60:g} minutes" if is_long_down else ""

    def cancel(self, deployment: Deployment, move: DataMove, after: After, *, is_forced: bool) -> None:
        """Cancel an unanswered move. With ``is_forced``, run the slots again without the target's confirmation.

        The target may then have started them too. This node's new home records outrank those that the target writes,
        so the target stops when the two nodes meet, and keeps its copy.
        """
        if move.stage is MoveStage.COPYING or not is_forced:
            self._record(deployment, replace(move, stage=cancelled_stage(move), reason=move.reason or CANCELLED), after)
            return
        state, draft = deployment.state, deployment.document.draft()
        for slot in move.slots:
            take_back(self._node, state, draft, slot, moved_sources(state, move, slot))
        deployment.write(draft, self._node.clock.now)
        self._record(deployment, replace(move, stage=MoveStage.ENDED, reason=FORCED, is_forced=True), after)

    def offer(
        self,
        deployment: Deployment,
        move: DataMove,
        ticket_owner: str,
        offered: Callable[[Ticket | None], None],
        failed: Callable[[str], None],
        *,
        is_final: bool,
    ) -> None:
        """Issue a ticket for the move's data. For the final copy, pass None while the slots are still stopping."""
        here = self._node
        containers = (c for c in here.engines.containers(deployment.id) if c.labels.slot in move.slots)
        is_running = any(container.state is ContainerState.RUNNING for container in containers)
        if reason := obstacle(deployment.state, deployment.view(), move):
            failed(reason)
        elif is_final and (move.stage is not MoveStage.STOPPED or deployment.store.failure):
            failed("the move is not ready for its final copy")
        elif is_final and (is_running or deployment.local_slots.is_operating(move.slots)):
            offered(None)
        else:
            request = OfferData(move.id, owner_of(here, deployment, move.slots), move.data, is_final, ticket_owner)
            deployment.data_gate.read(request.owner.services, request).then(offered, failed)

    def _record(self, deployment: Deployment, move: DataMove, after: After | None = None) -> None:
        here, draft = self._node, deployment.document.draft()
        draft.send_data(move)
        state = deployment.state
        for promise in state.promises_of(here.node) if move.stage is MoveStage.STOPPED else ():
            # In the same change, so that no member knows of the stop and still takes the slots for healthy.
            if promise.slot in move.slots and state.exits.status_of(promise) is None:
                draft.promise(as_paused(promise, here.boot_epoch, STOPPED_FOR_MOVE))
        deployment.write(draft, here.clock.now, after)
        here.events.tell("move", self._describe(deployment, move), deployment=deployment.name, slot=move.slots[0])
        here.evaluate(deployment.id)

    def _describe(self, deployment: Deployment, move: DataMove) -> str:
        target, reply = self._node.cluster.display_name(move.target), deployment.state.data_moves.reply(move)
        match move.stage:
            case MoveStage.COPYING:
                return f"copying the data to {target}"
            case MoveStage.STOPPED:
                return f"stopping for the final copy to {target}"
            case MoveStage.CANCELLING:
                return f"waiting for {target} to confirm that the move is cancelled: {move.reason}"
        if reply is not None and reply.result is MoveResult.DONE:
            return f"moved to {target}; the old data stays on this host"
        return f"the move to {target} has failed: {move.reason or (reply.reason if reply else '')}"
