"""Verifies, authorizes and runs commands that an operator has signed and encrypted to this node.

The nodes that relay such a command can read neither the command nor its reply.
"""

from __future__ import annotations

from typing import Protocol

from gary.core.commands.access import OperatorAccess
from gary.core.commands.command import Command, Json
from gary.core.commands.deployment_lookup import held
from gary.core.commands.dispatch import Commands
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.preconditions import not_held
from gary.core.deployments.deployment import Deployment
from gary.core.rpc import RemoteResponder
from gary.core.trust.envelope import AnswerSealer, BadEnvelope, SignedCommand, open_command
from gary.core.trust.replay_guard import ReplayGuard
from gary.errors import CommandError, ErrorCode
from gary.identity import PSEUDONYM_MARK
from gary.operations import OPERATIONS, Caller
from gary.shell_commands import shell_command

EVENT_PAUSE_S = 10.0
"""The minimum time between events about refused commands, so that an unauthorized operator cannot flood the log."""


class DispatchingNode(CommandedNode, Protocol):
    commands: Commands


class SignedCommands:
    """Runs the signed commands of authorized operators.

    A deployment's document lists the operators of that deployment. The trust ledger lists the cluster's operators.
    """

    def __init__(self) -> None:
        self._replay_guard: ReplayGuard | None = None
        self._last_event_at = float("-inf")

    async def carry_out(self, here: DispatchingNode, request: Command) -> Json:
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
        deployment = self._granted(here, order)
        operation, caller = OPERATIONS.get(order.operation), Caller.OPERATOR if deployment else Caller.CLUSTER_OPERATOR
        if operation is None or not operation.handler_for(caller):
            message = f"unknown operation {order.operation!r} in a signed command"
            hint = "the agent that received the command may be older than the client"
            raise CommandError(ErrorCode.BAD_REQUEST, message, hint)
        self._replay_guard.take(order)
        here.commands.running.add(responder, OperatorAccess(request.asker, order.operator, deployment))
        here.counters["orders_taken"] += 1
        command = Command(operation, order.arguments, responder, request.asker, order.operator)
        if command.has_flag("follow"):
            responder.item({})
        return await here.commands.run(command, caller, deployment)

    def _granted(self, here: CommandedNode, order: SignedCommand) -> Deployment | None:
        """Return the command's deployment, if it has one. Raises ``CommandError`` if the operator is not authorized."""
        if not order.deployment:
            if order.operator not in here.standing.ledger.operators:
                raise self._refusal(here, order, "the cluster", "")
            return None
        is_pseudonym = order.deployment.startswith(PSEUDONYM_MARK)
        deployment = held(here, here.enrolment.id_of(order.deployment) if is_pseudonym else order.deployment)
        if deployment is None:
            raise not_held()
        if order.operator not in deployment.state.operators:
            raise self._refusal(here, order, f"deployment {deployment.name!r}", deployment.name)
        return deployment

    def _refusal(self, here: CommandedNode, order: SignedCommand, what: str, deployment: str) -> CommandError:
        key = order.operator.hex()
        here.counters["orders_refused"] += 1
        if here.clock.now - self._last_event_at >= EVENT_PAUSE_S:
            self._last_event_at = here.clock.now
            here.events.tell(
                "order", f"refused a command: the key {key} is not authorized for {what}", deployment=deployment
            )
        hint = (
            "run 'gary key APP' here, and ask an operator of the deployment to run 'gary grant APP KEY' with its output"
        )
        if not deployment:
            hint = f"run '{shell_command('gary grant --cluster {}', key)}' on a node that holds the CA key"
        return CommandError(ErrorCode.REFUSED, f"the key {key} is not authorized for {what}", hint)
