"""Advance the data moves of all deployments on this node, and clean up after those that are over."""

from __future__ import annotations

from collections.abc import Callable

from gary.core.data_requests import KeepCopies
from gary.core.deployments.deployment import Deployment
from gary.core.moves.node_interface import MovingNode
from gary.core.moves.planning import Planner
from gary.core.moves.source import Sender
from gary.core.moves.target import Receiver, record_started
from gary.identity import DeploymentId

CLEANUP_RETRY_S = 30.0


class MoveManager:
    """This node's part in data moves. It does nothing for a deployment that has never had one.

    ``other_copies`` returns the IDs of the staging areas that restores need.
    """

    def __init__(self, here: MovingNode, other_copies: Callable[[], frozenset[str]]) -> None:
        self._other_copies = other_copies
        self.planner = Planner(here)
        self.sender = Sender(here)
        self._node = here
        self._receivers: dict[DeploymentId, Receiver] = {}
        self._touched: dict[DeploymentId, None] = {}
        self._kept: frozenset[str] | None = frozenset()
        """The moves in the last ``KeepCopies`` request, or None if the host may have leftovers of others."""
        self._cleanup_error = ""

    def start(self) -> None:
        """Remove the staging areas of moves that ended while the agent was down."""
        if self._node.boot_epoch > 1:
            self._kept = None
            self._clean_up()

    def receiver(self, deployment: DeploymentId) -> Receiver | None:
        """Return the move of the deployment that this node is receiving now, if any."""
        return self._receivers.get(deployment)

    def look_soon(self, deployment: DeploymentId) -> None:
        self._touched[deployment] = None

    def consider(self) -> None:
        if not self._touched:
            return
        touched, self._touched = self._touched, {}
        for id in touched:
            deployment = self._node.deployments.get(id)
            if deployment is None or deployment.state.is_removed:
                self._receivers.pop(id, None)
            elif deployment.replication.is_synced and deployment.replication.is_synced_with_all:
                self.sender.advance(deployment)
                self._receive(deployment)
                record_started(self._node, deployment)
        self._clean_up()

    def _receive(self, deployment: Deployment) -> None:
        """Advance the deployment's incoming moves, one at a time: two of them may have volumes of the same name."""
        here, current = self._node, self._receivers.get(deployment.id)
        if current is not None and current.deployment is deployment and current.advance():
            return
        self._receivers.pop(deployment.id, None)
        for move in deployment.state.data_moves.unanswered:
            if move.target == here.node and (receiver := Receiver(here, deployment, move)).advance():
                self._receivers[deployment.id] = receiver
                return

    def _clean_up(self) -> None:
        here = self._node
        moves = (move for held in here.deployments.values() for move in held.state.data_moves.unanswered)
        needed = frozenset(move.id for move in moves if here.node in (move.source, move.target))
        needed |= {receiver.id for receiver in self._receivers.values()} | self._other_copies()
        if needed != self._kept:
            self._kept = needed
            here.questions.ask(KeepCopies(needed), lambda _: None, self._cleanup_failed)

    def _cleanup_failed(self, reason: str) -> None:
        def retry(now: float) -> None:
            self._cleanup_error, self._kept = "", None
            self._clean_up()

        if not self._cleanup_error:
            self._cleanup_error = reason
            self._node.events.tell("move", f"cannot remove the unfinished copy of a move yet: {reason}")
            self._node.clock.after(CLEANUP_RETRY_S, retry)
