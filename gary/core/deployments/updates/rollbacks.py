"""When a service goes back by itself, and to what: a pure function.

Going back is a generation like any other, which a member writes. Its clock is that of the deploy that failed, plus the
number of services that have gone back. So both sides of a partition come to the same, one with more services beats one
with fewer, and every later deploy beats them all (``State.clock``).
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace

from gary import spec as specs
from gary.core.deployments.cluster_view import ClusterView
from gary.core.deployments.secret_values import files_gone_back
from gary.core.deployments.state import Rollback, State
from gary.core.deployments.updates.plan import is_job, plan
from gary.core.deployments.updates.slot_status import failed_trials, is_halted
from gary.identity import Generation
from gary.spec import FailureAction, Service, Spec, SpecError


@dataclass(frozen=True, slots=True)
class RollbackPlan:
    """What this node has to write. Without ``rollbacks`` it only joins what two sides have decided apart."""

    generation: Generation
    spec: Spec
    rollbacks: tuple[Rollback, ...]


def rollback_plan(state: State, view: ClusterView) -> RollbackPlan | None:
    """None: nothing is due, or another node sees to it."""
    if state.effective is None or not (state.failed_trials or state.gone_back):
        return None
    own = (service for service in state.services.values() if _is_mine_to_say(state, view, service))
    due = tuple(filter(None, (due_rollback(state, view, service) for service in own)))
    every = (*state.gone_back.values(), *due)
    clock = _origin(state).clock + len(every)
    spec = _restored(state, every) if clock > state.effective.clock else None
    return None if spec is None else RollbackPlan(Generation(state.effective.instance, clock, view.node), spec, due)


def due_rollback(state: State, view: ClusterView, service: Service) -> Rollback | None:
    """None: ``service`` need not go back, or cannot."""
    assert state.effective is not None
    if plan(state, service).failure_action is not FailureAction.ROLLBACK or not is_halted(state, view, service):
        return None
    if is_job(state.specs[state.effective], service):
        return None  # The former job would complete, and let start what needs the work of the new one.
    wanted = state.fingerprints[state.effective, service.name]
    for trial in failed_trials(state, view, service):
        rollback = Rollback(view.node, service.name, _origin(state), trial.before, f"{trial.slot}: {trial.reason}")
        if state.fingerprints.get((trial.before, service.name), wanted) != wanted and _restored(state, [rollback]):
            return rollback
    return None


def _is_mine_to_say(state: State, view: ClusterView, service: Service) -> bool:
    """The first node says it that has seen a failure itself; if none is left, anybody."""
    witnesses = (trial.node for trial in failed_trials(state, view, service))
    return next((node for node in witnesses if node in view.alive and not state.is_gone(node)), view.node) == view.node


def _origin(state: State) -> Generation:
    """The last generation that an operator has asked for."""
    assert state.effective is not None
    return next((one.origin for one in state.gone_back.values()), state.effective)


def _restored(state: State, rollbacks: Iterable[Rollback]) -> Spec | None:
    """The effective spec with these services as they were; None: they do not fit the rest of it.

    The number of replicas stays, and so does how they are updated.
    """
    assert state.spec is not None
    services, networks = dict(state.services), {network.name: network for network in state.spec.networks}
    for rollback in rollbacks:
        spec, failed = state.specs.get(rollback.before), services.get(rollback.service)
        before = None if spec is None else spec.service(rollback.service)
        if spec is None or before is None or failed is None or before.network_of not in ("", *services):
            return None
        services[before.name] = replace(
            before,
            replicas=failed.replicas if failed.mode is before.mode else before.replicas,
            files=files_gone_back(before, failed),
            update=failed.update,
            update_parallelism=failed.update_parallelism,
            rollback=failed.rollback,
            rollback_parallelism=failed.rollback_parallelism,
        )
        networks = {one.name: one for one in spec.networks if one.name in before.networks} | networks
    in_order = tuple(networks[name] for name in sorted(networks))
    restored = replace(state.spec, services=tuple(services.values()), networks=in_order)
    try:
        specs.encode(restored)
    except SpecError:
        return None
    return restored
