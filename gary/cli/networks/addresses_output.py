"""The floating addresses of an application and their holders, as a table and as lines."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from rich.console import RenderableType
from rich.text import Text

from gary.cli.output.styles import BAD
from gary.cli.output.tables import TextTable

if TYPE_CHECKING:
    from gary.protocol.replies.status import AddressRow, StatusReply


def address_parts(rows: Sequence[AddressRow]) -> list[RenderableType]:
    """Return a blank line and the table, or nothing if the application has no address."""
    claims = ["CLAIMED WITH"] if any(row["claim"] for row in rows) else []
    table = TextTable("ADDRESS", "HOLDER", "SERVICES", "PORTS", *claims, prose=("SERVICES", "PORTS"), spare=claims)
    for row in rows:
        table.add(
            row["address"],
            row["node_name"] or Text("none", BAD),
            ", ".join(row["services"]),
            port_list(row) or "-",
            *([row["claim"] or "-"] if claims else []),
        )
    return ["", table] if rows else []


def port_list(row: AddressRow) -> str:
    return ", ".join(f"{port['port']}/{port['protocol']}" for port in row["ports"])


def holder_lines(status: StatusReply) -> list[str]:
    """Return a line for each address while a deploy waits."""
    return [
        f"{row['address']} " + (f"held by {row['node_name']}" if row["node_name"] else "not held yet")
        for row in status["addresses"]
    ]
