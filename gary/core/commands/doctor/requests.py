"""Answers the requests that ``gary doctor`` sends to peers, which do not need to load its checks for that."""

from __future__ import annotations

from collections.abc import Sequence

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.io_requests import Dial
from gary.errors import CommandError, ErrorCode
from gossip import Status

DIALS_MAX = 4
"""The maximum number of connection tests that this node runs for peers at the same time."""


class DoctorRequests:
    """Handles the ``clock`` and ``dial_back`` requests."""

    def __init__(self, here: CommandedNode) -> None:
        self._node = here
        self._dialling = 0

    def clock(self, command: Command) -> None:
        """Reply with this host's wall-clock time, and with its file transfer port if a fixed one is configured."""
        port = self._node.settings.content_port
        command.responder.end({"at": self._node.clock.wall_s()} | ({"content_port": port} if port else {}))

    def dial_back(self, command: Command) -> None:
        """Test whether this node can connect to the requesting node, and reply with the errors.

        The address comes from cluster membership, so a peer cannot make this node connect to an arbitrary address.
        """
        asker = self._node.swim.member(command.asker)
        if asker is None or asker.status is not Status.ALIVE:
            raise CommandError(
                ErrorCode.REFUSED, "cannot test the connection: the requesting node is not a live cluster member"
            )
        if self._dialling >= DIALS_MAX:
            raise CommandError(ErrorCode.UNAVAILABLE, "cannot test the connection: too many tests are in progress")
        self._dialling += 1

        def dialled(failures: Sequence[str]) -> None:
            self._dialling -= 1
            command.responder.end({"failures": list(failures)})

        self._node.questions.ask(Dial(asker.address), dialled)
