"""Advance the data moves of all deployments on this node, and clean up after those that are over."""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property
from typing import TYPE_CHECKING

from gary.core.clock import DelayedCall
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.jobs.scheduled_runs import is_scheduled
from gary.core.deployments.volumes.data_places import data_on
from gary.core.io.data_requests import ALL_SLOTS, KeepCopies
from gary.core.volumes.moves.node_interface import MovingNode
from gary.model.identity import DeploymentId, Slot
from gary.runtime.base import ContainerState
from gary.spec.repositories import restore_source

if TYPE_CHECKING:
    from gary.core.volumes.moves.planning import Planner
    from gary.core.volumes.moves.source import Sender
    from gary.core.volumes.moves.target import Receiver

CLEANUP_RETRY_S = 30.0

Slots = frozenset[tuple[DeploymentId, Slot]]


class MoveManager:
    """This node's part in data moves. It does nothing for a deployment that has never had one.

    ``other_copies`` returns the IDs of the staging areas that restores need, and ``other_slots`` the slots that are
    being backed up or restored. ``converting`` returns the deployments whose data enters or leaves replicated storage.
    """

    def __init__(
        self,
        here: MovingNode,
        other_copies: Callable[[], frozenset[str]],
        other_slots: Callable[[], Slots],
        converting: Callable[[], set[DeploymentId]],
    ) -> None:
        self._other_copies = other_copies
        self._other_slots = other_slots
        self._converting = converting
        self._node = here
        self._receivers: dict[DeploymentId, Receiver] = {}
        self._touched: dict[DeploymentId, None] = {}
        self._kept: frozenset[str] | None = frozenset()
        """The moves in the last ``KeepCopies`` request, or None if the host may have leftovers of others."""
        self._held: Slots = frozenset()
        """The slots whose volumes stay protected from the engine's prune."""
        self._retry = DelayedCall(here.clock, CLEANUP_RETRY_S, self._clean_up_again)

    @cached_property
    def planner(self) -> Planner:
        from gary.core.volumes.moves.planning import Planner

        return Planner(self._node)

    @cached_property
    def sender(self) -> Sender:
        from gary.core.volumes.moves.source import Sender

        return Sender(self._node)

    def start(self) -> None:
        """Remove the staging areas of moves that ended while the agent was down."""
        if self._node.boot_epoch > 1:
            self._kept = None
            self._held = frozenset(
                (id, promise.slot)
                for id, deployment in self._node.deployments.items()
                if deployment.state.sends or restore_source(deployment.state.spec)
                for promise in deployment.state.promises_of(self._node.node)
            )
            self._held |= {
                (id, ALL_SLOTS) for id, each in self._node.deployments.items() if each.state.data.group_entries
            }
            self._clean_up()

    def holds_volumes(self, deployment: DeploymentId) -> bool:
        """Whether volumes of the deployment are protected, which must end when their slots have containers again."""
        return any(id == deployment for id, _ in self._held) or deployment in self._converting()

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
            elif deployment.sync.is_synced and deployment.sync.is_synced_with_all:
                self._advance(deployment)
        self._clean_up()

    def _advance(self, deployment: Deployment) -> None:
        if deployment.state.sends or deployment.id in self._receivers:  # An agent without moves never loads the steps.
            from gary.core.volumes.moves.target import record_started

            self.sender.advance(deployment)
            self._receive(deployment)
            record_started(self._node, deployment)

    def _receive(self, deployment: Deployment) -> None:
        """Advance the deployment's incoming moves, one at a time: two of them may have volumes of the same name."""
        from gary.core.volumes.moves.target import Receiver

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
        moves = [
            (id, move)
            for id, deployment in here.deployments.items()
            for move in deployment.state.data_moves.unanswered
            if here.node in (move.source, move.target)
        ]
        needed = frozenset(move.id for _, move in moves)
        needed |= {receiver.id for receiver in self._receivers.values()} | self._other_copies()
        held = self._other_slots() | {(id, slot) for id, move in moves for slot in move.slots}
        held |= {(id, ALL_SLOTS) for id in self._converting()}  # A volume may now belong to another service.
        held |= {(id, slot) for id, slot in self._held if self._awaits_container(id, slot)}
        if (needed, held) != (self._kept, self._held):
            self._kept, self._held = needed, held
            here.questions.ask(KeepCopies(needed, held), lambda _: None, self._cleanup_failed)

    def _awaits_container(self, id: DeploymentId, slot: Slot) -> bool:
        """Whether this node will run the slot, but has no container for it that is certain to stay."""
        deployment = self._node.deployments.get(id)
        if deployment is None or deployment.state.is_removed:
            return False
        state, local_slots = deployment.state, deployment.local_slots
        if slot == ALL_SLOTS:
            own, stored = state.promises_of(self._node.node), data_on(state, self._node.node)
            is_unplaced = any(state.wants(each) and not state.active_promises.get(each) for each in stored)
            return is_unplaced or any(
                not state.versions.is_current(p) or self._awaits_container(id, p.slot) for p in own
            )
        promises = (promise for promise in state.promises_of(self._node.node) if promise.slot == slot)
        due = [promise for promise in promises if state.exits.status_of(promise) is None]
        # A prune removes a container that is only created. A scheduled job has no other between its runs.
        is_job = any(is_scheduled(state, promise) for promise in due)
        has_container = any(is_job or c.state is ContainerState.RUNNING for c in local_slots.containers().get(slot, ()))
        return bool(due) and (not has_container or local_slots.is_operating((slot,)))

    def _cleanup_failed(self, reason: str) -> None:
        if not self._retry.is_scheduled:
            self._node.events.tell("move", f"cannot remove the unfinished copy of a move yet: {reason}")
            self._retry.schedule()

    def _clean_up_again(self) -> None:
        self._kept = None
        self._clean_up()
