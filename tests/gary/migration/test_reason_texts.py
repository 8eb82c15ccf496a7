"""Every reason that an earlier release recognized by its text keeps its meaning."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.deployments.containers.crash_records import decode_crash_loop
from gary.core.deployments.documents.fact_values import pack, read_promise, read_terminal_status, unpack
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.jobs.run_records import decode_runs
from gary.migration.facts import migrated_fact
from gary.model import reasons
from gary.model.reasons import Reason, ReasonCode
from tests.gary.facts import G1, A

KEY = f"{A}/web/1"
STARTED = "it runs, and is not healthy yet"
EXITED = "the container ended with code 3"
AWAITS = "; it starts again when its dependencies are back"


def migrated(kind: str, fields: list[object]) -> bytes:
    return migrated_fact((kind, KEY), pack(fields))[1]


def promise(state: str, reason: str) -> Promise:
    return read_promise(KEY, migrated("promises", [1, str(G1), 1, state, True, False, [], reason, "reserved"]))


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", reasons.NONE),
        (STARTED, reasons.STARTED),
        ("its health check fails", reasons.UNHEALTHY),
        ("the container is paused", reasons.PAUSED),
        ("completed", reasons.COMPLETED),
        ("completed soon", Reason("completed soon")),
        ("scheduled", reasons.SCHEDULED),
        ("the service was stopped", reasons.STOPPED),
        ("the container was stopped by hand", reasons.STOPPED_BY_HAND),
        ("fenced: no other voter has renewed the lease", reasons.NO_LEASE),
        (f"{EXITED}: out of memory", reasons.exited(3, "out of memory")),
        ("the container ended with an unknown code", reasons.exited(None)),
        ("no subnet is left in the network back", reasons.no_subnet("back")),
        ("it runs on, not updated: no subnet is left in the network a", reasons.not_updated(reasons.no_subnet("a"))),
        ("needs its data: gone", Reason("needs its data: gone", ReasonCode.DATA_MISSING)),
        ("finished, but not copied: no", Reason("finished, but not copied: no", ReasonCode.NOT_COPIED)),
        ("it waits for db/1 to start", Reason("waiting for db/1 to start", ReasonCode.WAITING_FOR_SLOT)),
        ("it waits for the image a/b", Reason("waiting for the image a/b", ReasonCode.WAITING_FOR_CONTENT)),
        ("before its update it waits for db/1", Reason("the update is waiting for db/1", ReasonCode.WAITING_FOR_SLOT)),
        ("it waits for its cluster socket", Reason("waiting for its cluster socket")),
    ],
)
def test_a_promise_gets_the_reason_that_this_release_writes(text, reason):
    found = promise("starting", text)
    assert (found.state, found.reason, found.is_reserved) == (PromiseState.STARTING, reason, True)


def test_a_container_that_was_not_healthy_yet_is_slow_to_start_or_restarting():
    assert promise("failing", STARTED).is_slow_to_start
    assert promise("healthy", STARTED).is_restarting


def test_a_terminal_status_tells_success_from_an_exit_that_awaits_dependencies():
    assert not read_terminal_status(KEY, migrated("endings", [0, "hash", ""])).reason
    reason = read_terminal_status(KEY, migrated("endings", [0, "hash", EXITED + AWAITS])).reason
    assert reason == replace(reasons.exited(3), text=f"{reasons.exited(3)}{AWAITS}", awaits_dependencies=True)


def test_a_failed_run_keeps_its_exit_code():
    old = [str(G1), 0.0, 0, [[1, 60, 60.0, 61.0, "failed", EXITED]]]
    (run,) = decode_runs(KEY, unpack(migrated("runs", old))).runs
    assert (run.reason, run.exit_code) == (reasons.exited(3).text, 3)


def test_a_quoted_reason_gets_the_words_that_users_read():
    old = [str(G1), "hash", EXITED, 10, True, False, 0]
    assert decode_crash_loop(KEY, unpack(migrated("crashes", old))).reason == reasons.exited(3).text
