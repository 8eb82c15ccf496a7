"""Table layout for narrow terminals: wrap text and hide the least important columns, but never truncate a cell."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Sequence
from itertools import zip_longest

from rich.cells import cell_len
from rich.console import Console, ConsoleOptions, RenderResult
from rich.segment import Segment
from rich.text import Text

from gary.cli.output.escaping_console import escaped
from gary.cli.terminal import displayed

GAP = 3
"""The number of characters between two table columns."""
PROSE_WIDTH_MIN = 16


class TextTable:
    """A table that adapts to the terminal's width. If it fits, each column is as wide as its widest cell.

    Otherwise the columns in ``prose`` are word-wrapped, and those in ``spare`` are hidden in the order given. A line
    below the table names the hidden columns. If the table is still too wide, the table ``narrow`` is shown instead.
    """

    def __init__(
        self, *headings: str, prose: Container[str] = (), spare: Sequence[str] = (), narrow: TextTable | None = None
    ) -> None:
        assert set(spare) <= set(headings)
        self._headings = headings
        self._titles = [Text(displayed(heading), "bold") for heading in headings]
        self._prose = prose
        self._spare = spare
        self._narrow = narrow
        self._rows: list[list[list[Text]]] = []

    def add(self, *cells: str | Text | Sequence[str | Text]) -> None:
        """Add a row. A cell with several lines is a sequence."""
        assert len(cells) == len(self._headings)
        self._rows.append([_lines(cell) for cell in cells])

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        wanted = [self._width(index) for index in range(len(self._headings))]
        shown = [index for index, heading in enumerate(self._headings) if heading not in self._spare]
        for keeps_words in (True, False):
            minimum = [min(width, self._minimum(index, keeps_words=keeps_words)) for index, width in enumerate(wanted)]
            if (free_width := options.max_width + GAP - sum(minimum[index] + GAP for index in shown)) >= 0:
                break
        if free_width < 0 and self._narrow is not None:
            yield self._narrow
            return
        for index in map(self._headings.index, reversed(self._spare)):
            if minimum[index] + GAP <= free_width:
                shown.append(index)
                free_width -= minimum[index] + GAP
        shown.sort()
        if free_width < 0:  # Even the mandatory columns do not fit, so any of them may be broken across lines.
            minimum, free_width = [1] * len(wanted), options.max_width + GAP - (1 + GAP) * len(shown)
        widths = _widened(minimum, wanted, shown, free_width)
        yield from _row(console, [([self._titles[index]], widths[index]) for index in shown])
        yield Segment(("-" if options.ascii_only else "─") * (sum(widths[index] + GAP for index in shown) - GAP) + "\n")
        for row in self._rows:
            yield from _row(console, [(row[index], widths[index]) for index in shown])
        if left_out := [heading for index, heading in enumerate(self._headings) if index not in shown]:
            yield Text(f"(terminal too narrow for {', '.join(left_out)})", "dim")

    def _width(self, index: int) -> int:
        lines = (line for row in self._rows for line in row[index])
        return max(self._titles[index].cell_len, *(line.cell_len for line in lines), 1)

    def _minimum(self, index: int, *, keeps_words: bool) -> int:
        """Return the width to which a column may be wrapped."""
        if self._headings[index] not in self._prose:
            return self._width(index)
        words = (word for row in self._rows for line in row[index] for word in line.plain.split())
        return max(PROSE_WIDTH_MIN, self._titles[index].cell_len, *map(cell_len, words if keeps_words else ()))


def _row(console: Console, cells: Sequence[tuple[Sequence[Text], int]]) -> Iterator[Segment]:
    """Render each cell's lines at its width. Rich's own table measures them again, and takes ten times as long."""
    columns = [[part for line in lines for part in _wrapped(console, line, width)] for lines, width in cells]
    for parts in list(zip_longest(*columns)) or [()]:
        spaces = 0
        for part, (_, width) in zip(parts, cells, strict=False):
            if part:
                yield Segment(" " * spaces)
                yield from Segment.apply_style(part.render(console), console.get_style(part.style or "none"))
                spaces = -part.cell_len
            spaces += width + GAP
        yield Segment.line()


def _wrapped(console: Console, line: Text, width: int) -> Iterable[Text]:
    return [line] if line.cell_len <= width else line.wrap(console, width, overflow="fold")


def _lines(cell: str | Text | Sequence[str | Text]) -> list[Text]:
    """Return a cell's lines as the terminal shows them, so that their width is known."""
    lines = [cell] if isinstance(cell, str | Text) else cell
    return [escaped(line, displayed) if isinstance(line, Text) else Text(displayed(line)) for line in lines]


def _widened(minimum: Sequence[int], wanted: Sequence[int], shown: Sequence[int], free_width: int) -> list[int]:
    """Widen the columns from ``minimum`` towards ``wanted`` by ``free_width`` characters in total.

    Each extra character goes to the narrowest column that still needs more.
    """
    widths = list(minimum)
    while free_width > 0 and (too_narrow := [index for index in shown if widths[index] < wanted[index]]):
        widths[min(too_narrow, key=widths.__getitem__)] += 1
        free_width -= 1
    return widths
