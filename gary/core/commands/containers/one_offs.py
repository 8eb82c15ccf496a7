"""Handles ``gary run``. The member that gets the command passes it on to the node where the container must run.

The response is a stream that lasts as long as the container. Each item has the complete status, and is repeated, so a
lost item or a lost cancellation is only a delay. The client attaches to the created container, and then sends
``start_run``. Only that command starts the container, so a repeated ``run`` never runs anything twice.

With ``detach``, a started container outlasts the response. Its node keeps the end of its output, and then removes it.
"""

from __future__ import annotations

import zlib
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

from gary.core.commands.access.secrets import with_external_secrets
from gary.core.commands.command import Command, save
from gary.core.commands.containers.container_streams import describe_owner, forwarded_owner
from gary.core.commands.containers.one_off_names import nodes_with
from gary.core.commands.containers.one_off_requests import OneOffRequest, read_request, with_overrides
from gary.core.commands.deploy.given_spec import parse_spec
from gary.core.commands.deploy.new_data import check_may_create_data
from gary.core.commands.images.resolve import resolve
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.peers import forward
from gary.core.commands.preconditions import is_peer
from gary.core.deployments.backups.restores import unfinished
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.jobs.one_off_plans import as_one_off
from gary.core.deployments.jobs.one_offs import OneOffPlan, OneOffStage
from gary.core.deployments.volumes.run_volumes import claim_for_run
from gary.core.images.io_requests import OfferContainer
from gary.core.tasks import Future, TaskFailed, TimedOut
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.spec import to_json
from gary.transfer.base import StreamKind, Ticket

if TYPE_CHECKING:
    from gary.protocol.replies.common import Empty
    from gary.protocol.replies.containers import EndRunReply, RunItem
    from gary.protocol.replies.images import ResolveItem, ResolveReply

RUNS_MAX = 32
"""The most one-off containers of one deployment on one node."""
REPEAT_S = 2.0
FIRST_ITEM_TIMEOUT_S = 10.0
_ID_SIZE_BYTES = 16


async def start(here: CommandedNode, command: Command, deployment: Deployment) -> Empty:
    if not is_peer(deployment, command["node"]):
        raise CommandError(ErrorCode.BAD_REQUEST, "invalid argument 'node': expected the ID of a member")
    hint = "check whether the command has run before you try again"
    return await forward(here, deployment, command["node"], ops.START_RUN, dict(command.arguments), hint)


async def end(here: CommandedNode, command: Command, deployment: Deployment) -> EndRunReply:
    """Stop the detached container ``name``, on whichever member has it."""
    node, *others = await nodes_with(here, deployment, command["name"])
    if others:
        message = f"cannot stop {command['name']}: several nodes have a container of that name"
        raise CommandError(ErrorCode.CONFLICT, message, "'gary status' lists them; use 'docker stop' on the right host")
    return await forward(here, deployment, node, ops.END_RUN, {"name": command["name"]}, "see 'gary status'")


async def pin(here: CommandedNode, command: Command[ResolveItem], deployment: Deployment) -> ResolveReply:
    return await resolve(here, replace(command, arguments={**command.arguments, "replace": True}), deployment)


class OneOffs:
    def __init__(self) -> None:
        self._sessions: dict[str, _Session] = {}

    async def route(self, here: CommandedNode, command: Command, deployment: Deployment) -> Empty | ResolveReply:
        """Pass ``run`` or ``resolve_run`` on to the node that must run the container."""
        node, responder = (await read_request(here, command, deployment)).node, command.responder
        name = here.cluster.display_name(node)
        arguments = {**command.arguments, "deployment": deployment.id, "node": node}
        arguments |= {"operator": command.operator, "relay": command.asker}
        responder.item({})  # From now on, the client does not try another member.
        if node == here.node:
            handler = self.run if command.operation is ops.RUN else pin
            return await handler(here, replace(command, arguments=arguments), deployment)
        operation: ops.Operation[Empty | ResolveReply] = command.operation
        try:
            return await here.tasks.stream(node, operation, arguments, FIRST_ITEM_TIMEOUT_S, responder.item)
        except CommandError as error:
            if node in here.cluster.alive and error.code is not ErrorCode.TIMEOUT:
                raise
            message = f"lost contact with {name}: {error.message.replace(node, name)}"
            raise CommandError(ErrorCode.UNAVAILABLE, message, "check 'gary nodes'") from error

    async def run(self, here: CommandedNode, command: Command[RunItem], deployment: Deployment) -> Empty:
        """Create the container on this node, and report its status until it is gone or the client leaves."""
        command.responder.item({})
        if command["spec"] is not None:
            spec = await with_external_secrets(here, command, parse_spec(command, deployment))
            command = replace(command, arguments={**command.arguments, "spec": to_json(spec)})
        request = await read_request(here, command, deployment)
        _check_no_obstacle(here, deployment, request)
        if request.place.homeless:
            check_may_create_data(here, command, deployment.name, [request.service.name])
            claim_for_run(deployment.state, draft := deployment.document.draft(), request.place.homeless, here.node)
            await save(here, command, deployment, draft)
            request = await read_request(here, command, deployment)
            _check_no_obstacle(here, deployment, request)
        if command.is_confined and (creator := deployment.state.creator):
            from gary.core.commands.access.preview_limits import check_containers, grant_terms, within_limits

            await check_containers(here, creator, deployment.name, 1)
            limits, _ = grant_terms(here, creator, deployment.name)
            request = replace(request, service=within_limits(request.service, limits))
            _check_no_obstacle(here, deployment, request)
        session = _Session(here, command, deployment, request)
        self._sessions[session.id] = session
        work = here.tasks.start(session.follow())
        work.listen(lambda: self._sessions.pop(session.id))
        try:
            await here.tasks.shield(work)
        finally:
            if not (session.is_detached and session.is_started):
                work.cancel()
        if session.is_detached and session.is_finished:
            return {}
        message = f"the one-off container on {here.settings.name} has failed: {session.run.reason}"
        raise CommandError(ErrorCode.CONFLICT, message)

    async def start(self, here: CommandedNode, command: Command, deployment: Deployment) -> Empty:
        session = self._sessions.get(command["id"])
        if session is None or session.deployment is not deployment:
            raise CommandError(ErrorCode.CONFLICT, "the one-off container no longer exists", "run the command again")
        if session.run.stage is OneOffStage.CREATED:
            session.tell(f"{describe_owner(here, session.owner)} started a one-off container")
            session.is_started = True
            session.run.set(OneOffStage.REQUESTED)
            here.evaluate(deployment.id)
        return {}

    async def end(self, here: CommandedNode, command: Command, deployment: Deployment) -> EndRunReply:
        for session in self._sessions.values():
            if session.is_detached and (session.deployment, session.run.plan.service.name) == (
                deployment,
                command["name"],
            ):
                session.stop()
                return {"name": deployment.name, "stopped": command["name"]}
        message = f"cannot stop {command['name']}: it is not detached, or is already being removed"
        raise CommandError(ErrorCode.CONFLICT, message, "to stop an attached container, interrupt its 'gary run'")


class _Session:
    """A ``run`` command on the node of its container. ``id`` is a secret that only the command's client knows."""

    def __init__(
        self, here: CommandedNode, command: Command[RunItem], deployment: Deployment, request: OneOffRequest
    ) -> None:
        service, place, first = as_one_off(with_overrides(request.service, command)), request.place, 1
        self.is_detached, self.is_started, self.is_finished = command["detach"], False, False
        if self.is_detached:  # Its name must tell it from the containers of other nodes, and its output must be kept.
            service = replace(service, log_driver=request.service.log_driver, log_options=request.service.log_options)
            first = 100 * (100 + zlib.crc32(here.node.encode()) % 899)
        self.id, self.owner, self.deployment = here.random_hex(_ID_SIZE_BYTES), forwarded_owner(command), deployment
        self._here, self._command, self._changed = here, command, Future[None]()
        plan = OneOffPlan(service, request.networks, place.data_slots, place.network_owner)
        self.run = deployment.local_slots.one_offs.begin(deployment.state, plan, lambda run: self._changed.set(), first)
        here.supply.look_soon(deployment.id)
        here.evaluate(deployment.id)

    async def follow(self) -> None:
        """Send the status after each change and at intervals, until the container has ended."""
        here, run, ticket = self._here, self.run, None
        try:
            while run.stage is not OneOffStage.ENDED:
                self._changed = Future()
                self._send_status(ticket)
                if run.stage is OneOffStage.EXITED and run.container is not None and not self.is_finished:
                    self._finish(f"exited with code {run.container.exit_code}")
                if run.stage is OneOffStage.CREATED and ticket is None:
                    ticket = await self._issue_ticket()
                    continue
                with suppress(TimedOut):
                    await here.tasks.timeout(self._changed, REPEAT_S)
                if (
                    self.is_detached
                    and self.is_finished
                    and run.slot not in here.failures.being_read(self.deployment.id)
                ):
                    return
                if here.deployments.get(self.deployment.id) is not self.deployment:
                    run.set(OneOffStage.ENDED, "its node is no longer a member of the application")
                elif (key := self.owner.operator) and not here.key_access.may_deploy(key, self.deployment.state):
                    run.set(OneOffStage.ENDED, f"the key {key.hex()}, which started it, has lost access")
            self.tell(f"the one-off container has failed: {run.reason}")
        finally:
            if self.run.stage is OneOffStage.RUNNING and not self.is_finished:
                self.tell("removing the one-off container, because its client has disconnected")
            run.set(OneOffStage.ENDED, "the command was cancelled")
            here.evaluate(self.deployment.id)

    def stop(self) -> None:
        if not self.is_finished:
            self._finish("was stopped by an operator")

    def _finish(self, how: str) -> None:
        here, container = self._here, self.run.container
        self.is_finished = True
        self.tell(f"the one-off container {how}")
        if self.is_detached and container is not None and here.engines.runtime_of(container.id):
            here.failures.record(self.deployment.id, self.run.slot, container, f"the container {how}")

    async def _issue_ticket(self) -> Ticket | None:
        assert self.run.container is not None
        id, container = self.deployment.id, self.run.container.id
        owner = self._here.supply.tickets.register(id, self.owner)
        try:
            return await self._here.tasks.io(OfferContainer(id, container, StreamKind.ATTACH, False, owner))
        except TaskFailed as error:
            self.run.set(OneOffStage.ENDED, error.message)
            return None

    def _send_status(self, ticket: Ticket | None) -> None:
        here, run = self._here, self.run
        status: RunItem = {
            "id": self.id,
            "node": here.node,
            "node_name": here.settings.name,
            "slot": run.slot,
            "stage": run.stage.value,
            "reason": run.reason,
            "detached": self.is_detached,
        }
        if run.stage is OneOffStage.CREATED and ticket is not None:
            status["ticket"] = ticket.to_json()
        if run.stage is OneOffStage.EXITED and run.container is not None:
            status["exit_code"] = run.container.exit_code
        if not self._command.responder.is_full:
            self._command.send(status)

    def tell(self, message: str) -> None:
        self._here.events.tell("run", message, deployment=self.deployment.name, slot=self.run.slot)


def _check_no_obstacle(here: CommandedNode, deployment: Deployment, request: OneOffRequest) -> None:
    if reason := _obstacle(here, deployment, request):
        message = f"cannot run {request.service.name} now: {reason}"
        raise CommandError(ErrorCode.CONFLICT, message, "nothing has run; try again later")


def _obstacle(here: CommandedNode, deployment: Deployment, request: OneOffRequest) -> str:
    state, slots = deployment.state, request.place.data_slots
    if request.node != here.node:
        return "its data has just moved to another node"
    if len(deployment.local_slots.one_offs.runs) >= RUNS_MAX:
        return f"{here.settings.name} already has {RUNS_MAX} one-off containers of {state.name}"
    groups = [group for group in here.replicator.groups(deployment.id).values() if {*slots} & {*group.local.slots}]
    if any(map(state.data_moves.of, slots)) or any(group.home.operations.is_running for group in groups):
        return "its data is being moved or restored"
    if slots and unfinished(state):
        return "the application is being restored"
    if any((deployment.id, slot) in here.backups.slots for slot in slots):
        return "a backup is reading its data"
    return ""
