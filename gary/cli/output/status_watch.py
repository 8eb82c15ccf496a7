"""``gary status --watch``: poll a deployment's status and redraw it whenever it changes, until Ctrl-C."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator

from rich.console import Group, RenderableType
from rich.live import Live
from rich.text import Text

from gary.cli.client import Answer
from gary.cli.exit_codes import AgentUnreachable
from gary.cli.output.deploy_progress import progress_page
from gary.cli.output.status import status_page
from gary.cli.terminal import print_json, show, stdout_console
from gary.errors import CommandError, ErrorCode, error_in

INTERVAL_S = 1.0


def statuses(fetch_status: Callable[[], Answer]) -> Iterator[Answer]:
    """Poll the status every second, and yield it whenever it changes.

    After the first response, a temporary error is yielded as JSON instead of being raised.
    """
    last = fetch_status()
    yield last
    while True:
        time.sleep(INTERVAL_S)
        try:
            answer = fetch_status()
        except AgentUnreachable as error:
            answer = CommandError(ErrorCode.UNAVAILABLE, error.message).to_json()
        except CommandError as error:
            if error.code not in (ErrorCode.UNAVAILABLE, ErrorCode.TIMEOUT):
                raise
            answer = error.to_json()
        if answer != last:
            yield answer
        last = answer


def watch(answers: Iterable[Answer], *, as_json: bool) -> None:
    """Display each status. In a terminal it replaces the previous one; in a file or a pipe it is appended."""
    console = stdout_console()
    if as_json:
        for answer in answers:
            print_json(answer)
    elif console.is_interactive:
        with Live(console=console, screen=True, refresh_per_second=1) as live:
            for answer in answers:
                live.update(_page(answer, console.height), refresh=True)
    else:
        for answer in answers:
            show(_page(answer, None), "")


def _page(answer: Answer, height: int | None) -> RenderableType:
    since = Text(f"last changed at {time.strftime('%H:%M:%S')}; press Ctrl-C to exit", "dim")
    if (error := error_in(answer)) is not None:
        return Group(since, Text(f"{error.message}; retrying"))
    if height is None or answer.get("network"):
        return Group(since, status_page(answer))
    return Group(since, progress_page(answer, height))
