"""All output of the CLI and the simulator: results on stdout, messages on stderr, JSON and confirmation prompts.

Any text may come from a file, an engine, an argument or another node, so every function here escapes what it prints.
One string is one line: a newline in it is escaped too. Only ``print_container_lines`` passes text through.

Colours, live displays and line wrapping are used only in a terminal.
"""

from __future__ import annotations

import codecs
import contextlib
import io
import json
import os
import sys
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextvars import ContextVar, copy_context
from typing import TYPE_CHECKING, TextIO

from gary.cli.output.wrapping import wrapped
from gary.model.errors import CommandError, ErrorCode
from gary.text.printable import printable
from gary.text.shell_commands import with_invocation
from gary.text.shortening import first_lines

if TYPE_CHECKING:
    from rich.console import Console, RenderableType

WIDE = 10_000
"""The line width for output to a file or a pipe, large enough that nothing is wrapped."""
PROGRESS_DELAY_S = 1.0
"""A progress message is printed only when an operation takes longer than this."""
_CANCELLED = "cancelled; nothing was changed"
_add_options: ContextVar[Callable[[str], str]] = ContextVar("add_options", default=str)
_rename_slots: ContextVar[Callable[[str], str]] = ContextVar("rename_slots", default=str)
_prompting = threading.Lock()


def suggesting(invocation: str) -> contextlib.AbstractContextManager[None]:
    """Begin every ``gary`` command that a message in the ``with`` block suggests with ``invocation``."""
    return _rewriting(_add_options, lambda message: with_invocation(message, invocation))


def renaming_slots(rename: Callable[[str], str]) -> contextlib.AbstractContextManager[None]:
    """Pass all text for people in the ``with`` block through ``rename``. JSON and container output stay unchanged."""
    return _rewriting(_rename_slots, rename)


@contextlib.contextmanager
def _rewriting(variable: ContextVar[Callable[[str], str]], rewrite: Callable[[str], str]) -> Iterator[None]:
    token = variable.set(rewrite)
    try:
        yield
    finally:
        variable.reset(token)


def with_global_options(message: str) -> str:
    """Return ``message`` with the options that make its suggested commands reach the same agent."""
    return _add_options.get()(message)


def displayed(text: str) -> str:
    """Return ``text`` as the terminal shows it. A second call changes nothing."""
    return with_global_options(_rename_slots.get()(printable(text)))


def print_stdout(*lines: str) -> None:
    _write(sys.stdout, _fitted(sys.stdout, lines))


def print_stderr(*lines: str) -> None:
    _write(sys.stderr, _fitted(sys.stderr, lines))


def _fitted(stream: TextIO, lines: Iterable[str]) -> Iterator[str]:
    width = _width(stream)
    for line in map(displayed, lines):
        yield from wrapped(line, width) if width else [line]


def _width(stream: TextIO) -> int:
    """Return the number of columns, or 0 for a file or a pipe. Like Rich, prefer ``COLUMNS``."""
    if not stream.isatty():
        return 0
    columns = os.environ.get("COLUMNS", "")
    return int(columns) if columns.isdecimal() else os.get_terminal_size(stream.fileno()).columns


def print_warnings(warnings: Iterable[object]) -> None:
    print_stderr(*(f"warning: {warning}" for warning in first_lines(warnings, "warnings")))


def print_document(text: str) -> None:
    """Print a text of several lines that Gary itself wrote, such as a script, on stdout."""
    _write(sys.stdout, map(printable, text.removesuffix("\n").split("\n")))


def print_json(value: object, indent: int | None = None) -> None:
    """Print a value as JSON on stdout, by default as one line. Unprintable characters become JSON's escapes."""
    is_utf8 = codecs.lookup(_encoding(sys.stdout)).name == "utf-8"
    lines = json.dumps(value, ensure_ascii=not is_utf8, indent=indent).split("\n")
    _write(sys.stdout, map(_printable_json, lines))


def print_result(value: object, *lines: str, as_json: bool) -> None:
    """Print a command's result on stdout: ``value`` with ``--json``, and otherwise ``lines``."""
    if as_json:
        print_json(value)
    else:
        print_stdout(*lines)


def _printable_json(line: str) -> str:
    if line.isprintable():
        return line
    return "".join(char if char.isprintable() else json.dumps(char)[1:-1] for char in line)


def coloured_prefix(prefix: str, colour: int) -> str:
    """Return ``prefix`` for a container's lines. In a terminal, it has the ANSI ``colour``."""
    is_coloured = sys.stdout.isatty() and not os.environ.get("NO_COLOR")
    return f"\x1b[{colour}m{printable(prefix)}\x1b[0m" if is_coloured else printable(prefix)


def print_container_lines(lines: Sequence[str]) -> None:
    """Print a container's lines unchanged, with one write."""
    if lines:
        _write(sys.stdout, ["\n".join(lines)])


def _write(stream: TextIO, lines: Iterable[str], end: str = "\n") -> None:
    """Write and flush, so that streams can be read line by line. Characters that the locale lacks are escaped."""
    encoding = _encoding(stream)
    for line in lines:
        stream.write(line.encode(encoding, "backslashreplace").decode(encoding) + end)
    stream.flush()


def _encoding(stream: TextIO) -> str:
    return stream.encoding or "utf-8"


def discard_stdout() -> None:
    """Redirect stdout after its reader has closed the pipe, or Python's flush at exit would fail again."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def show(*renderables: RenderableType) -> None:
    """Print tables or text to stdout, fitted to the terminal. Output to a file or a pipe is not wrapped."""
    from rich.console import Group

    from gary.cli.output.escaping_console import EscapingConsole

    if sys.stdout.isatty():
        # Not cropped: a command that is meant to be copied may be wider than the terminal.
        stdout_console().print(Group(*renderables), crop=False)
        return
    page = io.StringIO()
    EscapingConsole(page, displayed, width=WIDE, color_system=None).print(Group(*renderables))
    _write(sys.stdout, map(str.rstrip, page.getvalue().splitlines()))


def stdout_console() -> Console:
    return _console(sys.stdout)


def stderr_console() -> Console:
    return _console(sys.stderr)


def _console(stream: TextIO) -> Console:
    from gary.cli.output.escaping_console import EscapingConsole

    if isinstance(stream, io.TextIOWrapper):
        stream.reconfigure(errors="backslashreplace")
    context = copy_context()  # A live display is also drawn by another thread.
    return EscapingConsole(stream, lambda text: context.copy().run(displayed, text))


def stderr_is_terminal() -> bool:
    """Whether stderr is a terminal, so that live progress can be shown."""
    return sys.stderr.isatty()


def is_interactive() -> bool:
    return all(stream is not None and stream.isatty() for stream in (sys.stdin, sys.stdout, sys.stderr))


def confirm(question: str) -> None:
    """Ask a yes/no question, and raise ``CommandError`` unless the user answers yes.

    The prompt is skipped unless stdin, stdout and stderr are all terminals, so scripts never block.
    """
    if is_interactive() and not ask_yes_or_no(question):
        raise CommandError(ErrorCode.REFUSED, _CANCELLED)


def ask_yes_or_no(question: str) -> bool:
    """Return whether the user answers yes. Raises ``CommandError`` at the end of the input, which is no answer."""
    _write(sys.stderr, ["\n".join(_fitted(sys.stderr, [f"{question} [y/N]"]))], end=" ")
    if not (line := sys.stdin.readline()):
        raise CommandError(ErrorCode.REFUSED, _CANCELLED)
    return line.strip().lower() in ("y", "yes")


def ask_password(prompt: str) -> str:
    """Read a line from the terminal without showing it."""
    from getpass import getpass

    with _prompting:
        return getpass(printable(prompt))


@contextlib.contextmanager
def progress_message(message: str) -> Iterator[None]:
    """Print ``message`` on stderr if the ``with`` block takes longer than ``PROGRESS_DELAY_S``."""
    line = displayed(f"{message} …")  # The timer's thread lacks this thread's context.

    def report() -> None:
        with _prompting:
            if not timer.finished.is_set():
                print_stderr(line)

    timer = threading.Timer(PROGRESS_DELAY_S, report)
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


@contextlib.contextmanager
def progress_steps() -> Iterator[Callable[[str], None]]:
    """Yield a function that reports a step on stderr. A terminal shows only the current step, and a log all of them."""
    if not stderr_is_terminal() or not (console := stderr_console()).is_interactive:
        yield print_stderr
        return
    from rich.text import Text

    spinner = console.status("")

    def report(step: str) -> None:
        spinner.update(Text(displayed(step)))
        spinner.start()  # Not earlier, because ssh may prompt while it connects.

    try:
        yield report
    finally:
        spinner.stop()


def messages_paused() -> contextlib.AbstractContextManager[object]:
    """Delay progress messages until the ``with`` block ends, because another program may prompt on the terminal."""
    return _prompting
