"""The prefix of each line of ``gary logs``: the slot's name, aligned, and in a terminal coloured by slot."""

from __future__ import annotations

from gary.cli.terminal import displayed

_COLOURS = (36, 33, 32, 35, 34, 96, 93, 92, 95, 94)
"""ANSI colour codes that are readable on dark and light backgrounds. Red is reserved for errors."""


class Prefixes:
    """Builds the ``web/1 | `` prefixes of log lines.

    The prefix column widens when a longer name appears. Replicas get their colours in order of appearance.
    """

    def __init__(self) -> None:
        self._known: dict[str, tuple[str, int]] = {}
        self._width = 0

    def of(self, slot: str) -> tuple[str, int]:
        """Return the prefix of a replica's lines, and its ANSI colour code."""
        if slot not in self._known:
            self._known[slot] = displayed(slot), _COLOURS[len(self._known) % len(_COLOURS)]
        label, colour = self._known[slot]
        self._width = max(self._width, len(label))
        return f"{label:<{self._width}} | ", colour
