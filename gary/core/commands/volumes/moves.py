"""Handles ``gary move``: begins, cancels and reports data moves, and answers the requests between their nodes.

Any member takes the operator's commands, and forwards them to the node that has the data.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, TypeVar

from gary.core.commands.command import Command, Json
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import find_node, listed
from gary.core.commands.peers import REPLY_WAIT_S, ask_all, forward
from gary.core.commands.preconditions import check_not_expelled
from gary.core.commands.replication.group_json import GroupJson
from gary.core.commands.replication.handovers import begin_handover, cancel_handover, handover_rows, replicated_group
from gary.core.commands.replication.survey import survey
from gary.core.commands.volumes.loopback_moves import move_stateless
from gary.core.commands.volumes.move_json import move_row
from gary.core.commands.volumes.other_users import check_others_follow
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.replication.replicated_groups import replicated_slots
from gary.core.deployments.scheduling.assignment import assignment_of
from gary.core.deployments.scheduling.handover import recorded_anonymous
from gary.core.deployments.scheduling.loopback_hosts import loopback_slots
from gary.core.deployments.scheduling.slot_needs import backup_needs, needs_of
from gary.core.deployments.volumes.home_nodes import home_of, is_stateful, slots_on_same_host
from gary.core.deployments.volumes.layer_data import reason_not_to_move
from gary.core.deployments.volumes.move_records import DataMove
from gary.core.images.tickets import TicketOwner
from gary.core.io.data_requests import CheckDataHost, CountCopied
from gary.core.tasks import Future, wait_for
from gary.core.volumes.moves.planning import reason_not_to_begin
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, Slot, service_of
from gary.protocol import operations as ops
from gary.protocol.operations import Operation
from gary.spec import Mode
from gary.transfer.base import Ticket

if TYPE_CHECKING:
    from gary.protocol.replies.volumes import (
        BeginMoveReply,
        DataCapacityReply,
        DataTicketReply,
        MoveProgressReply,
        MoveReply,
        MoveRow,
        MovesReply,
    )

R = TypeVar("R")
_STATUS_HINT = "'gary status' shows the state of each replica"


# Operators


async def move(here: CommandedNode, command: Command, deployment: Deployment) -> MoveReply:
    """Begin a move, or report the one that is in progress. While the data is being measured, ask for a retry."""
    state, names = deployment.state, here.cluster.display_name
    check_not_expelled(here)
    slot, to = _slot_named(state, command["slot"]), ""
    if command["to"]:
        nodes = (*here.cluster.alive, *here.cluster.away())
        to = find_node(command["to"], {node: names(node) for node in nodes})
    if (running := state.data_moves.of(slot)) is not None:
        if to not in ("", running.target):
            message = f"{slot} is already being moved to {names(running.target)}"
            raise CommandError(ErrorCode.CONFLICT, message, "wait for that move, or end it with --cancel")
        return _row(here, deployment, running)
    if loopback_slots(state, slot) and not is_stateful(state, slot, recorded_anonymous(state)):
        return await move_stateless(here, command, deployment, slot, to)
    holder = assignment_of(state, deployment.view(), slot).holder
    source = home_of(state, slot) or ("" if holder is None else holder.node)
    if not source:
        raise CommandError(ErrorCode.CONFLICT, f"cannot move {slot}: it runs on no node", _STATUS_HINT)
    if source == to:
        return {"step": "unchanged", "slots": [slot], "from": names(to), "to": names(to)}
    if to and to not in here.cluster.alive:
        raise CommandError(ErrorCode.CONFLICT, f"cannot move {slot}: {names(to)} is down", "choose another node")
    if reason := reason_not_to_move(state, (slot, *slots_on_same_host(state, slot))):
        raise CommandError(ErrorCode.REFUSED, f"cannot move {slot}: {reason}", "nothing was moved")
    await check_others_follow(here, deployment, slot, source, to)
    arguments = {"slot": slot, "to": to, "dry_run": command.has_flag("dry_run")}
    return await _forward(here, deployment, source, ops.BEGIN_MOVE, arguments)


async def cancel(here: CommandedNode, command: Command, deployment: Deployment) -> MoveRow:
    state, name = deployment.state, command["slot"]
    if (slot := _replicated_slot(state, name)) is not None:
        return await _forward(here, deployment, home_of(state, slot) or here.node, ops.END_MOVE, {"slot": slot})
    move = _unanswered_move(state, name)
    arguments = {"slot": move.slots[0], "force": command.has_flag("force")}
    return await _forward(here, deployment, move.source, ops.END_MOVE, arguments)


async def moves(here: CommandedNode, command: Command, deployment: Deployment) -> MovesReply:
    """Reply with the latest move from each node of each group, and the progress of those that are copying."""
    targets = {move.target for move in deployment.state.data_moves.unanswered if move.target in here.cluster.alive}
    reports = await ask_all(here, sorted(targets), ops.MOVE_PROGRESS, {"deployment": deployment.id})
    rows = [_row(here, deployment, move, reports.get(move.target)) for move in deployment.state.data_moves.all]
    surveys = await survey(here, deployment)
    return {"moves": [*rows, *handover_rows(GroupJson(here, deployment), surveys)]}


async def _forward(
    here: CommandedNode, deployment: Deployment, source: NodeId, operation: Operation[R], arguments: Json
) -> R:
    slot = arguments["slot"]
    name = here.cluster.display_name(source)
    if source not in here.cluster.alive:
        other = "promote" if slot in replicated_slots(deployment.state) else "release"
        hint = f"bring that host back; if it is lost for good, see 'gary {other} --help'"
        raise CommandError(ErrorCode.CONFLICT, f"cannot reach {name}, which has the data of {slot}", hint)
    hint = "check that the service is not scaled down"
    return await forward(here, deployment, source, operation, arguments, hint)


def _row(
    here: CommandedNode, deployment: Deployment, move: DataMove, progress: MoveProgressReply | None = None
) -> MoveRow:
    return move_row(deployment.state, deployment.view(), here.cluster.display_name, move, progress)


# The source


async def begin(here: CommandedNode, command: Command, deployment: Deployment) -> BeginMoveReply:
    slot, to = _slot_named(deployment.state, command["slot"]), command["to"] or ""
    needs = [*needs_of(deployment.state, [slot]), *backup_needs(deployment.state)]
    await here.inventory.check([to] if to else list(here.cluster.alive), needs, REPLY_WAIT_S)
    if (group := replicated_group(here, deployment, slot)) is not None:
        return begin_handover(here, group, to, is_dry_run=command["dry_run"])
    if (planned := await here.moves.planner.plan(deployment, slot, to)) is None:
        return {"step": "planning", "slots": [slot]}
    if reason := _reason_not_to_begin(here, deployment, planned):
        raise CommandError(ErrorCode.CONFLICT, f"cannot move {slot}: {reason}", _STATUS_HINT)
    if command["dry_run"]:
        return {**_row(here, deployment, planned), "step": "planned"}
    return _row(here, deployment, await wait_for(here.moves.sender.begin, deployment, planned))


def _reason_not_to_begin(here: CommandedNode, deployment: Deployment, move: DataMove) -> str:
    if here.deployments.get(deployment.id) is not deployment or deployment.state.is_removed:
        return "the application was removed"
    if failure := deployment.store.failure:
        return f"its node cannot write to disk: {failure}"
    if here.backups.is_saving(deployment.id):
        return "a backup of the application is running; try again when it has ended"
    if reason := deployment.local_slots.one_offs.reason_to_wait(move.slots):
        return f"{reason}; try again when it has ended"
    return reason_not_to_begin(deployment, move)


async def end(here: CommandedNode, command: Command, deployment: Deployment) -> MoveRow:
    slot = _replicated_slot(deployment.state, command["slot"])
    if slot is not None and (group := replicated_group(here, deployment, slot)) is not None:
        return cancel_handover(group)
    move = _unanswered_move(deployment.state, command["slot"])
    if move.source != here.node:
        raise CommandError(ErrorCode.CONFLICT, "the move has another source now", "run the command again")
    await wait_for(partial(here.moves.sender.cancel, is_forced=command["force"]), deployment, move)
    return _row(here, deployment, next((other for other in deployment.state.sends if other.id == move.id), move))


async def ticket(here: CommandedNode, command: Command, deployment: Deployment) -> DataTicketReply:
    wanted = (command["move"], here.node, command.asker)
    move = next((m for m in deployment.state.data_moves.unanswered if (m.id, m.source, m.target) == wanted), None)
    if move is None:
        raise CommandError(ErrorCode.NOT_FOUND, "no such move from this node to the requesting node")
    owner, offered = here.supply.tickets.register(deployment.id, TicketOwner(move.target, b"")), Future[Ticket | None]()
    here.moves.sender.offer(deployment, move, owner, offered.set, offered.fail, is_final=command["final"])
    return {"stopping": True} if (issued := await offered) is None else issued.to_json()


# The target


async def capacity(here: CommandedNode, command: Command) -> DataCapacityReply:
    return {"free_bytes": await here.tasks.io(CheckDataHost())}


async def progress(here: CommandedNode, command: Command, deployment: Deployment) -> MoveProgressReply:
    if (receiver := here.moves.receiver(deployment.id)) is None:
        return {}
    report: MoveProgressReply = {"move": receiver.id, "error": receiver.error, "missing": receiver.missing_content()}
    return {**report, "copied_bytes": await here.tasks.io(CountCopied(receiver.id))}


def _slot_named(state: State, name: str) -> Slot:
    """Return the slot for ``SERVICE/INDEX``, or for a ``SERVICE`` with one replica. Raises ``CommandError``."""
    service = state.services.get(service_of(name))
    if service is None:
        hint = f"the services of {state.name} are {listed(sorted(state.services))}"
        raise CommandError(ErrorCode.NOT_FOUND, f"no such service {service_of(name)!r}", hint)
    if service.mode is Mode.GLOBAL:
        raise CommandError(ErrorCode.REFUSED, f"cannot move {service.name}: a global service runs on every node")
    if name == service.name and service.replicas > 1:
        message = f"{name} has {service.replicas} replicas"
        raise CommandError(ErrorCode.BAD_REQUEST, message, f"name one of them, such as {state.name}/{name}/1")
    slot = f"{name}/1" if name == service.name else name
    if not state.wants(slot) and not home_of(state, slot):
        raise CommandError(ErrorCode.NOT_FOUND, f"no such replica {slot!r}", _STATUS_HINT)
    return slot


def _replicated_slot(state: State, name: str) -> Slot | None:
    """Return the named slot if its data is replicated. Raises ``CommandError``."""
    replicated = replicated_slots(state)
    if not any(name in (slot, service_of(slot)) for slot in replicated):
        return None
    slot = _slot_named(state, name)
    return slot if slot in replicated else None


def _unanswered_move(state: State, name: str) -> DataMove:
    """Return the move of the named slot, even if a deploy has removed that slot meanwhile."""
    slot = name if state.data_moves.of(name) else _slot_named(state, name)
    move = state.data_moves.of(slot)
    if move is None:
        raise CommandError(ErrorCode.CONFLICT, f"{slot} is not being moved", "'gary status' shows where it runs")
    return move
