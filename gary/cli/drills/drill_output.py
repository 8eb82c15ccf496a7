"""The report of ``gary drill``, and the last drills in ``gary status``."""

from __future__ import annotations

import shlex

from gary.cli.backups.backup_output import age
from gary.cli.connection.client import Answer
from gary.cli.containers.failed_container_logs import plain
from gary.cli.output.cells import as_mapping, as_strings, cell, reason_cell, rows_of
from gary.cli.output.sizes import format_size
from gary.cli.output.tables import TextTable
from gary.cli.terminal import print_stdout, show
from gary.text.shell_commands import shell_command

_CHECK_LINES_SHOWN = 20


def print_report(report: Answer) -> None:
    name, instance, host = (cell(report.get(key)) for key in ("name", "instance", "node_name"))
    source = f"backup {cell(report['backup'])}" if report.get("backup") else f"a {cell(report.get('source'))}"
    print_stdout(f"{name}: drill on {host}, from {source}")
    if made := age(report.get("data_age_s")):
        print_stdout(f"  data from {made}")
    if (healthy_s := report.get("healthy_after_s")) is not None:
        print_stdout(f"  healthy after {cell(healthy_s)} s")
    if volumes := rows_of(report, "volumes"):
        show("", _volumes_table(volumes))
    for check in rows_of(report, "checks"):
        _print_check(check)
    for log in rows_of(report, "logs"):
        _print_list(f"Last output of {cell(log.get('slot'))}:", list(map(plain, log.get("lines", ()))))
    left_out = [f"{cell(row.get('service'))}: {cell(row.get('reason'))}" for row in rows_of(report, "left_out")]
    _print_list("Left out:", left_out)
    _print_list("Not checked:", list(as_strings(report.get("not_checked"))))
    if report.get("is_kept"):
        commands = [
            shell_command("gary exec {}/SERVICE -it -- sh", instance),
            shell_command("gary port-forward {}/SERVICE PORT", instance),
            shell_command("gary deploy --name {}", instance),
            shell_command("gary remove {}", instance),
        ]
        _print_list(f"{instance} is kept:", commands)
    _print_list(f"{name}: the drill FAILED", list(map(reason_cell, as_strings(report.get("failures")))))
    if report.get("passed"):
        print_stdout("", f"{name}: the drill passed")


def _print_list(title: str, lines: list[str]) -> None:
    if lines:
        print_stdout("", title, *(f"  {line}" for line in lines))


def _volumes_table(rows: list[Answer]) -> TextTable:
    table = TextTable("DATA", "OF", "SIZE", "LIVE SIZE", "FILES", "LIVE FILES", prose=("DATA",))
    for row in rows:
        sizes = (format_size(row.get(key)) or "-" for key in ("size_bytes", "live_size_bytes"))
        counts = (cell(row.get(key)) or "-" for key in ("files", "live_files"))
        table.add(cell(row.get("name")), cell(row.get("slot")), *sizes, *counts)
    return table


def _print_check(check: Answer) -> None:
    words = list(as_strings(check.get("command")))
    command = words[2] if words[:-1] == ["/bin/sh", "-c"] else shlex.join(words)
    print_stdout("", f"Check in {cell(check.get('service'))}: {command}")
    table = TextTable("DRILL", "LIVE", prose=("DRILL", "LIVE"))
    table.add(*(_outcome_lines(as_mapping(check.get(side))) for side in ("drill", "live")))
    show(table)


def _outcome_lines(outcome: Answer) -> list[str]:
    if outcome.get("error"):
        return [f"failed: {cell(outcome['error'])}"]
    lines = str(outcome.get("output", "")).expandtabs().rstrip().splitlines() or ["(no output)"]
    return [*lines[:_CHECK_LINES_SHOWN], *(["(see --json for more)"] if lines[_CHECK_LINES_SHOWN:] else [])]


def drill_lines(status: Answer) -> list[str]:
    """Return the lines about drills for ``gary status``: the application's last ones, or that it is one itself."""
    if original := cell(status.get("drill_of")):
        command = shell_command("gary remove {}", status.get("name"))
        return [f"this is an isolated drill of {original}; to delete it with its data: {command}"]
    return list(map(_last_drill, rows_of(status, "drills")))


def _last_drill(row: Answer) -> str:
    head, when = f"from a {cell(row.get('source'))}", f"{age(row.get('age_s'))} on {cell(row.get('node_name'))}"
    if row.get("passed"):
        return f"{head}: passed {when}{'' if row.get('checks') else ', without --check'}"
    return f"{head}: FAILED {when}: {reason_cell(row.get('failure'))}"
