"""Under which name a container has its addresses: its *seat*.

That is its slot. But where the new container starts first, two of one slot run at a time. Then each version has a seat
of its own, ``web/1@3fa9c2``, and the promise says which of them others connect to.
"""

from __future__ import annotations

from functools import lru_cache

from gary import spec as specs
from gary.core.deployments.state import PromiseState, Stage, State
from gary.identity import NodeId, Slot, service_of
from gary.spec import Order, Service

_MARK = "@"
_VERSIONS_REMEMBERED_MAX = 256


def address_key(slot: Slot, service: Service | None) -> Slot:
    if service is None or not may_overlap(service):
        return slot
    return f"{slot}{_MARK}{version(service)}"


def slot_at(address_key: Slot) -> Slot:
    return address_key.partition(_MARK)[0]


def may_overlap(service: Service) -> bool:
    return any(one is not None and one.order is Order.START_FIRST for one in (service.update, service.rollback))


def address_keys(state: State, node: NodeId, slot: Slot) -> dict[Slot, Service | None]:
    """Those that ``node`` needs for ``slot``: of the promised container, of the one before it, and of the next."""
    promise, trial = state.promise(node, slot), state.trial(node, slot)
    versions = []
    if trial is not None and trial.stage is not Stage.OVER and trial.replaces in state.specs:
        versions.append(state.specs[trial.replaces].service(service_of(slot)))
    if promise is None or promise.state is PromiseState.WITHDRAWN or not state.is_current(promise):
        versions.append(state.service(slot))
    if promise is not None:
        versions.append(state.promised(promise))
    return {address_key(slot, service): service for service in versions}


@lru_cache(_VERSIONS_REMEMBERED_MAX)
def version(service: Service) -> str:
    """The first characters of the service's fingerprint."""
    return specs.fingerprint(service)[:6]
