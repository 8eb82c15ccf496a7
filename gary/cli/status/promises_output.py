"""The table of ``gary promises``."""

from __future__ import annotations

from rich.console import RenderableType

from gary.cli.connection.client import Answer
from gary.cli.output.cells import as_mapping, cell, in_slot_order, reason_cell, rows_of, short_id
from gary.cli.output.styles import state_counts, styled_state
from gary.cli.output.tables import TextTable


def promises_table(answer: Answer) -> RenderableType:
    """Return the table of which node runs each replica, with a column for each member's view of its health.

    In a narrow terminal, one column with counts replaces the members' columns.
    """
    rows = in_slot_order(rows_of(answer, "promises"))
    assessors = sorted({name for row in rows for name in as_mapping(row.get("assessments"))})
    first, last = ("SLOT", "PROMISED BY", "STATE", "CLAIM"), "REASON"
    narrow = TextTable(*first, "MEMBERS SAY", last, prose=("MEMBERS SAY", last), spare=("CLAIM",))
    member_headings = (f"{cell(name)} SAYS" for name in assessors)
    table = TextTable(*first, *member_headings, last, prose=(last,), spare=("CLAIM",), narrow=narrow)
    for row in rows:
        assessments = as_mapping(row.get("assessments"))
        promise = (
            cell(row.get("slot")),
            cell(row.get("node_name") or short_id(row.get("node"))),
            styled_state(row.get("state")),
            cell(row.get("claim")),
        )
        reason = reason_cell(row.get("reason"))
        table.add(*promise, *(styled_state(assessments.get(name, "")) for name in assessors), reason)
        narrow.add(*promise, state_counts(assessments.values()), reason)
    return table
