"""The key under which a container's IP addresses are recorded in the deployment's document.

Normally the key is the slot, such as ``web/1``. With ``order: start-first``, two containers of one slot run at the same
time. Each version then has its own key, such as ``web/1@3fa9c2``, and the promise determines which gets traffic.
"""

from __future__ import annotations

from gary import spec as specs
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.updates.update_records import UpdateStage
from gary.model.identity import NodeId, Slot, service_of
from gary.spec import Order, Service

_MARK = "@"


def address_key(slot: Slot, service: Service | None) -> Slot:
    if service is None or not may_overlap(service):
        return slot
    return f"{slot}{_MARK}{version(service)}"


def slot_at(address_key: Slot) -> Slot:
    return address_key.partition(_MARK)[0]


def may_overlap(service: Service) -> bool:
    return any(
        settings is not None and settings.order is Order.START_FIRST for settings in (service.update, service.rollback)
    )


def address_keys(state: State, node: NodeId, slot: Slot) -> dict[Slot, Service | None]:
    """Return the address keys that ``node`` needs for ``slot``: for its current, previous and next container."""
    promise, status = state.promise(node, slot), state.updates.status_of(node, slot)
    versions = []
    if status is not None and status.stage is not UpdateStage.OVER and status.replaces in state.specs:
        versions.append(state.specs[status.replaces].service(service_of(slot)))
    if promise is None or promise.state is PromiseState.WITHDRAWN or not state.versions.is_current(promise):
        versions.append(state.service(slot))
    if promise is not None:
        versions.append(state.versions.promised(promise))
    return {address_key(slot, service): service for service in versions}


def version(service: Service) -> str:
    """Return the first characters of the service's configuration hash."""
    return specs.fingerprint(service)[:6]
