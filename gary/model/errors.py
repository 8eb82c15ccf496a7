"""Gary's exception classes and error codes.

``CommandError`` is returned to the client that sent a command. The other errors report a failure of the disk, the
configuration or the socket to the node's operator. Each states what happened, why, and what to do next. None of them
leaves state partly changed.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum

from gary.text.shortening import shortened


class ErrorCode(StrEnum):
    """The error code of a failed command, used both in HTTP responses and in encrypted responses between nodes.

    ``elsewhere`` is a redirect: other nodes hold the deployment that the command refers to, and the response lists
    them.
    """

    BAD_REQUEST = "bad_request"
    NOT_FOUND = "not_found"
    NAME_TAKEN = "name_taken"
    ELSEWHERE = "elsewhere"
    CONFLICT = "conflict"
    REFUSED = "refused"
    UNAVAILABLE = "unavailable"
    TIMEOUT = "timeout"
    INTERNAL = "internal"


class GaryError(Exception):
    """The base class of all errors that Gary raises deliberately."""


class CommandError(GaryError):
    """Raised when a command was not carried out. State is unchanged, unless ``code`` is ``timeout``, or
    ``details`` has ``overridden_by``.

    ``details`` holds machine-readable data that a client needs to continue.
    """

    def __init__(
        self, code: ErrorCode, message: str, hint: str = "", details: Mapping[str, object] | None = None
    ) -> None:
        self.code = code
        self.message = shortened(message)
        self.hint = shortened(hint)
        super().__init__(self.message)
        self.details = dict(details or {})

    def to_json(self) -> dict[str, object]:
        """Return the response body: ``{"error": {"code", "message", "hint"}}``, plus ``"details"`` if any."""
        more = {"details": self.details} if self.details else {}
        return {"error": {"code": self.code.value, "message": self.message, "hint": self.hint, **more}}


def error_in(answer: Mapping[str, object]) -> CommandError | None:
    """Return the ``CommandError`` in a JSON response, or None if it has none. A malformed error still gives a valid
    one.
    """
    error = answer.get("error")
    if not isinstance(error, Mapping):
        return (
            CommandError(ErrorCode.INTERNAL, "the response contains a malformed error") if "error" in answer else None
        )
    code, details = error.get("code"), error.get("details")
    known = ErrorCode(code) if isinstance(code, str) and code in set(ErrorCode) else ErrorCode.INTERNAL
    message = str(error.get("message", "the command failed, and the response gives no reason"))
    return CommandError(known, message, str(error.get("hint", "")), details if isinstance(details, Mapping) else None)


class StorageFailed(GaryError):
    """Raised when a write to disk fails or the storage cannot be used. Earlier writes stay intact; this one is not
    stored.
    """

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


@dataclass(frozen=True, slots=True)
class ConfigProblem:
    """One error in the configuration.

    ``source`` is where it was set: ``--bind``, ``GARY_BIND`` or ``gary.toml: bind``.
    """

    source: str
    reason: str

    def __str__(self) -> str:
        return f"{self.source}: {self.reason}"


class ConfigError(GaryError):
    """Raised for an invalid agent configuration. ``problems`` lists all errors, in the order of the settings."""

    def __init__(self, problems: Sequence[ConfigProblem]) -> None:
        super().__init__("\n".join(str(problem) for problem in problems))
        self.problems = tuple(problems)


class SocketUnusable(GaryError):
    """Raised when the agent cannot create its Unix socket with the configured path or ownership.

    Nothing was changed.
    """
