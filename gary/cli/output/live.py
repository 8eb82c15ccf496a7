"""Poll the agent and redraw a page with each response, until Ctrl-C."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar

from rich.console import Group, RenderableType
from rich.live import Live
from rich.text import Text

from gary.cli.exit_codes import AgentUnreachable
from gary.cli.terminal import print_json, show, stdout_console
from gary.model.errors import CommandError, ErrorCode

R = TypeVar("R")
Page = Callable[[R, int | None], RenderableType]
"""Builds the page for a response and the terminal's height, which is None for a file or a pipe."""


def polled(fetch: Callable[[], R], interval_s: float) -> Iterator[R | CommandError]:
    """Call ``fetch`` at most once per interval, and yield its response whenever it changes.

    After the first response, a temporary error is yielded instead of being raised.
    """
    due_s = time.monotonic() + interval_s
    last: R | CommandError = fetch()
    yield last
    while True:
        time.sleep(max(0.0, due_s - time.monotonic()))
        due_s = time.monotonic() + interval_s
        try:
            answer: R | CommandError = fetch()
        except AgentUnreachable as error:
            answer = CommandError(ErrorCode.UNAVAILABLE, error.message)
        except CommandError as error:
            if error.code not in (ErrorCode.UNAVAILABLE, ErrorCode.TIMEOUT):
                raise
            answer = error
        if _json(answer) != _json(last):
            yield answer
        last = answer


def watch(answers: Iterable[R | CommandError], page: Page[R], *, as_json: bool) -> None:
    """Display each response. In a terminal it replaces the previous one; in a file or a pipe it is appended."""
    console = stdout_console()
    if as_json:
        for answer in answers:
            print_json(_json(answer))
    elif console.is_interactive:
        with Live(console=console, screen=True, refresh_per_second=1) as live:
            for answer in answers:
                live.update(_dated(page, answer, console.height), refresh=True)
    else:
        for answer in answers:
            show(_dated(page, answer, None), "")


def _json(answer: object) -> object:
    return answer.to_json() if isinstance(answer, CommandError) else answer


def _dated(page: Page[R], answer: R | CommandError, height: int | None) -> RenderableType:
    since = Text(f"last changed at {time.strftime('%H:%M:%S')}; press Ctrl-C to exit", "dim")
    body = Text(f"{answer.message}; retrying") if isinstance(answer, CommandError) else page(answer, height)
    return Group(since, body)
