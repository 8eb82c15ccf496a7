"""The displays of a command that waits for a deployment: live lines in a terminal, and plain ones in a log."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Final, Protocol

from rich.console import Group, RenderableType
from rich.text import Text

from gary.cli.deploy.progress_output import progress_page
from gary.cli.networks.addresses_output import holder_lines
from gary.cli.output.styles import BAD, DIM, GOOD, PENDING
from gary.cli.status.replica_table import REASON_LENGTH_MAX, displayed_slots, slot_line
from gary.cli.terminal import print_stderr, stderr_console, stderr_is_terminal

if TYPE_CHECKING:
    from rich.console import Console

    from gary.protocol.replies.status import SlotRow, StatusReply

LONG_WAIT_S: Final = 10.0
"""A log says what a replica waits for once it has been in the same state for this long."""

_DONE: Final = ("healthy", "completed", "scheduled")
_FAILED: Final = ("failing", "failed", "held", "paused", "stopped")
_ROLLBACK_STATES: Final = ("rolling back", "rolled back")
_ROLLED_BACK: Final = "runs the version from before the failed update"

Clock = Callable[[], float]


class ProgressView(Protocol):
    def update(self, status: StatusReply) -> None: ...

    def close(self) -> None: ...


def progress_view(*, is_verbose: bool, clock: Clock = time.monotonic) -> ProgressView:
    if not stderr_is_terminal():
        return ProgressLog(is_verbose=is_verbose, clock=clock)
    return LiveProgress(stderr_console(), progress_page if is_verbose else ServiceLines(clock).page)


def _is_done(row: SlotRow) -> bool:
    return row["state"] in _DONE and row["current"]


def _has_failed(row: SlotRow) -> bool:
    """Every new replica begins without a node, but only one that no node takes has a reason."""
    return row["state"] in _FAILED or (row["state"] == "unassigned" and bool(row["reason"]))


def _is_waiting_its_turn(row: SlotRow) -> bool:
    return row["state"] == "stopping" or (row["state"] in _DONE and not row["reason"])


class ProgressLog:
    """Prints a line when a replica is done, fails or has waited long. ``is_verbose``: for each of its states."""

    def __init__(self, *, is_verbose: bool = False, clock: Clock = time.monotonic) -> None:
        self._is_verbose = is_verbose
        self._clock = clock
        self._since: dict[str, float] = {}
        """The lines of the last status, and when each one appeared."""
        self._printed: set[str] = set()
        self._unfinished: set[str] = set()
        self._first_with: dict[str, str] = {}
        """The first replica that was printed with each long reason."""
        self._holders: list[str] = []

    def update(self, status: StatusReply) -> None:
        now, before = self._clock(), self._since
        rows = {slot_line(row): row for row in displayed_slots(status)}  # A slot has one for each node that runs it.
        self._since = {line: before.get(line, now) for line in rows}
        rolled_back = {each["service"] for each in status["updates"] if each["state"] in _ROLLBACK_STATES}
        for line, row in rows.items():
            if _is_done(row):
                if line not in before and (self._is_verbose or row["slot"] in self._unfinished):
                    self._print({**row, "reason": _ROLLED_BACK} if row["service"] in rolled_back else row)
            elif line not in self._printed and self._is_worth_telling(row, now - self._since[line]):
                self._printed.add(line)
                self._print(row)
        self._unfinished.update(row["slot"] for row in rows.values() if not _is_done(row))
        holders, self._holders = self._holders, holder_lines(status)
        for line in (line for line in self._holders if line not in holders):
            print_stderr(line)

    def _is_worth_telling(self, row: SlotRow, waited_s: float) -> bool:
        if _has_failed(row) or (self._is_verbose and row["state"] != "unassigned"):
            return True
        return waited_s >= LONG_WAIT_S and not _is_waiting_its_turn(row)

    def _print(self, row: SlotRow) -> None:
        is_long = len(row["reason"]) > REASON_LENGTH_MAX
        first = self._first_with.setdefault(row["reason"], row["slot"]) if is_long else row["slot"]
        print_stderr(slot_line(row if first == row["slot"] else {**row, "reason": f"for the same reason as {first}"}))

    def close(self) -> None:
        pass


class ServiceLines:
    """One line for each service that has had something to do since the wait began."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._started = clock()
        self._ended: dict[str, float | None] = {}

    def page(self, status: StatusReply, height: int) -> RenderableType:
        """Return the lines. If a terminal of ``height`` lines lacks the room, finished services are left out first."""
        lines = [*self._lines(status)]
        room = max(1, height - 2)
        shown = sorted(sorted(range(len(lines)), key=lambda at: lines[at][0])[:room])
        more = [Text(f"  and {len(lines) - room} more services", DIM)] if len(lines) > room else []
        return Group(*(lines[at][1] for at in shown), *more)

    def _lines(self, status: StatusReply) -> Iterator[tuple[bool, Text]]:
        """Yield whether each service is finished, and its line."""
        now = self._clock()
        rows: dict[str, list[SlotRow]] = {}
        for row in displayed_slots(status):
            rows.setdefault(row["service"], []).append(row)
        watched = {update["service"] for update in status["updates"] if update["under_way"]}
        for name in sorted({*rows, *self._ended}):
            if name in watched or not all(map(_is_done, rows.get(name, ()))):
                self._ended[name] = None
            elif name in self._ended and self._ended[name] is None:
                self._ended[name] = now
        width = max(map(len, self._ended), default=0)
        for name, ended in sorted(self._ended.items()):
            own = rows.get(name, [])
            sign = ("✔", GOOD) if ended is not None else ("✘", BAD) if any(map(_has_failed, own)) else ("•", PENDING)
            took = f"{(now if ended is None else ended) - self._started:5.1f} s", DIM
            text = _activity(own, is_watched=name in watched)
            parts = "  ", sign, f" {name:{width}} ", took, f"  {text}"
            yield ended is not None, Text.assemble(*parts, no_wrap=True, overflow="ellipsis")


def _activity(rows: Sequence[SlotRow], *, is_watched: bool) -> str:
    """Return how far a service is, and what the replica is doing that it waits for."""
    slots = {row["slot"] for row in rows if row["state"] != "stopping"}
    if not slots:
        return "stopping" if rows else "stopped"
    done = {row["slot"]: row["state"] for row in rows if _is_done(row)}
    count = f"{len(done)} of {len(slots)} {next(iter(done.values()), 'ready')}"
    others = [row for row in rows if not _is_done(row)]
    if is_watched and done and all(map(_is_waiting_its_turn, others)):
        return f"{count}; watching the new version"
    first = min(others, key=lambda row: (not _has_failed(row), _is_waiting_its_turn(row)), default=None)
    return count if first is None else f"{count}; {slot_line(first)}"


class LiveProgress:
    """Redraws a ``page`` in place, which it makes from a status and the terminal's height."""

    def __init__(self, console: Console, page: Callable[[StatusReply, int], RenderableType]) -> None:
        from rich.live import Live

        self._page = page
        self._live = Live(console=console, auto_refresh=False, transient=True)
        self._live.start()

    def update(self, status: StatusReply) -> None:
        from rich.control import Control
        from rich.segment import ControlType

        self._live.update(self._page(status, self._live.console.height), refresh=True)
        # The terminal echoes ^C at the cursor. After a full-width line, that would add a line to the display.
        self._live.console.control(Control(ControlType.CARRIAGE_RETURN))

    def close(self) -> None:
        self._live.update("")  # Otherwise stop() redraws the page at full length, which may be too long to erase.
        self._live.stop()
