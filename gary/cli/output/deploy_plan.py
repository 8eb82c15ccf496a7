"""The list of changes and warnings that ``gary deploy``, ``gary scale`` and ``gary restart`` print."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.cli.output.cells import as_strings, cell, rows_of

if TYPE_CHECKING:
    from gary.cli.client import Answer


def change_lines(answer: Answer) -> list[str]:
    """What a deploy changes, one line a service; nothing for services that stay as they are."""
    signs = {"add": "+", "remove": "-"}
    lines = []
    for row in rows_of(answer, "changes"):
        action = cell(row.get("action"))
        if action != "keep":
            # Without a service it concerns the whole application.
            whose = f"{cell(row['service'])}: " if row.get("service") else ""
            lines.append(f"{signs.get(action, '~')} {whose}{cell(row.get('detail') or action)}")
    return lines


def warning_lines(answer: Answer) -> list[str]:
    """What a deploy says will not fit or not move."""
    return [f"warning: {warning}" for warning in as_strings(answer.get("warnings"))]
