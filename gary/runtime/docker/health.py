"""Reads a container's health from ``docker inspect`` output, and corrects it after a pause. No IO."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final

from gary.runtime.base import Health, health_check_failed
from gary.runtime.health import OUTPUT_CHARACTERS_MAX
from gary.runtime.redaction import Confidential

RETRIES_DEFAULT: Final = 3


def reported(body: Mapping[str, Any]) -> Health:
    """Return the health status that the engine reports for an inspected container.

    Podman omits the status if there is no check, and reports ``reset`` until the first check after a pause.
    """
    status = (body["State"].get("Health") or {}).get("Status")
    if not status:
        return Health.NONE
    return Health(status) if status in list(Health) else Health.STARTING


def inferred(body: Mapping[str, Any], before: Health | None) -> Health | None:
    """Return the real health of a container that Docker reports as unhealthy only because it was paused.

    Return None if the reported status is correct. ``before`` is the result for the previous inspection of the same run.
    """
    if reported(body) is not Health.UNHEALTHY or "FailingStreak" not in body["State"]["Health"]:
        return None
    health, check = body["State"]["Health"], body["Config"].get("Healthcheck") or {}
    retries = check.get("Retries") or RETRIES_DEFAULT
    started = datetime.fromisoformat(body["State"]["StartedAt"])
    # The log has the last five checks, including those of earlier runs.
    ages_s = [((datetime.fromisoformat(c["Start"]) - started).total_seconds(), c) for c in health.get("Log") or ()]
    has_passed = any(age_s >= 0 and result["ExitCode"] == 0 for age_s, result in ages_s)
    if health["FailingStreak"] < retries:
        return Health.HEALTHY if has_passed or before is Health.HEALTHY else Health.STARTING
    # After a pause Docker also counts failures in the start period.
    is_in_start_period = any(age_s < check.get("StartPeriod", 0) / 1e9 for age_s, _ in ages_s[-retries:])
    return Health.STARTING if before is Health.STARTING and not has_passed and is_in_start_period else None


def failure(body: Mapping[str, Any], confidential: Confidential) -> str:
    """Return the message for an unhealthy container, including the end of the last health check's output.

    A check that fails often quotes its arguments or a variable, and so does the engine if it cannot start one.
    """
    check = (body["State"]["Health"].get("Log") or [{}])[-1]
    output = confidential.removed_from(str(check.get("Output") or ""))
    return health_check_failed(output.strip()[-OUTPUT_CHARACTERS_MAX:])
