"""The tables of networks in ``gary network ls`` and ``gary status``."""

from __future__ import annotations

from rich.console import RenderableType

from gary.cli.connection.client import Answer
from gary.cli.output.cells import as_mapping, as_strings, cell, rows_of, short_id
from gary.cli.output.tables import TextTable
from gary.core.commands.node_names import listed


def shared_networks_table(answer: Answer) -> RenderableType:
    """Return the table of ``gary network ls``: the networks that several applications can share."""
    table = TextTable("NAME", "CONTAINERS", "SERVICES", "HELD BY", prose=("SERVICES", "HELD BY"), spare=("HELD BY",))
    for row in rows_of(answer, "deployments"):
        if network := as_mapping(row.get("network")):
            containers = rows_of(network, "containers")
            services = sorted({cell(container.get("service")) for container in containers})
            name = f"{cell(row.get('name'))}{' (internal)' if network.get('internal') else ''}"
            table.add(name, str(len(containers)), ", ".join(services), ", ".join(as_strings(row.get("members"))))
    return table


def network_containers_table(answer: Answer) -> RenderableType:
    """Return the table of the containers that are attached to a shared network."""
    table = TextTable("APPLICATION", "SERVICE", "ADDRESS", "NODE", "HEALTHY")
    for row in rows_of(as_mapping(answer.get("network")), "containers"):
        node = cell(row.get("node_name") or short_id(row.get("node")))
        application, healthy = cell(row.get("application")) or "-", "yes" if row.get("healthy") else "no"
        table.add(application, cell(row.get("service")), cell(row.get("address")), node, healthy)
    return table


def application_networks_table(answer: Answer) -> RenderableType:
    """Return the table of an application's networks, with their address ranges and attached services."""
    table = TextTable("NETWORK", "RANGE", "KIND", "SERVICES", prose=("KIND", "SERVICES"))
    for row in rows_of(answer, "networks"):
        kinds = ["internal"] if row.get("internal") else []
        kinds += [f"shared as {cell(row['shared'])}"] if row.get("shared") else []
        services = ", ".join(as_strings(row.get("services")))
        table.add(cell(row.get("name")), cell(row.get("range")) or "-", ", ".join(kinds) or "private", services)
    return table


def network_warnings(answer: Answer) -> list[str]:
    """Return a warning if some of a deployment's hosts have no private networking, or else an empty list."""
    hosts = list(as_strings(answer.get("without_network")))
    if not hosts:
        return []
    return [
        f"warning: no private networks on {listed(hosts)}: containers there cannot reach services by name or be "
        "reached by name; unless network_port is 0, run 'gary doctor' there to find the cause"
    ]
