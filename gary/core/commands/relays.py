"""Relays encrypted commands and replies between an operator and another node, without reading or storing them."""

from __future__ import annotations

import base64
import binascii
from collections.abc import Mapping
from typing import Any

from gary.core.commands.access import node_expelled, this_node_expelled
from gary.core.commands.command import SIGNED_COMMAND, Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.rpc import WINDOW, Responder
from gary.core.trust.envelope import ENVELOPE_SIZE_BYTES_MAX
from gary.errors import CommandError, ErrorCode

"""The operation name of a request that carries an encrypted, signed command."""
RELAY_WAIT_S = 30.0


class Relays:
    """Forwards encrypted commands to other nodes, and tracks those whose replies are still open."""

    def __init__(self, here: CommandedNode) -> None:
        self._node = here
        self._open: list[tuple[Responder, int]] = []

    def relay(self, command: Command) -> None:
        """Forward an encrypted command to its target node, and pass the encrypted reply back to the client."""
        here, responder, node = self._node, command.responder, command.text("node")
        if here.is_expelled:
            raise this_node_expelled()
        if node not in here.cluster.alive or node == here.node:
            message = f"cannot forward the command: node {node} is not reachable from this node"
            raise CommandError(ErrorCode.UNAVAILABLE, message, "'gary nodes' shows which nodes are reachable")
        wait_s, name = command.arguments.get("timeout_s"), here.cluster.display_name(node)

        def heard(item: Mapping[str, Any], last: bool) -> None:
            sealed = item.get("sealed")
            if isinstance(sealed, bytes):
                (responder.end if last else responder.item)({"sealed": base64.b64encode(sealed).decode()})
            elif last:
                responder.fail(
                    CommandError(ErrorCode.INTERNAL, f"invalid reply from node {node}: expected encrypted data")
                )

        def failed(error: CommandError) -> None:
            responder.fail(node_expelled(name) if node in here.cluster.expelled else error)

        request = here.requests.ask(
            node,
            SIGNED_COMMAND,
            {"envelope": _envelope(command)},
            here.clock.now,
            timeout_s=float(wait_s) if isinstance(wait_s, int | float) else RELAY_WAIT_S,
            heard=heard,
            failed=failed,
            room=lambda: 0 if responder.is_full else WINDOW,
        )
        self._open = [entry for entry in self._open if not entry[0].is_cancelled]
        self._open.append((responder, request))

    def cancel(self, responder: Responder) -> None:
        for listening, request in [entry for entry in self._open if entry[0] is responder]:
            self._open.remove((listening, request))
            self._node.requests.cancel(request)


def _envelope(command: Command) -> bytes:
    given = command.arguments.get("envelope")
    try:
        envelope = base64.b64decode(given, validate=True) if isinstance(given, str) else b""
    except (binascii.Error, ValueError):
        envelope = b""
    if not 0 < len(envelope) <= ENVELOPE_SIZE_BYTES_MAX:
        raise CommandError(
            ErrorCode.BAD_REQUEST,
            f"invalid argument 'envelope': expected base64 of 1 to {ENVELOPE_SIZE_BYTES_MAX} bytes",
        )
    return envelope
