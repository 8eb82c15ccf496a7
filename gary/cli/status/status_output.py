"""The output of ``gary status --verbose``: its sections, and the tables of services, members and data."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from rich.console import Group, RenderableType
from rich.text import Text

from gary.cli.backups.backup_output import status_lines
from gary.cli.containers import failed_container_logs
from gary.cli.deploy import rolling_update_status
from gary.cli.deploy.progress_output import url_lines
from gary.cli.drills.drill_output import drill_lines
from gary.cli.images.images_output import images_table, replication_line, under_replicated
from gary.cli.networks.addresses_output import address_parts
from gary.cli.networks.network_output import application_networks_table, network_containers_table
from gary.cli.output.cells import local_time
from gary.cli.output.sizes import format_size
from gary.cli.output.styles import BAD, PENDING, indented, styled_state
from gary.cli.output.tables import TextTable
from gary.cli.replication.replication_output import replication_section
from gary.cli.status.problems_output import causes_with_fixes, other_titles
from gary.cli.status.replica_table import missing_and_noted, problem_lines, service_health, slots_table
from gary.cli.status.schedules_output import schedule_parts
from gary.cli.status.verdict_output import styled_verdict
from gary.cli.volumes.move_output import slots_of, step_line
from gary.core.commands.node_names import listed
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.access import GrantRow
    from gary.protocol.replies.status import StatusReply

_SLOTS_SHOWN = 20


def status_page(answer: StatusReply, losses: Sequence[str] = ()) -> RenderableType:
    resilience = answer["resilience"]
    head = Text.assemble(
        (answer["name"], "bold"),
        "  ",
        styled_verdict(answer),
        f"  generation {answer['generation']}",
        f"  copies of its state: {resilience['have']} (minimum {resilience['wanted']})",
    )
    table = slots_table(answer, _SLOTS_SHOWN if answer["unlisted"] else None)
    network = answer.get("network")
    content = [network_containers_table(network)] if network else [services_table(answer), "", table]
    parts: list[RenderableType] = [head, *map(indented, url_lines(answer))]
    parts += map(indented, (*causes_with_fixes(answer), *other_titles(answer)))
    parts += ["", *content, *address_parts(answer["addresses"]), "", _members_table(answer)]
    if answer["images"]:
        parts += ["", images_table(answer)]
    if answer["networks"]:
        parts += ["", application_networks_table(answer)]
    if answer["data"]:
        parts += ["", _data_table(answer)]
    if answer.get("replication"):
        parts += ["", *replication_section(answer)]
    parts += section("If a host or zone is lost", losses)
    parts += [*schedule_parts(answer), *activity_sections(answer)]
    parts += section("Backups", status_lines(answer))
    parts += section("Drills", drill_lines(answer))
    parts += section("Labels", _service_labels(answer))
    limits = {row["key"]: _limits(row) for row in answer["grants"]}
    keys = [key + limits.get(key, "") for key in answer["operators"]]
    return Group(*parts, *section("Operator keys with access through any node", keys), *trouble_sections(answer))


def section(title: str, lines: Sequence[str], style: str = "") -> list[RenderableType]:
    """Return a blank line, the title and the lines, or nothing if there are none."""
    return ["", Text(title, style), *map(indented, lines)] if lines else []


def activity_sections(answer: StatusReply) -> list[RenderableType]:
    one_offs = [f"{row['name']} on {row['node']}" for row in answer["one_offs"]]
    moves = [f"{slots_of(move)}: {step_line(answer['name'], move)}" for move in answer["moves"]]
    return [*section("One-off containers", one_offs), *section("Moves", moves, PENDING)]


def trouble_sections(answer: StatusReply) -> list[RenderableType]:
    missing, with_notes = missing_and_noted(answer)
    return [
        *section("Nodes that are down", _down_nodes(answer), PENDING),
        *section("Updates", rolling_update_status.lines(answer), PENDING),
        *section("Notes", problem_lines(with_notes), PENDING),
        *section("Missing", [*problem_lines(missing), *map(replication_line, under_replicated(answer))], BAD),
        *section("Constraint violations", _violations(answer), PENDING),
        *section("Health check output", failed_container_logs.failing_checks(answer), BAD),
    ]


def _down_nodes(answer: StatusReply) -> list[str]:
    """Name the nodes that are down and that no problem names, as after a failover that has left nothing to repair."""
    named = {row["node_name"] for row in (*answer["problems"], *answer["other_problems"])}
    names = [name for name in answer.get("down_nodes", ()) if name not in named]
    return [f"{listed(names)}; see 'gary doctor'"] if names else []


def _violations(answer: StatusReply) -> list[str]:
    """Return a line for each replica whose node does not satisfy its constraints, and the command that moves them."""
    rows = answer["violations"]
    lines = [
        f"{row['slot']} on {row['node_name']}: {row['reason']}"
        + ("; it stays with its data" if row["stateful"] else "")
        for row in rows
    ]
    if not all(row["stateful"] for row in rows):
        lines.append(f"to move the stateless replicas, run: {shell_command('gary rebalance {}', answer['name'])}")
    return lines


def services_table(answer: StatusReply) -> RenderableType:
    table = TextTable("SERVICE", "HEALTHY", "UPDATED", "IMAGE", "RUNTIME", prose=("IMAGE",), spare=("RUNTIME",))
    for row in answer["services"]:
        updated = f"{row['updated']}/{row['wanted']}"
        counts = ("claim command", "-") if row["is_claim"] else (service_health(row), updated)
        table.add(row["name"], *counts, row["image"], row["runtime"])
    return table


def _members_table(answer: StatusReply) -> RenderableType:
    table = TextTable("MEMBER", "ROLE", "STATUS")
    holders = {copy["node"] for group in answer.get("replication", ()) for copy in group["copies"]}
    for row in answer["members"]:
        role = "keeps copies" if row["role"] == "witness" and row["node"] in holders else row["role"]
        table.add(row["name"], role, styled_state(row["status"]))
    return table


def _data_table(answer: StatusReply) -> RenderableType:
    """Return the table that shows which node stores each volume or data directory of a replica."""
    table = TextTable("DATA", "OF", "NODE", "SIZE", prose=("DATA",))
    for row in answer["data"]:
        table.add(row["source"], row["slot"], row["node_name"], format_size(row["size_bytes"]))
    return table


def _service_labels(answer: StatusReply) -> list[str]:
    return [f"{row['name']}: {key}={value}" for row in answer["services"] for key, value in row["labels"].items()]


def _limits(grant: GrantRow) -> str:
    until = f" until {local_time(grant['expires_at'])}" if grant["expires_at"] else ""
    return "" if grant["role"] == "admin" and not until else f"  {grant['role']}{until}"
