"""The table of ``gary promises``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rich.console import RenderableType

from gary.cli.output.cells import cell, in_slot_order
from gary.cli.output.styles import state_counts, styled_state
from gary.cli.output.tables import TextTable

if TYPE_CHECKING:
    from gary.protocol.replies.status import PromisesReply


def promises_table(answer: PromisesReply) -> RenderableType:
    """Return the table of which node runs each replica, with a column for each member's view of its health.

    In a narrow terminal, one column with counts replaces the members' columns.
    """
    rows = in_slot_order(answer["promises"])
    assessors = sorted({name for row in rows for name in row["assessments"]})
    first, last = ("SLOT", "PROMISED BY", "STATE", "CLAIM"), "REASON"
    narrow = TextTable(*first, "MEMBERS SAY", last, prose=("MEMBERS SAY", last), spare=("CLAIM",))
    member_headings = (f"{name} SAYS" for name in assessors)
    table = TextTable(*first, *member_headings, last, prose=(last,), spare=("CLAIM",), narrow=narrow)
    for row in rows:
        assessments = row["assessments"]
        promise = row["slot"], row["node_name"], styled_state(row["state"]), row["claim"]
        reason = cell(row["reason"])
        table.add(*promise, *(styled_state(assessments.get(name, "")) for name in assessors), reason)
        narrow.add(*promise, state_counts(assessments.values()), reason)
    return table
