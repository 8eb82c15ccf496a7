"""Answers the requests that ``gary doctor`` sends to peers, which do not need to load its checks for that."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.io.io_requests import Dial
from gary.model.errors import CommandError, ErrorCode
from gossip import Status

if TYPE_CHECKING:
    from gary.protocol.replies.diagnostics import ClockReply, DialBackReply

DIALS_MAX = 4
"""The maximum number of connection tests that this node runs for peers at the same time."""


async def clock(here: CommandedNode, command: Command) -> ClockReply:
    """Reply with this host's wall-clock time, and with its file transfer port if a fixed one is configured."""
    at_s, port = here.clock.wall_s(), here.settings.content_port
    return {"at": at_s, "content_port": port} if port else {"at": at_s}


class Dials:
    def __init__(self) -> None:
        self._running = 0

    async def dial_back(self, here: CommandedNode, command: Command) -> DialBackReply:
        """Test whether this node can connect to the requesting node, and reply with the errors.

        The address comes from cluster membership, so a peer cannot make this node connect to an arbitrary address.
        """
        asker = here.swim.member(command.asker)
        if asker is None or asker.status is not Status.ALIVE:
            raise CommandError(
                ErrorCode.REFUSED, "cannot test the connection: the requesting node is not a live cluster member"
            )
        if self._running >= DIALS_MAX:
            raise CommandError(ErrorCode.UNAVAILABLE, "cannot test the connection: too many tests are in progress")
        self._running += 1
        try:
            return {"failures": list(await here.tasks.io(Dial(asker.address)))}
        finally:
            self._running -= 1
