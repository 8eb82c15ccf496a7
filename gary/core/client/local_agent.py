"""The agent to which a client is connected. Every request goes to it, or through it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Any

from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import pseudonym
from gary.protocol import operations as ops
from gary.protocol.operations import Operation

if TYPE_CHECKING:
    from gary.protocol.operations import Item, Reply
    from gary.protocol.replies.common import Gap
    from gary.protocol.replies.nodes import VersionReply
    from gary.protocol.replies.routing import HoldersReply

AskAgent = Callable[[str, Mapping[str, Any]], Iterator[Any]]
"""Sends an operation's name and arguments to the local agent. Yields the response items, or raises ``CommandError``.

The CLI and the simulator each implement it.
"""


class LocalAgent:
    """Its methods raise ``CommandError``."""

    def __init__(self, ask: AskAgent) -> None:
        self._ask = ask

    def stream(self, operation: Operation[Reply, Item], arguments: Mapping[str, Any]) -> Iterator[Reply | Item | Gap]:
        return self._ask(operation.name, arguments)

    def call(self, operation: Operation[Reply, Item], arguments: Mapping[str, Any]) -> Reply:
        """Run an operation, and return its reply."""
        return reply_in(operation, self.stream(operation, arguments))

    @cached_property
    def version(self) -> VersionReply:
        return self.call(ops.VERSION, {})

    @cached_property
    def cluster(self) -> bytes:
        """The id of the local agent's cluster."""
        try:
            return bytes.fromhex(str(self.version.get("cluster")))
        except ValueError as error:
            raise CommandError(ErrorCode.INTERNAL, "the agent did not report its cluster id") from error

    def pseudonym(self, name: str) -> str:
        """Return the hash that stands for a deployment's name, which the agent must not learn."""
        return pseudonym(name, self.cluster)

    def holders(self, name: str) -> HoldersReply:
        return self.call(ops.HOLDERS, {"app": self.pseudonym(name)})


def reply_in(operation: Operation[Reply], items: Iterable[Any]) -> Reply:
    """Read the response to ``operation`` to its end, and return its last item."""
    reply: Reply
    *_, reply = items
    return reply
