"""Terminal input and output: results on stdout, messages on stderr, JSON output and confirmation prompts.

Colours and live displays are used only in a terminal.
"""

from __future__ import annotations

import contextlib
import io
import json
import re
import sys
import textwrap
import threading
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

from gary.errors import CommandError, ErrorCode

if TYPE_CHECKING:
    from rich.console import Console, RenderableType

WIDE = 10_000
"""The line width for output to a file or a pipe, large enough that nothing is wrapped."""
PROGRESS_DELAY_S = 1.0
"""A progress message is printed only when an operation takes longer than this."""
_CONTROL = re.compile("[\x7f-\x9f]")
"""Matches the control characters that JSON does not escape. Some terminals interpret them."""


def print_stderr(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def print_json(value: Mapping[str, object]) -> None:
    """Print a JSON object as one line on stdout and flush it, so that streams can be read line by line."""
    print(_CONTROL.sub(lambda match: f"\\u{ord(match[0]):04x}", json.dumps(value, ensure_ascii=False)), flush=True)


def show(*renderables: RenderableType) -> None:
    """Print tables or text to stdout, fitted to the terminal. Output to a file or a pipe is not wrapped."""
    from rich.console import Console

    if sys.stdout.isatty():
        Console(file=sys.stdout, highlight=False).print(*renderables, sep="\n")
        return
    page = io.StringIO()
    Console(file=page, width=WIDE, highlight=False, color_system=None).print(*renderables, sep="\n")
    for line in page.getvalue().splitlines():
        print(line.rstrip())


def stderr_console() -> Console:
    from rich.console import Console

    return Console(file=sys.stderr, highlight=False)


def stderr_is_terminal() -> bool:
    """Whether stderr is a terminal, so that live progress can be shown."""
    return sys.stderr.isatty()


def wrap_line(line: str) -> str:
    """Word-wrap a line to the terminal's width. Return it unchanged if stderr is not a terminal."""
    if not stderr_is_terminal():
        return line
    width = stderr_console().width
    return textwrap.fill(line, width, subsequent_indent="    ", break_long_words=False, break_on_hyphens=False)


def confirm(question: str) -> None:
    """Ask a yes/no question, and raise ``CommandError`` unless the user answers yes.

    The prompt is skipped unless stdin, stdout and stderr are all terminals, so scripts never block.
    """
    if not all(stream is not None and stream.isatty() for stream in (sys.stdin, sys.stdout, sys.stderr)):
        return
    print(wrap_line(f"{question} [y/N]"), end=" ", file=sys.stderr, flush=True)
    if sys.stdin.readline().strip().lower() not in ("y", "yes"):
        raise CommandError(ErrorCode.REFUSED, "cancelled; nothing was changed")


@contextlib.contextmanager
def progress_message(message: str) -> Iterator[None]:
    """Print ``message`` on stderr if the ``with`` block takes longer than ``PROGRESS_DELAY_S``."""
    timer = threading.Timer(PROGRESS_DELAY_S, print_stderr, [f"{message} …"])
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
