"""The tables of ``gary ps``, and the cells that the dashboard's overview shares with them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from rich.console import RenderableType
from rich.text import Text

from gary.cli.application_names import is_application
from gary.cli.backups.backup_output import age
from gary.cli.output.tables import TextTable
from gary.cli.status.replica_table import healthy_ratio
from gary.cli.status.verdict_output import styled_verdict, verdict_word
from gary.core.commands.node_names import listed

if TYPE_CHECKING:
    from gary.protocol.replies.status import PsReply, SummaryReply

_ALWAYS = ("NAME", "STATE", "HEALTHY")


def overview_table(answer: PsReply, outcomes: Mapping[str, str]) -> RenderableType:
    """Return the default table, without its empty columns. ``outcomes``: see ``worst_outcomes``."""
    rows: list[dict[str, str | Text]] = [
        {
            **_first_cells(row),
            "ADDRESS": listed(client_addresses(row), 1),
            "NODE LOSS": outcomes.get(row["name"], ""),
            "BACKUP": backup_age(row),
            "DRILL": _drill(row),
            "NODES": listed(row["nodes"], 3),
        }
        for row in filter(is_application, answer["deployments"])
    ]
    headings = [key for key in rows[0] if any(row[key] for row in rows)] if rows else list(_ALWAYS)
    spare = [key for key in ("NODES", "DRILL", "BACKUP", "NODE LOSS") if key in headings]
    table = TextTable(*headings, prose=("ADDRESS",), spare=spare)
    for row in rows:
        table.add(*(row[key] for key in headings))
    return table


def ps_table(answer: PsReply) -> RenderableType:
    """Return the table of ``--verbose``."""
    table = TextTable(*_ALWAYS, "SERVICES", "MEMBERS", prose=("SERVICES", "MEMBERS"), spare=("MEMBERS", "SERVICES"))
    for row in filter(is_application, answer["deployments"]):
        note = f" ({row['stopped']} stopped)" if row["stopped"] and verdict_word(row) != "stopped" else ""
        table.add(*_first_cells(row).values(), f"{row['services']}{note}", ", ".join(row["members"]))
    return table


def client_addresses(row: SummaryReply) -> list[str]:
    """Return the URLs of an application, or else its floating addresses or fixed ports."""
    return (
        [f"https://{each['domain']}" for each in row["domains"]]
        or row["floating_addresses"]
        or [f"port {port}" for port in row["ports"]]
    )


def backup_age(row: SummaryReply) -> str:
    if "backup" not in row:
        return ""
    return age(last["age_s"]) if (last := row["backup"]["last"]) else "none"


def _drill(row: SummaryReply) -> str:
    last = min(row.get("drills", ()), key=lambda drill: drill["age_s"], default=None)
    return f"{'passed' if last['passed'] else 'FAILED'} {age(last['age_s'])}" if last else ""


def _first_cells(row: SummaryReply) -> dict[str, str | Text]:
    state = styled_verdict(row)
    return dict(
        zip(_ALWAYS, (row["name"], state, healthy_ratio(row["healthy"], row["wanted"], row["exited"])), strict=True)
    )
