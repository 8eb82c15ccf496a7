"""Enforce ``x-gary.timeout``: a job whose container runs for longer has failed, and is not restarted."""

from __future__ import annotations

from dataclasses import replace

from gary.core.clock import Clock
from gary.core.deployments.containers.restart_backoff import RestartState, run_id
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.updates.choose_settings import is_job
from gary.model.reasons import Reason
from gary.runtime.base import Container, ContainerState


def timeout_of(state: State, promise: Promise) -> float:
    """Return the limit in seconds, or 0. The newest one applies also to an older version, if that is a job."""
    service, promised = state.service(promise.slot), state.versions.promised(promise)
    if service is None or not service.timeout_s or promised is None:
        return 0.0
    return (
        service.timeout_s
        if state.versions.is_current(promise) or is_job(state.specs[promise.generation], promised)
        else 0.0
    )


def with_timeout(
    before: RestartState,
    seen: RestartState,
    container: Container,
    timeout_s: float,
    clock: Clock,
    wake_up: WakeUp,
    *,
    was_unwatched: bool,
) -> RestartState:
    """Return ``seen``, which ``observe`` made from ``before``, as given up if the container has run for too long.

    The time is measured on the monotonic clock. Only for a container that ``was_unwatched`` is the engine's start time
    compared with the wall clock.
    """
    run = run_id(container)
    if container.state is ContainerState.RUNNING:
        if seen.began[0] != run:
            age_s = max(0.0, clock.wall_s() - container.started_at_s) if was_unwatched else 0.0
            seen = replace(seen, began=(run, clock.now - age_s), is_timed_out=False)
        if not timeout_s:
            return seen
        if clock.now < (deadline := seen.began[1] + timeout_s):
            wake_up.by(deadline)
            return seen
    else:
        # A job may exit with 0 when it is stopped, and the agent that stopped it may have crashed since.
        is_new_success = seen.completed and not seen.reason and not before.completed
        took_s = container.finished_at_s - container.started_at_s
        if before.began[0] == run:  # The engine's clock may have been set during the run.
            took_s = min(took_s, clock.now - before.began[1])
        if not (is_new_success and 0 < timeout_s <= took_s):
            return seen
    return replace(seen, completed=True, is_timed_out=True, reason=Reason(f"timed out after {timeout_s:.10g} s"))
