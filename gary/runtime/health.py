"""Derives a container's health from consecutive health check results, by the same rules as Docker. No IO."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from gary.runtime.base import Health
from gary.spec import Healthcheck

OUTPUT_CHARACTERS_MAX: Final = 500
"""How much of the output of a failed check is kept."""


@dataclass(frozen=True, slots=True)
class HealthState:
    """A container's health and its number of consecutive failed checks. Those in the start period do not count."""

    health: Health = Health.STARTING
    failures: int = 0


def is_checked(check: Healthcheck | None) -> bool:
    """Whether a health check is configured and not disabled with ``NONE``."""
    return check is not None and bool(check.test) and check.test[0] != "NONE"


def record_check(findings: HealthState, check: Healthcheck, passed: bool, age_s: float) -> HealthState:
    """Return the health state after one more check of a container that started ``age_s`` seconds ago.

    A passed check makes the container healthy and ends the start period. ``retries`` consecutive failures make it
    unhealthy. Failures in the start period do not count.
    """
    if passed:
        return HealthState(Health.HEALTHY)
    if findings.health is Health.STARTING and age_s < check.start_period_s:
        return findings
    failures = findings.failures + 1
    return replace(
        findings,
        failures=failures,
        health=Health.UNHEALTHY if failures >= (check.retries or Healthcheck().retries) else findings.health,
    )


def next_check_delay_s(findings: HealthState, check: Healthcheck, age_s: float) -> float:
    """Return the number of seconds to wait before the next health check."""
    starting = findings.health is Health.STARTING and age_s < check.start_period_s
    interval = check.start_interval_s if starting and check.start_interval_s else check.interval_s
    return interval or Healthcheck().interval_s
