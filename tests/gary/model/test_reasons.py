"""Reason codes, and the strings that released agents and CLIs compare."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.cli.deploy.deploy_wait import STALL_TIMEOUT_S, DeployWatch, Progress
from gary.model import frozen_text, reasons
from gary.model.reasons import ReasonCode
from gary.runtime.errors import RegistryTrouble
from gossip import transport
from tests.gary.cli.support import a_slot, a_status


def test_the_strings_that_released_versions_compare_never_change():
    assert {name: value for name, value in vars(frozen_text).items() if name.isupper()} == {
        "STARTED": "it runs, and is not healthy yet",
        "UNHEALTHY": "its health check fails",
        "PAUSED": "the container is paused",
        "COMPLETED": "completed",
        "EXITED": "the container ended with ",
        "NOT_UPDATED": "it runs on, not updated: ",
        "WAITING": "it waits for ",
        "UPDATE_WAITING": "before its update it waits for ",
        "CONTENT_KINDS": ("the image", "the path", "the secret", "the config"),
        "ENGINE_DOWN": "its {runtime} engine does not answer",
        "HEALTH_CHECK_FAILED": "its health check failed",
    }


def test_the_strings_that_transports_and_runtimes_report_never_change():
    assert (transport.NOT_TRUSTED, transport.HUNG_UP, transport.REFUSED) == (
        "not trusted",
        "it hung up",
        "connection refused",
    )
    assert [trouble.value for trouble in RegistryTrouble] == [
        "the registry is out of reach",
        "the registry refuses access",
        "the registry has no such image",
        "the registry has no image for this platform",
    ]


@pytest.mark.parametrize(
    ("reason", "code", "displayed"),
    [
        ("", ReasonCode.NONE, ""),
        ("the service was stopped", ReasonCode.STOPPED, "the service was stopped"),
        (frozen_text.STARTED, ReasonCode.STARTED, "running, not healthy yet"),
        (reasons.exited(3, "out of memory"), ReasonCode.EXITED, "the container exited with code 3: out of memory"),
        (reasons.waiting_for("db/1 to start"), ReasonCode.WAITING_FOR_SLOT, "waiting for db/1 to start"),
        (
            reasons.update_waiting(reasons.waiting_for("db/1 to start")),
            ReasonCode.WAITING_FOR_SLOT,
            "the update is waiting for db/1 to start",
        ),
        (reasons.waiting_for("the image a/b"), ReasonCode.WAITING_FOR_CONTENT, "waiting for the image a/b"),
        (reasons.waiting_for("an address"), ReasonCode.OTHER, "waiting for an address"),
        (
            reasons.not_updated(frozen_text.UNHEALTHY),
            ReasonCode.NOT_UPDATED,
            "still running the old version: the health check failed",
        ),
    ],
)
def test_a_stored_reason_has_a_code_and_a_wording_for_display(reason, code, displayed):
    assert (reasons.code_of(reason), reasons.describe(reason)) == (code, displayed)


@given(st.none() | st.integers(0, 255), st.text() | st.sampled_from([frozen_text.PAUSED, "it waits for db/1"]))
def test_the_detail_of_a_reason_changes_neither_its_code_nor_its_exit_code(exit_code, detail):
    reason = reasons.exited(exit_code, detail)
    assert (reasons.code_of(reason), reasons.exit_code_of(reason)) == (ReasonCode.EXITED, exit_code)
    assert reasons.code_of(reasons.not_updated(detail)) is ReasonCode.NOT_UPDATED


@pytest.mark.parametrize(
    ("fields", "progress"),
    [
        ({"reason": "any wording", "reason_code": "waiting_for_content"}, Progress.GOING_ON),
        ({"reason": "exec: it waits for the image", "reason_code": "other"}, Progress.STUCK),
    ],
)
def test_deploy_keeps_waiting_by_the_reason_code(fields, progress):
    status = a_status("degraded", a_slot("web/1", "failing", **fields))
    watch = DeployWatch(1, timeout_s=1000.0, now=0.0)
    watch.judge(status, 0.0)
    assert watch.judge(status, STALL_TIMEOUT_S) is progress


def test_the_delay_of_an_update_may_be_a_whole_sentence() -> None:
    assert reasons.update_waiting("its data is elsewhere") == "the update is delayed: its data is elsewhere"
