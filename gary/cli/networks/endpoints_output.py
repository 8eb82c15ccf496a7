"""The tables of ``gary endpoints``: published ports, floating addresses and DNS names."""

from __future__ import annotations

from rich.console import Group, RenderableType

from gary.cli.connection.client import Answer
from gary.cli.networks.addresses_output import address_parts
from gary.cli.output.cells import as_strings, cell, in_slot_order, rows_of
from gary.cli.output.tables import TextTable


def endpoints_table(answer: Answer) -> RenderableType:
    table = TextTable(
        "SERVICE", "SLOT", "NODE", "ENDPOINT", "CONTAINER PORT", spare=("CONTAINER PORT", "SERVICE", "NODE")
    )
    for row in in_slot_order(rows_of(answer, "endpoints")):
        table.add(
            cell(row.get("service")),
            cell(row.get("slot")),
            cell(row.get("node_name")),
            f"{cell(row.get('address'))}:{cell(row.get('port'))}",
            f"{cell(row.get('container_port'))}/{cell(row.get('protocol'))}",
        )
    addresses = address_parts(answer)
    # An application with only ingress ports has no endpoint of a replica.
    parts = [table, *addresses] if rows_of(answer, "endpoints") or not addresses else addresses[1:]
    return Group(*parts, *(["", dns_table(answer)] if rows_of(answer, "names") else []))


def dns_table(answer: Answer) -> RenderableType:
    """Return the table of DNS names and the addresses that they resolve to.

    For a shared network, the second column shows applications instead of networks.
    """
    rows = rows_of(answer, "names")
    is_shared = any("applications" in row for row in rows)
    table = TextTable("NAME", "APPLICATION" if is_shared else "NETWORK", "ADDRESSES", prose=("ADDRESSES",))
    for row in rows:
        scope = ", ".join(as_strings(row.get("applications"))) if is_shared else cell(row.get("network"))
        table.add(cell(row.get("name")), scope or "-", ", ".join(as_strings(row.get("addresses"))) or "-")
    return table
