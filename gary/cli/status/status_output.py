"""The output of ``gary status --verbose``: its sections, and the tables of services, members and data."""

from __future__ import annotations

from collections.abc import Sequence

from rich.console import Group, RenderableType
from rich.text import Text

from gary.cli.backups.backup_output import status_lines
from gary.cli.connection.client import Answer
from gary.cli.containers import failed_container_logs
from gary.cli.deploy import rolling_update_status
from gary.cli.deploy.progress_output import url_lines
from gary.cli.drills.drill_output import drill_lines
from gary.cli.images.images_output import images_table, replication_line, under_replicated
from gary.cli.networks.addresses_output import address_parts
from gary.cli.networks.network_output import application_networks_table, network_containers_table
from gary.cli.output.cells import as_mapping, as_strings, cell, healthy_ratio, local_time, ratio, rows_of, short_id
from gary.cli.output.sizes import format_size
from gary.cli.output.styles import BAD, PENDING, indented, styled_state
from gary.cli.output.tables import TextTable
from gary.cli.replication.replication_output import replication_section
from gary.cli.status.problems_output import causes_with_fixes, other_titles
from gary.cli.status.replica_table import problem_lines, slots_table, unlisted_counts
from gary.cli.status.schedules_output import schedule_parts
from gary.cli.volumes.move_output import slots_of, step_line
from gary.text.shell_commands import shell_command

_SLOTS_SHOWN = 20


def status_page(answer: Answer, losses: Sequence[str] = ()) -> RenderableType:
    resilience = as_mapping(answer.get("resilience"))
    head = Text.assemble(
        (cell(answer.get("name")), "bold"),
        "  ",
        styled_state(answer.get("state")),
        f"  generation {cell(answer.get('generation'))}",
        f"  copies of its state: {cell(resilience.get('have'))} (minimum {cell(resilience.get('wanted'))})",
    )
    table = slots_table(answer, _SLOTS_SHOWN if unlisted_counts(answer) else None)
    content = [network_containers_table(answer)] if answer.get("network") else [services_table(answer), "", table]
    parts: list[RenderableType] = [head, *map(indented, url_lines(answer))]
    parts += map(indented, (*causes_with_fixes(answer), *other_titles(answer)))
    parts += ["", *content, *address_parts(answer), "", _members_table(answer)]
    if rows_of(answer, "images"):
        parts += ["", images_table(answer)]
    if rows_of(answer, "networks"):
        parts += ["", application_networks_table(answer)]
    if rows_of(answer, "data"):
        parts += ["", _data_table(answer)]
    if rows_of(answer, "replication"):
        parts += ["", *replication_section(answer)]
    parts += section("If a host or zone is lost", losses)
    parts += [*schedule_parts(answer), *activity_sections(answer)]
    parts += section("Backups", status_lines(answer))
    parts += section("Drills", drill_lines(answer))
    parts += section("Labels", _service_labels(answer))
    limits = {cell(row.get("key")): _limits(row) for row in rows_of(answer, "grants")}
    keys = [key + limits.get(key, "") for key in as_strings(answer.get("operators"))]
    return Group(*parts, *section("Operator keys with access through any node", keys), *trouble_sections(answer))


def section(title: str, lines: Sequence[str], style: str = "") -> list[RenderableType]:
    """Return a blank line, the title and the lines, or nothing if there are none."""
    return ["", Text(title, style), *map(indented, lines)] if lines else []


def activity_sections(answer: Answer) -> list[RenderableType]:
    one_offs = [f"{cell(row.get('name'))} on {cell(row.get('node'))}" for row in rows_of(answer, "one_offs")]
    moves = [f"{slots_of(move)}: {step_line(cell(answer.get('name')), move)}" for move in rows_of(answer, "moves")]
    return [*section("One-off containers", one_offs), *section("Moves", moves, PENDING)]


def trouble_sections(answer: Answer) -> list[RenderableType]:
    return [
        *section("Waiting for an upgrade", _upgrade_waits(answer), PENDING),
        *section("Updates", rolling_update_status.lines(answer), PENDING),
        *section("Missing", [*problem_lines(answer), *map(replication_line, under_replicated(answer))], BAD),
        *section("Constraint violations", _violations(answer), PENDING),
        *section("Health check output", failed_container_logs.failing_checks(answer), BAD),
    ]


def _violations(answer: Answer) -> list[str]:
    """Return a line for each replica whose node does not satisfy its constraints, and the command that moves them."""
    rows = rows_of(answer, "violations")
    lines = [
        f"{cell(row.get('slot'))} on {cell(row.get('node_name'))}: {cell(row.get('reason'))}"
        + ("; it stays with its data" if row.get("stateful") else "")
        for row in rows
    ]
    if not all(row.get("stateful") for row in rows):
        lines.append(f"to move the stateless replicas, run: {shell_command('gary rebalance {}', answer.get('name'))}")
    return lines


def services_table(answer: Answer) -> RenderableType:
    table = TextTable("SERVICE", "HEALTHY", "UPDATED", "IMAGE", "RUNTIME", prose=("IMAGE",), spare=("RUNTIME",))
    for row in rows_of(answer, "services"):
        healthy = healthy_ratio(row["healthy"] - row["exited"] if row.get("exited") else row.get("healthy"), row)
        counts = (
            ("claim command", "-") if row.get("is_claim") else (healthy, ratio(row.get("updated"), row.get("wanted")))
        )
        table.add(
            cell(row.get("name")),
            *counts,
            cell(row.get("image")),
            cell(row.get("runtime")),
        )
    return table


def _members_table(answer: Answer) -> RenderableType:
    table = TextTable("MEMBER", "ROLE", "STATUS")
    holders = {copy.get("node") for group in rows_of(answer, "replication") for copy in rows_of(group, "copies")}
    for row in rows_of(answer, "members"):
        role = "keeps copies" if row.get("role") == "witness" and row.get("node") in holders else cell(row.get("role"))
        table.add(cell(row.get("name") or short_id(row.get("node"))), role, styled_state(row.get("status")))
    return table


def _data_table(answer: Answer) -> RenderableType:
    """Return the table that shows which node stores each volume or data directory of a replica."""
    table = TextTable("DATA", "OF", "NODE", "SIZE", prose=("DATA",))
    for row in rows_of(answer, "data"):
        table.add(
            cell(row.get("source")),
            cell(row.get("slot")),
            cell(row.get("node_name") or short_id(row.get("node"))),
            format_size(row.get("size_bytes")),
        )
    return table


def _service_labels(answer: Answer) -> list[str]:
    return [
        f"{cell(row.get('name'))}: {cell(key)}={cell(value)}"
        for row in rows_of(answer, "services")
        for key, value in as_mapping(row.get("labels")).items()
    ]


def _upgrade_waits(answer: Answer) -> list[str]:
    older = ", ".join(as_strings(answer.get("cannot_read")))
    return [f"{older} cannot run this deployment until upgraded to a newer Gary version"] if older else []


def _limits(grant: Answer) -> str:
    until = f" until {local_time(grant['expires_at'])}" if grant.get("expires_at") else ""
    return "" if grant.get("role") == "admin" and not until else f"  {cell(grant.get('role'))}{until}"
