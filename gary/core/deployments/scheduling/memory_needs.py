"""Estimate a replica's memory from the deployment's document. Every choice of a host uses this figure. No IO."""

from __future__ import annotations

from collections.abc import Iterable

from gary.core.deployments.data.home_nodes import home_of
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.placement import DEFAULT_MEMORY_BYTES, requirement
from gary.core.host.memory_room import MIB, NO_NEED, MemoryNeed, combined
from gary.core.host.resources import Requirement
from gary.identity import Slot, service_of

UNKNOWN_BYTES = 256 * MIB
"""The guess for a replica that has not run yet. It spreads deploys that come faster than their measurements."""


def memory_need(state: State, slot: Slot) -> MemoryNeed:
    """Return what ``slot`` will take on a new host. One that has run and has no record is small."""
    if (service := state.service(slot)) is None:
        return NO_NEED
    limit_bytes = service.resources.limit_memory_bytes

    def limited(size_bytes: int) -> int:
        return min(size_bytes, limit_bytes or size_bytes)

    if (record := state.memory_use.get(slot)) is not None:
        must_fit = record.used_bytes > DEFAULT_MEMORY_BYTES and not record.is_waived
        own_hosts = tuple(sorted({record.host, home_of(state, slot)} - {""}))
        return MemoryNeed(limited(record.used_bytes), 0, must_fit, own_hosts)
    small_bytes = limited(DEFAULT_MEMORY_BYTES)
    if any(promise.once_healthy for promise in state.by_slot.get(slot, ())):
        return MemoryNeed(small_bytes)
    if sibling_bytes := state.memory_by_service.get(service.name):
        return MemoryNeed(limited(sibling_bytes))
    return MemoryNeed(small_bytes, limited(UNKNOWN_BYTES) - small_bytes)


def group_need(state: State, slots: Iterable[Slot]) -> MemoryNeed:
    """Return the measured need of ``slots``, which run together."""
    return combined(memory_need(state, slot) for slot in slots if slot in state.memory_use and state.wants(slot))


def slot_requirement(state: State, slot: Slot) -> Requirement:
    """Return the requirement of the slot's service, with the slot's memory."""
    return requirement(state.services[service_of(slot)]).using(memory_need(state, slot))
