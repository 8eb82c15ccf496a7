"""Shows what happens on each host. A terminal has a line with a clock for each running step. A log has its start."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator

from rich.progress import Progress, SpinnerColumn, TextColumn, TimeElapsedColumn
from rich.text import Text

from gary.cli.terminal import displayed, print_stderr, stderr_console


class Steps(Progress):
    """A context manager, inside which nothing may prompt. Several threads may run steps."""

    def __init__(self) -> None:
        console = stderr_console()
        columns = (SpinnerColumn(), TextColumn("{task.description}", markup=False), TimeElapsedColumn())
        super().__init__(*columns, console=console, transient=True, disable=not console.is_interactive)

    @contextlib.contextmanager
    def step(self, subject: str, action: str) -> Iterator[None]:
        line, began_at = displayed(f"{subject}: {action}"), time.monotonic()
        if self.disable:
            print_stderr(f"{line} …")
        task = self.add_task(line, total=None)
        try:
            yield
        finally:
            self.remove_task(task)
        if not self.disable:
            self.console.print(Text.assemble(("✓ ", "green"), line, (f" ({time.monotonic() - began_at:.0f} s)", "dim")))
