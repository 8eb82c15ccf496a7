"""The agent to which a client is connected. Every request goes to it, or through it."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import cached_property
from typing import Any

from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import pseudonym
from gary.protocol import operations as ops
from gary.protocol.operations import Operation

AskAgent = Callable[[str, Mapping[str, Any]], Iterator[Any]]
"""Sends an operation's name and arguments to the local agent. Yields the response items, or raises ``CommandError``.

The CLI and the simulator each implement it.
"""


class LocalAgent:
    """Its methods raise ``CommandError``."""

    def __init__(self, ask: AskAgent) -> None:
        self._ask = ask

    def stream(self, operation: Operation, arguments: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
        return self._ask(operation.name, arguments)

    def call(self, operation: Operation, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
        """Run an operation that does not stream, and return its reply."""
        reply: Mapping[str, Any]
        (reply,) = self._ask(operation.name, arguments)
        return reply

    @cached_property
    def version(self) -> Mapping[str, Any]:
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

    def holders(self, name: str) -> Mapping[str, Any]:
        return self.call(ops.HOLDERS, {"app": self.pseudonym(name)})
