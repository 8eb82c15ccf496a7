"""What a command shows while it waits for a deployment."""

import io

from rich.console import Console

from gary.cli.deploy.progress_views import LONG_WAIT_S, ProgressLog, ServiceLines
from tests.gary.cli.support import a_slot, a_status

DB = a_slot("db/1", "healthy")
OLD = [a_slot(f"web/{index}", "healthy", current=False) for index in (1, 2)]
NEW = [a_slot(f"web/{index}", "healthy") for index in (1, 2)]
STARTING = a_slot("web/1", "starting", reason="waiting for its health check")
WATCHED = [{"service": "web", "state": "updating", "reason": "", "under_way": True}]


def logged(capsys, *steps, is_verbose=False):
    """Return the log's lines for statuses with these slots, each at its time."""
    now = [0.0]
    log = ProgressLog(is_verbose=is_verbose, clock=lambda: now[0])
    for now[0], *slots in steps:
        log.update(a_status("converging", *slots))
    return capsys.readouterr().err.splitlines()


def shown(*steps, height=24):
    """Return the terminal's lines after the last of these statuses, which come a second apart."""
    now = [0.0]
    lines = ServiceLines(lambda: now[0])
    for now[0], status in enumerate(steps, 1):
        page = lines.page(status, height)
    Console(file=(screen := io.StringIO()), width=90).print(page)
    return [" ".join(line.split()) for line in screen.getvalue().splitlines()]


def test_a_log_has_one_line_for_each_replica_that_an_update_replaces(capsys):
    steps = (0, DB, *OLD), (1, DB, STARTING, OLD[1]), (2, DB, NEW[0], OLD[1]), (60, DB, NEW[0], OLD[1]), (61, DB, *NEW)
    assert logged(capsys, *steps) == ["web/1 healthy on node-a", "web/2 healthy on node-a"]
    assert len(logged(capsys, *steps, is_verbose=True)) == 6


def test_a_log_does_not_show_a_rollback_like_a_successful_update(capsys):
    log = ProgressLog()
    log.update(a_status("converging", OLD[0]))
    log.update(a_status("whole", NEW[0], updates=[WATCHED[0] | {"state": "rolled back"}]))
    assert capsys.readouterr().err == "web/1 healthy on node-a: runs the version from before the failed update\n"


def test_a_log_says_once_what_a_replica_has_long_waited_for(capsys):
    assert logged(capsys, (0, STARTING), (LONG_WAIT_S - 1, STARTING)) == []
    lines = logged(capsys, (0, STARTING), (LONG_WAIT_S, STARTING), (3 * LONG_WAIT_S, STARTING))
    assert lines == ["web/1 starting on node-a: waiting for its health check"]


def test_a_log_reports_a_failure_at_once_and_a_long_cause_once(capsys):
    cause = "cannot start the container: there is no such file as /app/run"
    failing = [a_slot(f"web/{index}", "failing", reason=cause) for index in (1, 2)]
    assert logged(capsys, (0, *failing), (1, STARTING), (2, *failing)) == [
        f"web/1 failing on node-a: {cause}",
        "web/2 failing on node-a: for the same reason as web/1",
    ]


def test_a_terminal_has_one_line_for_each_service_that_changes():
    updating = a_status("converging", DB, STARTING, OLD[1])
    assert shown(updating) == ["• web 1.0 s 0 of 2 ready; web/1 starting on node-a: waiting for its health check"]
    watched = a_status("converging", DB, *NEW, updates=WATCHED)
    assert shown(updating, watched) == ["• web 2.0 s 2 of 2 healthy; watching the new version"]
    whole = a_status("whole", DB, *NEW)
    assert shown(updating, whole, whole) == ["✔ web 2.0 s 2 of 2 healthy"]


def test_a_terminal_shows_a_removed_service_as_stopping_and_then_as_stopped():
    stopping = a_status("converging", DB, a_slot("old/1", "withdrawn", current=False))
    assert shown(stopping) == ["• old 1.0 s stopping"]
    assert shown(stopping, a_status("whole", DB)) == ["✔ old 2.0 s stopped"]


def test_a_short_terminal_leaves_out_finished_services_first():
    before = a_status("converging", *(a_slot(f"{name}/1", "starting") for name in "abc"))
    after = a_status("converging", a_slot("a/1", "healthy"), a_slot("b/1", "healthy"), a_slot("c/1", "failing"))
    assert shown(before, after, height=3) == ["✘ c 2.0 s 0 of 1 ready; c/1 failing on node-a", "and 2 more services"]
