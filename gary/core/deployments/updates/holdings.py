"""What an application holds: all that its current spec has, and all that an unfinished update may return to. No IO.

Every check of whether another application has a port, a domain or an address asks ``held_specs``, so that nothing is
given away that a rollback needs. The holds follow from the document, and end when the update has succeeded.

Only positive evidence makes an update unfinished. A later crash, move or failover is none, because it would open a
port again that a deploy has closed.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from itertools import takewhile

from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.history_records import Outcome
from gary.core.deployments.generations.releases import (
    automatic_rollbacks,
    earlier_releases,
    generations,
    has_ended_unsteady,
    last_steady,
    last_working,
    past_outcome,
)
from gary.core.deployments.generations.serial_order import missed_by
from gary.core.deployments.scheduling.cluster_view import BootEpochs
from gary.core.deployments.updates.choose_settings import is_job, is_monitored, wanted_fingerprint
from gary.core.deployments.updates.update_records import UpdateStage
from gary.model.identity import Generation, NodeId, Slot, service_of
from gary.model.reasons import ReasonCode
from gary.spec import Mode, Service, Spec

HostPort = tuple[int, str]
HELD_HINT = "An application keeps what an update takes from it until that update has succeeded"


def held_specs(state: State, alive: BootEpochs) -> list[Spec]:
    """Return the current spec and, until the update has succeeded, those that a rollback may bring back."""
    return [] if state.spec is None else [state.spec, *_fallbacks(state, alive)]


def outgoing_specs(state: State, alive: BootEpochs) -> list[Spec]:
    """Return the specs that an unfinished update is replacing, newest first. They have been in use until now."""
    return _specs(state, _outgoing(state, alive))


def held_host_ports(state: State, alive: BootEpochs, node: NodeId) -> frozenset[HostPort]:
    """Return the host ports that a rollback would need on ``node``.

    A port that the update gives to another service is left out, because that service could never start.
    """
    if not any(each.ports for spec in state.specs.values() for each in spec.services):
        return frozenset()
    own = {service_of(promise.slot) for promise in state.promises_of(node)}
    own |= {service_of(each.slot) for each in state.promises if each.node == node and not state.service(each.slot)}
    versions = (each for spec in _fallbacks(state, alive) for each in spec.services if each.name in own)
    return frozenset(
        port
        for service in versions
        if service.replicas
        for port in host_ports(service)
        if not any(port in host_ports(other) for other in state.services.values() if other.name != service.name)
    )


def host_ports(service: Service) -> set[HostPort]:
    return {(port.host, port.protocol) for port in service.ports if port.host}


def _fallbacks(state: State, alive: BootEpochs) -> list[Spec]:
    """An automatic rollback returns to an outgoing spec, and ``gary rollback`` to the last release that has worked."""
    if not (outgoing := _outgoing(state, alive)):
        return []
    targets = filter(None, (last_working(state), last_steady(state)))
    return _specs(state, outgoing.union(*((each, *missed_by(state, each)) for each in targets)))


def _specs(state: State, wanted: set[Generation | None]) -> list[Spec]:
    kept = (each for each in wanted if each and each in state.specs and each != state.effective)
    found = (state.specs[each] for each in sorted(kept, key=lambda each: each.order, reverse=True))
    return [replace(spec, services=tuple(_unless_stopped(state, each) for each in spec.services)) for spec in found]


def _unless_stopped(state: State, service: Service) -> Service:
    """No rollback starts a stopped service, so its earlier versions need no ports either."""
    return replace(service, replicas=0) if service.name in state.stopped_services else service


def _outgoing(state: State, alive: BootEpochs) -> set[Generation | None]:
    """The result is empty once the update has succeeded. One that was rolled back automatically never has."""
    if len(state.specs) < 2 or not state.services:
        return set()
    found: set[Generation | None] = {rollback.before for rollback in automatic_rollbacks(state)}
    previous = next((release[0] for release in earlier_releases(state)), None)
    release = takewhile(lambda generation: generation != previous, generations(state))
    steady = (each for each in release if not has_ended_unsteady(state, each))
    if previous is None or any(past_outcome(state, generation) is Outcome.SUCCEEDED for generation in steady):
        return found
    slots = [slot for slot in _slots(state, alive) if not state.services[service_of(slot)].schedule]
    for slot in slots:
        found.update(state.versions.generation_of(slot, {version}) for version in _old_versions(state, slot))
    working = last_working(state)
    changed = (slot for slot in slots if working and _version(state, working, slot) != wanted_fingerprint(state, slot))
    if (names := set(map(service_of, changed))) and not names.issubset(_proven_services(state)):
        found.add(previous)
    return found


def _slots(state: State, alive: BootEpochs) -> Iterator[Slot]:
    """Yield the slots that an update must reach. It does not wait for the global replica of a node that is down."""
    yield from state.current_replicas
    for slot, promises in state.active_promises.items():
        if (service := state.service(slot)) and service.mode is Mode.GLOBAL and promises[0].node in alive:
            yield slot


def _old_versions(state: State, slot: Slot) -> set[str]:
    """Return the configuration hashes that ``slot`` still runs, or had before a container that is being watched."""
    used = [promise.generation for promise in state.active_promises.get(slot, ())[:1]]
    status = state.updates.last_statuses.get(slot)
    if status and status.stage is not UpdateStage.OVER and is_monitored(state, state.services[service_of(slot)]):
        used.append(status.before)
    return {_version(state, generation, slot) for generation in used} - {"", wanted_fingerprint(state, slot)}


def _version(state: State, generation: Generation, slot: Slot) -> str:
    return state.versions.fingerprints.get((generation, service_of(slot)), "")


def _proven_services(state: State) -> Iterator[str]:
    """Yield the services whose current version has once been healthy, and the jobs that have completed."""
    assert state.spec is not None
    for promise in state.promises:
        service, slot = state.service(promise.slot), promise.slot
        if service is None or _version(state, promise.generation, slot) != wanted_fingerprint(state, slot):
            continue
        has_completed = promise.reason_code is ReasonCode.COMPLETED or state.has_completed(slot, promise.node)
        if has_completed or (promise.once_healthy and not is_job(state.spec, service)):
            yield service.name
