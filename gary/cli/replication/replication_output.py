"""The output about replicated data: its part of ``gary status`` and ``gary ps``, promotions and snapshots."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rich.console import RenderableType
from rich.padding import Padding
from rich.text import Text

from gary.cli.backups.backup_output import age
from gary.cli.output.cells import local_time
from gary.cli.output.sizes import format_size
from gary.cli.output.styles import BAD, GOOD, PENDING, indented
from gary.cli.output.tables import TextTable
from gary.cli.volumes.move_output import slots_of
from gary.model.promotion_hints import PromotionHint, promotion_hint
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.replication import (
        CopyRow,
        GroupRow,
        OperationRow,
        PromoteReply,
        SnapshotFacts,
        SnapshotRow,
        SnapshotsReply,
    )
    from gary.protocol.replies.status import StatusReply


def replication_section(status: StatusReply, *, is_verbose: bool = True) -> list[RenderableType]:
    parts: list[RenderableType] = [Text("Replication")]
    for group in status.get("replication", ()):
        parts.append(indented(_heading(group) if is_verbose or group["mode"] is None else slots_of(group)))
        if group["copies"] and (is_verbose or not _are_copies_current(group)):
            parts.append(Padding(_copies_table(group), (0, 0, 0, 4), expand=False))
        parts += [indented(f"  {line}") for line in _notes(status["name"], group)]
    return parts


def needs_replication_details(status: StatusReply) -> bool:
    """Whether ``replication_section`` has more to say than that all copies are current."""
    groups = status.get("replication", ())
    return any(_notes(status["name"], group) or not _are_copies_current(group) for group in groups)


def _are_copies_current(group: GroupRow) -> bool:
    return all(_copy_state(copy).style == GOOD for copy in group["copies"])


def _heading(group: GroupRow) -> str:
    if group["mode"] is None:
        return f"{slots_of(group)}: left from before a change to the Compose file"
    home, voters = group["home"], group["voters"]
    facts = [f"partition: {group['mode']}"]
    facts += [f"home: {home}{'' if group['is_home_reachable'] else ' (unreachable)'}"] if home else []
    facts += [f"voters: {', '.join(voters)}"] if len(voters) > 1 or (voters and group["mode"] == "failover") else []
    facts += [f"writes: {writes}"] if (writes := _daily_writes(group)) else []
    return "  ".join([slots_of(group), *facts])


def _daily_writes(row: GroupRow | CopyRow) -> str:
    return (size := format_size(row["written_bytes_per_day"])) and f"{size}/day"


def _copies_table(group: GroupRow) -> RenderableType:
    spare = "TRAFFIC", "DISK WRITES", "VERIFIED"
    table = TextTable("COPY ON", "STATE", "AS OF", *spare, spare=spare)
    for copy in group["copies"]:
        traffic = format_size(copy["bytes_per_minute"])
        taken, verified = age(copy["age_s"]), age(copy["verified_age_s"])
        costs = traffic and f"{traffic}/min", _daily_writes(copy)
        table.add(copy["node_name"], _copy_state(copy), taken, *costs, verified)
    return table


def _copy_state(copy: CopyRow) -> Text:
    if not copy["is_reachable"]:
        return Text("unreachable", BAD)
    if copy["is_damaged"]:
        return Text("damaged", BAD)
    if copy["is_late"]:
        return Text("late", BAD)
    if copy["is_behind"]:
        return Text("behind", PENDING)
    return Text("copying", PENDING) if copy["age_s"] is None else Text("current", GOOD)


def promotion_advice(app: str, group: GroupRow) -> PromotionHint:
    """Return how to end a group's wait."""
    needs_force = group["waiting"] is not None and group["waiting"]["needs_force"]
    return promotion_hint(f"{app}/{group['name']}", needs_force=needs_force)


def _notes(app: str, group: GroupRow) -> list[str]:
    name, lines = group["name"], list(group["problems"])
    lines += [f"{c['node_name']}: {c['problem']}" for c in group["copies"] if c["problem"]]
    for row in group["damaged"]:
        lines += [f"the data on {row['node_name']} is damaged: {row['cause']}", row["remedy"]]
    if waiting := group["waiting"]:
        lines.append(f"waiting: {waiting['reason']}")
        if waiting["needs_operator"]:
            lines.append(str(promotion_advice(app, group)))
    running = (row for row in group["operations"] if row["step"] in ("running", "copying", "stopped"))
    lines += [f"{row['kind']} in progress: {operation_line(row) or 'beginning'}" for row in running]
    lines += _restore_advice(app, group)
    lines += [f"kept on {', '.join(row['hosts'])}: {snapshot_phrase(row)}, {row['kept_for']}" for row in group["kept"]]
    if group["kept"]:
        verbs = "restore or remove" if group["mode"] else "remove"
        lines.append(f"to {verbs} a kept snapshot, see: {shell_command('gary snapshots {}/{}', app, name)}")
    return lines


def restore_advice(status: StatusReply) -> list[str]:
    """Return how to bring back the services that fail after an update, for the error of a deploy or a rollback."""
    return [line for group in status.get("replication", ()) for line in _restore_advice(status["name"], group)]


def _restore_advice(app: str, group: GroupRow) -> list[str]:
    lines = []
    for row in group["restorable"]:
        slot, snapshot = row["slot"], row["snapshot"]
        restore = shell_command("gary restore {}/{} --snapshot {}", app, slot, snapshot["id"])
        if row["needs_rollback"]:
            lines.append(f"{slot} fails after an update; first run: {shell_command('gary rollback {}', app)}")
            lines.append(f"if the old version then cannot read its data, run: {restore}")
        else:
            lines.append(f"{slot} may fail because another version has changed its data")
            lines.append(f"to go back to the data from before that update, run: {restore}")
        since = f"{local_time(snapshot['taken_at'])} ({age(snapshot['age_s'])})"
        lines.append(f"that undoes all writes of {slots_of(group)} since {since}; a kept snapshot still has them")
    return lines


def snapshot_phrase(snapshot: SnapshotFacts) -> str:
    return f"snapshot {snapshot['id']} of {local_time(snapshot['taken_at'])} ({age(snapshot['age_s'])})"


def snapshots_table(answer: SnapshotsReply) -> RenderableType:
    table = TextTable("ID", "TAKEN", "AGE", "HOST", "SIZE", "NOTE", prose=("NOTE",), spare=("SIZE", "TAKEN"))
    for row in answer["snapshots"]:
        table.add(
            row["id"] + " (may be damaged)" * row["is_damaged"] + " (abandoned)" * row.get("is_abandoned", False),
            local_time(row["taken_at"]),
            age(row["age_s"]),
            ", ".join(row["hosts"]),
            format_size(row["size_bytes"]),
            _snapshot_notes(row),
        )
    return table


def _snapshot_notes(row: SnapshotRow) -> list[str]:
    notes = {
        "kept: ": row["kept_for"],
        "from before an update of ": ", ".join(row["before_update_of"]),
        "from before the job ": ", ".join(row.get("before_jobs", ())),
        "from before a failover or move to ": row.get("before_new_home"),
    }
    return [label + value for label, value in notes.items() if value]


def promotion_lines(app: str, plan: PromoteReply) -> list[str]:
    """Return from which data a promotion starts, and where."""
    what, target = f"{slots_of(plan)} of {app}", plan["to"]
    if not (copy := plan["copy"]):
        return [f"{what} would continue on {target}, with the data that it has there"]
    current, old_home = age(copy["current_age_s"]), plan["old_home"]
    unchanged = f", which still had every write {current}" if current not in ("", age(copy["age_s"])) else ""
    return [
        f"the newest reachable copy of {what} is on {copy['node_name']}: {snapshot_phrase(copy)}{unchanged}",
        f"it would start on {target}, without what {old_home} has written since, or had only in memory",
    ]


def operation_line(operation: OperationRow) -> str:
    """Return what an unfinished operation is doing, or an empty string if it has only just begun."""
    reason = operation["reason"]
    if operation["step"] == "starting":
        return f"starting on {operation['to']}" + (f" ({reason})" if reason else "")
    return reason
