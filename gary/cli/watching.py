"""``gary status --watch``: the status anew whenever it changes, until Ctrl-C."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterable, Iterator

from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.text import Text

from gary.cli.client import Answer
from gary.cli.exits import AgentUnreachable
from gary.cli.output.deploy_progress import progress_page
from gary.cli.output.status import status_page
from gary.cli.terminal import print_json, show
from gary.errors import CommandError, ErrorCode, error_in

INTERVAL_S = 1.0


def statuses(ask: Callable[[], Answer]) -> Iterator[Answer]:
    """Each answer that differs from the one before. After the first, an error that may pass is an answer, too."""
    last = ask()
    yield last
    while True:
        time.sleep(INTERVAL_S)
        try:
            answer = ask()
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
    """Show each answer: at a terminal in place of the one before, elsewhere below it."""
    console = Console(file=sys.stdout, highlight=False)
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
            sys.stdout.flush()


def _page(answer: Answer, height: int | None) -> RenderableType:
    since = Text(f"since {time.strftime('%H:%M:%S')}; Ctrl-C ends", "dim")
    if (error := error_in(answer)) is not None:
        return Group(since, Text(f"{error.message}; asking again"))
    if height is None or answer.get("network"):
        return Group(since, status_page(answer))
    return Group(since, progress_page(answer, height))
