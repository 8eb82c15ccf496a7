"""Apply a container's restart policy: count its failures, and delay restarts with exponential backoff. No IO.

The counters are kept in memory only. The deployment's document records state changes, not every restart, so a crash
loop does not make it grow.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

from gary.model import reasons
from gary.model.reasons import Reason
from gary.runtime.base import Container, ContainerState, Health
from gary.spec import RestartCondition, RestartPolicy
from gossip.backoff import Backoff

SETTLE_S = 1.0
"""A container without a health check is healthy when it has run for this long."""
BACKOFF_S_MAX = 300.0
"""The limit for doubling the restart delay. A configured delay that is already longer is used as it is."""
DELAY_S_MIN = 0.1
STEADY_S = 10.0
"""The failure count is reset once a container has been healthy this long, or as long as its last backoff.

Under ``restart: always``, an exit with code 0 after a run of this length is no failure. Docker resets its backoff then.
"""
SHUTDOWN_S = 15.0
"""An engine that is shutting down stops its containers first, and may still answer for this long."""


@dataclass(frozen=True, slots=True)
class RestartState:
    """The restart counters and backoff timer of one slot.

    ``failures``: the number of consecutive failures; ``reason`` is the cause of the last. ``retry_at_s``: the time of
    the next start. ``running``: the ``run_id`` of the container that has run since ``since_s``. ``well_since_s``: since
    when it has been healthy, or running if it has no health check. ``counted``: the ``run_id`` of the last counted
    failure, so that no failure counts twice. ``attempts``: the ``restarts`` that count against the policy's
    ``attempts_max``.
    """

    failures: int = 0
    retry_at_s: float = 0.0
    reason: Reason = reasons.NONE
    counted: str = ""
    running: str = ""
    since_s: float = 0.0
    well_since_s: float = math.inf
    restarts: int = 0
    attempts: int = 0
    completed: bool = False
    """The container has exited and will not be restarted: successfully, or given up because of ``reason``."""
    completed_at_s: float = -math.inf
    """When the container was seen to exit with code 0 under ``on-failure``, unless it is known to have finished."""
    began: tuple[str, float] = ("", 0.0)
    """The last ``run_id`` and when that run started, which may be before the agent did."""
    is_timed_out: bool = False
    """The run has exceeded the job's timeout, so its container must be stopped."""
    healthy_run: str = ""
    """The last ``run_id`` that this agent has seen healthy."""
    is_spared: bool = False
    """The container has data and runs, and has not been healthy in this run. A failed health check does not count."""
    was_well_s: float = 0.0
    """The longest healthy time in this run that has ended. A failed check may be doubted before it counts."""
    is_recycled: bool = False
    """The last run has exited with 0 in order to be restarted."""
    earlier_well_s: float = 0.0
    """The healthy time of such runs, until the next one is healthy and continues it."""

    def well_s(self, now: float) -> float:
        """Return the longest time for which the running container has been healthy."""
        return max(self.was_well_s, now - self.well_since_s) if self.running else 0.0


def backoff_s(policy: RestartPolicy, failures: int) -> float:
    """Return the restart delay after ``failures`` consecutive failures. It doubles with each one, up to a limit."""
    delay_s = max(DELAY_S_MIN, policy.delay_s)
    return float(max(delay_s, Backoff(delay_s, BACKOFF_S_MAX).nth(failures)))


def failed(
    restart_state: RestartState, policy: RestartPolicy, reason: Reason, now: float, *, container: str = ""
) -> RestartState:
    """Count a failed start, or an exit or failed health check of ``container``, and schedule the next restart."""
    failures = restart_state.failures + 1
    return replace(
        restart_state,
        failures=failures,
        retry_at_s=now + backoff_s(policy, failures),
        reason=reason,
        counted=container or restart_state.counted,
        running="",
        restarts=restart_state.restarts + 1,
        attempts=restart_state.attempts + 1,
        is_recycled=False,
        earlier_well_s=0.0,
    )


def observe(
    restart_state: RestartState,
    container: Container | None,
    policy: RestartPolicy,
    now: float,
    *,
    has_data: bool = False,
) -> RestartState:
    """Return ``restart_state`` updated from the container's current state and health, applying the restart policy."""
    restart_state = _with_first_health(_without_old_failures(restart_state, policy, now), container, has_data=has_data)
    if container is None or container.state is ContainerState.CREATED:
        return replace(restart_state, running="") if restart_state.running else restart_state
    run = run_id(container)
    if container.state is ContainerState.RUNNING:
        if restart_state.running != run:
            restart_state = replace(
                restart_state, running=run, since_s=now, well_since_s=math.inf, was_well_s=0.0, completed=False
            )
        if container.is_paused:
            return replace(restart_state, well_since_s=math.inf)
        if container.health in (Health.NONE, Health.HEALTHY):
            well_since_s = min(restart_state.well_since_s, now - restart_state.earlier_well_s)
            return replace(restart_state, well_since_s=well_since_s, earlier_well_s=0.0)
        restart_state = replace(restart_state, well_since_s=math.inf, was_well_s=restart_state.well_s(now))
        if (
            container.health is Health.STARTING
            or restart_state.is_spared
            or restart_state.counted == run
            or not _may_restart(policy, restart_state)
        ):
            return restart_state
        return replace(failed(restart_state, policy, reasons.UNHEALTHY, now, container=run), running=run)
    if restart_state.counted == run or restart_state.completed:
        return replace(restart_state, running="") if restart_state.running else restart_state
    clean = container.exit_code == 0
    if clean and policy.condition is RestartCondition.ON_FAILURE:
        at_s = -math.inf if container.has_exited_by_itself else now
        return replace(restart_state, counted=run, running="", completed=True, completed_at_s=at_s, reason=reasons.NONE)
    if not _may_restart(policy, restart_state):
        is_done = clean and policy.condition is RestartCondition.NONE
        reason = reasons.NONE if is_done else reasons.exited(container.exit_code, container.reason)
        return replace(restart_state, counted=run, running="", completed=True, reason=reason)
    exited = failed(restart_state, policy, reasons.exited(container.exit_code, container.reason), now, container=run)
    if clean and _has_worked(restart_state, container):
        well_s = restart_state.well_s(now)
        return replace(exited, failures=0, retry_at_s=now, reason=reasons.NONE, is_recycled=True, earlier_well_s=well_s)
    if restart_state.running == run and _is_steady(restart_state, policy, now):
        # The container was healthy for a while, so restart it without a delay.
        return replace(exited, retry_at_s=now)
    return exited


def _has_worked(restart_state: RestartState, container: Container) -> bool:
    """Whether the run that has ended was long enough, and has been healthy if this agent has watched it."""
    run = run_id(container)
    was_healthy = restart_state.healthy_run == run or restart_state.running != run
    return was_healthy and container.finished_at_s - container.started_at_s >= STEADY_S


def has_crashed(before: RestartState, after: RestartState, container: Container | None) -> bool:
    """Whether ``observe`` has just counted an exit or a failed health check of ``container`` as a failure."""
    is_counted = after.counted != before.counted and bool(after.reason)
    return is_counted and container is not None and not container.is_stopped_by_hand


def reset(container: Container | None) -> RestartState:
    """Return a fresh restart state that restarts at once and does not count the last exit of ``container``."""
    return RestartState() if container is None or container.is_paused else RestartState(counted=run_id(container))


def retried(restart_state: RestartState, container: Container | None) -> RestartState:
    """Like ``reset``, but for a container that may keep running: remember whether it has been healthy."""
    return replace(reset(container), healthy_run=restart_state.healthy_run, is_spared=restart_state.is_spared)


def interrupted(restart_state: RestartState, container: Container | None) -> RestartState:
    """Ignore an exit with code 0 of an ``on-failure`` server that was stopped, or may have been.

    A server exits with 0 when it gets its stop signal. That must not count as finished, nor as a failure.
    """
    if container is None or container.exit_code != 0 or restart_state.completed:
        return restart_state
    return replace(restart_state, counted=run_id(container), running="")


def engine_lost(restart_state: RestartState, away_since_s: float) -> RestartState:
    """Mark a server for restart if it exited with code 0 just before its engine went down, as part of the shutdown."""
    is_recent = away_since_s - restart_state.completed_at_s <= SHUTDOWN_S
    return replace(restart_state, completed=False, completed_at_s=-math.inf) if is_recent else restart_state


def _with_first_health(restart_state: RestartState, container: Container | None, *, has_data: bool) -> RestartState:
    """Note a healthy run. Until then spare a container with data, because it may be initializing or recovering them.

    This holds for each run, because it may follow a crash. A restarted agent does not know whether a run has been
    healthy, and spares it too (rule 5).
    """
    if container is None or container.state is not ContainerState.RUNNING:
        return replace(restart_state, is_spared=False) if restart_state.is_spared else restart_state
    run = run_id(container)
    healthy_run = run if container.health in (Health.NONE, Health.HEALTHY) else restart_state.healthy_run
    return replace(restart_state, healthy_run=healthy_run, is_spared=has_data and healthy_run != run)


def _without_old_failures(restart_state: RestartState, policy: RestartPolicy, now: float) -> RestartState:
    """Reset the failure and attempt counters once the container has been healthy for long enough."""
    if (
        restart_state.attempts
        and policy.window_s
        and restart_state.running
        and now >= restart_state.well_since_s + policy.window_s
    ):
        restart_state = replace(restart_state, attempts=0)
    if restart_state.failures and _is_steady(restart_state, policy, now):
        restart_state = replace(restart_state, failures=0, retry_at_s=0.0, reason=reasons.NONE)
    return restart_state


def _is_steady(restart_state: RestartState, policy: RestartPolicy, now: float) -> bool:
    steady_s = max(STEADY_S, backoff_s(policy, restart_state.failures))
    return restart_state.running != "" and now >= restart_state.well_since_s + steady_s


def run_id(container: Container) -> str:
    """Return an id for one run of a container. It changes each time the container is started."""
    return f"{container.id}@{container.started_at_s}"


def _may_restart(policy: RestartPolicy, restart_state: RestartState) -> bool:
    if policy.condition is RestartCondition.NONE:
        return False
    return not policy.attempts_max or restart_state.attempts < policy.attempts_max


def settles_at_s(restart_state: RestartState, *, once_healthy: bool = False) -> float:
    """Return the time from which a running container has been up long enough to count as healthy.

    A container that keeps failing must prove itself. One failure of a slot that was ``once_healthy``, as in a restart
    of its engine, says nothing about the container, and clients wait meanwhile.
    """
    if restart_state.is_recycled:
        return restart_state.since_s
    is_trusted = restart_state.failures == 0 or (restart_state.failures == 1 and once_healthy)
    return restart_state.since_s + (SETTLE_S if is_trusted else STEADY_S)
