"""Verifies, authorizes and runs commands that an operator has signed and encrypted to this node.

The nodes that relay such a command can read neither the command nor its reply.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from gary.core.access.trust.envelope import AnswerSealer, BadEnvelope, SignedCommand, open_command
from gary.core.access.trust.replay_guard import ReplayGuard
from gary.core.commands.access.lost_access import OperatorAccess
from gary.core.commands.command import CONFINED, Command, deployment_name
from gary.core.commands.deployment_lookup import held
from gary.core.commands.dispatch import Commands
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.preconditions import not_held
from gary.core.deployments.deployment import Deployment
from gary.core.messaging.rpc import RemoteResponder
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import PSEUDONYM_MARK
from gary.model.roles import Role
from gary.protocol import operations as ops
from gary.protocol.operations import CLUSTER_KEYS, DEPLOYMENT_KEYS, OPERATIONS, ROLE_CALLERS, Caller, Operation, Trait
from gary.text.shell_commands import shell_command

EVENT_PAUSE_S = 10.0
"""The minimum time between events about refused commands, so that an unauthorized operator cannot flood the log."""


class DispatchingNode(CommandedNode, Protocol):
    commands: Commands


class SignedCommands:
    """Runs the signed commands that the table of operations allows for the role of their key."""

    def __init__(self) -> None:
        self._replay_guard: ReplayGuard | None = None
        self._last_event_at = float("-inf")

    async def carry_out(self, here: DispatchingNode, request: Command) -> Mapping[str, object]:
        """Decrypt the ``envelope``, verify the signed command in it, and run the command while it is permitted.

        Replies and the command's errors are encrypted. If the envelope has no currently valid command for this node,
        the error is sent back unencrypted.
        """
        envelope, responder = request.arguments.get("envelope"), request.responder
        assert isinstance(responder, RemoteResponder)
        try:
            order = open_command(envelope if isinstance(envelope, bytes) else b"", here.key)
            answers = AnswerSealer(order, here.key, here.random_bytes)
        except BadEnvelope as error:
            raise CommandError(ErrorCode.BAD_REQUEST, f"invalid signed command: {error}") from error
        self._replay_guard = self._replay_guard or ReplayGuard(here.node)
        self._replay_guard.check(order, here.boot_epoch, here.clock.wall_s())
        responder.seal = lambda item, last: {"sealed": answers.seal(item, last=last)}
        deployment, operation = _deployment_of(here, order), OPERATIONS.get(order.operation)
        caller, role = self._authorize(here, order, operation, deployment)
        assert operation is not None
        self._replay_guard.take(order)
        preview = _preview_in(order, deployment) if caller is Caller.CREATOR else ""
        here.commands.running.add(responder, OperatorAccess(request.asker, order.operator, deployment, role, preview))
        here.counters["orders_taken"] += 1
        arguments = {**order.arguments, CONFINED: role in (Role.VIEW, Role.DEPLOY)}
        command = Command(operation, arguments, responder, request.asker, order.operator)
        if command.is_confined:
            from gary.core.commands.access.confinement import check_command

            try:
                check_command(here, command, deployment)
            except CommandError as error:
                message = f"the key {order.operator.hex()} requested {operation.name}, but {error.message}"
                self._log_refusal(here, message, _name_of(command, deployment))
                raise
        _log(here, command, deployment)
        if command.has_flag("follow"):
            responder.item({})
        return await here.commands.run(command, caller, deployment)

    def _authorize(
        self, here: CommandedNode, order: SignedCommand, operation: Operation | None, deployment: Deployment | None
    ) -> tuple[Caller, Role | None]:
        """Return as what the key runs the command, and its role. Raises ``CommandError`` if it may not."""
        keys, state = here.key_access, None if deployment is None else deployment.state
        # A grant for a pattern lets its key join the proxy's network, but neither see nor change it.
        with_patterns = state is None or not state.is_network or operation in (ops.HELLO, ops.NETWORK)
        grant = keys.grant(order.operator, state, with_patterns=with_patterns)
        manages_nodes = state is None and keys.manages_nodes(order.operator)
        is_known = operation is not None and operation.handler_for(CLUSTER_KEYS if state is None else DEPLOYMENT_KEYS)
        if not is_known and (grant is not None or manages_nodes):
            message = f"unknown operation {order.operation!r} in a signed command"
            hint = "the agent that received the command may be older than the client"
            raise CommandError(ErrorCode.BAD_REQUEST, message, hint)
        if operation and grant and operation.handler_for(caller := ROLE_CALLERS[grant.role][state is None]):
            return caller, grant.role
        if operation and manages_nodes and operation.handler_for(Caller.NODE_MANAGER):
            return Caller.NODE_MANAGER, None
        is_for_previews = operation is not None and operation.handler_for(Caller.CREATOR)
        may_lack_state = operation is not None and Trait.WITHOUT_DEPLOYMENT in operation.traits
        if (
            is_for_previews
            and (state or may_lack_state)
            and keys.patterns(order.operator, _preview_in(order, deployment))
        ):
            return Caller.CREATOR, Role.DEPLOY
        key, needed = order.operator.hex(), Role.ADMIN if operation is None else operation.least_role()
        name = "" if deployment is None else deployment.name
        message = f"the key {key} is not authorized for {f'deployment {name!r}' if name else 'the cluster'}"
        patterns = ", ".join(sorted(each.pattern for each in keys.patterns(order.operator)))
        if grant is not None:
            message += f" with the role {needed}: it has the role {grant.role}"
        elif any(keys.all_grants(order.operator, state)):
            message += ": its grant has expired"
        elif patterns:
            message += f": it manages only the applications {patterns} that it has created"
        self._log_refusal(here, message, name)
        if state is not None and state.drill:
            hint = f"it is a drill, which only the admins of {state.drill.original} can use; "
            hint += f"if that was removed, run the command on {here.settings.name}"
            raise CommandError(ErrorCode.REFUSED, message, hint, {"is_drill": True})
        if patterns and grant is None and (is_for_previews or operation is ops.HELLO):
            hint = f"for a preview, use a name of your own that matches {patterns}; for anything else, ask an admin"
            raise CommandError(ErrorCode.REFUSED, message, hint, {"has_pattern": True})
        if not name and operation and operation.handler_for(Caller.NODE_MANAGER):
            hint = f"run '{shell_command('gary grant --cluster {}', key)}' on a node that holds the CA key"
        else:
            scope = name or {"--cluster": True}
            printing, granting = (
                shell_command("gary key {}", scope),
                shell_command("gary grant {} KEY --role {}", scope, str(needed)),
            )
            hint = f"send the output of '{printing}' to an admin, for '{granting}'"
        raise CommandError(ErrorCode.REFUSED, message, hint)

    def _log_refusal(self, here: CommandedNode, message: str, deployment: str) -> None:
        here.counters["orders_refused"] += 1
        if here.clock.now - self._last_event_at >= EVENT_PAUSE_S:
            self._last_event_at = here.clock.now
            here.events.tell("order", f"refused a command: {message}", deployment=deployment)


def _deployment_of(here: CommandedNode, order: SignedCommand) -> Deployment | None:
    if not order.deployment:
        return None
    is_pseudonym = order.deployment.startswith(PSEUDONYM_MARK)
    deployment = held(here, here.enrolment.id_of(order.deployment) if is_pseudonym else order.deployment)
    if deployment is None:
        raise not_held()
    return deployment


def _preview_in(order: SignedCommand, deployment: Deployment | None) -> str:
    return deployment_name(order.arguments) if deployment is None else deployment.name


def _name_of(command: Command, deployment: Deployment | None) -> str:
    return deployment_name(command.arguments)[:255] if deployment is None else deployment.name


def _log(here: CommandedNode, command: Command, deployment: Deployment | None) -> None:
    """Log who has requested a change, before it begins, so that the event exists whatever becomes of the command."""
    operation = command.operation
    is_dry_run = command.has_flag("dry_run") and any(field.name == "dry_run" for field in operation.fields)
    if operation.least_role() is not Role.VIEW and Trait.NO_EVENT not in operation.traits and not is_dry_run:
        name = _name_of(command, deployment)
        key_name = here.key_access.name_of(command.operator, None if deployment is None else deployment.state)
        key = command.operator.hex() + (f" ({key_name})" if key_name else "")
        who = f"the key {key} on {here.cluster.display_name(command.asker)}"
        here.events.tell("order", f"{who} requested {operation.name.replace('_', ' ')}", deployment=name)
