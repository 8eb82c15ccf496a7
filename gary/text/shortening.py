"""Bound messages, which may quote input of any size."""

from __future__ import annotations

from collections.abc import Iterable

MESSAGE_CHARACTERS_MAX = 16_000
LINE_CHARACTERS_MAX = 2000
LINES_MAX = 100


def shortened(text: str, characters_max: int = MESSAGE_CHARACTERS_MAX) -> str:
    """Return ``text`` without its middle if it is too long. The end stays, because it often has the cause."""
    if len(text) <= characters_max:
        return text
    half = (characters_max - 3) // 2
    return f"{text[:half]}...{text[-half:]}"


def first_lines(items: Iterable[object], noun: str) -> list[str]:
    """Return a line for each of the first items, and one that counts the others. ``noun`` is a plural."""
    lines = list(map(str, items))
    more = [f"{len(lines) - LINES_MAX} more {noun} are not shown"] if len(lines) > LINES_MAX + 1 else lines[LINES_MAX:]
    return [shortened(line, LINE_CHARACTERS_MAX) for line in (*lines[:LINES_MAX], *more)]
