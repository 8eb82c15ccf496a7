"""Updates with ``order: start-first``, in which a slot's old and new container run on this host at the same time.

The slot's promise refers to the old container until the new one is healthy. Then a single write switches the promise,
and with it the slot's DNS names and ports. The old container then drains (see ``connection_draining``), and stands by
while the new one is watched. If that crashes, another write switches the promise back.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

from gary.core.deployments.containers.connection_draining import may_have_traffic
from gary.core.deployments.containers.crash_counter import CrashCounter
from gary.core.deployments.containers.reconciler import Operation, Wanted, operations
from gary.core.deployments.containers.restart_backoff import (
    RestartState,
    failed,
    has_crashed,
    observe,
    reset,
    settles_at_s,
)
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.scheduling.memory_needs import overlap_bytes
from gary.core.deployments.updates.choose_settings import wanted_fingerprint
from gary.core.deployments.updates.update_records import UpdateStage, UpdateStatus
from gary.core.deployments.updates.update_verdict import without_early_finish
from gary.core.host.memory_room import MIB, MemoryNeed
from gary.core.host.resources import AvailableResources
from gary.model.identity import Generation, NodeId, Slot, service_of
from gary.model.reasons import Reason
from gary.runtime.base import Container, ContainerState


@dataclass(slots=True)
class _NewContainer:
    generation: Generation
    wanted: Wanted
    restart_state: RestartState

    def among(self, present: Sequence[Container]) -> list[Container]:
        return [container for container in present if container.labels.fingerprint == self.wanted.fingerprint]


class StartFirst:
    """Tracks the new containers of start-first updates. Kept in memory only, and rebuilt after an agent restart."""

    def __init__(self, crashes: CrashCounter) -> None:
        self._crashes = crashes
        self._new_containers: dict[Slot, _NewContainer] = {}
        self._operated: dict[Slot, _NewContainer] = {}
        """Slots with an operation in progress on the new container."""

    def __contains__(self, slot: Slot) -> bool:
        return slot in self._new_containers

    def forget_outdated(self, state: State, node: NodeId) -> None:
        kept = {promise.slot for promise in state.promises_of(node)}
        self._new_containers = {
            slot: new
            for slot, new in self._new_containers.items()
            if slot in kept and new.generation == state.effective
        }

    def observe(
        self, state: State, promise: Promise, present: Sequence[Container], now: float, wake_up: WakeUp
    ) -> tuple[Container | None, RestartState]:
        """Begin or continue tracking the slot's new container. Return the container, if any, and its restart state."""
        assert state.effective is not None
        slot, wanted = promise.slot, _wanted(state, promise.slot)
        container = next(
            (candidate for candidate in present if candidate.labels.fingerprint == wanted.fingerprint), None
        )
        restart_state = (
            reset(container) if container is not None and container.state is ContainerState.EXITED else RestartState()
        )
        new = self._new_containers.setdefault(slot, _NewContainer(state.effective, wanted, restart_state))
        if slot not in self._operated:
            known = new.restart_state
            seen = without_early_finish(state, promise, observe(known, container, wanted.service.restart, now))
            if has_crashed(known, seen, container):
                self._crashes.count(state, slot, wanted.fingerprint, known, seen.reason.text, now)
            new.restart_state = seen
        for at_s in (
            settles_at_s(new.restart_state) if new.restart_state.running else math.inf,
            new.restart_state.retry_at_s,
        ):
            if at_s > now:
                wake_up.by(at_s)
        return container, new.restart_state

    def resume(self, state: State, slot: Slot, restart_state: RestartState) -> None:
        """Track the slot's new container again, because the old one has taken its place."""
        assert state.effective is not None
        self._new_containers[slot] = _NewContainer(state.effective, _wanted(state, slot), restart_state)

    def end(self, slot: Slot) -> None:
        """Stop tracking the slot's new container, because it has become the slot's current container."""
        self._new_containers.pop(slot, None)

    def next_operation(self, slot: Slot, present: Sequence[Container], now: float) -> Operation | None:
        """Return the next start or stop for the slot's new container. The caller performs it and calls ``operated``."""
        new, nothing = self._new_containers[slot], frozenset[Slot]()
        due = operations(
            {slot: new.wanted}, nothing, {slot: new.among(present)}, {slot: new.restart_state}, nothing, now
        )
        if due:
            self._operated[slot] = new
        return next(iter(due), None)

    def operated(self, slot: Slot, error: str, now: float) -> bool:
        """Record the result of a container operation. Return whether it concerned a new start-first container."""
        new = self._operated.pop(slot, None)
        if new is not None and error:
            new.restart_state = failed(new.restart_state, new.wanted.service.restart, Reason(error), now)
        return new is not None


def _wanted(state: State, slot: Slot) -> Wanted:
    return Wanted(state.services[service_of(slot)], wanted_fingerprint(state, slot))


def unfinished_switch(state: State, promise: Promise | None, old: Container) -> UpdateStatus | None:
    """Return the update that has moved ``promise`` away from ``old``, if that container could still serve again."""
    if promise is None or not promise.once_healthy or not state.versions.is_current(promise):
        return None
    status = state.updates.status_of(promise.node, promise.slot)
    if status is None or status.stage is UpdateStage.OVER or not may_have_traffic(old):
        return None
    replaced = state.versions.fingerprints.get((status.replaces, service_of(promise.slot)))
    return status if old.labels.fingerprint == replaced != wanted_fingerprint(state, promise.slot) else None


def lack_of_memory(state: State, slot: Slot, room: AvailableResources | None) -> str:
    """Return why a second container of ``slot`` would exhaust the host with ``room``; empty if it would not."""
    size_bytes = overlap_bytes(state, slot)
    if room is None or not size_bytes or not room.is_exhausted_by(MemoryNeed(size_bytes, must_fit=True)):
        return ""
    return f"{room.name} has too little free memory for a second container of about {size_bytes // MIB} MiB"
