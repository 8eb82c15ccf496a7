"""The table of ``gary history``."""

from __future__ import annotations

from rich.console import RenderableType

from gary.cli.connection.client import Answer
from gary.cli.deploy.plan_output import change_lines
from gary.cli.output.cells import cell, local_time, rows_of
from gary.cli.output.styles import styled_state
from gary.cli.output.tables import TextTable

_KEY_SHOWN = 8


def history_page(answer: Answer) -> RenderableType:
    table = TextTable("GENERATION", "WHEN", "BY", "OUTCOME", "CHANGES", prose=("CHANGES",))
    for row in rows_of(answer, "generations"):
        mark = " current" if row.get("current") else " kept" if row.get("can_roll_back") else ""
        action, key = cell(row.get("action")), cell(row.get("operator"))[:_KEY_SHOWN]
        table.add(
            cell(row.get("generation")) + mark,
            local_time(row.get("at")),
            [cell(row.get("host")), *filter(None, [key])],
            styled_state(row.get("outcome")),
            [*filter(None, [action]), *change_lines(row)],
        )
    return table
