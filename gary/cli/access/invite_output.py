"""The table of ``gary invite --list``."""

from __future__ import annotations

from rich.console import RenderableType

from gary.cli.connection.client import Answer
from gary.cli.output.cells import as_strings, cell, local_time, rows_of, short_id
from gary.cli.output.styles import styled_state
from gary.cli.output.tables import TextTable


def invitations_table(answer: Answer) -> RenderableType:
    table = TextTable("ID", "STATE", "USED", "UNTIL", "LET IN", prose=("LET IN",))
    for row in rows_of(answer, "invitations"):
        admitted = list(as_strings(row.get("admitted")))
        table.add(
            short_id(row.get("id")),
            styled_state(row.get("state")),
            f"{len(admitted)}/{cell(row.get('uses'))}",
            local_time(row.get("expires_at")),
            ", ".join(admitted),
        )
    return table
