"""The tables of ``gary stats``."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, TypeVar

from rich.console import Group, RenderableType
from rich.text import Text

from gary.cli.output.cells import cell, in_slot_order
from gary.cli.output.sizes import format_size
from gary.cli.output.styles import DIM
from gary.cli.output.tables import TextTable
from gary.core.commands.node_names import counted

if TYPE_CHECKING:
    from gary.protocol.replies.diagnostics import HostStats, ReplicaStats, StatsOutput
    from gary.protocol.replies.usage import PastUsageOutput

_FRAME_LINES = 9
"""The lines of the page that are not rows: headings, gaps and notes."""
Row = TypeVar("Row", bound="HostStats | ReplicaStats")


def stats_page(answer: StatsOutput, height: int | None = None) -> RenderableType:
    """Return the tables of replicas and hosts. If they do not fit into ``height`` lines, the busiest rows are shown."""
    replicas: list[ReplicaStats] = [
        {**row, "slot": f"{application['name']}/{row['slot']}"}
        for application in answer["applications"]
        for row in in_slot_order(application["replicas"])
    ]
    hosts, notes = answer["hosts"], hidden_notes(answer)
    room = len(replicas) + len(hosts) if height is None else max(2, height - _FRAME_LINES - len(notes))
    hosts_max = max(room // 2, room - len(replicas))
    parts = _section(_replicas_table, replicas, room - min(len(hosts), hosts_max), "replicas")
    parts += [""] if parts else []
    return Group(*parts, *_section(_hosts_table, hosts, hosts_max, "hosts"), *(Text(note, DIM) for note in notes))


def _section(
    table: Callable[[list[Row]], TextTable], rows: list[Row], rows_max: int, noun: str
) -> list[RenderableType]:
    ranked = sorted(range(len(rows)), key=lambda place: -(rows[place]["cpu_percent"] or 0))
    shown = [rows[place] for place in sorted(ranked[:rows_max])]
    more = Text(f"and {len(rows) - len(shown)} more {noun} that use less CPU; --no-stream lists all", DIM)
    return [*([table(shown)] if rows else []), *([more] if len(shown) < len(rows) else [])]


def _replicas_table(rows: list[ReplicaStats]) -> TextTable:
    memory = "MEM USAGE / LIMIT"
    table = TextTable("REPLICA", "NODE", "CPU %", memory, "MEM %", "PIDS", prose=(memory,), spare=("PIDS", "MEM %"))
    for row in rows:
        figures = _figures(row, row["memory_limit_bytes"])
        table.add(row["slot"], row["node_name"], *figures, cell(row["pids"]) or "-")
    return table


def _hosts_table(rows: list[HostStats]) -> TextTable:
    memory = "MEM USAGE / TOTAL"
    table = TextTable("HOST", "CPUS", "CPU %", memory, "MEM %", prose=(memory,), spare=("MEM %",))
    for row in rows:
        figures = _figures(row, row["memory_total_bytes"])
        table.add(row["node_name"], cell(row["cpus"]) or "-", *figures)
    return table


def _figures(row: HostStats | ReplicaStats, limit_bytes: int | None) -> tuple[str, str | Text, str]:
    """Return the cells for CPU, memory and its share. Numbers are padded, so that a live table keeps its columns."""
    if row["unavailable"]:
        return "-", Text(row["unavailable"], DIM), "-"
    used_bytes = row["memory_bytes"] or 0
    share = f"{100 * used_bytes / limit_bytes:6.2f}%" if limit_bytes else "-"
    return (
        f"{(row['cpu_percent'] or 0):6.2f}%",
        f"{format_size(used_bytes):>9} / {format_size(limit_bytes)}",
        share,
    )


def hidden_notes(answer: StatsOutput | PastUsageOutput) -> list[str]:
    """Return a note for the applications that are not shown."""
    notes = [
        f"{row['name']} is not shown: {row['unavailable']}" for row in answer["applications"] if row["unavailable"]
    ]
    hidden = (
        (answer["unanswered"], "their nodes did not respond in time"),
        (answer["withheld"], "your key has no access"),
    )
    return notes + [f"{counted(len(ids), 'more deployment')} not shown: {why}" for ids, why in hidden if ids]
