"""The CLI's exit codes, its exception classes, and the decorator that prints errors and hints."""

from __future__ import annotations

import functools
import signal
from collections.abc import Callable, Sequence
from typing import NoReturn, ParamSpec

import typer

from gary.cli.terminal import discard_stdout, print_json, print_stderr, with_global_options
from gary.model.errors import CommandError, ConfigError, ErrorCode, GaryError
from gary.text.shortening import first_lines

FAILED = 1
"""The exit code for an operation that failed, or a deployment that did not become healthy."""
BAD_INPUT = 2
UNREACHABLE = 3
NOT_FOUND = 4
REFUSED = 5
INTERRUPTED = 128 + signal.SIGINT
BROKEN_PIPE = 128 + signal.SIGPIPE

EXIT_CODES = {
    ErrorCode.BAD_REQUEST: BAD_INPUT,
    ErrorCode.NOT_FOUND: NOT_FOUND,
    ErrorCode.NAME_TAKEN: REFUSED,
    ErrorCode.CONFLICT: REFUSED,
    ErrorCode.REFUSED: REFUSED,
    ErrorCode.ELSEWHERE: FAILED,
    ErrorCode.UNAVAILABLE: FAILED,
    ErrorCode.TIMEOUT: FAILED,
    ErrorCode.INTERNAL: FAILED,
}


TRANSIENT_ERRORS = frozenset({ErrorCode.UNAVAILABLE, ErrorCode.TIMEOUT, ErrorCode.NOT_FOUND})
"""A status request is retried after these errors: the deployment's nodes are unreachable, or it was just created."""


class AgentUnreachable(GaryError):
    """The CLI cannot connect to the agent's socket on this host, or lost the connection."""

    def __init__(self, message: str, hint: str) -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint


class LongError(GaryError):
    """An error whose message has several ``lines``. In any other error, a newline is shown as an escape."""

    def __init__(self, *lines: str) -> None:
        super().__init__("\n".join(lines))
        self.lines = lines


class Refused(LongError):
    """The CLI has refused a command before it changed anything."""


class NotConverged(LongError):
    """A deployment did not reach its desired state. The message lists the replicas or files that are missing."""


class JobFailed(NotConverged):
    """A job's container exited with an error. The CLI exits with the same ``exit_code``."""

    def __init__(self, lines: Sequence[str], slot: str, exit_code: int) -> None:
        super().__init__(*lines)
        self.slot = slot
        self.exit_code = exit_code


class BadInput(GaryError):
    """An input file or a command-line argument is invalid. ``problems`` has one line for each error in it."""

    def __init__(self, message: str, problems: tuple[str, ...] = (), hint: str = "") -> None:
        super().__init__(message)
        self.problems = problems
        self.hint = hint


P = ParamSpec("P")


def reports_errors(command: Callable[P, None]) -> Callable[P, None]:
    """Decorate a command so that expected errors are printed on stderr and set the exit code.

    With ``as_json=True`` the error is also printed as JSON on stdout, so that a script has to read only one stream.
    """

    @functools.wraps(command)
    def run(*args: P.args, **kwargs: P.kwargs) -> None:
        try:
            command(*args, **kwargs)
        except GaryError as error:
            code, reported = _exit_code_and_error(error)
            if kwargs.get("as_json"):
                hint = with_global_options(reported.hint)
                print_json(CommandError(reported.code, reported.message, hint, reported.details).to_json())
            if isinstance(error, BadInput | ConfigError):
                print_stderr(*first_lines(error.problems, "errors"))
            fail(code, error.lines if isinstance(error, LongError) else [reported.message], reported.hint)
        except KeyboardInterrupt:
            raise typer.Exit(INTERRUPTED) from None
        except BrokenPipeError:
            discard_stdout()
            raise typer.Exit(BROKEN_PIPE) from None

    return run


def _exit_code_and_error(error: GaryError) -> tuple[int, CommandError]:
    """Return the exit code for ``error``, and the error converted to the format of the agent's API."""
    match error:
        case CommandError():
            return EXIT_CODES[error.code], error
        case AgentUnreachable():
            return UNREACHABLE, CommandError(ErrorCode.UNAVAILABLE, error.message, error.hint)
        case BadInput():
            details = {"problems": list(error.problems)} if error.problems else None
            return BAD_INPUT, CommandError(ErrorCode.BAD_REQUEST, str(error), error.hint, details)
        case ConfigError():
            message = "cannot start the agent: invalid configuration"
            return BAD_INPUT, CommandError(ErrorCode.BAD_REQUEST, message, "see 'gary agent --help'")
        case JobFailed():
            job = {"slot": error.slot, "exit_code": error.exit_code}
            return error.exit_code, CommandError(ErrorCode.TIMEOUT, str(error), details=job)
        case Refused():
            return REFUSED, CommandError(ErrorCode.REFUSED, str(error))
        case NotConverged():
            return FAILED, CommandError(ErrorCode.TIMEOUT, str(error))
    return FAILED, CommandError(ErrorCode.UNAVAILABLE, str(error))


def fail(code: int, lines: Sequence[str], hint: str = "") -> NoReturn:
    print_stderr(f"gary: {lines[0]}", *lines[1:])
    if hint:
        print_stderr(f"      {hint}")
    raise typer.Exit(code)
