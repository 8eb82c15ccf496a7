"""Handles ``gary move``: begins, cancels and reports data moves, and answers the requests between their nodes."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict
from typing import Any

from gary.core.commands.command import Command, Json
from gary.core.commands.forwarding import forward
from gary.core.commands.move_json import move_row
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import find_node, listed
from gary.core.commands.preconditions import check_not_expelled
from gary.core.commands.replication.group_json import GroupJson
from gary.core.commands.replication.handovers import begin_handover, cancel_handover, handover_rows, replicated_group
from gary.core.commands.replication.survey import Survey, survey
from gary.core.commands.scatter_gather import gather
from gary.core.content.tickets import TicketOwner
from gary.core.data_requests import CheckDataHost, CountCopied
from gary.core.deployments.data.home_nodes import home_of
from gary.core.deployments.data.move_records import DataMove
from gary.core.deployments.data.replicated_groups import replicated_slots
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.assignment import assignment_of
from gary.core.moves.planning import Outcome, reason_not_to_begin
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId, Slot, service_of
from gary.spec import Mode
from gary.transfer.base import Ticket

_BEGIN = "begin_move"
_CANCEL = "end_move"
_PROGRESS = "move_progress"
_STATUS_HINT = "'gary status' shows the state of each replica"


class MoveCommands:
    """Any member takes the operator's commands, and forwards them to the node that has the data."""

    def __init__(self, here: CommandedNode) -> None:
        self._node = here

    # Operators

    def move(self, command: Command, deployment: Deployment) -> None:
        """Begin a move, or report the one that is in progress. While the data is being measured, ask for a retry."""
        here, state, names = self._node, deployment.state, self._node.cluster.display_name
        check_not_expelled(here)
        slot, to = _slot_named(state, command.text("slot")), ""
        if command.arguments.get("to"):
            nodes = (*here.cluster.alive, *here.cluster.away())
            to = find_node(command.text("to"), {node: names(node) for node in nodes})
        if (running := state.data_moves.of(slot)) is not None:
            if to not in ("", running.target):
                message = f"{slot} is already being moved to {names(running.target)}"
                raise CommandError(ErrorCode.CONFLICT, message, "wait for that move, or end it with --cancel")
            command.responder.end(self._row(deployment, running))
            return
        holder = assignment_of(state, deployment.view(), slot).holder
        source = home_of(state, slot) or ("" if holder is None else holder.node)
        if not source:
            raise CommandError(ErrorCode.CONFLICT, f"cannot move {slot}: it runs on no node", _STATUS_HINT)
        if source == to:
            command.responder.end({"step": "unchanged", "slots": [slot], "from": names(to), "to": names(to)})
            return
        if to and to not in here.cluster.alive:
            raise CommandError(ErrorCode.CONFLICT, f"cannot move {slot}: {names(to)} is down", "choose another node")
        arguments = {"slot": slot, "to": to, "dry_run": command.has_flag("dry_run")}
        self._forward(command, deployment, source, _BEGIN, arguments)

    def cancel(self, command: Command, deployment: Deployment) -> None:
        state, name = deployment.state, command.text("slot")
        if (slot := _replicated_slot(state, name)) is not None:
            self._forward(command, deployment, home_of(state, slot) or self._node.node, _CANCEL, {"slot": slot})
            return
        move = _unanswered_move(state, name)
        arguments = {"slot": move.slots[0], "force": command.has_flag("force")}
        self._forward(command, deployment, move.source, _CANCEL, arguments)

    def moves(self, command: Command, deployment: Deployment) -> None:
        """Reply with the latest move from each node of each group, and the progress of those that are copying."""
        here = self._node
        targets = {move.target for move in deployment.state.data_moves.unanswered if move.target in here.cluster.alive}

        def answer(reports: Mapping[NodeId, Json]) -> None:
            rows = [self._row(deployment, move, reports.get(move.target)) for move in deployment.state.data_moves.all]

            def surveyed(surveys: Sequence[Survey]) -> None:
                command.responder.end({"moves": [*rows, *handover_rows(GroupJson(here, deployment), surveys)]})

            survey(here, deployment, surveyed)

        def ask_others(own: Json) -> None:
            others, arguments = sorted(targets - {here.node}), {"deployment": deployment.id}
            gather(here, others, _PROGRESS, arguments, lambda reports: answer({**reports, here.node: own}))

        self._own_progress(deployment, ask_others)

    def _forward(
        self, command: Command, deployment: Deployment, source: NodeId, operation: str, arguments: Json
    ) -> None:
        here, slot = self._node, arguments["slot"]
        name = here.cluster.display_name(source)
        if source not in here.cluster.alive:
            other = "promote" if slot in replicated_slots(deployment.state) else "release"
            hint = f"bring that host back; if it is lost for good, see 'gary {other} --help'"
            raise CommandError(ErrorCode.CONFLICT, f"cannot reach {name}, which has the data of {slot}", hint)
        hint = f"check that {name} runs Gary 0.14.0 or later, and that the service is not scaled down"
        request = Command(operation, arguments, command.responder)
        forward(here, deployment, source, request, self.begin if operation == _BEGIN else self.end, hint)

    def _row(self, deployment: Deployment, move: DataMove, progress: Mapping[str, Any] | None = None) -> Json:
        return move_row(deployment.state, deployment.view(), self._node.cluster.display_name, move, progress)

    # The source

    def begin(self, command: Command, deployment: Deployment) -> None:
        here, responder, slot = self._node, command.responder, _slot_named(deployment.state, command.text("slot"))
        to = command.text("to") if command.arguments.get("to") else ""
        if (group := replicated_group(here, deployment, slot)) is not None:
            responder.end(begin_handover(here, group, to, is_dry_run=command.has_flag("dry_run")))
            return

        def planned(outcome: Outcome | None) -> None:
            if outcome is None:
                responder.end({"step": "planning", "slots": [slot]})
            elif isinstance(outcome, CommandError):
                responder.fail(outcome)
            elif reason := self._reason_not_to_begin(deployment, outcome):
                responder.fail(CommandError(ErrorCode.CONFLICT, f"cannot move {slot}: {reason}", _STATUS_HINT))
            elif command.has_flag("dry_run") or responder.is_cancelled:
                responder.end({**self._row(deployment, outcome), "step": "planned"})
            else:
                here.moves.sender.begin(deployment, outcome, lambda move: responder.end(self._row(deployment, move)))

        here.moves.planner.plan(deployment, slot, to, planned)

    def _reason_not_to_begin(self, deployment: Deployment, move: DataMove) -> str:
        if self._node.deployments.get(deployment.id) is not deployment or deployment.state.is_removed:
            return "the application was removed"
        if failure := deployment.replication.failure:
            return f"its node cannot write to disk: {failure}"
        if self._node.backups.is_saving(deployment.id):
            return "a backup of the application is running; try again when it has ended"
        if reason := deployment.slot_supervisor.one_offs.reason_to_wait(move.slots):
            return f"{reason}; try again when it has ended"
        return reason_not_to_begin(deployment, move)

    def end(self, command: Command, deployment: Deployment) -> None:
        slot = _replicated_slot(deployment.state, command.text("slot"))
        if slot is not None and (group := replicated_group(self._node, deployment, slot)) is not None:
            command.responder.end(cancel_handover(group))
            return
        move = _unanswered_move(deployment.state, command.text("slot"))
        if move.source != self._node.node:
            raise CommandError(ErrorCode.CONFLICT, "the move has another source now", "run the command again")

        def written(at: float) -> None:
            latest = next((other for other in deployment.state.sends if other.id == move.id), move)
            command.responder.end(self._row(deployment, latest))

        self._node.moves.sender.cancel(deployment, move, written, is_forced=command.has_flag("force"))

    def ticket(self, command: Command, deployment: Deployment) -> None:
        here, responder, wanted = self._node, command.responder, (command.text("move"), self._node.node, command.asker)
        move = next((m for m in deployment.state.data_moves.unanswered if (m.id, m.source, m.target) == wanted), None)
        if move is None:
            raise CommandError(ErrorCode.NOT_FOUND, "no such move from this node to the requesting node")

        def offered(ticket: Ticket | None) -> None:
            responder.end({"stopping": True} if ticket is None else asdict(ticket))

        owner = here.supply.tickets.register(deployment.id, TicketOwner(move.target, b""))
        here.moves.sender.offer(deployment, move, owner, offered, _fail(command), is_final=command.has_flag("final"))

    # The target

    def capacity(self, command: Command) -> None:
        self._node.questions.ask(
            CheckDataHost(), lambda free_bytes: command.responder.end({"free_bytes": free_bytes}), _fail(command)
        )

    def progress(self, command: Command, deployment: Deployment) -> None:
        self._own_progress(deployment, command.responder.end)

    def _own_progress(self, deployment: Deployment, done: Callable[[Json], None]) -> None:
        receiver = self._node.moves.receiver(deployment.id)
        if receiver is None:
            done({})
            return
        report = {"move": receiver.id, "error": receiver.error, "missing": receiver.missing_content()}
        self._node.questions.ask(CountCopied(receiver.id), lambda count: done({**report, "copied_bytes": count}))


def _fail(command: Command) -> Callable[[str], None]:
    return lambda reason: command.responder.fail(CommandError(ErrorCode.UNAVAILABLE, reason))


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
