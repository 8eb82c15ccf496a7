"""How the update of each slot goes, and what that adds up to for its service: pure functions.

A *trial* begins when it is a slot's turn, and is over once the new container has run well for ``monitor``. Its node
states it, so that whoever replaces that node knows that the version is on trial, and what ran before. Only a service
whose ``update_config`` says more than ``parallelism`` has trials.
"""

from __future__ import annotations

from dataclasses import replace

from gary.core.deployments.assignment import is_wanted
from gary.core.deployments.cluster_view import ClusterView
from gary.core.deployments.state import Promise, Stage, State, UpdateStatus
from gary.core.deployments.updates.plan import plan
from gary.identity import Generation, Slot, service_of, slot_order
from gary.spec import FailureAction, Mode, Service, Update


def has_trials(service: Service) -> bool:
    return service.update != Update()


def trial_for(state: State, mine: Promise) -> UpdateStatus | None:
    """The trial of ``mine``, whose turn has come, as it goes on or begins; None: what it runs is not on trial.

    With each generation a trial that is not over begins anew.
    """
    effective, slot = state.effective, mine.slot
    assert effective is not None
    own, last = state.trial(mine.node, slot), state.last_trials.get(slot)
    if own is not None and own.generation == effective:
        return None if own.stage is Stage.OVER else own
    before = _last_good(state, slot, last)
    if before is None and state.is_current(mine):
        return None
    before = effective if service_of(slot) in state.gone_back else before or mine.generation
    trial = UpdateStatus(mine.node, slot, effective, mine.generation, before, Stage.OPEN)
    return replace(trial, replaces=own.replaces) if own is not None and state.is_current(mine) else trial


def _last_good(state: State, slot: Slot, last: UpdateStatus | None) -> Generation | None:
    """What has last run well on ``slot``; None: nothing has, or what is wanted now."""
    well = [promise for promise in state.by_slot.get(slot, ()) if promise.once_healthy]
    latest = max((promise.generation for promise in well), key=lambda one: one.order, default=None)
    if last is not None and (latest is None or latest.order <= last.generation.order):
        if last.stage is not Stage.OVER:
            return last.before
        latest = last.generation
    name = service_of(slot)
    fingerprint = None if latest is None else state.fingerprints.get((latest, name))
    alike = [one for one in state.specs if fingerprint and state.fingerprints.get((one, name)) == fingerprint]
    is_outdated = any(not state.is_current(promise) for promise in state.standing.get(slot, ()))
    if not is_outdated or state.effective in alike:
        return None
    return max(alike, key=lambda one: one.order, default=None)


def failed_trials(state: State, view: ClusterView, service: Service) -> list[UpdateStatus]:
    """Those of the present update, one for each slot, in order."""
    failed = (one for one in state.failed_trials if service_of(one.slot) == service.name)
    return sorted((one for one in failed if is_wanted(state, view, one.slot)), key=lambda one: slot_order(one.slot))


def is_halted(state: State, view: ClusterView, service: Service) -> bool:
    """Whether more slots have failed than the update puts up with."""
    failed, update = len(failed_trials(state, view, service)), plan(state, service)
    if not failed or update.failure_action is FailureAction.CONTINUE:
        return False
    wanted = len(view.eligible[service.name]) if service.mode is Mode.GLOBAL else service.replicas
    return failed / wanted > update.failure_ratio_max
