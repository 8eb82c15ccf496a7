"""The output of ``gary backup``, ``gary backups`` and ``gary restore``, and their part of ``gary status``."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import TYPE_CHECKING

from rich.console import RenderableType

from gary.cli.deploy.plan_output import change_lines
from gary.cli.output.sizes import format_size
from gary.cli.output.tables import TextTable
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.cli.backups.after_restore import Step
    from gary.protocol.replies.backups import (
        BackupContents,
        BackupReply,
        BackupsReply,
        ReplacedData,
        RestorePlan,
        RestoreStatus,
    )
    from gary.protocol.replies.deploy import ChangeRow
    from gary.protocol.replies.status import StatusReply

_UNITS = (("days", 86_400, 2), ("h", 3600, 2), ("min", 60, 2), ("s", 1, 0))
"""Each unit of an age, with its length in seconds and the smallest amount for which it is used."""


def _time(value: int | None) -> str:
    return "" if value is None else time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(value))


def age(seconds: int | None) -> str:
    if seconds is None:
        return ""
    return next((f"{seconds // size} {unit} ago" for unit, size, least in _UNITS if seconds >= least * size), "")


def _part_lines(answer: BackupContents) -> list[str]:
    lines = []
    for part in answer["parts"]:
        kind, name = part["kind"], part["name"]
        what = {"dump": "dump", "anonymous": f"anonymous volume at {name}"}.get(kind, f"{kind} {name}")
        lines.append(f"  {', '.join(part['slots'])}: {what}, {format_size(part['size_bytes'])}")
    return lines


def left_out_lines(answer: BackupContents) -> list[str]:
    return [f"not in the backup: {line}" for line in answer["left_out"]]


def backup_lines(result: BackupReply) -> list[str]:
    name, id = result["name"], result["id"]
    size, removed = format_size(result["size_bytes"]), result["removed_backups"]
    return [
        f"{name}: backup {id} is complete, {size} in {result['repository']}",
        *_part_lines(result),
        *(f"  {row['slot']} was stopped for {row['seconds']} s" for row in result["stopped"]),
        *([f"removed {removed} old backup{'' if removed == 1 else 's'}"] if removed else []),
    ]


def backups_table(answer: BackupsReply) -> RenderableType:
    table = TextTable("ID", "STARTED", "AGE", "SIZE", "CLUSTER", spare=("SIZE", "AGE"))
    for row in answer["backups"]:
        cluster = "this one" if row["is_from_this_cluster"] else row["cluster"]
        started, size = _time(row["started_at"]), format_size(row["size_bytes"])
        table.add(row["id"], started, age(row["age_s"]), size, cluster)
    return table


def plan_lines(plan: RestorePlan) -> list[str]:
    origin = "" if plan["is_from_this_cluster"] else ", from another cluster"
    when = f"{_time(plan['started_at'])} ({age(plan['age_s'])})"
    drill = shell_command("gary drill {} --backup {}", plan["name"], plan["id"])
    return [
        f"{plan['name']}: backup {plan['id']} of {when}{origin}",
        *_part_lines(plan),
        *left_out_lines(plan),
        *(f"{slot} gets another host, because its own is down" for slot in plan["released"]),
        *(f"{name} is not set aside; it is deleted if its container is replaced" for name in plan["databases"]),
        *([f"warning: the repository is damaged; test this backup first: {drill}"] if plan["damage"] else []),
    ]


def changes_of_restore_lines(changes: Sequence[ChangeRow]) -> list[str]:
    lines = [f"  {line}" for line in change_lines(changes)]
    return ["the services go back to the backup's definitions:", *lines] if lines else []


def _kept_lines(restore: RestoreStatus, label: str) -> list[str]:
    """Return a line for each volume, path and snapshot that has data which the restore has replaced."""

    def line(row: ReplacedData, name: str) -> str:
        return f"{'data of an unfinished restore' if row['is_partial'] else label} on {row['node_name']}: {name}"

    snapshots = [line(row, f"snapshot {row['id']} of {row['slot']}") for row in restore["snapshots"]]
    return [*snapshots, *(line(row, row["name"]) for row in restore["set_aside"])]


def restored_lines(plan: RestorePlan, finished: RestoreStatus | None, missing: Sequence[Step]) -> list[str]:
    name = plan["name"]
    if finished is None:
        lines = [f"{name}: the restore has begun; to follow it: {shell_command('gary status {} --watch', name)}"]
    else:
        lines = [f"{name}: restored from backup {plan['id']}"]
        lines += [f"  {line}" for line in _kept_lines(finished, "previous data")]
    if missing:
        lines += ["", "Still missing:"]
    for step in missing:
        lines += [f"- {step['what']}:", f"    {step['command']}"]
    return lines


def last_backup_line(status: StatusReply, command: str | None) -> str:
    """``command`` makes a backup, if the user can make one now."""
    backup = status.get("backup")
    if backup is None or (last := backup["last"]) is None:
        restore = status.get("restore")
        none = f"none since the restore of {restore['backup']}" if restore else "none"
        return f"Last backup: {none}" + (f"; to make one now, run: {command}" if command else "")
    upcoming = f"; next at {at}" if (at := _time(backup["next_at"])) else ""
    return f"Last backup: {age(last['age_s'])}, {format_size(last['size_bytes'])}{upcoming}"


def needs_backup_details(status: StatusReply) -> bool:
    """Whether ``status_lines`` has more to say than ``last_backup_line``."""
    if (backup := status.get("backup")) is None:
        return False
    check, restore = backup["check"], status.get("restore")
    findings = backup["is_overdue"], backup["is_paused"], backup["failure"], backup["warning"]
    return any((*findings, check and check["damage"], restore and (restore["waiting"] or _kept_lines(restore, ""))))


def status_lines(status: StatusReply) -> list[str]:
    """Return the lines about backups for ``gary status``, or none if the application has no backup settings."""
    if (backup := status.get("backup")) is None:
        return []
    last, check = backup["last"], backup["check"]
    good = "none" if last is None else f"{last['id']}, {age(last['age_s'])}, {format_size(last['size_bytes'])}"
    checked = "none" if check is None else f"{age(check['age_s']) or 'none'}{' (DAMAGED)' if check['damage'] else ''}"
    resume = shell_command("gary start {} --resume", status["name"])
    upcoming = f"paused by a restore; to resume: {resume}" if backup["is_paused"] else _time(backup["next_at"])
    lines = [
        f"repository: {backup['repository']}",
        f"last complete: {good}{' (OVERDUE)' if backup['is_overdue'] else ''}",
        f"last check: {checked}",
        f"next: {upcoming or 'not scheduled'}",
        *([f"FAILED: {backup['failure']}"] if backup["failure"] else []),
        *([f"warning: {backup['warning']}"] if backup["warning"] else []),
    ]
    if (restore := status.get("restore")) is None:
        return lines
    if waiting := ", ".join(restore["waiting"]):
        lines.append(f"restoring backup {restore['backup']}: waiting for {waiting}")
    return [*lines, *_kept_lines(restore, "data from before the restore,")]
