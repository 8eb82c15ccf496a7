"""The Rich console behind ``gary.cli.terminal``. It is a separate module because importing Rich is slow."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import accumulate, pairwise
from typing import Any, TextIO

from rich.console import Console, ConsoleOptions, RenderableType
from rich.segment import Segment
from rich.text import Span, Text


class EscapingConsole(Console):
    """A console that passes every string and ``Text`` through ``escape``, and interprets no markup.

    Colours come from styles, and several lines from a ``Group``.
    """

    def __init__(self, file: TextIO, escape: Callable[[str], str], **options: Any) -> None:
        super().__init__(file=file, markup=False, emoji=False, highlight=False, **options)
        self._escape = escape

    def render_str(self, text: str, **options: Any) -> Text:
        return super().render_str(self._escape(text), **options)

    def render(self, renderable: RenderableType, options: ConsoleOptions | None = None) -> Iterable[Segment]:
        if isinstance(renderable, Text):
            renderable = escaped(renderable, self._escape)
        return super().render(renderable, options)


def escaped(text: Text, escape: Callable[[str], str]) -> Text:
    """Return ``text`` with ``escape`` applied to its characters, which keep their styles."""
    plain = text.plain
    if escape(plain) == plain:
        return text
    cuts = sorted({0, len(plain), *(offset for span in text.spans for offset in (span.start, span.end))})
    pieces = [escape(plain[start:end]) for start, end in pairwise(cuts)]
    moved = dict(zip(cuts, accumulate(map(len, pieces), initial=0), strict=True))
    result = text.blank_copy("".join(pieces))
    result.spans = [Span(moved[span.start], moved[span.end], span.style) for span in text.spans]
    return result
