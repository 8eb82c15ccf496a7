"""How a service is to be updated: by its ``update_config``, or by its ``rollback_config`` while it goes back."""

from __future__ import annotations

from dataclasses import replace

from gary import spec as specs
from gary.core.deployments.state import Promise, State
from gary.spec import Condition, FailureAction, MountType, Order, RestartPolicy, RuntimeName, Service, Spec, Update


def plan(state: State, service: Service) -> Update:
    """What goes back does not go back again. Without a ``rollback_config`` it keeps the order of its update."""
    if service.name not in state.gone_back:
        return service.update
    back = service.rollback or Update(order=service.update.order)
    return replace(back, failure_action=FailureAction.PAUSE) if back.failure_action is FailureAction.ROLLBACK else back


def parallelism(state: State, service: Service) -> int:
    return service.rollback_parallelism if service.name in state.gone_back else service.update_parallelism


def starts_first(state: State, promise: Promise) -> bool:
    """Whether the specs let the container that is to replace the promised one run beside it."""
    service, before = state.service(promise.slot), state.specs.get(promise.generation)
    if service is None or state.spec is None or plan(state, service).order is not Order.START_FIRST:
        return False
    return not state.is_current(promise) and not reason_to_stop_first(before, state.spec, service)


def reason_to_stop_first(old: Spec | None, new: Spec, service: Service) -> str:
    """Why ``service`` of ``new`` cannot run beside what ``old`` has of it, or else beside itself; empty: it can."""
    before = (None if old is None else old.service(service.name)) or service
    taken = {(port.host, port.protocol) for port in before.fixed_ports}
    for port in service.fixed_ports:
        if (port.host, port.protocol) in taken:
            return f"only one can have the host's port {port.host}; with 'mode: ingress' both can"
    if service.mac_address and service.mac_address == before.mac_address:
        return "only one can have its mac_address"
    if written := sorted({*specs.sources(before)} & {*specs.sources(service)}):
        return f"two must not write to {written[0]}"
    for mount in service.mounts:
        if mount.type is MountType.VOLUME and not (mount.source or mount.external_name or mount.read_only):
            return f"two must not write to {mount.target}"
    if any(one.network_mode == "host" or one.runtime is not RuntimeName.DOCKER for one in (before, service)):
        return "both may listen in the host's own network"
    if service.network_of or any(one.network_of == service.name for one in new.services):
        return "it shares a container's network with another service"
    return "a job does not run twice at a time" if is_job(new, service) else ""


def restart_policy(state: State, promise: Promise) -> RestartPolicy | None:
    """A deploy that changes only the policy keeps the container and its promise, and takes effect all the same."""
    service = state.service(promise.slot) if state.is_current(promise) else state.promised(promise)
    return None if service is None else service.restart


def is_job(spec: Spec, service: Service) -> bool:
    awaited = (one for other in spec.services for one in other.depends_on)
    return service.is_job or any((one.service, one.condition) == (service.name, Condition.COMPLETED) for one in awaited)
