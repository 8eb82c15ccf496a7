"""The scheduled jobs in ``gary status``."""

from __future__ import annotations

from rich.console import Console, Group

from gary.cli.output.cells import local_time
from gary.cli.status.schedules_output import schedule_parts
from tests.gary.cli.support import a_status

AT = 1_800_000_000
JOB = {"service": "report", "schedule": "@daily", "timezone": "UTC", "next_at": AT}
JOB |= {"is_paused": False, "is_late": False, "waiting": "", "runs": []}


def shown(*jobs: object) -> list[str]:
    console = Console(width=120, color_system=None)
    with console.capture() as capture:
        console.print(Group(*schedule_parts(a_status("whole", schedules=list(jobs)))))
    return [" ".join(line.split()) for line in capture.get().splitlines() if line.strip()]


def test_each_job_says_when_it_runs_next_or_why_it_does_not() -> None:
    late = JOB | {"is_late": True, "waiting": "waiting for db/1 to start"}
    assert shown() == []
    assert shown(JOB, JOB | {"next_at": None}, late) == [
        "Schedules",
        f"report: @daily (UTC), next run {local_time(AT)}",
        "report: @daily (UTC), no replicas",
        f"report: @daily (UTC), due since {local_time(AT)}: waiting for db/1 to start",
    ]


def test_runs_show_their_result_duration_and_reason() -> None:
    run = {"slot": "report/1", "node_name": "n1", "scheduled_at": AT, "started_at": AT, "ended_at": None, "reason": ""}
    failed = run | {"result": "failed", "ended_at": AT + 119.9, "reason": "the container exited with code 3"}
    assert shown(JOB | {"runs": [run | {"result": "running"}, failed]})[-2:] == [
        f"report/1 {local_time(AT)} running n1",
        f"report/1 {local_time(AT)} failed 1 min 59 s n1 the container exited with code 3",
    ]
