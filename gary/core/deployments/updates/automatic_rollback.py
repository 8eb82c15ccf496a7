"""Automatic rollback: decide when a service whose update failed is rolled back, and to which spec. No IO.

A rollback is an ordinary generation that a member writes. It loses against a concurrent deploy of that service.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace

from gary import spec as specs
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.external_secret_values import rolled_back_files
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.updates.choose_settings import is_job, plan
from gary.core.deployments.updates.update_records import Rollback
from gary.core.deployments.updates.update_verdict import failed_updates, is_halted
from gary.model.identity import Generation
from gary.spec import FailureAction, Service, Spec, SpecError


@dataclass(frozen=True, slots=True)
class RollbackPlan:
    """A ``spec`` that rolls back failed services, for this node to write. They come from the specs ``earlier``."""

    spec: Spec
    rollbacks: tuple[Rollback, ...]
    earlier: tuple[Spec, ...]


def rollback_plans(state: State, view: ClusterView) -> list[RollbackPlan]:
    """Return the rollback that this node must write now, then that of each service alone in case it is refused."""
    own = (service for service in state.services.values() if _is_responsible(state, view, service))
    due, plans = tuple(filter(None, (due_rollback(state, view, service) for service in own))), []
    for new in dict.fromkeys((due, *((each,) for each in due))):
        if new and (spec := _restored(state, new)):
            earlier = tuple(state.specs[before] for before in dict.fromkeys(each.before for each in new))
            plans.append(RollbackPlan(spec, new, earlier))
    return plans


def due_rollback(state: State, view: ClusterView, service: Service) -> Rollback | None:
    """Return the rollback for ``service`` if its update has failed; None if it needs none or cannot be rolled back."""
    assert state.effective is not None
    if plan(state, service).failure_action is not FailureAction.ROLLBACK or not is_halted(state, view, service):
        return None
    if is_job(state.specs[state.effective], service):
        return None  # The old job would complete and release the services that need the work of the new job.
    wanted = state.versions.fingerprints[state.effective, service.name]
    for status in failed_updates(state, view, service):
        rollback = Rollback(view.node, service.name, _origin(state), status.before, f"{status.slot}: {status.reason}")
        if state.versions.fingerprints.get((status.before, service.name), wanted) != wanted and _restored(
            state, [rollback]
        ):
            return rollback
    return None


def _is_responsible(state: State, view: ClusterView, service: Service) -> bool:
    """Whether this node must write the rollback: it is the first live node that saw a failure, or none is left."""
    witnesses = (status.node for status in failed_updates(state, view, service))
    return next((node for node in witnesses if node in view.alive and not state.is_gone(node)), view.node) == view.node


def _origin(state: State) -> Generation:
    """Return the last generation that an operator deployed, ignoring automatic rollbacks."""
    assert state.effective is not None
    origins = (rollback.origin for rollback in state.updates.rolled_back.values())
    return next(origins, state.updates.last_change or state.effective)


def _restored(state: State, rollbacks: Iterable[Rollback]) -> Spec | None:
    """Return the current spec with the given services rolled back, or None if the result would be invalid.

    The number of replicas and the update and rollback settings are not rolled back. Neither is a replicated service's
    group, nor the settings that it has in common with others there.
    """
    assert state.spec is not None
    services, networks = dict(state.services), {network.name: network for network in state.spec.networks}
    for rollback in rollbacks:
        spec, failed = state.specs.get(rollback.before), services.get(rollback.service)
        before = None if spec is None else spec.service(rollback.service)
        if spec is None or before is None or failed is None or before.namespace_owner not in ("", *services):
            return None
        if before.replicate and failed.replicate:
            common = failed if failed.name in state.data.sharing else before
            before = replace(before, group=failed.group, replicate=common.replicate, partition=common.partition)
        services[before.name] = replace(
            before,
            replicas=failed.replicas if failed.mode is before.mode else before.replicas,
            files=rolled_back_files(before, failed),
            update=failed.update,
            update_parallelism=failed.update_parallelism,
            rollback=failed.rollback,
            rollback_parallelism=failed.rollback_parallelism,
        )
        networks = {network.name: network for network in spec.networks if network.name in before.networks} | networks
    in_order = tuple(networks[name] for name in sorted(networks))
    restored = replace(state.spec, services=tuple(services.values()), networks=in_order)
    try:
        specs.encode(restored)
    except SpecError:
        return None
    return restored
