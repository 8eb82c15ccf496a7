"""Orders: commands that operators seal to this node. Whoever passes them on can read neither them nor the answers."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from gary.core.commands.command import Command
from gary.core.commands.lookup import DeploymentLookup
from gary.core.commands.node import CommandedNode
from gary.core.commands.preconditions import not_held
from gary.core.deployments.deployment import Deployment
from gary.core.requests import RemoteResponder
from gary.core.trust.envelope import AnswerSealer, BadEnvelope, SignedCommand, open_order
from gary.core.trust.replay_guard import ReplayGuard
from gary.errors import CommandError, ErrorCode
from gary.identity import PSEUDONYM_MARK

EVENT_PAUSE_S = 10.0
"""Refusals within this time are told as one event: an operator that is refused may ask as often as it likes."""

DeploymentOperation = Callable[[Command, Deployment], None]
ClusterOperation = Callable[[Command], None]


@dataclass(frozen=True, slots=True)
class SignedOperations:
    """The operations that operators can order, by name."""

    on_deployments: Mapping[str, DeploymentOperation]
    on_cluster: Mapping[str, ClusterOperation]


class SignedCommands:
    """A deployment obeys the operators that its document lists, the cluster those that its ledger admits."""

    def __init__(self, here: CommandedNode, lookup: DeploymentLookup, operations: SignedOperations) -> None:
        self._node = here
        self._lookup = lookup
        self._operations = operations
        self._replay_guard = ReplayGuard(here.node)
        self._told_at = float("-inf")

    def carry_out(self, envelope: object, responder: RemoteResponder) -> None:
        """Open ``envelope`` and carry out the order in it.

        Whatever the answer is, it is sealed. If there is no order for this node now in the envelope, it raises
        ``CommandError``, which goes back in the clear.
        """
        here = self._node
        try:
            order = open_order(envelope if isinstance(envelope, bytes) else b"", here.key)
            answers = AnswerSealer(order, here.key, here.random_bytes)
        except BadEnvelope as error:
            raise CommandError(ErrorCode.BAD_REQUEST, f"no order for this node: {error}") from error
        self._replay_guard.check(order, here.boot_epoch, here.clock.wall_s())

        def seal(item: Mapping[str, Any], last: bool) -> Mapping[str, Any]:
            return {"sealed": answers.seal(item, last=last)}

        responder.seal = seal
        try:
            run = self._permitted(order)
            self._replay_guard.take(order)
            here.counters["orders_taken"] += 1
            if order.arguments.get("follow") is True:
                responder.item({})
            run(Command(order.operation, order.arguments, responder, operator=order.operator))
        except CommandError as error:
            responder.fail(error)

    def _permitted(self, order: SignedCommand) -> ClusterOperation:
        """The operation that is ordered. Raises ``CommandError`` if its operator may not order it."""
        if not order.deployment:
            return self._permitted_on_cluster(order)
        is_pseudonym = order.deployment.startswith(PSEUDONYM_MARK)
        deployment = self._lookup.held(self._lookup.id_of(order.deployment) if is_pseudonym else order.deployment)
        if deployment is None:
            raise not_held()
        if order.operator not in deployment.state.operators:
            raise self._refusal(order, f"deployment {deployment.name!r}", deployment.name)
        operation = self._operations.on_deployments.get(order.operation)
        if operation is None:
            raise _no_such(order.operation)
        return lambda command: operation(command, deployment)

    def _permitted_on_cluster(self, order: SignedCommand) -> ClusterOperation:
        if order.operator not in self._node.standing.ledger.operators:
            raise self._refusal(order, "the cluster", "")
        operation = self._operations.on_cluster.get(order.operation)
        if operation is None:
            raise _no_such(order.operation)
        return operation

    def _refusal(self, order: SignedCommand, what: str, deployment: str) -> CommandError:
        here, key = self._node, order.operator.hex()
        here.counters["orders_refused"] += 1
        if here.clock.now - self._told_at >= EVENT_PAUSE_S:
            self._told_at = here.clock.now
            here.events.tell("order", f"refused: the key {key} may not command {what}", deployment=deployment)
        hint = "'gary grant APP KEY' by somebody who may, with what 'gary key APP' prints here"
        if not deployment:
            hint = f"'gary grant --cluster {key}' on a node that vouches"
        return CommandError(ErrorCode.REFUSED, f"the key {key} may not command {what}", hint)


def _no_such(operation: str) -> CommandError:
    return CommandError(ErrorCode.BAD_REQUEST, f"there is no order {operation!r}", "is that agent older?")
