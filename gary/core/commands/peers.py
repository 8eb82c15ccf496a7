"""The requests that handlers send to other nodes: to several at once, on behalf of a client, or for a stream.

The replies are not checked against their types. See ``gary.protocol.reading`` before you use their fields.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, TypeVar

from gary.core.commands.command import Json
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.deployment import Deployment
from gary.core.messaging.rpc import PeerLost, TooManyRequests
from gary.core.messaging.stream_batches import Unpacker
from gary.core.volumes.moves.node_interface import REQUEST_TIMEOUT_S
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.protocol.operations import Operation

REPLY_WAIT_S = 1.0
FIRST_ITEM_WAIT_S = 3.0
ASKED_AT_ONCE_MAX = 128
Reply = TypeVar("Reply")
Item = TypeVar("Item")


async def ask_all(
    here: CommandedNode, nodes: Iterable[NodeId], operation: Operation[Reply], arguments: Json
) -> dict[NodeId, Reply]:
    """Request ``operation`` from all ``nodes``. Return this node's reply, and those that arrive within a second."""

    async def ask(node: NodeId) -> Reply | None:
        try:
            return await here.tasks.call(node, operation, arguments, REPLY_WAIT_S)
        except CommandError as error:
            if node == here.node or isinstance(error, TooManyRequests):
                raise
            return None

    replies = await here.tasks.all_of({node: ask(node) for node in nodes})
    return {node: reply for node, reply in replies.items() if reply is not None}


async def ask_each(
    here: CommandedNode, nodes: Iterable[NodeId], operation: Operation[Reply], arguments: Json, wait_s: float
) -> dict[NodeId, Reply | CommandError]:
    """Request ``operation`` from any number of ``nodes``, this one included. Return the reply or the error of each."""
    unasked, replies = list(nodes), dict[NodeId, Reply | CommandError]()

    async def ask_in_turn() -> None:
        while unasked:
            request = here.tasks.call(node := unasked.pop(), operation, arguments, wait_s)
            try:
                replies[node] = await (here.tasks.timeout(request, wait_s) if node == here.node else request)
            except CommandError as error:
                replies[node] = error

    await here.tasks.all_of({turn: ask_in_turn() for turn in range(min(len(unasked), ASKED_AT_ONCE_MAX))})
    return replies


async def forward(
    here: CommandedNode, deployment: Deployment, node: NodeId, operation: Operation[Reply], arguments: Json, hint: str
) -> Reply:
    """Let the member ``node``, which may be this one, carry out a command. ``hint`` is for errors that have none."""
    try:
        return await here.tasks.call(node, operation, {**arguments, "deployment": deployment.id}, REQUEST_TIMEOUT_S)
    except PeerLost as error:
        # A conflict would tell the client that nothing has changed.
        message = f"{here.cluster.display_name(node)} became unreachable before it responded"
        hint = "the command may still take effect; see 'gary status'"
        raise CommandError(ErrorCode.TIMEOUT, message, hint) from error
    except CommandError as error:
        if node == here.node:
            raise
        # Clients retry some error codes on other members, which would all forward the command to the same node.
        code = error.code if error.code in (ErrorCode.REFUSED, ErrorCode.TIMEOUT) else ErrorCode.CONFLICT
        message = error.message if error.hint else f"{here.cluster.display_name(node)}: {error.message}"
        raise CommandError(code, message, error.hint or hint) from error


async def read_items(
    here: CommandedNode,
    node: NodeId,
    operation: Operation[Reply, Item],
    arguments: Json,
    each: Callable[[Reply | Item], None],
    room: Callable[[], int] | None = None,
) -> None:
    """Pass each item of a streamed response to ``each``, also if it comes in batches. Raises ``CommandError``."""
    unpacker = Unpacker()

    def unpack(received: Any) -> None:
        items: Iterable[Any] = unpacker.items_in(received)
        for item in filter(None, items):
            each(item)

    unpack(await here.tasks.stream(node, operation, arguments, FIRST_ITEM_WAIT_S, unpack, room))
