"""Passes an operator's command on to the member that must carry it out, which may be this node."""

from __future__ import annotations

from collections.abc import Callable

from gary.core.commands.command import Command, Json
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.deployment import Deployment
from gary.core.moves.node_interface import REQUEST_TIMEOUT_S
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId


def forward(
    here: CommandedNode,
    deployment: Deployment,
    node: NodeId,
    request: Command,
    handler: Callable[[Command, Deployment], None],
    hint: str,
) -> None:
    """Let ``node`` answer ``request``, for which members run ``handler``. ``hint`` is for errors that have none."""
    responder = request.responder
    if node == here.node:
        handler(request, deployment)
        return

    def failed(error: CommandError) -> None:
        # Clients retry some error codes on other members, which would all forward the command to the same node.
        code = error.code if error.code in (ErrorCode.REFUSED, ErrorCode.TIMEOUT) else ErrorCode.CONFLICT
        message = error.message if error.hint else f"{here.cluster.display_name(node)}: {error.message}"
        responder.fail(CommandError(code, message, error.hint or hint))

    arguments: Json = {**request.arguments, "deployment": deployment.id}
    here.requests.ask_once(
        node,
        request.operation,
        arguments,
        here.clock.now,
        timeout_s=REQUEST_TIMEOUT_S,
        answered=responder.end,
        failed=failed,
    )
