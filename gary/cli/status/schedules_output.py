"""The scheduled jobs and their recent runs in ``gary status``."""

from __future__ import annotations

from rich.console import RenderableType
from rich.text import Text

from gary.cli.connection.client import Answer
from gary.cli.output.cells import cell, local_time, reason_cell, rows_of
from gary.cli.output.styles import BAD, PENDING, indented, styled_state
from gary.cli.output.tables import TextTable
from gary.text.shell_commands import shell_command

_RUNS_SHOWN = 10
_STYLES = {"interrupted": PENDING, "missed": BAD}


def schedule_parts(answer: Answer, *, with_runs: bool = True) -> list[RenderableType]:
    """Return a line for each scheduled job and a table of the last runs, or nothing if there is no such job.

    Without ``with_runs``, the table has only each job's last run.
    """
    jobs = rows_of(answer, "schedules")
    if not jobs:
        return []
    table = TextTable("REPLICA", "SCHEDULED", "RESULT", "TOOK", "NODE", "REASON", prose=("REASON",), spare=("TOOK",))
    runs = [run for job in jobs for run in rows_of(job, "runs")[: _RUNS_SHOWN if with_runs else 1]]
    for run in runs:
        result = cell(run.get("result"))
        table.add(
            cell(run.get("slot")),
            local_time(run.get("scheduled_at")),
            Text(result, _STYLES[result]) if result in _STYLES else styled_state(result),
            _duration(run.get("started_at"), run.get("ended_at")),
            cell(run.get("node_name")),
            reason_cell(run.get("reason")),
        )
    return [
        "",
        Text("Schedules"),
        *(indented(_job_line(cell(answer.get("name")), job)) for job in jobs),
        *(("", table) if runs else ()),
    ]


def _job_line(app: str, job: Answer) -> str:
    head = f"{cell(job.get('service'))}: {cell(job.get('schedule'))} ({cell(job.get('timezone'))})"
    if job.get("is_paused"):
        return f"{head}, paused by a restore, until '{shell_command('gary start {} --resume', app)}' or a deploy"
    if job.get("next_at") is None:
        return f"{head}, no replicas"
    if not job.get("is_late"):
        return f"{head}, next run {local_time(job['next_at'])}"
    waiting = reason_cell(job.get("waiting"))
    return f"{head}, due since {local_time(job['next_at'])}" + (f": {waiting}" if waiting else "")


def _duration(started: object, ended: object) -> str:
    if not isinstance(started, int | float) or not isinstance(ended, int | float):
        return ""
    minutes, seconds = divmod(max(0.0, ended - started), 60)
    return f"{minutes:.0f} min {seconds // 1:.0f} s" if minutes else f"{seconds:.1f} s"
