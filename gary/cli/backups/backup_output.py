"""The output of ``gary backup``, ``gary backups`` and ``gary restore``, and their part of ``gary status``."""

from __future__ import annotations

import time

from rich.console import RenderableType

from gary.cli.connection.client import Answer
from gary.cli.output.cells import as_mapping, as_strings, cell, rows_of
from gary.cli.output.sizes import format_size
from gary.cli.output.tables import TextTable
from gary.text.shell_commands import shell_command

_UNITS = (("days", 86_400, 2), ("h", 3600, 2), ("min", 60, 2), ("s", 1, 0))
"""Each unit of an age, with its length in seconds and the smallest amount for which it is used."""


def _time(value: object) -> str:
    return time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(value)) if isinstance(value, int) else ""


def age(seconds: object) -> str:
    if not isinstance(seconds, int):
        return ""
    return next((f"{seconds // size} {unit} ago" for unit, size, least in _UNITS if seconds >= least * size), "")


def _part_lines(answer: Answer) -> list[str]:
    lines = []
    for part in rows_of(answer, "parts"):
        kind, name = cell(part.get("kind")), cell(part.get("name"))
        what = {"dump": "dump", "anonymous": f"anonymous volume at {name}"}.get(kind, f"{kind} {name}")
        lines.append(f"  {', '.join(as_strings(part.get('slots')))}: {what}, {format_size(part.get('size_bytes'))}")
    return lines


def left_out_lines(answer: Answer) -> list[str]:
    return [f"not in the backup: {line}" for line in as_strings(answer.get("left_out"))]


def backup_lines(result: Answer) -> list[str]:
    name, id = cell(result.get("name")), cell(result.get("id"))
    size, removed = format_size(result.get("size_bytes")), result.get("removed_backups")
    return [
        f"{name}: backup {id} is complete, {size} in {result.get('repository')}",
        *_part_lines(result),
        *(f"  {row.get('slot')} was stopped for {row.get('seconds')} s" for row in rows_of(result, "stopped")),
        *([f"removed {removed} old backup{'' if removed == 1 else 's'}"] if removed else []),
    ]


def backups_table(answer: Answer) -> RenderableType:
    table = TextTable("ID", "STARTED", "AGE", "SIZE", "CLUSTER", spare=("SIZE", "AGE"))
    for row in rows_of(answer, "backups"):
        cluster = "this one" if row.get("is_from_this_cluster") else cell(row.get("cluster"))
        started, size = _time(row.get("started_at")), format_size(row.get("size_bytes"))
        table.add(cell(row.get("id")), started, age(row.get("age_s")), size, cluster)
    return table


def plan_lines(plan: Answer) -> list[str]:
    origin = "" if plan.get("is_from_this_cluster") else ", from another cluster"
    when = f"{_time(plan.get('started_at'))} ({age(plan.get('age_s'))})"
    drill = shell_command("gary drill {} --backup {}", str(plan.get("name")), str(plan.get("id")))
    return [
        f"{cell(plan.get('name'))}: backup {cell(plan.get('id'))} of {when}{origin}",
        *_part_lines(plan),
        *left_out_lines(plan),
        *(f"{slot} gets another host, because its own is down" for slot in as_strings(plan.get("released"))),
        *([f"warning: the repository is damaged; test this backup first: {drill}"] if plan.get("damage") else []),
    ]


def _kept_lines(restore: Answer, label: str) -> list[str]:
    """Return a line for each volume, path and snapshot that has data which the restore has replaced."""
    kept = [(row, f"snapshot {row.get('id')} of {row.get('slot')}") for row in rows_of(restore, "snapshots")]
    kept += [(row, cell(row.get("name"))) for row in rows_of(restore, "set_aside")]
    return [
        f"{'data of an unfinished restore' if row.get('is_partial') else label} on {row.get('node_name')}: {name}"
        for row, name in kept
    ]


def restored_lines(plan: Answer) -> list[str]:
    name = cell(plan.get("name"))
    if "set_aside" in plan:
        lines = [f"{name}: restored from backup {cell(plan.get('id'))}"]
    else:
        lines = [f"{name}: the restore has begun; to follow it: {shell_command('gary status {} --watch', name)}"]
    lines += [f"  {line}" for line in _kept_lines(plan, "previous data")]
    if missing := rows_of(plan, "missing"):
        lines += ["", "Still missing:"]
    for step in missing:
        lines += [f"- {step.get('what')}:", f"    {step.get('command')}"]
    return lines


def last_backup_line(status: Answer) -> str:
    backup = as_mapping(status.get("backup"))
    if not (last := as_mapping(backup.get("last"))):
        return f"Last backup: none; to make one now, run: {shell_command('gary backup {}', status.get('name'))}"
    upcoming = f"; next at {at}" if (at := _time(backup.get("next_at"))) else ""
    return f"Last backup: {age(last.get('age_s'))}, {format_size(last.get('size_bytes'))}{upcoming}"


def needs_backup_details(status: Answer) -> bool:
    """Whether ``status_lines`` has more to say than ``last_backup_line``."""
    backup, restore = as_mapping(status.get("backup")), as_mapping(status.get("restore"))
    findings = *map(backup.get, ("is_overdue", "is_paused", "failure", "warning")), restore.get("waiting")
    return any((*findings, _kept_lines(restore, ""), as_mapping(backup.get("check")).get("damage")))


def status_lines(status: Answer) -> list[str]:
    """Return the lines about backups for ``gary status``, or none if the application has no backup settings."""
    if not (backup := as_mapping(status.get("backup"))):
        return []
    last, restore = as_mapping(backup.get("last")), as_mapping(status.get("restore"))
    good = f"{cell(last.get('id'))}, {age(last.get('age_s'))}, {format_size(last.get('size_bytes'))}"
    check = as_mapping(backup.get("check"))
    resume = shell_command("gary start {} --resume", status.get("name"))
    upcoming = f"paused by a restore; to resume: {resume}" if backup.get("is_paused") else _time(backup.get("next_at"))
    lines = [
        f"repository: {cell(backup.get('repository'))}",
        f"last complete: {good if last else 'none'}{' (OVERDUE)' if backup.get('is_overdue') else ''}",
        f"last check: {age(check.get('age_s')) or 'none'}{' (DAMAGED)' if check.get('damage') else ''}",
        f"next: {upcoming or 'not scheduled'}",
        *([f"FAILED: {backup['failure']}"] if backup.get("failure") else []),
        *([f"warning: {backup['warning']}"] if backup.get("warning") else []),
    ]
    if waiting := ", ".join(as_strings(restore.get("waiting"))):
        lines.append(f"restoring backup {cell(restore.get('backup'))}: waiting for {waiting}")
    return [*lines, *_kept_lines(restore, "data from before the restore,")]
