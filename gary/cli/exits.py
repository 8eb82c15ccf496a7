"""How a command ends: exit codes that mean something, and errors that say what happened, why, and what to do."""

from __future__ import annotations

import functools
import os
import signal
import sys
from collections.abc import Callable
from typing import NoReturn, ParamSpec

import typer

from gary.cli.terminal import print_json, say
from gary.errors import CommandError, ConfigError, ErrorCode, GaryError

FAILED = 1
"""It was tried and failed, or did not become whole."""
BAD_INPUT = 2
UNREACHABLE = 3
NOT_FOUND = 4
REFUSED = 5
INTERRUPTED = 128 + signal.SIGINT
READER_GONE = 128 + signal.SIGPIPE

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


PASSING_ERRORS = frozenset({ErrorCode.UNAVAILABLE, ErrorCode.TIMEOUT, ErrorCode.NOT_FOUND})
"""With these a deployment's status may be missing for a moment: its holders are out of reach, or it is very new."""


class AgentUnreachable(GaryError):
    """No agent answers on this host's socket."""

    def __init__(self, message: str, hint: str) -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint


class NotConverged(GaryError):
    """A deployment did not become whole; the sentence says what is missing."""


class JobFailed(NotConverged):
    """The job on ``slot`` has ended with ``exit_code``, and so does the command."""

    def __init__(self, message: str, slot: str, exit_code: int) -> None:
        super().__init__(message)
        self.slot = slot
        self.exit_code = exit_code


class BadInput(GaryError):
    """A file or an argument is wrong. ``problems``: one line for each mistake in it."""

    def __init__(self, message: str, problems: tuple[str, ...] = (), hint: str = "") -> None:
        super().__init__(message)
        self.problems = problems
        self.hint = hint


P = ParamSpec("P")


def reports_errors(command: Callable[P, None]) -> Callable[P, None]:
    """Report every expected error of ``command`` in words on stderr, and by the exit code.

    A command with ``as_json=True`` also gets every error as JSON on stdout, so that a program has it in one place.
    """

    @functools.wraps(command)
    def run(*args: P.args, **kwargs: P.kwargs) -> None:
        try:
            command(*args, **kwargs)
            sys.stdout.flush()
        except GaryError as error:
            code, told = _told(error)
            if kwargs.get("as_json"):
                print_json(told.to_json())
            if isinstance(error, BadInput | ConfigError):
                for problem in error.problems:
                    say(str(problem))
            fail(code, told.message, told.hint)
        except KeyboardInterrupt:
            raise typer.Exit(INTERRUPTED) from None
        except BrokenPipeError:
            # The reader of our output has closed it. The interpreter must not fail again when it flushes at exit.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            raise typer.Exit(READER_GONE) from None

    return run


def _told(error: GaryError) -> tuple[int, CommandError]:
    """The exit code, and the error in the form in which agents report theirs."""
    match error:
        case CommandError():
            return EXIT_CODES[error.code], error
        case AgentUnreachable():
            return UNREACHABLE, CommandError(ErrorCode.UNAVAILABLE, error.message, error.hint)
        case BadInput():
            details = {"problems": list(error.problems)} if error.problems else None
            return BAD_INPUT, CommandError(ErrorCode.BAD_REQUEST, str(error), error.hint, details)
        case ConfigError():
            message = "the agent was not started: its configuration is wrong"
            return BAD_INPUT, CommandError(ErrorCode.BAD_REQUEST, message, "gary agent --help")
        case JobFailed():
            job = {"slot": error.slot, "exit_code": error.exit_code}
            return error.exit_code, CommandError(ErrorCode.TIMEOUT, str(error), details=job)
        case NotConverged():
            return FAILED, CommandError(ErrorCode.TIMEOUT, str(error))
    return FAILED, CommandError(ErrorCode.UNAVAILABLE, str(error))


def fail(code: int, message: str, hint: str = "") -> NoReturn:
    say(f"gary: {message}")
    if hint:
        say(f"      {hint}")
    raise typer.Exit(code)
