"""The table of ``gary history``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rich.console import RenderableType

from gary.cli.deploy.plan_output import change_lines
from gary.cli.output.cells import local_time
from gary.cli.output.styles import styled_state
from gary.cli.output.tables import TextTable

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import HistoryReply

_KEY_SHOWN = 8


def history_page(answer: HistoryReply) -> RenderableType:
    table = TextTable("GENERATION", "WHEN", "BY", "OUTCOME", "CHANGES", prose=("CHANGES",), spare=("BY", "CHANGES"))
    for row in answer["generations"]:
        mark = " current" if row["current"] else " kept" if row["can_roll_back"] else ""
        winners = sorted({each["generation"] for each in row["overridden_by"]})
        table.add(
            f"{row['generation']}{mark}",
            local_time(row["at"]),
            [row["host"], *([key[:_KEY_SHOWN]] if (key := row["operator"]) else ())],
            styled_state(row["outcome"]),
            [
                *filter(None, [row["action"]]),
                *change_lines(row["changes"]),
                *(f"lost against generation {each}" for each in winners),
            ],
        )
    return table
