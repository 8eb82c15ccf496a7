"""Detect update failures on this node, and apply the ``delay`` and ``monitor`` times of ``update_config``.

Both times run on this node's clock and start again when the agent restarts. The result is recorded in the deployment's
document as an ``UpdateStatus``.

One crash of a new container fails the update, for as long as any service is being updated. The update goes on only when
that container has run well beyond the time at which it crashed.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

from gary.core.deployments.containers.crash_counter import PROOF_FACTOR, CrashCounter
from gary.core.deployments.containers.crash_records import MEMORY_S
from gary.core.deployments.containers.restart_backoff import RestartState
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.scheduling.assignment import is_wanted
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.updates.choose_settings import is_monitored, wanted_fingerprint
from gary.core.deployments.updates.replica_order import delay_s
from gary.core.deployments.updates.update_records import UpdateStage, UpdateStatus
from gary.core.deployments.updates.update_verdict import is_rolling, update_status_for, watch_s
from gary.model.identity import Generation, Slot
from gary.model.reasons import UNHEALTHY, ReasonCode

RECOVERY_S = 30.0
"""After a crash has failed an update, the container must be healthy for at least this long."""
FAILOVER_PATIENCE_S = 10.0
"""The last healthy replica waits this long for a lost one to get a host. That one then counts in the usual order."""


@dataclass(slots=True)
class _PendingUpdate:
    """A slot that the rolling update reached at ``since_s``. ``failure``: why its new container failed, if it did.

    ``patient_until_s``: the end of its wait for another slot's failover, once that has begun.
    """

    generation: Generation | None
    since_s: float
    failure: str = ""
    patient_until_s: float | None = None


class UpdateMonitor:
    """Times the updates of this node's slots, and decides whether each one has succeeded or failed."""

    def __init__(self, crashes: CrashCounter) -> None:
        self._crashes = crashes
        self._pending: dict[Slot, _PendingUpdate] = {}
        self._passed: dict[Slot, Generation] = {}

    def delays(self, state: State, view: ClusterView, promise: Promise, now: float, wake_up: WakeUp) -> bool:
        """Whether the slot must still wait for ``update_config.delay``. The first call starts the timer."""
        pending = self._pending.get(promise.slot)
        if pending is None or pending.generation != state.effective:
            pending = self._pending[promise.slot] = _PendingUpdate(state.effective, now)
        due_at_s = pending.since_s + delay_s(state, view, promise)
        if now < due_at_s:
            wake_up.by(due_at_s)
        return now < due_at_s

    def has_patience(self, slot: Slot, now: float, wake_up: WakeUp) -> bool:
        """Whether a slot whose ``delays`` are over may still wait for a failover. The first call starts the timer."""
        pending = self._pending[slot]
        if pending.patient_until_s is None:
            pending.patient_until_s = now + FAILOVER_PATIENCE_S
        is_patient = now < pending.patient_until_s
        if is_patient:
            wake_up.by(now + 1.0)  # The end of a suspicion causes no evaluation.
        return is_patient

    def replacement_failed(self, slot: Slot, reason: str) -> None:
        """Record that the slot's new container could not be created or started."""
        self._pending[slot].failure = reason

    def fell_back(self, state: State, slot: Slot) -> None:
        """Note that the slot serves from its old container again. It has had its turn and its delay."""
        self._pending[slot] = _PendingUpdate(state.effective, -math.inf)

    def has_passed(self, status: UpdateStatus) -> bool:
        """Whether the new container has been watched for long enough, so that the old one may stop."""
        return self._passed.get(status.slot) == status.generation

    def proof_s(self, state: State, slot: Slot) -> float:
        """Return how long the slot's new container must be healthy to make up for its crashes, if it has had any."""
        crashes, last = self._crashes.of(slot, wanted_fingerprint(state, slot)), state.updates.last_statuses.get(slot)
        longest_s = (
            max(crashes.first_s, crashes.longest_s) if crashes and crashes.count and not crashes.is_excused else 0
        )
        has_failed = last is not None and last.has_crashed and last.generation == state.effective
        return min(MEMORY_S, max(PROOF_FACTOR * longest_s, RECOVERY_S if has_failed else 0.0))

    def update_status_of(
        self, state: State, view: ClusterView, before: Promise, stated: Promise, draft: Draft
    ) -> UpdateStatus | None:
        """Return the slot's update status if its update is being monitored. Close the status of a removed slot."""
        slot, service, pending = stated.slot, state.service(stated.slot), self._pending.get(stated.slot)
        is_withdrawn, is_current = stated.state is PromiseState.WITHDRAWN, state.versions.is_current(stated)
        if pending is not None and (is_withdrawn or is_current or pending.generation != state.effective):
            del self._pending[slot]
        own = state.updates.status_of(stated.node, slot)
        if service is None or not is_monitored(state, service) or not is_wanted(state, view, slot):
            if own is not None and own.stage is not UpdateStage.OVER:
                draft.record_update_status(_over(own))
            return None
        if is_withdrawn or not (is_current or slot in self._pending):
            return None
        old = self._crashes.of(slot, state.versions.fingerprints.get((before.generation, service.name), ""))
        status = update_status_for(state, before, has_crashed=bool(old and old.count))
        crashes = self._crashes.of(slot, wanted_fingerprint(state, slot))
        if crashes is None or not crashes.is_unreported:
            return status
        crashes.is_unreported = False
        is_updated = own is not None and own.generation == state.effective and self._crashes.is_new(stated)
        if status is None and is_updated and is_rolling(state, view):
            status = own
        if status is None or status.has_crashed:
            return status
        self._passed.pop(slot, None)
        return replace(status, stage=UpdateStage.FAILED, reason=crashes.reason, has_crashed=True)

    def assess(
        self,
        state: State,
        view: ClusterView,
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
        slot, is_current = stated.slot, state.versions.is_current(stated)
        self._passed.pop(slot, None)
        if failure := _failure(stated, restart_state) if is_current else self._pending[slot].failure:
            crashes = self._crashes.of(slot, wanted_fingerprint(state, slot))
            if crashes is not None and crashes.is_excused and crashes.reason == failure:
                return status
            # Keep the first reason, because each new one would be a write to the document.
            return replace(status, stage=UpdateStage.FAILED, reason=status.reason or failure)
        if (
            not is_current
            or stated.state is not PromiseState.HEALTHY
            or not (restart_state.running or restart_state.completed)
        ):
            return status
        needed_s = max(watch_s(state, view, status), self.proof_s(state, slot), RECOVERY_S * status.has_crashed)
        if not restart_state.completed and now < (over_at_s := restart_state.well_since_s + needed_s):
            wake_up.by(over_at_s)
            return status
        if is_alone:
            return _over(status)
        self._passed[slot] = status.generation
        return status


def _over(status: UpdateStatus) -> UpdateStatus:
    return replace(status, stage=UpdateStage.OVER, reason="", has_crashed=False)


def _failure(stated: Promise, restart_state: RestartState) -> str:
    """Return why the updated slot counts as failed, or an empty string. An engine outage does not count."""
    if stated.is_slow_to_start:
        return UNHEALTHY.text  # The container keeps running, unless the file asks for a rollback.
    if stated.state is PromiseState.FAILING and not stated.reason_code.is_by_operator:
        return restart_state.reason.text or (stated.reason.text if stated.reason_code is ReasonCode.UNHEALTHY else "")
    return ""
