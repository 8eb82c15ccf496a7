"""Verifies, authorizes and runs commands that an operator has signed and encrypted to this node.

The nodes that relay such a command can read neither the command nor its reply.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from gary.core.commands.access import OperatorAccess, RunningCommands
from gary.core.commands.command import Command
from gary.core.commands.deployment_lookup import DeploymentLookup
from gary.core.commands.handlers import ClusterOperation, Handlers
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.operations import SIGNED_ON_CLUSTER, SIGNED_ON_DEPLOYMENTS
from gary.core.commands.preconditions import not_held
from gary.core.deployments.deployment import Deployment
from gary.core.rpc import RemoteResponder
from gary.core.trust.envelope import AnswerSealer, BadEnvelope, SignedCommand, open_command
from gary.core.trust.replay_guard import ReplayGuard
from gary.errors import CommandError, ErrorCode
from gary.identity import PSEUDONYM_MARK, NodeId
from gary.shell_commands import shell_command

EVENT_PAUSE_S = 10.0
"""The minimum time between events about refused commands, so that an unauthorized operator cannot flood the log."""


class SignedCommands:
    """Runs the signed commands of authorized operators.

    A deployment's document lists the operators of that deployment. The trust ledger lists the cluster's operators.
    """

    def __init__(
        self, here: CommandedNode, lookup: DeploymentLookup, handlers: Handlers, running: RunningCommands
    ) -> None:
        self._node = here
        self._lookup = lookup
        self._handlers = handlers
        self._running = running
        self._replay_guard = ReplayGuard(here.node)
        self._last_event_at = float("-inf")

    def carry_out(self, envelope: object, relay: NodeId, responder: RemoteResponder) -> None:
        """Decrypt ``envelope``, verify the signed command in it, and run the command while it is permitted.

        Replies and the command's errors are encrypted. If the envelope has no currently valid command for this node,
        this raises ``CommandError``, which is sent back unencrypted.
        """
        here = self._node
        try:
            order = open_command(envelope if isinstance(envelope, bytes) else b"", here.key)
            answers = AnswerSealer(order, here.key, here.random_bytes)
        except BadEnvelope as error:
            raise CommandError(ErrorCode.BAD_REQUEST, f"invalid signed command: {error}") from error
        self._replay_guard.check(order, here.boot_epoch, here.clock.wall_s())

        def seal(item: Mapping[str, Any], last: bool) -> Mapping[str, Any]:
            return {"sealed": answers.seal(item, last=last)}

        responder.seal = seal
        try:
            run, deployment = self._permitted(order)
            self._replay_guard.take(order)
            self._running.add(responder, OperatorAccess(relay, order.operator, deployment))
            here.counters["orders_taken"] += 1
            if order.arguments.get("follow") is True:
                responder.item({})
            run(Command(order.operation, order.arguments, responder, relay, order.operator))
        except CommandError as error:
            responder.fail(error)

    def _permitted(self, order: SignedCommand) -> tuple[ClusterOperation, Deployment | None]:
        """Return the command's handler and deployment. Raises ``CommandError`` if the operator is not authorized."""
        if not order.deployment:
            return self._permitted_on_cluster(order), None
        is_pseudonym = order.deployment.startswith(PSEUDONYM_MARK)
        deployment = self._lookup.held(self._lookup.id_of(order.deployment) if is_pseudonym else order.deployment)
        if deployment is None:
            raise not_held()
        if order.operator not in deployment.state.operators:
            raise self._refusal(order, f"deployment {deployment.name!r}", deployment.name)
        if order.operation not in SIGNED_ON_DEPLOYMENTS:
            raise _unknown_operation(order.operation)
        operation = SIGNED_ON_DEPLOYMENTS[order.operation](self._handlers)
        return (lambda command: operation(command, deployment)), deployment

    def _permitted_on_cluster(self, order: SignedCommand) -> ClusterOperation:
        if order.operator not in self._node.standing.ledger.operators:
            raise self._refusal(order, "the cluster", "")
        if order.operation not in SIGNED_ON_CLUSTER:
            raise _unknown_operation(order.operation)
        return SIGNED_ON_CLUSTER[order.operation](self._handlers)

    def _refusal(self, order: SignedCommand, what: str, deployment: str) -> CommandError:
        here, key = self._node, order.operator.hex()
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


def _unknown_operation(operation: str) -> CommandError:
    return CommandError(
        ErrorCode.BAD_REQUEST,
        f"unknown operation {operation!r} in a signed command",
        "the agent that received the command may be older than the client",
    )
