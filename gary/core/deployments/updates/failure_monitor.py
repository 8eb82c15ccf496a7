"""Detect update failures on this node, and apply the ``delay`` and ``monitor`` times of ``update_config``.

Both times run on this node's clock and start again when the agent restarts. The result is recorded in the deployment's
document as an ``UpdateStatus``.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from gary.core.deployments.containers.restart_backoff import RestartState
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.scheduling.assignment import is_wanted
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.updates.choose_settings import plan
from gary.core.deployments.updates.replica_order import delay_s
from gary.core.deployments.updates.update_records import UpdateStage, UpdateStatus
from gary.core.deployments.updates.update_verdict import is_monitored, update_status_for
from gary.model import frozen_text
from gary.model.identity import Generation, Slot
from gary.model.reasons import ReasonCode


@dataclass(slots=True)
class _PendingUpdate:
    """A slot that the rolling update reached at ``since_s``. ``failure``: why its new container failed, if it did."""

    generation: Generation | None
    since_s: float
    failure: str = ""


class UpdateMonitor:
    """Times the updates of this node's slots, and decides whether each one has succeeded or failed."""

    def __init__(self) -> None:
        self._pending: dict[Slot, _PendingUpdate] = {}

    def delays(self, state: State, view: ClusterView, promise: Promise, now: float, wake_up: WakeUp) -> bool:
        """Whether the slot must still wait for ``update_config.delay``. The first call starts the timer."""
        pending = self._pending.get(promise.slot)
        if pending is None or pending.generation != state.effective:
            pending = self._pending[promise.slot] = _PendingUpdate(state.effective, now)
        due_at_s = pending.since_s + delay_s(state, view, promise)
        if now < due_at_s:
            wake_up.by(due_at_s)
        return now < due_at_s

    def replacement_failed(self, slot: Slot, reason: str) -> None:
        """Record that the slot's new container could not be created or started."""
        self._pending[slot].failure = reason

    def update_status_of(
        self, state: State, view: ClusterView, before: Promise, stated: Promise, draft: Draft
    ) -> UpdateStatus | None:
        """Return the slot's update status if its update is being monitored. Close the status of a removed slot."""
        slot, service, pending = stated.slot, state.service(stated.slot), self._pending.get(stated.slot)
        is_withdrawn = stated.state is PromiseState.WITHDRAWN
        if pending is not None and (
            is_withdrawn or state.versions.is_current(stated) or pending.generation != state.effective
        ):
            del self._pending[slot]
        if service is None or not is_monitored(service) or not is_wanted(state, view, slot):
            own = state.updates.status_of(stated.node, slot)
            if own is not None and own.stage is not UpdateStage.OVER:
                draft.record_update_status(replace(own, stage=UpdateStage.OVER, reason=""))
            return None
        is_reached = state.versions.is_current(stated) or slot in self._pending
        return update_status_for(state, before) if is_reached and not is_withdrawn else None

    def assess(
        self,
        state: State,
        status: UpdateStatus,
        stated: Promise,
        restart_state: RestartState,
        now: float,
        wake_up: WakeUp,
        *,
        is_alone: bool,
    ) -> UpdateStatus:
        """Return the update status as failed, finished or unchanged, depending on the health of the new container.

        ``is_alone``: the old container has been removed.
        """
        service, is_current = state.service(stated.slot), state.versions.is_current(stated)
        assert service is not None
        if failure := _failure(stated, restart_state) if is_current else self._pending[stated.slot].failure:
            # Keep the first reason, because each new one would be a write to the document.
            return replace(status, stage=UpdateStage.FAILED, reason=status.reason or failure)
        if (
            not is_current
            or stated.state is not PromiseState.HEALTHY
            or not (restart_state.running or restart_state.completed)
        ):
            return status
        over_at_s = now if restart_state.completed else restart_state.well_since_s + plan(state, service).monitor_s
        if now < over_at_s:
            wake_up.by(over_at_s)
        return replace(status, stage=UpdateStage.OVER, reason="") if now >= over_at_s and is_alone else status


def _failure(stated: Promise, restart_state: RestartState) -> str:
    """Return why the updated container counts as failed, or an empty string if it does not.

    Once the container has been healthy, a single exit is a failure. An engine outage does not count against the update.
    """
    if stated.is_slow_to_start:
        return frozen_text.UNHEALTHY  # The container keeps running, unless the file asks for a rollback.
    if stated.state is PromiseState.FAILING and not stated.reason_code.is_by_operator:
        return restart_state.reason or (stated.reason if stated.reason_code is ReasonCode.UNHEALTHY else "")
    return restart_state.reason if stated.state is PromiseState.HEALTHY and not restart_state.running else ""
