"""The prefix of each line of ``gary logs``: the slot's name, aligned, and in a terminal coloured by slot."""

from __future__ import annotations

from gary.cli.terminal import coloured_prefix, displayed

_COLOURS = (36, 33, 32, 35, 34, 96, 93, 92, 95, 94)
"""ANSI colour codes that are readable on dark and light backgrounds. Red is reserved for errors."""


class Prefixes:
    """The prefixes of log lines, such as ``web/1 | ``.

    The prefix column widens when a longer name appears. Replicas get their colours in order of appearance.
    """

    def __init__(self) -> None:
        self._width = 0
        self._colours: dict[str, int] = {}
        self._prefixes: dict[str, str] = {}

    def of(self, slot: str) -> str:
        if slot not in self._prefixes:
            label, colour = (
                displayed(slot),
                self._colours.setdefault(slot, _COLOURS[len(self._colours) % len(_COLOURS)]),
            )
            if len(label) > self._width:
                self._width, self._prefixes = len(label), {}
            self._prefixes[slot] = coloured_prefix(f"{label:<{self._width}} | ", colour)
        return self._prefixes[slot]
