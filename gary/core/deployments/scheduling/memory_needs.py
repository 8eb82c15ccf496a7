"""Estimate a replica's memory from the deployment's document. Every choice of a host uses this figure. No IO."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.memory_records import MemoryRecord
from gary.core.deployments.scheduling.placement import DEFAULT_MEMORY_BYTES, requirement
from gary.core.deployments.volumes.home_nodes import home_of
from gary.core.host.memory_room import MIB, NO_NEED, MemoryNeed, combined
from gary.core.host.resources import Requirement
from gary.model.identity import Slot, service_of

UNKNOWN_BYTES = 256 * MIB
"""The guess for a replica that has not run yet. It spreads deploys that come faster than their measurements."""


def memory_need(state: State, slot: Slot) -> MemoryNeed:
    """Return what ``slot`` will take on a new host. One that has run and has no measured size is small."""
    if (service := state.service(slot)) is None:
        return NO_NEED
    limit_bytes = service.resources.limit_memory_bytes

    def limited(size_bytes: int) -> int:
        return min(size_bytes, limit_bytes or size_bytes)

    record = state.memory_use.get(slot)
    if size_bytes := measured_bytes(state, slot):
        must_fit = size_bytes > DEFAULT_MEMORY_BYTES and not (record and record.is_waived)
        last_hosts = [record.host] if record else [each.node for each in state.by_slot.get(slot, ())]
        own_hosts = {home_of(state, slot), *(() if is_added(state, slot) else last_hosts)}
        return MemoryNeed(limited(size_bytes), 0, must_fit, tuple(sorted(own_hosts - {""})))
    small_bytes = limited(DEFAULT_MEMORY_BYTES)
    if any(promise.once_healthy for promise in state.by_slot.get(slot, ())):
        return MemoryNeed(small_bytes)
    return MemoryNeed(small_bytes, limited(UNKNOWN_BYTES) - small_bytes)


def measured_bytes(state: State, slot: Slot) -> int:
    """Return the recorded size of ``slot``, or else of its service's largest replica, or else 0."""
    record = state.memory_use.get(slot)
    return record.used_bytes if record else state.memory_by_service.get(service_of(slot), 0)


def is_added(state: State, slot: Slot) -> bool:
    """Whether ``slot`` has no host while its service runs. A host that it had before a scale-down is not its own."""
    active, name = state.active_promises, service_of(slot)
    return slot not in active and any(p.once_healthy for s in active if service_of(s) == name for p in active[s])


def overlap_bytes(state: State, slot: Slot) -> int:
    """Return what a second container of ``slot`` needs in a start-first update; 0 if it is small or not measured."""
    return memory_need(state, slot).expected_bytes if measured_bytes(state, slot) > DEFAULT_MEMORY_BYTES else 0


def waiver(state: State, slot: Slot) -> MemoryRecord | None:
    """Return the record that lets ``slot`` start on its next host in any case; None if it has no measured size."""
    if state.effective is None or not state.wants(slot) or not (size_bytes := measured_bytes(state, slot)):
        return None
    last = state.memory_use.get(slot) or MemoryRecord(0, slot, state.effective.instance, "", size_bytes)
    return replace(last, turn=last.turn + 1, host="" if is_added(state, slot) else last.host, is_waived=True)


def group_need(state: State, slots: Iterable[Slot]) -> MemoryNeed:
    """Return the measured need of ``slots``, which run together."""
    return combined(memory_need(state, slot) for slot in slots if slot in state.memory_use and state.wants(slot))


def slot_requirement(state: State, slot: Slot) -> Requirement:
    """Return the requirement of the slot's service, with the slot's memory."""
    return requirement(state.services[service_of(slot)]).using(memory_need(state, slot))
