"""Handles ``gary rebalance``: hands over one replica after another, as ``scheduling.rebalancing`` plans it.

The member that gets the command asks the replica's node to offer the slot, and repeats that until it has moved. The
request expires unless it is repeated, so an interrupted command leaves nothing behind.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.nodes.stuck_handovers import explain_declined
from gary.core.commands.preconditions import check_not_expelled
from gary.core.commands.replies.update_json import services_being_updated
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.scheduling.assignment import is_believed_healthy, live_promises
from gary.core.deployments.scheduling.handover import has_replacement
from gary.core.deployments.scheduling.rebalancing import Relocation, Rooms, advertised_relocations, violations
from gary.core.deployments.scheduling.slot_needs import all_needs
from gary.core.tasks import TimedOut
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, Slot, service_of
from gary.protocol import operations as ops
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.common import Progress
    from gary.protocol.replies.deploy import MovedSlot, OfferSlotsReply, RebalanceReply, UnmovedSlot, ViolationRow

POLL_S = 0.5
REQUEST_WAIT_S = 2.0
OFFER_S = 10.0
"""How long a node offers a slot after the last request."""
UNCLAIMED_S = 15.0
"""A replica stays where it is if no node has started a replacement for this long."""
PLANNED_MAX = 100
"""The maximum number of moves that a dry run lists."""


async def rebalance(here: CommandedNode, command: Command[Progress], deployment: Deployment) -> RebalanceReply:
    await here.inventory.check(list(here.cluster.alive), all_needs(deployment.state))
    if command.has_flag("dry_run"):
        planned = list(islice(_plan(here, deployment, ()), PLANNED_MAX + 1))
        moves = [row for move in planned[:PLANNED_MAX] for row in _rows(here, move, move.target)]
        moved = {row["slot"] for row in moves}
        remaining = [row for row in violation_rows(here, deployment) if row["slot"] not in moved]
        return {
            "name": deployment.name,
            "dry_run": True,
            "moves": moves,
            "failed": [],
            "violations": remaining,
            "truncated": len(planned) > PLANNED_MAX,
        }
    check_not_expelled(here)
    if deployment.handover.is_rebalancing:
        message = f"cannot rebalance {deployment.name}: another rebalance is in progress"
        raise CommandError(ErrorCode.CONFLICT, message, "wait for it to finish")
    if services_being_updated(deployment.state, deployment.view()):
        message = f"cannot rebalance {deployment.name}: an update is in progress or has failed"
        raise CommandError(ErrorCode.CONFLICT, message, f"see: {shell_command('gary status {}', deployment.name)}")
    deployment.handover.is_rebalancing = True
    try:
        return await _Rebalance(here, deployment, command).run()
    finally:
        deployment.handover.is_rebalancing = False
        here.evaluate(deployment.id)


def violation_rows(here: CommandedNode, deployment: Deployment) -> list[ViolationRow]:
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


async def offer_slots(here: CommandedNode, command: Command, deployment: Deployment) -> OfferSlotsReply:
    """Offer this node's ``slots`` to other nodes for a while, and report whether any of them is still here."""
    state, handover, slots = deployment.state, deployment.handover, command["slots"]
    own = [promise.slot for promise in state.promises_of(here.node) if promise.slot in slots]
    if any(handover.is_stateful(state, slot) for slot in own):
        return {"is_stateful": True}
    for slot in own:
        handover.request(slot, here.clock.now + OFFER_S * here.pace)
    here.evaluate(deployment.id)
    return {"is_gone": not own and deployment.local_slots.slots_here(state).isdisjoint(slots)}


def _rooms(here: CommandedNode, nodes: Sequence[NodeId]) -> Rooms:
    return {node: room for node in nodes if (room := here.cluster.room(node)) is not None}


def _plan(here: CommandedNode, deployment: Deployment, skipped: Sequence[Slot]) -> Iterator[Relocation]:
    return advertised_relocations(here, deployment.state, deployment.view(), skipped)


def _rows(here: CommandedNode, move: Relocation, target: NodeId) -> list[MovedSlot]:
    names = here.cluster.display_name
    return [
        {"slot": slot, "from": names(move.source), "to": names(target), "reason": move.reason} for slot in move.slots
    ]


class _Rebalance:
    """One run of ``gary rebalance``. It tries each slot at most once, and so always ends."""

    def __init__(self, here: CommandedNode, deployment: Deployment, command: Command[Progress]) -> None:
        self._here = here
        self._deployment = deployment
        self._send = command.send
        self._until = here.clock.now + command["timeout_s"]
        self._tried: list[Slot] = []
        self._moves: list[MovedSlot] = []

    async def run(self) -> RebalanceReply:
        here, deployment = self._here, self._deployment
        failed: list[UnmovedSlot] = []
        while (move := next(_plan(here, deployment, self._tried), None)) is not None:
            self._tried += move.slots
            source = here.cluster.display_name(move.source)
            self._send({"message": f"moving {deployment.name}/{move.slots[0]} from {source}: {move.reason}"})
            if reason := await self._move(move):
                failed += [{"slot": slot, "from": source, "reason": reason} for slot in move.slots]
            # Wait until a failed offer has expired, so that two slots are never on offer at once.
            await self._pause(OFFER_S * here.pace + POLL_S if reason else 0.0)
        remaining = violation_rows(here, deployment)
        return {
            "name": deployment.name,
            "dry_run": False,
            "moves": self._moves,
            "failed": failed,
            "violations": remaining,
        }

    async def _move(self, move: Relocation) -> str:
        """Have the slots offered until they have moved. Return the reason if they cannot."""
        here, deployment, names = self._here, self._deployment, self._here.cluster.display_name
        advanced_at, arguments = here.clock.now, {"deployment": deployment.id, "slots": move.slots}
        while True:
            try:
                answer = await here.tasks.call(move.source, ops.OFFER_SLOTS, arguments, REQUEST_WAIT_S * here.pace)
            except CommandError as error:
                if error.code is ErrorCode.REFUSED:
                    return f"{names(move.source)} refused: {error.message}"
                answer = {"is_gone": error.code is ErrorCode.NOT_FOUND or move.source not in here.cluster.alive}
            state, view = deployment.state, deployment.view()
            if answer.get("is_stateful") is True or not all(map(state.wants, move.slots)):
                return ""
            rivals = [p for slot in move.slots for p in live_promises(state, view, slot) if p.node != move.source]
            healthy = {promise.slot: promise.node for promise in rivals if is_believed_healthy(promise, view)}
            if answer.get("is_gone") is True and len(healthy) == len(move.slots):
                self._moves += _rows(here, move, healthy[move.slots[0]])
                return ""
            if any(has_replacement(state, view, slot) for slot in move.slots):
                advanced_at = here.clock.now
            if failing := next((promise for promise in rivals if promise.state is PromiseState.FAILING), None):
                # The other replicas of the service would probably fail in the same way.
                self._tried += [slot for slot in state.current_replicas if service_of(slot) == service_of(failing.slot)]
                return f"its replacement on {names(failing.node)} fails: {failing.reason}"
            if here.clock.now >= advanced_at + UNCLAIMED_S * here.pace:
                return await explain_declined(here, deployment, move.slots) or "no node has taken it over"
            await self._pause(POLL_S)

    async def _pause(self, delay_s: float) -> None:
        """Sleep, and then raise ``CommandError`` if the deployment is gone or the time is up."""
        here, deployment = self._here, self._deployment
        await here.tasks.sleep(delay_s)
        if here.deployments.get(deployment.id) is not deployment or deployment.state.is_removed:
            message = f"cannot rebalance {deployment.name}: it was removed, or this node has left it"
            raise CommandError(ErrorCode.CONFLICT, message, "'gary ps' lists the deployments")
        if here.clock.now > self._until:
            message = f"timed out rebalancing {deployment.name} (replicas moved: {len(self._moves)})"
            raise TimedOut(message, "run the command again to continue, or use a longer --timeout")
