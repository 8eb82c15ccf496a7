"""Updates with ``order: start-first``: the time in which two containers of one slot run on this host.

The promise stays with the old container until the new one is healthy. Then one write moves it, and with it the names
and ports that lead to the slot. The old one then drains (``drains``).
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

from gary.core.deployments.reconciler import Operation, Slate, Wanted, anew, failed, observe, operations, settles_at_s
from gary.core.deployments.state import State
from gary.core.deployments.wake_up import WakeUp
from gary.identity import Generation, NodeId, Slot, service_of
from gary.runtime.base import Container, ContainerState


@dataclass(slots=True)
class _Newcomer:
    generation: Generation
    wanted: Wanted
    slate: Slate

    def among(self, present: Sequence[Container]) -> list[Container]:
        return [one for one in present if one.labels.fingerprint == self.wanted.fingerprint]


class Overlaps:
    """None of this is durable. After a restart it follows again from the promises and the containers."""

    def __init__(self) -> None:
        self._newcomers: dict[Slot, _Newcomer] = {}
        self._operated: dict[Slot, _Newcomer] = {}
        """Slots whose operation under way is about the new container."""

    def __contains__(self, slot: Slot) -> bool:
        return slot in self._newcomers

    def forget_outdated(self, state: State, node: NodeId) -> None:
        kept = {promise.slot for promise in state.promises_of(node)}
        self._newcomers = {
            slot: one for slot, one in self._newcomers.items() if slot in kept and one.generation == state.effective
        }

    def observe(
        self, state: State, slot: Slot, present: Sequence[Container], now: float, wake_up: WakeUp
    ) -> tuple[Container | None, Slate]:
        """Have the new container run from now on. Returns it, and how it fares."""
        assert state.effective is not None
        service = state.services[service_of(slot)]
        wanted = Wanted(slot, service, state.fingerprints[state.effective, service.name])
        container = next((one for one in present if one.labels.fingerprint == wanted.fingerprint), None)
        slate = anew(container) if container is not None and container.state is ContainerState.EXITED else Slate()
        newcomer = self._newcomers.setdefault(slot, _Newcomer(state.effective, wanted, slate))
        if slot not in self._operated:
            newcomer.slate = observe(newcomer.slate, container, service.restart, now)
        for at_s in (settles_at_s(newcomer.slate) if newcomer.slate.running else math.inf, newcomer.slate.retry_at_s):
            if at_s > now:
                wake_up.by(at_s)
        return container, newcomer.slate

    def end(self, slot: Slot) -> None:
        """The promise has moved to the new container."""
        self._newcomers.pop(slot, None)

    def next_operation(self, slot: Slot, present: Sequence[Container], now: float) -> Operation | None:
        """What is to be done to the new container. The caller does it, and tells ``operated``."""
        one, nothing = self._newcomers[slot], frozenset[Slot]()
        due = operations({slot: one.wanted}, nothing, {slot: one.among(present)}, {slot: one.slate}, nothing, now)
        if due:
            self._operated[slot] = one
        return next(iter(due), None)

    def operated(self, slot: Slot, error: str, now: float) -> bool:
        """An operation has ended. Returns whether it was about a new container."""
        newcomer = self._operated.pop(slot, None)
        if newcomer is not None and error:
            newcomer.slate = failed(newcomer.slate, newcomer.wanted.service.restart, error, now)
        return newcomer is not None
