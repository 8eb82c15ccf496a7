"""The tables of ``gary endpoints``: published ports, floating addresses and DNS names."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rich.console import Group, RenderableType

from gary.cli.networks.addresses_output import address_parts
from gary.cli.output.cells import in_slot_order
from gary.cli.output.tables import TextTable

if TYPE_CHECKING:
    from gary.protocol.replies.status import EndpointsReply


def endpoints_table(answer: EndpointsReply, *, is_verbose: bool = False) -> RenderableType:
    """Each replica has several DNS names in each network, so they are listed only on request."""
    table = TextTable(
        "SERVICE", "SLOT", "NODE", "ENDPOINT", "CONTAINER PORT", spare=("CONTAINER PORT", "SERVICE", "NODE")
    )
    rows = [(row, "ingress") for row in answer["ingress"]]
    rows += [(row, row["slot"]) for row in in_slot_order(answer["endpoints"])]
    for row, slot in rows:
        ports = f"{row['address']}:{row['port']}", f"{row['container_port']}/{row['protocol']}"
        table.add(row["service"], slot, row["node_name"], *ports)
    addresses = address_parts(answer["addresses"])
    parts = [table, *addresses] if rows else addresses[1:] or ["No healthy replica publishes a port."]
    names = dns_table(answer) if is_verbose else "Add --verbose to list the DNS names in its private networks."
    return Group(*parts, *(["", names] if answer["names"] else []))


def dns_table(answer: EndpointsReply) -> RenderableType:
    """Return the table of DNS names and the addresses that they resolve to.

    For a shared network, the second column shows applications instead of networks.
    """
    rows = answer["names"]
    is_shared = any("applications" in row for row in rows)
    table = TextTable("NAME", "APPLICATION" if is_shared else "NETWORK", "ADDRESSES", prose=("ADDRESSES",))
    for row in rows:
        scope = ", ".join(row["applications"]) if "applications" in row else row["network"]
        table.add(row["name"], scope or "-", ", ".join(row["addresses"]) or "-")
    return table
