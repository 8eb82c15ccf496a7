"""The ``Command`` type that every handler receives, and the responder for the local API socket."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from gary.core.effects import Reply
from gary.core.rpc import Responder
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId

Json = dict[str, Any]
TEXT_SIZE_MAX = 512
SECONDS_MAX = 86_400
SIGNED_COMMAND = "order"


@dataclass(frozen=True, slots=True)
class Command:
    """One request to the agent: an operation, its arguments, and the responder that sends the reply.

    ``asker`` is the requesting node, if another node sent or relayed the request. ``operator`` is the public key of
    the operator who signed the command. A command from this node's own API socket has neither.
    """

    operation: str
    arguments: Mapping[str, Any]
    responder: Responder
    asker: NodeId = ""
    operator: bytes = b""

    def text(self, key: str) -> str:
        """Return the string argument ``key``. Raises ``CommandError`` if it is missing, empty, too long or not
        printable.
        """
        value = self.arguments.get(key)
        if not isinstance(value, str) or not _is_text(value):
            raise CommandError(
                ErrorCode.BAD_REQUEST, f"missing or invalid argument {key!r}: expected a string", "see 'gary --help'"
            )
        return value

    @property
    def deployment(self) -> str:
        """The name of the deployment that the command refers to, or an empty string if there is none."""
        spec = self.arguments.get("spec")
        name = spec.get("name") if isinstance(spec, dict) else self.arguments.get("app")
        return name if isinstance(name, str) and _is_text(name) else ""

    def seconds(self, key: str, default_s: float) -> float:
        """Return the duration ``key``, or ``default_s`` if it is missing. Raises ``CommandError`` if it is invalid."""
        value = self.arguments.get(key)
        if value is None:
            return default_s
        if not isinstance(value, int | float) or not 0 <= value <= SECONDS_MAX:
            message = f"invalid argument {key!r}: expected a number of seconds between 0 and {SECONDS_MAX}"
            raise CommandError(ErrorCode.BAD_REQUEST, message, "see 'gary --help'")
        return float(value)

    def has_flag(self, key: str) -> bool:
        """Whether the boolean argument ``key`` is true."""
        return self.arguments.get(key) is True


def _is_text(value: str) -> bool:
    return 0 < len(value) <= TEXT_SIZE_MAX and value.isprintable()


class LocalResponder:
    """Sends the reply to a command that arrived on this node's own API socket."""

    def __init__(self, emit: Callable[[Sequence[Reply]], None], command: int) -> None:
        self._emit = emit
        self._command = command
        self.is_cancelled = False
        self.has_acted = False
        self.is_full = False

    def item(self, item: Mapping[str, Any]) -> None:
        self._reply(Reply(self._command, item, last=False))

    def end(self, item: Mapping[str, Any]) -> None:
        self._reply(Reply(self._command, item))

    def fail(self, error: CommandError) -> None:
        self._reply(Reply(self._command, error=error.to_json()))

    def _reply(self, reply: Reply) -> None:
        if not self.is_cancelled:
            self._emit([reply])
            self.is_cancelled = reply.last
