"""The report of ``gary drill``, and the last drills in ``gary status``."""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING

from gary.cli.backups.backup_output import age
from gary.cli.containers.failed_container_logs import plain
from gary.cli.output.cells import cell
from gary.cli.output.sizes import format_size
from gary.cli.output.tables import TextTable
from gary.cli.terminal import print_stdout, show
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.drills import CheckOutcome, CheckRow, ComparedData, DrillReply, DrillRow
    from gary.protocol.replies.status import StatusReply

_CHECK_LINES_SHOWN = 20


def print_report(report: DrillReply) -> None:
    name, instance, host = report["name"], report["instance"], report["node_name"]
    source = f"backup {report['backup']}" if report["backup"] else f"a {report['source']}"
    if snapshot := report.get("snapshot"):
        generation = report.get("generation")
        source = f"snapshot {snapshot}" + (f", with generation {generation}" if generation else "")
    print_stdout(f"{name}: drill on {host}, from {source}")
    if made := age(report["data_age_s"]):
        print_stdout(f"  data from {made}")
    if (healthy_s := report["healthy_after_s"]) is not None:
        print_stdout(f"  healthy after {cell(healthy_s)} s")
    if volumes := report["volumes"]:
        show("", _volumes_table(volumes))
    for check in report["checks"]:
        _print_check(check)
    for log in report["logs"]:
        _print_list(f"Last output of {log['slot']}:", list(map(plain, log["lines"])))
    left_out = [f"{row['service']}: {row['reason']}" for row in report["left_out"]]
    _print_list("Left out:", left_out)
    _print_list("Not checked:", report["not_checked"])
    if report["is_kept"]:
        commands = [
            shell_command("gary exec {}/SERVICE -it -- sh", instance),
            shell_command("gary port-forward {}/SERVICE PORT", instance),
            shell_command("gary deploy --name {}", instance),
            shell_command("gary remove {}", instance),
        ]
        _print_list(f"{instance} is kept:", commands)
    _print_list(f"{name}: the drill FAILED", list(map(cell, report["failures"])))
    if report["passed"]:
        print_stdout("", f"{name}: the drill passed")


def _print_list(title: str, lines: list[str]) -> None:
    if lines:
        print_stdout("", title, *(f"  {line}" for line in lines))


def _volumes_table(rows: list[ComparedData]) -> TextTable:
    table = TextTable("DATA", "OF", "SIZE", "LIVE SIZE", "FILES", "LIVE FILES", prose=("DATA",))
    for row in rows:
        sizes = (format_size(size) or "-" for size in (row["size_bytes"], row["live_size_bytes"]))
        counts = (cell(count) or "-" for count in (row["files"], row["live_files"]))
        table.add(row["name"], row["slot"], *sizes, *counts)
    return table


def _print_check(check: CheckRow) -> None:
    words = check["command"]
    command = words[2] if words[:-1] == ["/bin/sh", "-c"] else shlex.join(words)
    print_stdout("", f"Check in {check['service']}: {command}")
    table = TextTable("DRILL", "LIVE", prose=("DRILL", "LIVE"))
    table.add(_outcome_lines(check["drill"]), _outcome_lines(check["live"]))
    show(table)


def _outcome_lines(outcome: CheckOutcome) -> list[str]:
    if outcome["error"]:
        return [f"failed: {outcome['error']}"]
    lines = outcome["output"].expandtabs().rstrip().splitlines() or ["(no output)"]
    return [*lines[:_CHECK_LINES_SHOWN], *(["(see --json for more)"] if lines[_CHECK_LINES_SHOWN:] else [])]


def drill_lines(status: StatusReply) -> list[str]:
    """Return the lines about drills for ``gary status``: the application's last ones, or that it is one itself."""
    if original := status.get("drill_of"):
        command = shell_command("gary remove {}", status["name"])
        return [f"this is an isolated drill of {original}; to delete it with its data: {command}"]
    return list(map(_last_drill, status.get("drills", ())))


def _last_drill(row: DrillRow) -> str:
    head, when = f"from a {row['source']}", f"{age(row['age_s'])} on {row['node_name']}"
    if row["passed"]:
        return f"{head}: passed {when}{'' if row['checks'] else ', without --check'}"
    return f"{head}: FAILED {when}: {cell(row['failure'])}"
