"""The output about replicated data: its part of ``gary status`` and ``gary ps``, promotions and snapshots."""

from __future__ import annotations

from rich.console import RenderableType
from rich.padding import Padding
from rich.text import Text

from gary.cli.backups.backup_output import age
from gary.cli.connection.client import Answer
from gary.cli.output.cells import as_mapping, as_strings, cell, local_time, rows_of
from gary.cli.output.sizes import format_size
from gary.cli.output.styles import BAD, GOOD, PENDING, indented
from gary.cli.output.tables import TextTable
from gary.cli.volumes.move_output import slots_of
from gary.model.promotion_hints import PromotionHint, promotion_hint
from gary.text.shell_commands import shell_command


def replication_section(status: Answer, *, is_verbose: bool = True) -> list[RenderableType]:
    parts: list[RenderableType] = [Text("Replication")]
    for group in rows_of(status, "replication"):
        parts.append(indented(_heading(group) if is_verbose or group.get("mode") is None else slots_of(group)))
        if rows_of(group, "copies") and (is_verbose or not _are_copies_current(group)):
            parts.append(Padding(_copies_table(group), (0, 0, 0, 4), expand=False))
        parts += [indented(f"  {line}") for line in _notes(cell(status.get("name")), group)]
    return parts


def needs_replication_details(status: Answer) -> bool:
    """Whether ``replication_section`` has more to say than that all copies are current."""
    name = cell(status.get("name"))
    return any(_notes(name, group) or not _are_copies_current(group) for group in rows_of(status, "replication"))


def _are_copies_current(group: Answer) -> bool:
    return all(_copy_state(copy).style == GOOD for copy in rows_of(group, "copies"))


def _heading(group: Answer) -> str:
    if group.get("mode") is None:
        return f"{slots_of(group)}: replication is turned off"
    home = cell(group.get("home"))
    facts = [f"partition: {cell(group.get('mode'))}"]
    facts += [f"home: {home}{'' if group.get('is_home_reachable') else ' (unreachable)'}"] if home else []
    voters = list(as_strings(group.get("voters")))
    facts += [f"voters: {', '.join(voters)}"] if len(voters) > 1 or (voters and group["mode"] == "failover") else []
    facts += [f"writes: {writes}"] if (writes := _daily_writes(group)) else []
    return "  ".join([slots_of(group), *facts])


def _daily_writes(row: Answer) -> str:
    return (size := format_size(row.get("written_bytes_per_day"))) and f"{size}/day"


def _copies_table(group: Answer) -> RenderableType:
    spare = "TRAFFIC", "DISK WRITES", "VERIFIED"
    table = TextTable("COPY ON", "STATE", "AS OF", *spare, spare=spare)
    for copy in rows_of(group, "copies"):
        traffic = format_size(copy.get("bytes_per_minute"))
        taken, verified = age(copy.get("age_s")), age(copy.get("verified_age_s"))
        costs = traffic and f"{traffic}/min", _daily_writes(copy)
        table.add(cell(copy.get("node_name")), _copy_state(copy), taken, *costs, verified)
    return table


def _copy_state(copy: Answer) -> Text:
    if not copy.get("is_reachable"):
        return Text("unreachable, late" if copy.get("is_late") else "unreachable", BAD)
    if copy.get("is_damaged"):
        return Text("damaged", BAD)
    if copy.get("is_late"):
        return Text("late", BAD)
    if copy.get("is_behind"):
        return Text("behind", PENDING)
    return Text("copying", PENDING) if copy.get("age_s") is None else Text("current", GOOD)


def promotion_advice(app: str, group: Answer) -> PromotionHint:
    """Return how to end a group's wait."""
    needs_force = bool(as_mapping(group.get("waiting")).get("needs_force"))
    return promotion_hint(f"{app}/{cell(group.get('name'))}", needs_force=needs_force)


def _notes(app: str, group: Answer) -> list[str]:
    name, lines = cell(group.get("name")), list(as_strings(group.get("problems")))
    lines += [f"{c.get('node_name')}: {c['problem']}" for c in rows_of(group, "copies") if c.get("problem")]
    for row in rows_of(group, "damaged"):
        lines += [
            f"the data on {cell(row.get('node_name'))} is damaged: {cell(row.get('cause'))}",
            cell(row.get("remedy")),
        ]
    if waiting := as_mapping(group.get("waiting")):
        lines.append(f"waiting: {cell(waiting.get('reason'))}")
        if waiting.get("needs_operator"):
            lines.append(str(promotion_advice(app, group)))
    running = (row for row in rows_of(group, "operations") if row.get("step") in ("running", "copying", "stopped"))
    lines += [f"{cell(row.get('kind'))} in progress: {operation_line(row) or 'beginning'}" for row in running]
    lines += _restore_advice(app, group)
    for row in (kept := rows_of(group, "kept")):
        lines.append(
            f"kept on {', '.join(as_strings(row.get('hosts')))}: {snapshot_phrase(row)}, {row.get('kept_for')}"
        )
    if kept:
        lines.append(f"to restore or remove a kept snapshot, see: {shell_command('gary snapshots {}/{}', app, name)}")
    return lines


def restore_advice(status: Answer) -> list[str]:
    """Return how to bring back the services that fail after an update, for the error of a deploy or a rollback."""
    app = cell(status.get("name"))
    return [line for group in rows_of(status, "replication") for line in _restore_advice(app, group)]


def _restore_advice(app: str, group: Answer) -> list[str]:
    lines = []
    for row in rows_of(group, "restorable"):
        slot, snapshot = cell(row.get("slot")), as_mapping(row.get("snapshot"))
        restore = shell_command("gary restore {}/{} --snapshot {}", app, slot, cell(snapshot.get("id")))
        if row.get("needs_rollback"):
            lines.append(f"{slot} fails after an update; first run: {shell_command('gary rollback {}', app)}")
            lines.append(f"if the old version then cannot read its data, run: {restore}")
        else:
            lines.append(f"{slot} may fail because another version has changed its data")
            lines.append(f"to go back to the data from before that update, run: {restore}")
        since = f"{local_time(snapshot.get('taken_at'))} ({age(snapshot.get('age_s'))})"
        lines.append(f"that undoes all writes of {slots_of(group)} since {since}; a kept snapshot still has them")
    return lines


def snapshot_phrase(snapshot: Answer) -> str:
    return (
        f"snapshot {cell(snapshot.get('id'))} of {local_time(snapshot.get('taken_at'))} ({age(snapshot.get('age_s'))})"
    )


def snapshots_table(answer: Answer) -> RenderableType:
    table = TextTable("ID", "TAKEN", "AGE", "HOST", "SIZE", "KEPT", prose=("KEPT",), spare=("SIZE", "TAKEN"))
    for row in rows_of(answer, "snapshots"):
        updated = ", ".join(as_strings(row.get("before_update_of")))
        table.add(
            cell(row.get("id")) + (" (may be damaged)" if row.get("is_damaged") else ""),
            local_time(row.get("taken_at")),
            age(row.get("age_s")),
            ", ".join(as_strings(row.get("hosts"))),
            format_size(row.get("size_bytes")),
            cell(row.get("kept_for")) or (updated and f"from before an update of {updated}"),
        )
    return table


def promotion_lines(app: str, plan: Answer) -> list[str]:
    """Return from which data a promotion starts, and where."""
    what, target = f"{slots_of(plan)} of {app}", cell(plan.get("to"))
    if not (copy := as_mapping(plan.get("copy"))):
        return [f"{what} would continue on {target}, with the data that it has there"]
    current, old_home = age(copy.get("current_age_s")), cell(plan.get("old_home"))
    unchanged = f", which still had every write {current}" if current not in ("", age(copy.get("age_s"))) else ""
    return [
        f"the newest reachable copy of {what} is on {cell(copy.get('node_name'))}: {snapshot_phrase(copy)}{unchanged}",
        f"it would start on {target}, without what {old_home} has written since, or had only in memory",
    ]


def operation_line(operation: Answer) -> str:
    """Return what an unfinished operation is doing, or an empty string if it has only just begun."""
    reason = cell(operation.get("reason"))
    if operation.get("step") == "starting":
        return f"starting on {cell(operation.get('to'))}" + (f" ({reason})" if reason else "")
    return reason
