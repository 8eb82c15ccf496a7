"""The scheduled jobs and their recent runs in ``gary status``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rich.console import RenderableType
from rich.text import Text

from gary.cli.output.cells import cell, local_time
from gary.cli.output.styles import BAD, PENDING, indented, styled_state
from gary.cli.output.tables import TextTable
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.status import DuplicateRow, ScheduleRow, StatusReply

_RUNS_SHOWN = 10
_STYLES = {"interrupted": PENDING, "missed": BAD}


def schedule_parts(answer: StatusReply, *, with_runs: bool = True) -> list[RenderableType]:
    """Return a line for each scheduled job and a table of the last runs, or nothing if there is no such job.

    Without ``with_runs``, the table has only each job's last run.
    """
    jobs = answer["schedules"]
    if not jobs:
        return []
    table = TextTable("REPLICA", "SCHEDULED", "RESULT", "TOOK", "NODE", "REASON", prose=("REASON",), spare=("TOOK",))
    runs = [run for job in jobs for run in job["runs"][: _RUNS_SHOWN if with_runs else 1]]
    for run in runs:
        result = run["result"]
        table.add(
            run["slot"],
            local_time(run["scheduled_at"]),
            Text(result, _STYLES[result]) if result in _STYLES else styled_state(result),
            _duration(run["started_at"], run["ended_at"]),
            run["node_name"],
            cell(run["reason"]),
        )
    return [
        "",
        Text("Schedules"),
        *(indented(_job_line(answer["name"], job)) for job in jobs),
        *(indented(_duplicate_line(row)) for job in jobs for row in job.get("duplicates", ())),
        *(("", table) if runs else ()),
    ]


def _job_line(app: str, job: ScheduleRow) -> str:
    head = f"{job['service']}: {job['schedule']} ({job['timezone']})"
    if job["is_paused"]:
        return f"{head}, paused by a restore, until '{shell_command('gary start {} --resume', app)}' or a deploy"
    if job["next_at"] is None:
        return f"{head}, no replicas"
    if not job["is_late"]:
        return f"{head}, next run {local_time(job['next_at'])}"
    waiting = cell(job["waiting"])
    return f"{head}, due since {local_time(job['next_at'])}" + (f": {waiting}" if waiting else "")


def _duplicate_line(row: DuplicateRow) -> str:
    first, last = local_time(row["first_at"]), local_time(row["last_at"])
    times = f"the run of {first}" if row["first_at"] == row["last_at"] else f"each run from {first} to {last}"
    return f"{row['slot']}: {times} happened twice, on {' and '.join(row['node_names'])}"


def _duration(started: float | None, ended: float | None) -> str:
    if started is None or ended is None:
        return ""
    minutes, seconds = divmod(max(0.0, ended - started), 60)
    return f"{minutes:.0f} min {seconds // 1:.0f} s" if minutes else f"{seconds:.1f} s"
