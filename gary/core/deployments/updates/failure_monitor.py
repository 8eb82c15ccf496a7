"""The times of this node's updates: the ``delay`` before a slot moves, and the ``monitor`` after it.

Both run on this node's own clock, and begin anew when its agent does. What comes of them is stated as a
``UpdateStatus``.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from gary.core.deployments.assignment import is_wanted
from gary.core.deployments.cluster_view import ClusterView
from gary.core.deployments.document import Draft
from gary.core.deployments.restart_backoff import RestartState
from gary.core.deployments.state import Promise, PromiseState, Stage, State, UpdateStatus
from gary.core.deployments.updates.plan import plan
from gary.core.deployments.updates.rollout import delay_s
from gary.core.deployments.updates.slot_status import has_trials, trial_for
from gary.core.deployments.wake_up import WakeUp
from gary.identity import Generation, Slot
from gary.reasons import ReasonCode


@dataclass(slots=True)
class _Turn:
    """``failure``: of the container that is to replace the promised one."""

    generation: Generation | None
    since_s: float
    failure: str = ""


class Monitor:
    def __init__(self) -> None:
        self._turns: dict[Slot, _Turn] = {}

    def delays(self, state: State, view: ClusterView, promise: Promise, now: float, wake_up: WakeUp) -> bool:
        """It is the turn of ``promise``. Returns whether it has to let some time pass first."""
        turn = self._turns.get(promise.slot)
        if turn is None or turn.generation != state.effective:
            turn = self._turns[promise.slot] = _Turn(state.effective, now)
        due_at_s = turn.since_s + delay_s(state, view, promise)
        if now < due_at_s:
            wake_up.by(due_at_s)
        return now < due_at_s

    def successor_failed(self, slot: Slot, reason: str) -> None:
        self._turns[slot].failure = reason

    def trial(
        self, state: State, view: ClusterView, before: Promise, stated: Promise, draft: Draft
    ) -> UpdateStatus | None:
        """The trial of a promise that is now ``stated``, if it has one. That of a slot that is given up ends here."""
        slot, service, turn = stated.slot, state.service(stated.slot), self._turns.get(stated.slot)
        is_withdrawn = stated.state is PromiseState.WITHDRAWN
        if turn is not None and (is_withdrawn or state.is_current(stated) or turn.generation != state.effective):
            del self._turns[slot]
        if service is None or not has_trials(service) or not is_wanted(state, view, slot):
            own = state.trial(stated.node, slot)
            if own is not None and own.stage is not Stage.OVER:
                draft.try_out(replace(own, stage=Stage.OVER, reason=""))
            return None
        is_reached = state.is_current(stated) or slot in self._turns
        return trial_for(state, before) if is_reached and not is_withdrawn else None

    def judged(
        self,
        state: State,
        trial: UpdateStatus,
        stated: Promise,
        restart_state: RestartState,
        now: float,
        wake_up: WakeUp,
        *,
        is_alone: bool,
    ) -> UpdateStatus:
        """``trial`` as it now has to be stated. ``is_alone``: the old container is gone."""
        service, is_current = state.service(stated.slot), state.is_current(stated)
        assert service is not None
        if failure := _failure(stated, restart_state) if is_current else self._turns[stated.slot].failure:
            # The first reason stays: each new one would be a write.
            return replace(trial, stage=Stage.FAILED, reason=trial.reason or failure)
        if (
            not is_current
            or stated.state is not PromiseState.HEALTHY
            or not (restart_state.running or restart_state.completed)
        ):
            return trial
        over_at_s = now if restart_state.completed else restart_state.well_since_s + plan(state, service).monitor_s
        if now < over_at_s:
            wake_up.by(over_at_s)
        return replace(trial, stage=Stage.OVER, reason="") if now >= over_at_s and is_alone else trial


def _failure(stated: Promise, restart_state: RestartState) -> str:
    """Once a container has been healthy, a single end is a failure. What the engine suffers is none of the version."""
    if stated.state is PromiseState.FAILING and stated.reason_code is not ReasonCode.PAUSED:
        return restart_state.reason or (stated.reason if stated.reason_code is ReasonCode.UNHEALTHY else "")
    return restart_state.reason if stated.state is PromiseState.HEALTHY and not restart_state.running else ""
