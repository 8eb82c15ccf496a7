"""The default output of ``gary status``. The tables of ``--verbose`` appear only where something needs attention."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING

from rich.console import Group, RenderableType
from rich.text import Text

from gary.cli.backups.backup_output import last_backup_line, needs_backup_details, status_lines
from gary.cli.drills.drill_output import drill_lines
from gary.cli.output.styles import BAD, PENDING, Paragraph, indented, state_counts
from gary.cli.output.tables import TextTable
from gary.cli.replication.replication_output import needs_replication_details, replication_section
from gary.cli.status.problems_output import causes_with_fixes, other_titles
from gary.cli.status.replica_table import displayed_slots, service_health
from gary.cli.status.schedules_output import schedule_parts
from gary.cli.status.status_output import activity_sections, section, trouble_sections
from gary.cli.status.verdict_output import has_caveat, styled_verdict
from gary.core.commands.node_names import counted, listed
from gary.model.identity import service_of
from gary.model.problem_codes import ProblemCode
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.status import ServiceRow, SlotRow, StatusReply

_LOSSES_SHOWN = 5


def summary_page(
    answer: StatusReply, addresses: Sequence[str], losses: Sequence[str], commands: Mapping[str, str]
) -> RenderableType:
    """``addresses``: where clients reach the application. ``losses``: what the loss of each node would do.

    ``commands``: the command of each action that is possible.
    """
    if len(losses) > _LOSSES_SHOWN:
        losses = [*losses[: _LOSSES_SHOWN - 1], "for more, see: gary what-if"]
    parts: list[RenderableType] = [_heading(answer), *map(indented, addresses), "", _services_table(answer)]
    has_lost_one = any(row["state"] == "held" for row in answer["slots"])
    parts += section(f"If {'another' if has_lost_one else 'a'} node is lost", losses)
    if lines := list(_backup_and_drill_lines(answer, commands)):
        parts += ["", *map(Paragraph, lines)]
    parts += schedule_parts(answer, with_runs=False)
    parts += activity_sections(answer)
    problems = [*causes_with_fixes(answer), *other_titles(answer), *_missing_members(answer)]
    parts += section("Problems", problems, BAD if answer["state"] == "degraded" else PENDING)
    parts += ["", *replication_section(answer, is_verbose=False)] if needs_replication_details(answer) else []
    parts += section("Backups", status_lines(answer) if needs_backup_details(answer) else ())
    parts += trouble_sections(answer)
    if answer["failures"]:
        logs = shell_command("gary logs {} --previous", answer["name"])
        parts += ["", Paragraph(f"For the logs of the failed containers, run: {logs}")]
    return Group(*parts)


def _heading(answer: StatusReply) -> Text:
    name, services = (answer["name"], "bold"), answer["services"]
    wanted = sum(row["wanted"] for row in services)
    servers = _exited_servers(answer)
    healthy = sum(row["healthy"] - row["exited"] * (row["name"] in servers) for row in services)
    has_ended = any(slot.get("job") and slot["service"] not in servers for slot in answer["slots"])
    has_ended = has_ended or any(row["exited"] and row["name"] not in servers for row in services)
    counts = f": {healthy} of {counted(wanted, 'replica')} healthy{' or done' * has_ended}" if wanted else ""
    return Text.assemble(name, " is ", styled_verdict(answer, ""), counts, ", but needs attention" * has_caveat(answer))


def _exited_servers(answer: StatusReply) -> set[str | None]:
    return {row.get("service") for row in answer["problems"] if row["code"] == ProblemCode.SERVER_EXITED}


def _services_table(answer: StatusReply) -> TextTable:
    slots, copies = displayed_slots(answer), _copies_by_service(answer)
    headings = ("SERVICE", "HEALTHY", "NODES", *["COPIES OF ITS DATA"] * bool(copies))
    table = TextTable(*headings, prose=headings[1:])
    for row in (row for row in answer["services"] if not row["is_claim"]):
        name = row["name"]
        own = [slot for slot in slots if slot["service"] == name]
        nodes = listed(sorted({slot["node_name"] for slot in own if slot["node_name"]}))
        health = Text(service_health(row)) if name in _exited_servers(answer) else _health(row, own)
        table.add(name, health, nodes, *[copies.get(name, "")] * bool(copies))
    return table


def _health(service: ServiceRow, slots: Sequence[SlotRow]) -> Text:
    if any(slot.get("job") for slot in slots):
        return state_counts(slot["state"] for slot in slots)
    parts = [service_health(service)]
    if old := sum(bool(slot["node"]) and not slot["current"] for slot in slots):
        parts.append(f"{old} not updated")
    if restarts := sum(slot["restarts"] for slot in slots):
        parts.append(counted(restarts, "restart"))
    return Text(", ".join(parts))


def _copies_by_service(answer: StatusReply) -> dict[str, str]:
    """Return the nodes that have a usable copy, for each service with data."""
    nodes = {service_of(row["slot"]): set[str]() for row in answer["data"]}
    for group in answer.get("replication", ()):
        made = (copy for copy in group["copies"] if copy["age_s"] is not None)
        usable = {copy["node_name"] for copy in made if copy["is_reachable"] and not copy["is_damaged"]}
        for slot in group["slots"]:
            nodes.setdefault(service_of(slot), set()).update(usable)
    return {name: listed(sorted(each)) or "none" for name, each in nodes.items()}


def _backup_and_drill_lines(answer: StatusReply, commands: Mapping[str, str]) -> Iterator[str]:
    backup = answer.get("backup")
    if answer.get("drill_of"):
        yield from drill_lines(answer)
        return
    if backup:
        yield last_backup_line(answer, commands.get("backup"))
    elif answer["data"] or answer.get("replication"):
        yield "Last backup: none; to make backups, add x-gary.backup to the Compose file"
    yield from (f"Last drill {line}" for line in drill_lines(answer))
    if backup and backup["last"] and not answer.get("drills"):
        command = commands.get("drill_backup")
        yield "Last drill: none" + (f"; to test the backup, run: {command}" if command else "")


def _missing_members(answer: StatusReply) -> list[str]:
    have, wanted = answer["resilience"]["have"], answer["resilience"]["wanted"]
    return [f"the application is stored on only {have} of {wanted} nodes so far"] if have < wanted else []
