"""The commands and limits of the key socket, whose clients have no access without a key."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable

from gary.api.connections import Limits
from gary.api.server import Answer, Arguments, Commands
from gary.model.errors import CommandError, ErrorCode

KEY_SOCKET_LIMITS = Limits(connections_max=64, tunnels_max=64)
"""They are separate from those of the agent's own socket, so that this one's clients cannot block it."""


class KeySocketCommands(Commands):
    def __init__(self, stream: Callable[[str, Arguments], AsyncGenerator[Answer, None]]) -> None:
        self._stream = stream

    async def call(self, op: str, args: Arguments) -> Answer:
        return [item async for item in self._stream(op, args)][-1]

    def stream(self, op: str, args: Arguments) -> AsyncGenerator[Answer, None]:
        return self._stream(op, args)

    def metrics(self) -> bytes:
        raise CommandError(ErrorCode.REFUSED, "the key socket does not serve metrics", "set metrics_bind")
