"""Handles ``gary run``. The member that gets the command passes it on to the node where the container must run.

The response is a stream that lasts as long as the container. Each item has the complete status, and is repeated, so a
lost item or a lost cancellation is only a delay. The client attaches to the created container, and then sends
``start_run``. Only that command starts the container, so a repeated ``run`` never runs anything twice.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass, replace
from functools import partial
from typing import Any

from gary.core.commands.command import Command, Json
from gary.core.commands.container_streams import describe_owner, forwarded_owner
from gary.core.commands.forwarding import forward
from gary.core.commands.images.resolve import ResolveCommands
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.one_off_requests import OneOffRequest, read_request, with_overrides
from gary.core.commands.preconditions import is_peer
from gary.core.commands.secrets import SecretCommands
from gary.core.content.io_requests import OfferContainer
from gary.core.deployments.data.restores import unfinished
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.jobs.one_off_plans import as_one_off
from gary.core.deployments.jobs.one_offs import OneOff, OneOffPlan, OneOffStage
from gary.core.rpc import Responder
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId
from gary.transfer.base import StreamKind, Ticket, check_has_streams

RUNS_MAX = 32
"""The most one-off containers of one deployment on one node."""
REPEAT_S = 2.0
FIRST_ITEM_TIMEOUT_S = 10.0
_ID_SIZE_BYTES = 16


@dataclass(eq=False, slots=True)
class _Session:
    """A ``run`` command on the node of its container. ``id`` is a secret that only the command's client knows."""

    id: str
    command: Command
    deployment: Deployment
    warnings: tuple[str, ...]
    run: OneOff | None = None
    ticket: Json | None = None


class OneOffCommands:
    def __init__(self, here: CommandedNode, secrets: SecretCommands, resolve: ResolveCommands) -> None:
        self._node = here
        self._secrets = secrets
        self._resolve = resolve
        self._sessions: dict[str, _Session] = {}
        self._forwarded: list[tuple[Responder, int]] = []

    def cancel(self, responder: Responder) -> None:
        for session in [each for each in self._sessions.values() if each.command.responder is responder]:
            self._end(session)
        for entry in [entry for entry in self._forwarded if entry[0] is responder]:
            self._forwarded.remove(entry)
            self._node.requests.cancel(entry[1])

    # Any member

    def route(self, command: Command, deployment: Deployment) -> None:
        here, responder = self._node, command.responder
        node = read_request(here, command, deployment).node
        if (profile := here.cluster.profile(node)) is not None:
            check_has_streams(profile.version, f"{here.cluster.display_name(node)}, which must run the container,")
        arguments = {**command.arguments, "deployment": deployment.id, "node": node}
        arguments |= {"operator": command.operator, "relay": command.asker}
        responder.item({})  # From now on, the client does not try another member.
        if node == here.node:
            handler = self.run if command.operation == "run" else self.pin
            handler(replace(command, arguments=arguments), deployment)
            return

        def heard(item: Mapping[str, Any], last: bool) -> None:
            (responder.end if last else responder.item)(item)
            if last:
                self.cancel(responder)

        def failed(error: CommandError) -> None:
            responder.fail(self._failure_of(node, error))
            self.cancel(responder)

        now, operation = here.clock.now, command.operation
        request = here.requests.ask(
            node, operation, arguments, now, timeout_s=FIRST_ITEM_TIMEOUT_S, heard=heard, failed=failed
        )
        self._forwarded.append((responder, request))

    def _failure_of(self, node: NodeId, error: CommandError) -> CommandError:
        name = self._node.cluster.display_name(node)
        if node in self._node.cluster.alive and error.code is not ErrorCode.TIMEOUT:
            return error
        message = f"lost contact with {name}: {error.message.replace(node, name)}"
        return CommandError(ErrorCode.UNAVAILABLE, message, "check 'gary nodes'")

    def start(self, command: Command, deployment: Deployment) -> None:
        if not is_peer(deployment, command.text("node")):
            raise CommandError(ErrorCode.BAD_REQUEST, "invalid argument 'node': expected the ID of a member")
        hint = "check whether the command has run before you try again"
        forward(self._node, deployment, command.text("node"), command, self.start_here, hint)

    # The container's node

    def pin(self, command: Command, deployment: Deployment) -> None:
        self._resolve.ordered(replace(command, arguments={**command.arguments, "replace": True}), deployment)

    def run(self, command: Command, deployment: Deployment) -> None:
        command.responder.item({})
        if command.arguments.get("spec") is None:
            self._begin(deployment, command)
        else:
            self._secrets.with_values(command, deployment, partial(self._begin, deployment))

    def _begin(self, deployment: Deployment, command: Command) -> None:
        here, one_offs = self._node, deployment.slot_supervisor.one_offs
        request = read_request(here, command, deployment)
        if reason := self._obstacle(deployment, request):
            message = f"cannot run {request.service.name} now: {reason}"
            raise CommandError(ErrorCode.CONFLICT, message, "nothing has run; try again later")
        service, place = as_one_off(with_overrides(request.service, command)), request.place
        warnings = tuple(
            f"no replica uses {source}, so its data stays on {here.settings.name} and a later run may not find it"
            for source in place.homeless
        )
        session = _Session(here.random_hex(_ID_SIZE_BYTES), command, deployment, warnings)
        plan = OneOffPlan(service, request.networks, place.data_slots, place.network_owner)
        session.run = one_offs.begin(deployment.state, plan, partial(self._changed, session))
        self._sessions[session.id] = session
        here.supply.look_soon(deployment.id)
        here.evaluate(deployment.id)
        self._repeat(session, here.clock.now)

    def _obstacle(self, deployment: Deployment, request: OneOffRequest) -> str:
        here, state, slots = self._node, deployment.state, request.place.data_slots
        if request.node != here.node:
            return "its data has just moved to another node"
        if len(deployment.slot_supervisor.one_offs.runs) >= RUNS_MAX:
            return f"{here.settings.name} already has {RUNS_MAX} one-off containers of {state.name}"
        groups = [group for group in here.replicator.groups(deployment.id).values() if {*slots} & {*group.local.slots}]
        if any(map(state.data_moves.of, slots)) or any(group.home.is_operating for group in groups):
            return "its data is being moved or restored"
        if slots and unfinished(state):
            return "the application is being restored"
        if any((deployment.id, slot) in here.backups.slots for slot in slots):
            return "a backup is reading its data"
        return ""

    def start_here(self, command: Command, deployment: Deployment) -> None:
        session = self._sessions.get(command.text("id"))
        if session is None or session.run is None or session.deployment is not deployment:
            raise CommandError(ErrorCode.CONFLICT, "the one-off container no longer exists", "run the command again")
        if session.run.stage is OneOffStage.CREATED:
            who = describe_owner(self._node, forwarded_owner(session.command))
            self._tell(session, f"{who} started a one-off container")
            session.run.set(OneOffStage.REQUESTED)
            self._node.evaluate(deployment.id)
        command.responder.end({})

    def _changed(self, session: _Session, run: OneOff) -> None:
        if run.stage is OneOffStage.ENDED:
            message = f"the one-off container on {self._node.settings.name} has failed: {run.reason}"
            session.command.responder.fail(CommandError(ErrorCode.CONFLICT, message))
            if self._sessions.pop(session.id, None) is not None:
                self._tell(session, f"the one-off container has failed: {run.reason}")
            return
        if run.stage is OneOffStage.CREATED:
            self._issue_ticket(session, run)
        if run.stage is OneOffStage.EXITED and run.container is not None:
            self._tell(session, f"the one-off container exited with code {run.container.exit_code}")
        self._send_status(session)

    def _issue_ticket(self, session: _Session, run: OneOff) -> None:
        def issued(ticket: Ticket) -> None:
            session.ticket = asdict(ticket)
            self._send_status(session)

        def failed(reason: str) -> None:
            run.set(OneOffStage.ENDED, reason)
            here.evaluate(id)

        assert run.container is not None
        here, id = self._node, session.deployment.id
        owner = here.supply.tickets.register(id, forwarded_owner(session.command))
        here.questions.ask(OfferContainer(id, run.container.id, StreamKind.ATTACH, False, owner), issued, failed)

    def _send_status(self, session: _Session) -> None:
        here, run, responder = self._node, session.run, session.command.responder
        assert run is not None
        status: Json = {"id": session.id, "node": here.node, "node_name": here.settings.name, "slot": run.slot}
        status |= {"stage": run.stage.value, "reason": run.reason, "warnings": list(session.warnings)}
        if run.stage is OneOffStage.CREATED and session.ticket is not None:
            status["ticket"] = session.ticket
        if run.stage is OneOffStage.EXITED and run.container is not None:
            status["exit_code"] = run.container.exit_code
        if not responder.is_full:
            responder.item(status)

    def _repeat(self, session: _Session, now: float) -> None:
        if session.id not in self._sessions or session.run is None:
            return
        if session.command.responder.is_cancelled:
            self._end(session)
        elif self._node.deployments.get(session.deployment.id) is not session.deployment:
            session.run.set(OneOffStage.ENDED, "its node is no longer a member of the application")
        else:
            self._send_status(session)
            self._node.clock.after(REPEAT_S, partial(self._repeat, session))

    def _end(self, session: _Session) -> None:
        del self._sessions[session.id]
        assert session.run is not None
        if session.run.stage is OneOffStage.RUNNING:
            self._tell(session, "removing the one-off container, because its client has disconnected")
        session.run.set(OneOffStage.ENDED, "the command was cancelled")
        self._node.evaluate(session.deployment.id)

    def _tell(self, session: _Session, message: str) -> None:
        assert session.run is not None
        self._node.events.tell("run", message, deployment=session.deployment.name, slot=session.run.slot)
