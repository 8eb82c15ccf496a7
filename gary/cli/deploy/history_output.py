"""The table of ``gary history``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rich.console import RenderableType

from gary.cli.deploy.plan_output import change_lines
from gary.cli.output.cells import local_time
from gary.cli.output.styles import styled_state
from gary.cli.output.tables import TextTable

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import GenerationRow, HistoryReply

_KEY_SHOWN = 8
_COMMIT_SHOWN = 10


def author_lines(row: GenerationRow) -> list[str]:
    """Return who gave the command, and on which host."""
    key = (row["operator"] or "")[:_KEY_SHOWN]
    return [*filter(None, (row.get("key_name") or row.get("user"), row["host"], key))]


def release_lines(row: GenerationRow) -> list[str]:
    commit, message = row.get("commit"), row.get("message")
    changes = " with uncommitted changes" if row.get("has_changes") else ""
    return [*filter(None, (message and f'"{message}"', commit and f"commit {commit[:_COMMIT_SHOWN]}{changes}"))]


def history_page(answer: HistoryReply) -> RenderableType:
    table = TextTable("GENERATION", "WHEN", "BY", "OUTCOME", "CHANGES", prose=("CHANGES",), spare=("BY", "CHANGES"))
    for row in answer["generations"]:
        mark = " current" if row["current"] else " kept" if row["can_roll_back"] else ""
        winners = sorted({each["generation"] for each in row["overridden_by"]})
        table.add(
            f"{row['generation']}{mark}",
            local_time(row["at"]),
            author_lines(row),
            styled_state(row["outcome"]),
            [
                *filter(None, [row["action"]]),
                *release_lines(row),
                *change_lines(row["changes"]),
                *(f"lost against generation {each}" for each in winners),
            ],
        )
    return table
