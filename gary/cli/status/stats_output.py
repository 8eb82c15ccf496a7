"""The tables of ``gary stats``."""

from __future__ import annotations

from collections.abc import Callable

from rich.console import Group, RenderableType
from rich.text import Text

from gary.cli.connection.client import Answer
from gary.cli.output.cells import cell, in_slot_order, rows_of
from gary.cli.output.sizes import format_size
from gary.cli.output.styles import DIM
from gary.cli.output.tables import TextTable
from gary.core.commands.node_names import counted

_FRAME_LINES = 9
"""The lines of the page that are not rows: headings, gaps and notes."""


def stats_page(answer: Answer, height: int | None = None) -> RenderableType:
    """Return the tables of replicas and hosts. If they do not fit into ``height`` lines, the busiest rows are shown."""
    replicas: list[Answer] = [
        {**row, "slot": f"{cell(application.get('name'))}/{cell(row.get('slot'))}"}
        for application in rows_of(answer, "applications")
        for row in in_slot_order(rows_of(application, "replicas"))
    ]
    hosts, notes = rows_of(answer, "hosts"), _notes(answer)
    room = len(replicas) + len(hosts) if height is None else max(2, height - _FRAME_LINES - len(notes))
    hosts_max = max(room // 2, room - len(replicas))
    parts = _section(_replicas_table, replicas, room - min(len(hosts), hosts_max), "replicas")
    parts += [""] if parts else []
    return Group(*parts, *_section(_hosts_table, hosts, hosts_max, "hosts"), *(Text(note, DIM) for note in notes))


def _section(
    table: Callable[[list[Answer]], TextTable], rows: list[Answer], rows_max: int, noun: str
) -> list[RenderableType]:
    ranked = sorted(range(len(rows)), key=lambda place: -_number(rows[place].get("cpu_percent")))
    shown = [rows[place] for place in sorted(ranked[:rows_max])]
    more = Text(f"and {len(rows) - len(shown)} more {noun} that use less CPU; --no-stream lists all", DIM)
    return [*([table(shown)] if rows else []), *([more] if len(shown) < len(rows) else [])]


def _replicas_table(rows: list[Answer]) -> TextTable:
    memory = "MEM USAGE / LIMIT"
    table = TextTable("REPLICA", "NODE", "CPU %", memory, "MEM %", "PIDS", prose=(memory,), spare=("PIDS", "MEM %"))
    for row in rows:
        figures = _figures(row, row.get("memory_limit_bytes"))
        table.add(cell(row.get("slot")), cell(row.get("node_name")), *figures, cell(row.get("pids")) or "-")
    return table


def _hosts_table(rows: list[Answer]) -> TextTable:
    memory = "MEM USAGE / TOTAL"
    table = TextTable("HOST", "CPUS", "CPU %", memory, "MEM %", prose=(memory,), spare=("MEM %",))
    for row in rows:
        figures = _figures(row, row.get("memory_total_bytes"))
        table.add(cell(row.get("node_name")), cell(row.get("cpus")) or "-", *figures)
    return table


def _figures(row: Answer, limit_bytes: object) -> tuple[str, str | Text, str]:
    """Return the cells for CPU, memory and its share. Numbers are padded, so that a live table keeps its columns."""
    if row.get("unavailable"):
        return "-", Text(cell(row["unavailable"]), DIM), "-"
    used_bytes = _number(row.get("memory_bytes"))
    share = f"{100 * used_bytes / _number(limit_bytes):6.2f}%" if _number(limit_bytes) else "-"
    return (
        f"{_number(row.get('cpu_percent')):6.2f}%",
        f"{format_size(used_bytes):>9} / {format_size(limit_bytes)}",
        share,
    )


def _notes(answer: Answer) -> list[str]:
    notes = [
        f"{cell(row.get('name'))} is not shown: {cell(row['unavailable'])}"
        for row in rows_of(answer, "applications")
        if row.get("unavailable")
    ]
    for key, why in (("unanswered", "their nodes did not respond in time"), ("withheld", "your key has no access")):
        if answer.get(key):
            notes.append(f"{counted(len(answer[key]), 'more deployment')} not shown: {why}")
    return notes


def _number(value: object) -> float:
    return value if isinstance(value, int | float) else 0.0
