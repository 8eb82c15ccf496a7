"""The prefix of each line of ``gary logs``: the slot's name, aligned, and in a terminal coloured by slot."""

from __future__ import annotations

from collections.abc import Callable
from itertools import cycle

from gary.cli.terminal import container_printer, displayed

_COLOURS = (36, 33, 32, 35, 34, 96, 93, 92, 95, 94)
"""ANSI colour codes that are readable on dark and light backgrounds. Red is reserved for errors."""


class Prefixes:
    """Prints log lines with prefixes such as ``web/1 | ``.

    The prefix column widens when a longer name appears. Replicas get their colours in order of appearance.
    """

    def __init__(self) -> None:
        self._labels: dict[str, str] = {}
        self._printers: dict[str, Callable[[str], None]] = {}

    def show(self, slot: str, line: str) -> None:
        if slot not in self._labels:
            self._labels[slot] = displayed(slot)
            width = max(map(len, self._labels.values()))
            self._printers = {
                each: container_printer(f"{label:<{width}} | ", colour)
                for (each, label), colour in zip(self._labels.items(), cycle(_COLOURS))
            }
        self._printers[slot](line)
