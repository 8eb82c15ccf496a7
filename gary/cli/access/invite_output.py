"""The table of ``gary invite --list``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rich.console import RenderableType

from gary.cli.output.cells import local_time, short_id
from gary.cli.output.styles import styled_state
from gary.cli.output.tables import TextTable

if TYPE_CHECKING:
    from gary.protocol.replies.access import InvitationsReply


def invitations_table(answer: InvitationsReply) -> RenderableType:
    table = TextTable("ID", "STATE", "USED", "UNTIL", "LET IN", prose=("LET IN",))
    for row in answer["invitations"]:
        used, until = f"{len(row['admitted'])}/{row['uses']}", local_time(row["expires_at"])
        table.add(short_id(row["id"]), styled_state(row["state"]), used, until, ", ".join(row["admitted"]))
    return table
