"""Tables that stay legible in a narrow terminal: the least important columns are left out, and no cell is cut."""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence

from rich import box
from rich.cells import cell_len
from rich.console import Console, ConsoleOptions, RenderableType
from rich.table import Table
from rich.text import Text

GAP = 3
"""Columns of the terminal between two of the table."""
PROSE_WIDTH_MIN = 16


class TextTable:
    """Rows of cells under headings. If there is room, each column is as wide as its widest cell.

    If not, columns in ``prose`` are wrapped between words, and columns in ``spare`` are left out, the first named
    first. A line below says which. If that is still too wide, ``narrow`` is shown instead of the whole table.
    """

    def __init__(
        self, *headings: str, prose: Container[str] = (), spare: Sequence[str] = (), narrow: TextTable | None = None
    ) -> None:
        assert set(spare) <= set(headings)
        self._headings = headings
        self._prose = prose
        self._spare = spare
        self._narrow = narrow
        self._rows: list[tuple[Text, ...]] = []

    def add(self, *cells: str | Text) -> None:
        assert len(cells) == len(self._headings)
        self._rows.append(tuple(cell if isinstance(cell, Text) else Text(cell) for cell in cells))

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> Iterator[RenderableType]:
        wanted = [self._width(index) for index in range(len(self._headings))]
        least = [
            min(width, max(PROSE_WIDTH_MIN, cell_len(heading))) if heading in self._prose else width
            for heading, width in zip(self._headings, wanted, strict=True)
        ]
        shown = [index for index, heading in enumerate(self._headings) if heading not in self._spare]
        room = options.max_width + GAP - sum(least[index] + GAP for index in shown)
        if room < 0 and self._narrow is not None:
            yield self._narrow
            return
        for index in map(self._headings.index, reversed(self._spare)):
            if least[index] + GAP <= room:
                shown.append(index)
                room -= least[index] + GAP
        shown.sort()
        yield self._grid(shown, None if room < 0 else _widened(least, wanted, shown, room))
        if left_out := [heading for index, heading in enumerate(self._headings) if index not in shown]:
            yield Text(f"(no room for {', '.join(left_out)})", "dim")

    def _width(self, index: int) -> int:
        lines = (line for row in self._rows for line in row[index].split())
        return max(cell_len(self._headings[index]), *(line.cell_len for line in lines), 1)

    def _grid(self, shown: Sequence[int], widths: Sequence[int] | None) -> Table:
        """``widths`` None: even the columns that are never left out are too wide, so their cells are folded."""
        grid = Table(box=box.SIMPLE_HEAD, show_edge=False, pad_edge=False, header_style="bold")
        for index in shown:
            grid.add_column(Text(self._headings[index]), overflow="fold", width=widths[index] if widths else None)
        for row in self._rows:
            grid.add_row(*(row[index] for index in shown))
        return grid


def _widened(least: Sequence[int], wanted: Sequence[int], shown: Sequence[int], room: int) -> list[int]:
    """``least``, widened by ``room`` in all: step by step, always the narrowest column that is not as ``wanted``."""
    widths = list(least)
    while room > 0 and (hungry := [index for index in shown if widths[index] < wanted[index]]):
        widths[min(hungry, key=widths.__getitem__)] += 1
        room -= 1
    return widths
