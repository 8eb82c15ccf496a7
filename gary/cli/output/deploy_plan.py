"""The list of changes and warnings that ``gary deploy``, ``gary scale`` and ``gary restart`` print."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.cli.output.cells import as_strings, cell, rows_of

if TYPE_CHECKING:
    from gary.cli.client import Answer


def change_lines(answer: Answer) -> list[str]:
    """Return a line for each service that a deploy adds (``+``), removes (``-``) or changes (``~``)."""
    signs = {"add": "+", "remove": "-"}
    lines = []
    for row in rows_of(answer, "changes"):
        action = cell(row.get("action"))
        if action != "keep":
            # A change without a service applies to the whole application.
            prefix = f"{cell(row['service'])}: " if row.get("service") else ""
            lines.append(f"{signs.get(action, '~')} {prefix}{cell(row.get('detail') or action)}")
    return lines


def warning_lines(answer: Answer) -> list[str]:
    """Return the agent's warnings about a deploy, such as replicas that do not fit on any node."""
    return [f"warning: {warning}" for warning in as_strings(answer.get("warnings"))]
