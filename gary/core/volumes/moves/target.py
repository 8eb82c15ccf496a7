"""The target's steps of one data move: prepare, copy twice, switch to the copy, and take over the slots.

The first pass is tried until six attempts in a row have made no progress, and each continues where the last ended.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from enum import Enum, auto
from typing import TYPE_CHECKING

from gary.core.deployments.containers.final_exits import inherit_completion
from gary.core.deployments.containers.outages import ENGINE_FAILOVER_S
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.networks.attachments import reason_to_decline
from gary.core.deployments.scheduling.suitability import refusal_to_receive
from gary.core.deployments.volumes.data_moves import (
    PEER_DOWN_S_MAX,
    former_data,
    incoming_services,
    moved_sources,
    obstacle,
    services_of,
)
from gary.core.deployments.volumes.home_records import take_home
from gary.core.deployments.volumes.move_records import DataMove, MoveReply, MoveResult, MoveStage
from gary.core.images.peer_requests import source_in
from gary.core.io.data_requests import CopyData, PrepareCopy, SwitchToCopy
from gary.core.volumes.moves.node_interface import REQUEST_TIMEOUT_S, MovingNode, owner_of
from gary.protocol import operations as ops
from gary.spec import Service
from gary.transfer.base import Interruption

if TYPE_CHECKING:
    from gary.protocol.replies.volumes import DataTicketReply

RETRIES_S = (1.0, 2.0, 4.0, 8.0, 15.0)
"""The pauses between the attempts of a step while the slots still run."""
FINAL_RETRIES_S = (1.0, 2.0)
"""The same while they are stopped. Declining is then better than a long outage."""
STOP_POLL_S = 0.1
STOP_WAIT_S = 120.0
"""How long the source may take to stop the slots, in addition to their ``stop_grace_period``."""
ENGINE_POLL_S = 1.0


class _Step(Enum):
    PREPARE = auto()
    COPY = auto()
    SWITCH = auto()
    TAKE_OVER = auto()


class Receiver:
    """Receives one move. After an agent restart a new one repeats the steps, which reuse what is already copied.

    ``error``: why the current step has failed, if it is being retried.
    """

    def __init__(self, here: MovingNode, deployment: Deployment, move: DataMove) -> None:
        self.deployment = deployment
        self.id = move.id
        self.error = ""
        self._node = here
        self._step = _Step.PREPARE
        self._is_busy = False
        self._with_content: set[Service] = set()
        self._failures = 0
        self._retry_at = 0.0
        self._stopping_since: float | None = None
        self._set_aside: tuple[str, ...] = ()

    def advance(self) -> bool:
        """Begin the next step if one is due. Return False once the move needs nothing more from this node."""
        if self._is_busy and self._step is _Step.SWITCH:
            return True  # The slots' volumes must stay untouched until the switch has ended.
        move = next((move for move in self.deployment.state.data_moves.unanswered if move.id == self.id), None)
        if move is None:
            return False
        if reason := self._reason_to_decline(move):
            self._reply(move, MoveResult.DECLINED, self.deployment.document.draft(), reason)
            return False
        if self._step is _Step.TAKE_OVER:
            self._take_over(move)
            return False
        if not self._is_busy and self._node.clock.now >= self._retry_at:
            self._begin_step(move)
        return True

    def missing_content(self) -> str:
        """Return the image or file that the move still waits for, or an empty string."""
        here, state = self._node, self.deployment.state
        lacks = (here.supply.lack(self.deployment.id, service) for service in incoming_services(state, here.node))
        return next((lack.reason for lack in lacks if lack is not None), "")

    # Decisions

    def _reason_to_decline(self, move: DataMove) -> str:
        here, deployment, state = self._node, self.deployment, self.deployment.state
        if move.stage is MoveStage.CANCELLING:
            return move.reason or "the source cancelled the move"
        if deployment.store.failure:
            return f"cannot write to disk: {deployment.store.failure}"
        if self._failures > len(_retries_s(move)):
            return self.error
        is_down = move.source not in here.cluster.alive
        if is_down and here.clock.now - here.cluster.missing_since(move.source) >= PEER_DOWN_S_MAX:
            return f"{here.cluster.display_name(move.source)} has been down for {PEER_DOWN_S_MAX / 60:g} minutes"
        if here.is_expelled or move.source in here.cluster.expelled:
            return "one of the two nodes was expelled"
        if reason := obstacle(state, deployment.view(), move):
            return reason
        if not all(map(state.versions.is_understood, move.slots)):
            return "the two nodes disagree about the services' mounts; upgrade Gary on the older one"
        away_since = self._engine_away_since(move)
        if away_since is not None and here.clock.now - away_since < ENGINE_FAILOVER_S:
            return ""
        return refusal_to_receive(state, move.slots, here.advertising.room()) or self._unsuitable(move)

    def _unsuitable(self, move: DataMove) -> str:
        """Return why this host cannot connect the services or get their images, or an empty string."""
        here, deployment = self._node, self.deployment
        for service in self._services(move):
            if reason := reason_to_decline(deployment.id, here, deployment.state, service, is_bound=True).text:
                return reason
            if (missing := here.supply.lack(deployment.id, service)) is not None and missing.is_failing:
                return missing.reason
        return ""

    def _services(self, move: DataMove) -> list[Service]:
        state = self.deployment.state
        return list(services_of(state, filter(state.wants, move.slots)).values())

    def _engine_away_since(self, move: DataMove) -> float | None:
        engines = self._node.engines
        times = (engines.away_since(engines.runtime_for(service)) for service in self._services(move))
        return min((at for at in times if at is not None), default=None)

    # Steps

    def _begin_step(self, move: DataMove) -> None:
        here, deployment = self._node, self.deployment
        is_copy_due = move.stage is MoveStage.STOPPED or deployment.state.data_moves.result(move) is None
        if self._engine_away_since(move) is not None:
            self._pause(ENGINE_POLL_S)
        elif self._step is _Step.PREPARE:
            self._is_busy = True
            owner, former = owner_of(here, deployment, move.slots), former_data(deployment.state, move)
            request = PrepareCopy(move.id, owner, move.data, former)
            here.questions.ask(request, lambda _: self._succeeded(_Step.COPY), self._failed_step(move))
        elif self._step is _Step.SWITCH:
            self._is_busy = True
            here.questions.ask(SwitchToCopy(move.id), self._switched, self._failed_step(move))
        elif is_copy_due and move.source in here.cluster.alive and self._has_all_content(move):
            self._copy(move)

    def _has_all_content(self, move: DataMove) -> bool:
        supply, id = self._node.supply, self.deployment.id
        pending = [service for service in self._services(move) if service not in self._with_content]
        self._with_content.update(service for service in pending if supply.check(id, service))
        return self._with_content.issuperset(pending)

    def _copy(self, move: DataMove) -> None:
        here, is_final, failed = self._node, move.stage is MoveStage.STOPPED, self._failed_step(move)
        name = here.cluster.display_name(move.source)

        def answered(response: DataTicketReply) -> None:
            source = source_in(response, here.swim.member(move.source), name) if "port" in response else None
            if not self._is_wanted():
                self._succeeded(_Step.COPY)
            elif error := here.cluster.address_error(move.source):
                failed(f"{name}: {error}")
            elif source is not None:
                here.questions.ask(CopyData(move.id, source, is_final), copied, failed)
            elif self._has_waited_for_stop(move):
                failed(f"{name} has not stopped the services in time")
            else:
                self._pause(STOP_POLL_S)
                self._is_busy = False

        def copied(interruption: Interruption | None) -> None:
            if interruption is not None:
                if not is_final:  # The services still run, so the copy may take any number of attempts.
                    self._failures = 0
                failed(interruption.reason)
                return
            if not is_final and self._is_wanted():
                self._reply(move, MoveResult.READY, self.deployment.document.draft())
            self._failures, self.error = 0, ""
            self._succeeded(_Step.SWITCH if is_final else _Step.COPY)

        self._is_busy = True
        arguments = {"deployment": self.deployment.id, "move": move.id, "final": is_final}
        request = here.tasks.call(move.source, ops.DATA_TICKET, arguments, REQUEST_TIMEOUT_S)
        request.then(answered, lambda reason: failed(f"{name}: {reason}"))

    def _is_wanted(self) -> bool:
        """Whether the move is still unanswered. It may have ended while a step was running."""
        deployment = self.deployment
        is_held = self._node.deployments.get(deployment.id) is deployment
        return is_held and any(move.id == self.id for move in deployment.state.data_moves.unanswered)

    def _has_waited_for_stop(self, move: DataMove) -> bool:
        now = self._node.clock.now
        if self._stopping_since is None:
            self._stopping_since = now
        grace_s = max((service.stop_grace_period_s for service in self._services(move)), default=0.0)
        return now - self._stopping_since > grace_s + STOP_WAIT_S

    def _switched(self, set_aside: tuple[str, ...]) -> None:
        self._set_aside = set_aside
        self._succeeded(_Step.TAKE_OVER)

    def _succeeded(self, next_step: _Step) -> None:
        self._step, self._is_busy = next_step, False
        self._node.evaluate(self.deployment.id)

    def _failed_step(self, move: DataMove) -> Callable[[str], None]:
        def failed(reason: str) -> None:
            # A failed check is final. A failed copy is retried, and does not count while the source is down.
            retries_s = _retries_s(move)
            if self._step is not _Step.COPY:
                self._failures = 1 + len(RETRIES_S)
            elif move.source in self._node.cluster.alive:
                self._failures += 1
            self.error, self._is_busy = reason, False
            self._pause(retries_s[min(max(self._failures, 1), len(retries_s)) - 1])
            self._node.evaluate(self.deployment.id)

        return failed

    def _pause(self, for_s: float) -> None:
        here = self._node

        def resume(now: float) -> None:
            self._retry_at = min(self._retry_at, now)
            here.evaluate(self.deployment.id)

        self._retry_at = here.clock.now + for_s
        here.clock.after(for_s, resume)

    # Replies

    def _take_over(self, move: DataMove) -> None:
        """Become the home node of the slots and promise to run them, in the same change as the final reply."""
        here, deployment = self._node, self.deployment
        state, view, draft = deployment.state, deployment.view(), deployment.document.draft()
        for slot in move.slots:
            if (moved := moved_sources(state, move, slot)) or state.data.has_data(slot):
                take_home(here, state, draft, slot, moved)
            if (before := state.promise(move.source, slot)) is not None and state.wants(slot):
                deployment.local_slots.admission.claim(draft, state, view, slot, once_healthy=before.once_healthy)
                inherit_completion(state, move.source, here.node, slot, draft)
        self._reply(move, MoveResult.DONE, draft)
        here.advertising.publish_soon()

    def _reply(self, move: DataMove, result: MoveResult, draft: Draft, reason: str = "") -> None:
        here, deployment = self._node, self.deployment
        draft.receive_data(
            move, MoveReply(here.node, move.id, result, reason, self._set_aside, result is MoveResult.DONE)
        )
        deployment.write(draft, here.clock.now)
        here.evaluate(deployment.id)
        source = here.cluster.display_name(move.source)
        if result is MoveResult.DECLINED:
            message = f"declined the move from {source}: {reason}"
            here.events.tell("move", message, deployment=deployment.name, slot=move.slots[0])
        elif result is MoveResult.DONE:
            aside = f"; set aside the earlier copy as {', '.join(self._set_aside)}" if self._set_aside else ""
            message = f"received the data from {source}{aside}"
            here.events.tell("move", message, deployment=deployment.name, slot=move.slots[0])


def record_started(here: MovingNode, deployment: Deployment) -> None:
    """Record for each move that this node has taken over when its slots are no longer starting."""
    state, draft = deployment.state, deployment.document.draft()
    starting = {promise.slot for promise in state.promises_of(here.node) if promise.state is PromiseState.STARTING}
    for move in state.data_moves.starting:
        if move.target == here.node and starting.isdisjoint(move.slots) and (reply := state.data_moves.reply(move)):
            draft.receive_data(move, replace(reply, is_starting=False))
    if draft:
        deployment.write(draft, here.clock.now)


def _retries_s(move: DataMove) -> tuple[float, ...]:
    return RETRIES_S if move.stage is MoveStage.COPYING else FINAL_RETRIES_S
