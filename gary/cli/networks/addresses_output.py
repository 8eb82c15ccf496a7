"""The floating addresses of an application and their holders, as a table and as lines."""

from __future__ import annotations

from rich.console import RenderableType
from rich.text import Text

from gary.cli.connection.client import Answer
from gary.cli.output.cells import as_strings, cell, rows_of
from gary.cli.output.styles import BAD
from gary.cli.output.tables import TextTable


def address_parts(answer: Answer) -> list[RenderableType]:
    """Return a blank line and the table, or nothing if the application has no address."""
    rows = rows_of(answer, "addresses")
    claims = ["CLAIMED WITH"] if any(row.get("claim") for row in rows) else []
    table = TextTable("ADDRESS", "HOLDER", "SERVICES", "PORTS", *claims, prose=("SERVICES", "PORTS"), spare=claims)
    for row in rows:
        table.add(
            cell(row.get("address")),
            cell(row.get("node_name")) or Text("none", BAD),
            ", ".join(as_strings(row.get("services"))),
            port_list(row) or "-",
            *([cell(row.get("claim")) or "-"] if claims else []),
        )
    return ["", table] if rows else []


def port_list(row: Answer) -> str:
    return ", ".join(f"{cell(port.get('port'))}/{cell(port.get('protocol'))}" for port in rows_of(row, "ports"))


def holder_lines(status: Answer) -> list[str]:
    """Return a line for each address while a deploy waits."""
    return [
        f"{cell(row.get('address'))} "
        + (f"held by {cell(row['node_name'])}" if row.get("node_name") else "not held yet")
        for row in rows_of(status, "addresses")
    ]
