"""Choose the update settings of a service: its ``update_config``, or its ``rollback_config`` during a rollback."""

from __future__ import annotations

from dataclasses import replace

from gary import spec as specs
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.model.identity import Slot, service_of
from gary.spec import Condition, FailureAction, MountType, Order, RestartPolicy, RuntimeName, Service, Spec, Update
from gary.spec.derived import derived
from gary.spec.host_data import memory_volumes, source_of
from gary.spec.sidecars import NAMESPACES


def plan(state: State, service: Service) -> Update:
    """Return the update settings that apply to ``service`` now.

    A failed rollback pauses instead of rolling back again. Without a ``rollback_config``, a rollback uses the ``order``
    of the update.
    """
    if service.name not in state.updates.rolled_back:
        return service.update
    settings = service.rollback or Update(order=service.update.order)
    return (
        replace(settings, failure_action=FailureAction.PAUSE)
        if settings.failure_action is FailureAction.ROLLBACK
        else settings
    )


def is_monitored(state: State, service: Service, *, is_restart: bool = False) -> bool:
    """Whether the updates of ``service`` have statuses. Jobs and restarts have them only with an ``update_config``."""
    if service.schedule or state.spec is None:
        return False
    is_configured = service.update not in (Update(), Update(monitor_s=0.0))
    return is_configured or not (is_restart or is_job(state.spec, service))


def parallelism(state: State, service: Service) -> int:
    if service.schedule:
        return 0  # The replicas serve nothing, and each one waits for the end of its own run.
    return service.rollback_parallelism if service.name in state.updates.rolled_back else service.update_parallelism


def starts_first(state: State, promise: Promise) -> bool:
    """Whether the slot's new container may start before the old one stops (``order: start-first``)."""
    service, before = state.service(promise.slot), state.specs.get(promise.generation)
    if service is None or state.spec is None or plan(state, service).order is not Order.START_FIRST:
        return False
    is_replaced = not state.versions.is_current(promise) and not awaits_restart(state, promise)
    return is_replaced and not reason_to_stop_first(before, state.spec, service)


def wanted_fingerprint(state: State, slot: Slot) -> str:
    """Return the configuration hash that the current spec requires for the slot's container; empty if there is none."""
    return "" if state.effective is None else state.versions.fingerprints.get((state.effective, service_of(slot)), "")


def awaits_restart(state: State, promise: Promise) -> bool:
    """Whether the update of the promised container is only a restart, which keeps it."""
    before, service = state.versions.promised(promise), state.service(promise.slot)
    if before is None or service is None or state.versions.is_current(promise):
        return False
    return specs.fingerprint(before) == specs.fingerprint(service)


def reason_to_stop_first(old: Spec | None, new: Spec, service: Service) -> str:
    """Return why the old and the new container of ``service`` cannot run at the same time; empty if they can.

    If ``old`` does not have the service, the new definition is compared with itself.
    """
    before = (None if old is None else old.service(service.name)) or service
    taken = {(port.host, port.protocol) for port in before.fixed_ports}
    for port in service.fixed_ports:
        if (port.host, port.protocol) in taken:
            return f"two containers cannot both publish host port {port.host}; use 'mode: ingress' to share it"
    if service.mac_address and service.mac_address == before.mac_address:
        return "two containers cannot have the same mac_address"
    if set(service.ipv6_addresses) & set(before.ipv6_addresses):
        return "two containers cannot have the same ipv6_address"
    if written := sorted(_written(before) & _written(service)):
        return f"two containers must not write to {written[0]} at the same time"
    for mount in service.mounts:
        if mount.type is MountType.VOLUME and not (mount.source or mount.external_name or mount.read_only):
            return f"two containers must not write to {mount.target} at the same time"
    if any(
        candidate.network_mode == "host" or candidate.runtime is not RuntimeName.DOCKER
        for candidate in (before, service)
    ):
        return "both containers would use the host's network and could need the same port"
    for sidecar in new.services:
        for key, owner in sidecar.shared_namespaces.items():
            if service.name in (sidecar.name, owner):
                return f"the service shares a container's {NAMESPACES[key]} with another service"
    return "a job must not run twice at the same time" if is_job(new, service) else ""


def _written(service: Service) -> set[str]:
    return {*specs.sources(service), *map(source_of, memory_volumes(service))}


def restart_policy(state: State, promise: Promise) -> RestartPolicy | None:
    """Return the slot's restart policy. A deploy that changes only the policy applies without a new container."""
    service = state.service(promise.slot) if state.versions.is_current(promise) else state.versions.promised(promise)
    return None if service is None else service.restart


def is_job(spec: Spec, service: Service) -> bool:
    """Whether ``service`` runs to completion: it is a job, or another service waits for it to complete."""
    return service.is_job or service.schedule != "" or service.name in _awaited(spec)


@derived
def _awaited(spec: Spec) -> set[str]:
    dependencies = (dependency for service in spec.services for dependency in service.depends_on)
    return {dependency.service for dependency in dependencies if dependency.condition is Condition.COMPLETED}
