"""The default output of ``gary status``. The tables of ``--verbose`` appear only where something needs attention."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from rich.console import Group, RenderableType
from rich.text import Text

from gary.cli.backups.backup_output import last_backup_line, needs_backup_details, status_lines
from gary.cli.connection.client import Answer
from gary.cli.drills.drill_output import drill_lines
from gary.cli.output.cells import as_mapping, cell, healthy_ratio, rows_of
from gary.cli.output.styles import BAD, PENDING, Paragraph, indented, state_counts, styled_state
from gary.cli.output.tables import TextTable
from gary.cli.replication.replication_output import needs_replication_details, replication_section
from gary.cli.status.problems_output import causes_with_fixes, other_titles
from gary.cli.status.replica_table import displayed_slots
from gary.cli.status.schedules_output import schedule_parts
from gary.cli.status.status_output import activity_sections, section, trouble_sections
from gary.core.commands.node_names import counted, listed
from gary.text.shell_commands import shell_command

_LOSSES_SHOWN = 5


def summary_page(answer: Answer, addresses: Sequence[str], losses: Sequence[str]) -> RenderableType:
    """``addresses``: where clients reach the application. ``losses``: what the loss of each node would do."""
    if len(losses) > _LOSSES_SHOWN:
        losses = [*losses[: _LOSSES_SHOWN - 1], "for more, see: gary what-if"]
    parts: list[RenderableType] = [_heading(answer), *map(indented, addresses), "", _services_table(answer)]
    has_lost_one = any(row.get("state") == "held" for row in rows_of(answer, "slots"))
    parts += section(f"If {'another' if has_lost_one else 'a'} node is lost", losses)
    if lines := list(_backup_and_drill_lines(answer)):
        parts += ["", *map(Paragraph, lines)]
    parts += schedule_parts(answer, with_runs=False)
    parts += activity_sections(answer)
    problems = [*causes_with_fixes(answer), *other_titles(answer), *_missing_members(answer)]
    parts += section("Problems", problems, BAD if answer.get("state") == "degraded" else PENDING)
    parts += ["", *replication_section(answer, is_verbose=False)] if needs_replication_details(answer) else []
    parts += section("Backups", status_lines(answer) if needs_backup_details(answer) else ())
    parts += trouble_sections(answer)
    if rows_of(answer, "failures"):
        logs = shell_command("gary logs {} --previous", answer.get("name"))
        parts += ["", Paragraph(f"For the logs of the failed containers, run: {logs}")]
    return Group(*parts)


def _heading(answer: Answer) -> Text:
    name, services = (cell(answer.get("name")), "bold"), rows_of(answer, "services")
    if answer.get("state") == "whole" and services and all(row.get("stopped") for row in services):
        return Text.assemble(name, " is ", styled_state("stopped"))
    wanted = sum(row.get("wanted", 0) for row in services)
    healthy = sum(row.get("healthy", 0) for row in services)
    has_ended = any(slot.get("job") for slot in rows_of(answer, "slots")) or any(row.get("exited") for row in services)
    counts = f": {healthy} of {counted(wanted, 'replica')} healthy{' or done' * has_ended}" if wanted else ""
    return Text.assemble(name, " is ", styled_state(answer.get("state")), counts)


def _services_table(answer: Answer) -> TextTable:
    slots, copies = displayed_slots(answer), _copies_by_service(answer)
    headings = ("SERVICE", "HEALTHY", "NODES", *["COPIES OF ITS DATA"] * bool(copies))
    table = TextTable(*headings, prose=headings[1:])
    for row in (row for row in rows_of(answer, "services") if not row.get("is_claim")):
        name = cell(row.get("name"))
        own = [slot for slot in slots if slot.get("service") == name]
        nodes = listed(sorted({cell(slot["node_name"]) for slot in own if slot.get("node_name")}))
        table.add(name, _health(row, own), nodes, *[copies.get(name, "")] * bool(copies))
    return table


def _health(service: Answer, slots: Sequence[Answer]) -> Text:
    if any(slot.get("job") for slot in slots):
        return state_counts(slot.get("state") for slot in slots)
    parts = [healthy_ratio(service.get("healthy", 0) - service.get("exited", 0), service)]
    if old := sum(bool(slot.get("node")) and not slot.get("current") for slot in slots):
        parts.append(f"{old} not updated")
    if restarts := sum(slot.get("restarts") or 0 for slot in slots):
        parts.append(counted(restarts, "restart"))
    return Text(", ".join(parts))


def _copies_by_service(answer: Answer) -> dict[str, str]:
    """Return the nodes that have a usable copy, for each service with data."""
    nodes = {_service(row.get("slot")): set[str]() for row in rows_of(answer, "data")}
    for group in rows_of(answer, "replication"):
        made = (copy for copy in rows_of(group, "copies") if copy.get("age_s") is not None)
        usable = {
            cell(copy.get("node_name")) for copy in made if copy.get("is_reachable") and not copy.get("is_damaged")
        }
        for slot in group.get("slots", ()):
            nodes.setdefault(_service(slot), set()).update(usable)
    return {name: listed(sorted(each)) or "none" for name, each in nodes.items()}


def _service(slot: object) -> str:
    return cell(slot).partition("/")[0]


def _backup_and_drill_lines(answer: Answer) -> Iterator[str]:
    name, backup = answer.get("name"), as_mapping(answer.get("backup"))
    if answer.get("drill_of"):
        yield from drill_lines(answer)
        return
    if backup:
        yield last_backup_line(answer)
    elif rows_of(answer, "data") or rows_of(answer, "replication"):
        yield "Last backup: none; to make backups, add x-gary.backup to the Compose file"
    yield from (f"Last drill {line}" for line in drill_lines(answer))
    if backup.get("last") and not rows_of(answer, "drills"):
        yield f"Last drill: none; to test the backup, run: {shell_command('gary drill {} --backup', name)}"


def _missing_members(answer: Answer) -> list[str]:
    resilience = as_mapping(answer.get("resilience"))
    have, wanted = resilience.get("have", 0), resilience.get("wanted", 0)
    return [f"the application is stored on only {have} of {wanted} nodes so far"] if have < wanted else []
