"""Relays encrypted commands and replies between an operator and a node, which may be this one."""

from __future__ import annotations

import base64
import binascii
from typing import TYPE_CHECKING

from gary.core.access.trust.envelope import ENVELOPE_SIZE_BYTES_MAX
from gary.core.commands.access.lost_access import node_expelled, this_node_expelled
from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.messaging.rpc import WINDOW
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops

if TYPE_CHECKING:
    from gary.protocol.replies.common import Gap
    from gary.protocol.replies.routing import RelayReply, SignedCommandReply


async def relay(here: CommandedNode, command: Command[RelayReply]) -> RelayReply:
    """Forward an encrypted command to its target node, and pass the encrypted reply back to the client."""
    responder, node = command.responder, command["node"]
    name = here.cluster.display_name(node)
    if here.is_expelled:
        raise this_node_expelled()
    if node not in here.cluster.alive:
        message = f"cannot forward the command: node {name} is not reachable from this node"
        raise CommandError(ErrorCode.UNAVAILABLE, message, "'gary nodes' shows which nodes are reachable")
    arguments = {"envelope": _envelope(command["envelope"])}

    def pass_on(item: SignedCommandReply | Gap) -> None:
        if encoded := _encoded(item):
            command.send(encoded)

    try:
        last = await here.tasks.stream(
            node,
            ops.SIGNED_COMMAND,
            arguments,
            command["timeout_s"],
            pass_on,
            lambda: 0 if responder.is_full else WINDOW,
        )
    except CommandError as error:
        if node in here.cluster.expelled:
            raise node_expelled(name) from error
        raise
    if not (encoded := _encoded(last)):
        raise CommandError(ErrorCode.INTERNAL, f"invalid reply from node {name}: expected encrypted data")
    return encoded


def _encoded(item: SignedCommandReply | Gap) -> RelayReply | None:
    return {"sealed": base64.b64encode(sealed).decode()} if isinstance(sealed := item.get("sealed"), bytes) else None


def _envelope(given: str) -> bytes:
    try:
        envelope = base64.b64decode(given, validate=True)
    except (binascii.Error, ValueError):
        envelope = b""
    if not 0 < len(envelope) <= ENVELOPE_SIZE_BYTES_MAX:
        raise CommandError(
            ErrorCode.BAD_REQUEST,
            f"invalid argument 'envelope': expected base64 of 1 to {ENVELOPE_SIZE_BYTES_MAX} bytes",
        )
    return envelope
