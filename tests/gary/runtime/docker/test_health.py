"""Docker reports a container as unhealthy from its pause until a check passes. Its real health is inferred."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from gary.runtime.base import Health
from gary.runtime.docker import health as docker_health
from gary.runtime.redaction import Confidential


def unhealthy(streak: int, checks: Sequence[tuple[int, int]], output: str = "") -> dict[str, Any]:
    """Return the inspect response of a container started at second 10, with a 20 s start period and two retries.

    Each of ``checks`` is the second at which a check ran, and its exit code.
    """
    log = [{"Start": f"2026-01-31T12:00:{at:02}.123456789Z", "ExitCode": code, "Output": output} for at, code in checks]
    health = {"Status": "unhealthy", "FailingStreak": streak, "Log": log}
    return {
        "State": {"StartedAt": "2026-01-31T12:00:10Z", "Health": health},
        "Config": {"Healthcheck": {"Retries": 2, "StartPeriod": 20 * 10**9}},
    }


@pytest.mark.parametrize(
    ("streak", "checks", "before", "expected"),
    [
        pytest.param(0, [(11, 0)], None, Health.HEALTHY, id="was healthy"),
        pytest.param(1, [(11, 0), (12, 1)], None, Health.HEALTHY, id="has a retry left"),
        pytest.param(2, [(11, 0), (12, 1), (13, 1)], Health.HEALTHY, None, id="has used up its retries"),
        pytest.param(0, [], None, Health.STARTING, id="was never checked"),
        pytest.param(0, [(5, 0)], None, Health.STARTING, id="passed in an earlier run"),
        pytest.param(2, [(11, 1), (12, 1)], Health.STARTING, Health.STARTING, id="fails in the start period"),
        pytest.param(3, [(12, 1), (29, 1), (31, 1)], Health.STARTING, Health.STARTING, id="fails once after it"),
        pytest.param(4, [(29, 1), (31, 1), (32, 1)], Health.STARTING, None, id="fails twice after it"),
        pytest.param(5, [(12, 1)] * 5, None, None, id="was never paused"),
    ],
)
def test_the_health_after_a_pause_follows_from_the_checks(
    streak: int, checks: Sequence[tuple[int, int]], before: Health | None, expected: Health | None
) -> None:
    assert docker_health.inferred(unhealthy(streak, checks), before) is expected


def test_the_reason_is_the_end_of_a_long_check_output() -> None:
    reason = docker_health.failure(unhealthy(2, [(11, 1)], "progress\n" * 400 + "connection refused\n"), Confidential())
    assert reason.endswith("connection refused")
    assert len(reason) < 600


@pytest.mark.parametrize(
    ("test", "output", "shown"),
    [
        ("redis-cli -a $PASSWORD ping", "AUTH hunter2Xq failed\n", "AUTH *** failed"),
        ("set -x; redis-cli -a sesame ping", "+ redis-cli -a sesame ping\n", "+ *** -a *** ping"),
        ("curl -f http://localhost:8080/up", "Failed to connect to localhost port 8080", None),
        ("pg_isready -h 127.0.0.1 || echo database down", "127.0.0.1:5432 - no response\ndatabase down", None),
    ],
)
def test_the_output_of_a_check_keeps_its_cause_and_no_password(test: str, output: str, shown: str | None) -> None:
    reason = docker_health.failure(unhealthy(2, [(11, 1)], output), Confidential.of([[test]], ["hunter2Xq"]))
    assert reason.partition(": ")[2] == (shown or output)
