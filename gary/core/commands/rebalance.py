"""Handles ``gary rebalance``: hands over one replica after another, as ``deployments.rebalancing`` plans it.

The member that gets the command asks the replica's node to offer the slot, and repeats that until it has moved. The
request expires unless it is repeated, so an interrupted command leaves nothing behind.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Any

from gary.core.commands.command import Command, Json
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.preconditions import check_not_expelled
from gary.core.commands.stuck_handovers import explain_declined
from gary.core.commands.updates import services_being_updated
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import PromiseState
from gary.core.deployments.scheduling.assignment import is_believed_healthy, live_promises
from gary.core.deployments.scheduling.handover import has_replacement
from gary.core.deployments.scheduling.rebalancing import Relocation, Rooms, relocations, violations
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId, Slot, service_of
from gary.shell_commands import shell_command

OFFER_SLOTS = "offer_slots"
"""The request that asks a member to hand over some of its slots."""
REBALANCE_WAIT_S = 600.0
POLL_S = 0.5
REQUEST_WAIT_S = 2.0
OFFER_S = 10.0
"""How long a node offers a slot after the last request."""
UNCLAIMED_S = 15.0
"""A replica stays where it is if no node has started a replacement for this long."""
PLANNED_MAX = 100
"""The maximum number of moves that a dry run lists."""


class RebalanceCommands:
    def __init__(self, here: CommandedNode) -> None:
        self._node = here

    def rebalance(self, command: Command, deployment: Deployment) -> None:
        here = self._node
        if command.has_flag("dry_run"):
            planned = list(islice(_plan(here, deployment, ()), PLANNED_MAX + 1))
            moves = [row for move in planned[:PLANNED_MAX] for row in _rows(here, move, move.target)]
            moved = {row["slot"] for row in moves}
            remaining = [row for row in violation_rows(here, deployment) if row["slot"] not in moved]
            result = {"moves": moves, "failed": [], "violations": remaining, "truncated": len(planned) > PLANNED_MAX}
            command.responder.end({"name": deployment.name, "dry_run": True, **result})
            return
        check_not_expelled(here)
        if deployment.handover.is_rebalancing:
            message = f"cannot rebalance {deployment.name}: another rebalance is in progress"
            raise CommandError(ErrorCode.CONFLICT, message, "wait for it to finish")
        if services_being_updated(deployment.state, deployment.view()):
            message = f"cannot rebalance {deployment.name}: an update is in progress or has failed"
            raise CommandError(ErrorCode.CONFLICT, message, f"see: {shell_command('gary status {}', deployment.name)}")
        wait_s = command.seconds("timeout_s", REBALANCE_WAIT_S)
        _Rebalance(here, deployment, command, wait_s).begin()

    def offer_slots(self, command: Command, deployment: Deployment) -> None:
        """Serve the request ``OFFER_SLOTS`` of another member."""
        slots = command.arguments.get("slots")
        if not isinstance(slots, list) or not all(isinstance(slot, str) for slot in slots):
            raise CommandError(ErrorCode.BAD_REQUEST, "invalid argument 'slots': expected a list of strings")
        command.responder.end(_offer(self._node, deployment, slots))


def violation_rows(here: CommandedNode, deployment: Deployment) -> list[Json]:
    """Return a status row for each replica that runs on a node which does not satisfy its constraints."""
    state = deployment.state
    return [
        {
            "slot": violation.slot,
            "node": violation.node,
            "node_name": here.cluster.display_name(violation.node),
            "reason": violation.reason,
            "stateful": violation.is_stateful,
        }
        for violation in violations(state, deployment.view(), _rooms(here, state.holders))
    ]


def _offer(here: CommandedNode, deployment: Deployment, slots: Sequence[Slot]) -> Json:
    """Offer this node's ``slots`` to other nodes for a while, and report whether any of them is still here."""
    state, handover = deployment.state, deployment.handover
    own = [promise.slot for promise in state.promises_of(here.node) if promise.slot in slots]
    if any(handover.is_stateful(state, slot) for slot in own):
        return {"is_stateful": True}
    for slot in own:
        handover.request(slot, here.clock.now + OFFER_S * here.pace)
    here.evaluate(deployment.id)
    return {"is_gone": not own and deployment.slot_supervisor.slots_here(state).isdisjoint(slots)}


def _rooms(here: CommandedNode, nodes: Sequence[NodeId]) -> Rooms:
    return {node: room for node in nodes if (room := here.cluster.room(node)) is not None}


def _plan(here: CommandedNode, deployment: Deployment, skipped: Sequence[Slot]) -> Iterator[Relocation]:
    alive = sorted(here.cluster.alive)
    return relocations(deployment.state, deployment.view(), _rooms(here, alive), skipped, here.networks.lacking(alive))


def _rows(here: CommandedNode, move: Relocation, target: NodeId) -> list[Json]:
    names = here.cluster.display_name
    return [
        {"slot": slot, "from": names(move.source), "to": names(target), "reason": move.reason} for slot in move.slots
    ]


class _Rebalance:
    """One run of ``gary rebalance``. It tries each slot at most once, and so always ends."""

    def __init__(self, here: CommandedNode, deployment: Deployment, command: Command, wait_s: float) -> None:
        self._here = here
        self._deployment = deployment
        self._responder = command.responder
        self._until = here.clock.now + wait_s
        self._tried: list[Slot] = []
        self._moves: list[Json] = []
        self._failed: list[Json] = []
        self._advanced_at = 0.0

    def begin(self) -> None:
        self._deployment.handover.is_rebalancing = True
        self._move_next()

    def _move_next(self) -> None:
        here, deployment = self._here, self._deployment
        if self._has_to_end():
            return
        move = next(_plan(here, deployment, self._tried), None)
        if move is None:
            self._end()
            result = {"moves": self._moves, "failed": self._failed, "violations": violation_rows(here, deployment)}
            self._responder.end({"name": deployment.name, "dry_run": False, **result})
            return
        self._tried += move.slots
        self._advanced_at = here.clock.now
        source = here.cluster.display_name(move.source)
        self._responder.item({"message": f"moving {deployment.name}/{move.slots[0]} from {source}: {move.reason}"})
        self._poll(move)

    def _poll(self, move: Relocation) -> None:
        here = self._here
        if self._has_to_end():
            return
        if move.source == here.node:
            self._heard(move, _offer(here, self._deployment, move.slots))
            return
        try:
            here.requests.ask(
                move.source,
                OFFER_SLOTS,
                {"deployment": self._deployment.id, "slots": move.slots},
                here.clock.now,
                timeout_s=REQUEST_WAIT_S * here.pace,
                heard=lambda item, last: self._heard(move, item) if last else None,
                failed=lambda error: self._request_failed(move, error),
            )
        except CommandError as error:
            self._request_failed(move, error)

    def _request_failed(self, move: Relocation, error: CommandError) -> None:
        if error.code is ErrorCode.REFUSED:
            name = self._here.cluster.display_name(move.source)
            self._give_up(move, f"{name} refused; it may run a Gary before 0.14.0")
        else:
            self._heard(
                move, {"is_gone": error.code is ErrorCode.NOT_FOUND or move.source not in self._here.cluster.alive}
            )

    def _heard(self, move: Relocation, answer: Mapping[str, Any]) -> None:
        here, state, view = self._here, self._deployment.state, self._deployment.view()
        if answer.get("is_stateful") is True or not all(map(state.wants, move.slots)):
            self._continue()
            return
        rivals = [p for slot in move.slots for p in live_promises(state, view, slot) if p.node != move.source]
        healthy = {promise.slot: promise.node for promise in rivals if is_believed_healthy(promise, view)}
        if answer.get("is_gone") is True and len(healthy) == len(move.slots):
            self._moves += _rows(here, move, healthy[move.slots[0]])
            self._continue()
            return
        if any(has_replacement(state, view, slot) for slot in move.slots):
            self._advanced_at = here.clock.now
        if failing := next((promise for promise in rivals if promise.state is PromiseState.FAILING), None):
            # The other replicas of the service would probably fail in the same way.
            self._tried += [slot for slot in state.current_replicas if service_of(slot) == service_of(failing.slot)]
            self._give_up(move, f"its replacement on {here.cluster.display_name(failing.node)} fails: {failing.reason}")
        elif here.clock.now >= self._advanced_at + UNCLAIMED_S * here.pace:
            explain_declined(
                here, self._deployment, move.slots, lambda why: self._give_up(move, why or "no node has taken it over")
            )
        else:
            here.clock.after(POLL_S, lambda now: self._poll(move))

    def _give_up(self, move: Relocation, reason: str) -> None:
        source = self._here.cluster.display_name(move.source)
        self._failed += [{"slot": slot, "from": source, "reason": reason} for slot in move.slots]
        # Wait until the offer has expired, so that two slots are never on offer at once.
        self._continue(OFFER_S * self._here.pace + POLL_S)

    def _continue(self, delay_s: float = 0.0) -> None:
        self._here.clock.after(delay_s, lambda now: self._move_next())

    def _has_to_end(self) -> bool:
        """End the command if its client or its deployment is gone, or its time is up. Return whether it has ended."""
        deployment = self._deployment
        if self._here.deployments.get(deployment.id) is not deployment or deployment.state.is_removed:
            message = f"cannot rebalance {deployment.name}: it was removed, or this node has left it"
            self._responder.fail(CommandError(ErrorCode.CONFLICT, message, "'gary ps' lists the deployments"))
        elif self._here.clock.now > self._until:
            message = f"timed out rebalancing {deployment.name} (replicas moved: {len(self._moves)})"
            hint = "run the command again to continue, or use a longer --timeout"
            self._responder.fail(CommandError(ErrorCode.TIMEOUT, message, hint))
        elif not self._responder.is_cancelled:
            return False
        self._end()
        return True

    def _end(self) -> None:
        self._deployment.handover.is_rebalancing = False
        self._here.evaluate(self._deployment.id)
