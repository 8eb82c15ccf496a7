"""The tables of ``gary ps``, and the cells that the dashboard's overview shares with them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from rich.console import RenderableType
from rich.text import Text

from gary.cli.backups.backup_output import age
from gary.cli.connection.client import Answer
from gary.cli.output.cells import as_mapping, as_strings, cell, healthy_ratio, rows_of
from gary.cli.output.styles import styled_state
from gary.cli.output.tables import TextTable
from gary.core.commands.node_names import listed

_ALWAYS = ("NAME", "STATE", "HEALTHY")


def overview_table(answer: Answer, outcomes: Mapping[str, str]) -> RenderableType:
    """Return the default table, without its empty columns. ``outcomes``: see ``worst_outcomes``."""
    rows: list[dict[str, str | Text]] = [
        {
            **_first_cells(row),
            "ADDRESS": listed(client_addresses(row), 1),
            "NODE LOSS": outcomes.get(cell(row.get("name")), ""),
            "BACKUP": backup_age(row),
            "DRILL": _drill(row),
            "NODES": listed(list(as_strings(row.get("nodes"))), 3),
        }
        for row in _applications(answer)
    ]
    headings = [key for key in rows[0] if any(row[key] for row in rows)] if rows else list(_ALWAYS)
    spare = [key for key in ("NODES", "DRILL", "BACKUP", "NODE LOSS") if key in headings]
    table = TextTable(*headings, prose=("ADDRESS",), spare=spare)
    for row in rows:
        table.add(*(row[key] for key in headings))
    return table


def ps_table(answer: Answer) -> RenderableType:
    """Return the table of ``--verbose``."""
    table = TextTable(*_ALWAYS, "SERVICES", "MEMBERS", prose=("SERVICES", "MEMBERS"), spare=("MEMBERS", "SERVICES"))
    for row in _applications(answer):
        services, stopped = row.get("services"), row.get("stopped")
        note = f" ({cell(stopped)} stopped)" if stopped and not _is_stopped(row) else ""
        table.add(
            *_first_cells(row).values(),
            ", ".join(as_strings(services)) if isinstance(services, list) else cell(services) + note,
            ", ".join(as_strings(row.get("members"))),
        )
    return table


def client_addresses(row: Answer) -> list[str]:
    """Return the URLs of an application, or else its floating addresses or fixed ports."""
    ports = list(as_strings(row.get("ports")))
    return (
        [f"https://{cell(each.get('domain'))}" for each in rows_of(row, "domains")]
        or list(as_strings(row.get("floating_addresses")))
        or [f"port {port}" for port in ports]
    )


def backup_age(row: Answer) -> str:
    backup = as_mapping(row.get("backup"))
    return age(as_mapping(backup.get("last")).get("age_s")) or ("none" if backup else "")


def _drill(row: Answer) -> str:
    last = min(rows_of(row, "drills"), key=lambda drill: drill.get("age_s", 0), default={})
    return f"{'passed' if last.get('passed') else 'FAILED'} {age(last.get('age_s'))}" if last else ""


def _applications(answer: Answer) -> Iterator[Answer]:
    return (row for row in rows_of(answer, "deployments") if not row.get("network") and not row.get("secret"))


def _is_stopped(row: Answer) -> bool:
    return bool(row.get("stopped")) and row["stopped"] == row.get("services") and row.get("state") == "whole"


def _first_cells(row: Answer) -> dict[str, str | Text]:
    state = styled_state("stopped" if _is_stopped(row) else row.get("state"))
    return dict(zip(_ALWAYS, (cell(row.get("name")), state, healthy_ratio(row.get("healthy"), row)), strict=True))
