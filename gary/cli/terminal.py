"""Output: data to stdout, messages to stderr, and colours and live displays only in a terminal."""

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
"""Columns in a file or a pipe, where nothing is to be cut off."""
PATIENCE_S = 1.0
"""How long a person waits without wondering."""
_CONTROL = re.compile("[\x7f-\x9f]")
"""The control characters that JSON does not escape by itself. Some terminals act on them."""


def say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def print_json(value: Mapping[str, object]) -> None:
    """One object on one line of stdout, at once, so that streams can be read line by line."""
    print(_CONTROL.sub(lambda match: f"\\u{ord(match[0]):04x}", json.dumps(value, ensure_ascii=False)), flush=True)


def show(*renderables: RenderableType) -> None:
    """Print to stdout: as wide as the terminal, or as wide as needed if stdout is no terminal."""
    from rich.console import Console

    if sys.stdout.isatty():
        Console(file=sys.stdout, highlight=False).print(*renderables, sep="\n")
        return
    page = io.StringIO()
    Console(file=page, width=WIDE, highlight=False, color_system=None).print(*renderables, sep="\n")
    for line in page.getvalue().splitlines():
        print(line.rstrip())


def talk_console() -> Console:
    from rich.console import Console

    return Console(file=sys.stderr, highlight=False)


def is_watched() -> bool:
    """Whether stderr is a terminal, where a person sees what happens."""
    return sys.stderr.isatty()


def wrapped(line: str) -> str:
    """``line`` for stderr: at a terminal broken between words, where the terminal would break it anywhere."""
    if not is_watched():
        return line
    width = talk_console().width
    return textwrap.fill(line, width, subsequent_indent="    ", break_long_words=False, break_on_hyphens=False)


def confirm(question: str) -> None:
    """Raises ``CommandError`` unless the person at the terminal says yes. A script is not asked."""
    if not all(stream is not None and stream.isatty() for stream in (sys.stdin, sys.stdout, sys.stderr)):
        return
    print(wrapped(f"{question} [y/N]"), end=" ", file=sys.stderr, flush=True)
    if sys.stdin.readline().strip().lower() not in ("y", "yes"):
        raise CommandError(ErrorCode.REFUSED, "nothing was done")


@contextlib.contextmanager
def working(message: str) -> Iterator[None]:
    """Say ``message`` on stderr if the body takes longer than ``PATIENCE_S``."""
    timer = threading.Timer(PATIENCE_S, say, [f"{message} …"])
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
