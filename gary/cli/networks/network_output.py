"""The tables of networks in ``gary network ls`` and ``gary status``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rich.console import RenderableType

from gary.cli.output.tables import TextTable
from gary.core.commands.node_names import listed

if TYPE_CHECKING:
    from gary.protocol.replies.status import PsReply, SharedNetwork, StatusReply, WithoutNetwork


def shared_networks_table(answer: PsReply) -> RenderableType:
    """Return the table of ``gary network ls``: the networks that several applications can share."""
    table = TextTable("NAME", "CONTAINERS", "SERVICES", "HELD BY", prose=("SERVICES", "HELD BY"), spare=("HELD BY",))
    for row in answer["deployments"]:
        if network := row.get("network"):
            containers = network["containers"]
            services = sorted({container["service"] for container in containers})
            name = f"{row['name']}{' (internal)' if network['internal'] else ''}"
            table.add(name, str(len(containers)), ", ".join(services), ", ".join(row["members"]))
    return table


def network_containers_table(network: SharedNetwork) -> RenderableType:
    """Return the table of the containers that are attached to a shared network."""
    table = TextTable("APPLICATION", "SERVICE", "ADDRESS", "NODE", "HEALTHY")
    for row in network["containers"]:
        application, healthy = row["application"] or "-", "yes" if row["healthy"] else "no"
        table.add(application, row["service"], row["address"], row["node_name"], healthy)
    return table


def application_networks_table(answer: StatusReply) -> RenderableType:
    """Return the table of an application's networks, with their address ranges and attached services."""
    table = TextTable("NETWORK", "RANGE", "KIND", "SERVICES", prose=("KIND", "SERVICES"))
    for row in answer["networks"]:
        kinds = ["internal"] if row["internal"] else []
        kinds += [f"shared as {row['shared']}"] if row["shared"] else []
        services = ", ".join(row["services"])
        table.add(row["name"], row["range"] or "-", ", ".join(kinds) or "private", services)
    return table


def network_warnings(answer: WithoutNetwork) -> list[str]:
    """Return a warning if some of a deployment's hosts have no private networking, or else an empty list."""
    hosts = answer["without_network"]
    if not hosts:
        return []
    return [
        f"warning: no private networks on {listed(hosts)}: containers there cannot reach services by name or be "
        "reached by name; unless network_port is 0, run 'gary doctor' there to find the cause"
    ]
