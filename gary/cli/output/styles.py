"""Table cells with colours or indentation. They are apart from ``cells``, because importing Rich is slow."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from rich.console import Console, ConsoleOptions
from rich.segment import Segment
from rich.text import Text

from gary.cli.output.cells import cell
from gary.cli.output.wrapping import wrapped

GOOD, PENDING, BAD, DIM = "green", "yellow", "red", "dim"
_STYLES = {
    "whole": GOOD,
    "healthy": GOOD,
    "completed": GOOD,
    "alive": GOOD,
    "open": GOOD,
    "succeeded": GOOD,
    "in progress": PENDING,
    "mixed": PENDING,
    "overridden": PENDING,
    "stopped": DIM,
    "replaced": DIM,
    "kept": GOOD,
    "converging": PENDING,
    "starting": PENDING,
    "running": PENDING,
    "suspect": PENDING,
    "held": PENDING,
    "paused": PENDING,
    "degraded": BAD,
    "failing": BAD,
    "failed": BAD,
    "unassigned": BAD,
    "dead": BAD,
    "down": BAD,
    "not kept": BAD,
    "stopping": DIM,
    "withdrawn": DIM,
    "left": DIM,
    "ended": DIM,
    "revoked": DIM,
    "expelled": BAD,
    "unknown": DIM,
}


def styled_state(value: str | None) -> Text:
    return Text(cell(value), _STYLES.get(cell(value), ""))


def state_counts(states: Iterable[str]) -> Text:
    """Count how often each state occurs, and return coloured text such as ``2 kept, 1 unknown``."""
    counts = Counter(states)
    return Text(", ").join(
        Text(f"{count} ").append_text(styled_state(state)) for state, count in sorted(counts.items())
    )


def node_label(name: str, *, is_own: bool) -> Text:
    return Text(f"{name} (this node)", "bold") if is_own else Text(name)


@dataclass(frozen=True, slots=True)
class Paragraph:
    """A line that is wrapped like those of ``print_stdout``. Rich would break a command or a long URL."""

    line: str
    style: str = ""

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> Iterator[Segment]:
        for part in wrapped(console.render_str(self.line).plain, options.max_width):
            yield from (Segment(part, console.get_style(self.style or "none")), Segment.line())


def indented(line: str) -> Paragraph:
    return Paragraph(f"  {line}")
