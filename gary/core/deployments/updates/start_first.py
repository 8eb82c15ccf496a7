"""Updates with ``order: start-first``: the time in which two containers of one slot run on this host.

The promise stays with the old container until the new one is healthy. Then one write moves it, and with it the names
and ports that lead to the slot. The old one then drains (``drains``).
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

from gary.core.deployments.reconciler import Operation, Wanted, operations
from gary.core.deployments.restart_backoff import RestartState, failed, observe, reset, settles_at_s
from gary.core.deployments.state import State
from gary.core.deployments.wake_up import WakeUp
from gary.identity import Generation, NodeId, Slot, service_of
from gary.runtime.base import Container, ContainerState


@dataclass(slots=True)
class _NewContainer:
    generation: Generation
    wanted: Wanted
    restart_state: RestartState

    def among(self, present: Sequence[Container]) -> list[Container]:
        return [one for one in present if one.labels.fingerprint == self.wanted.fingerprint]


class StartFirst:
    """None of this is durable. After a restart it follows again from the promises and the containers."""

    def __init__(self) -> None:
        self._newcomers: dict[Slot, _NewContainer] = {}
        self._operated: dict[Slot, _NewContainer] = {}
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
    ) -> tuple[Container | None, RestartState]:
        """Have the new container run from now on. Returns it, and how it fares."""
        assert state.effective is not None
        service = state.services[service_of(slot)]
        wanted = Wanted(slot, service, state.fingerprints[state.effective, service.name])
        container = next((one for one in present if one.labels.fingerprint == wanted.fingerprint), None)
        restart_state = (
            reset(container) if container is not None and container.state is ContainerState.EXITED else RestartState()
        )
        newcomer = self._newcomers.setdefault(slot, _NewContainer(state.effective, wanted, restart_state))
        if slot not in self._operated:
            newcomer.restart_state = observe(newcomer.restart_state, container, service.restart, now)
        for at_s in (
            settles_at_s(newcomer.restart_state) if newcomer.restart_state.running else math.inf,
            newcomer.restart_state.retry_at_s,
        ):
            if at_s > now:
                wake_up.by(at_s)
        return container, newcomer.restart_state

    def end(self, slot: Slot) -> None:
        """The promise has moved to the new container."""
        self._newcomers.pop(slot, None)

    def next_operation(self, slot: Slot, present: Sequence[Container], now: float) -> Operation | None:
        """What is to be done to the new container. The caller does it, and tells ``operated``."""
        one, nothing = self._newcomers[slot], frozenset[Slot]()
        due = operations(
            {slot: one.wanted}, nothing, {slot: one.among(present)}, {slot: one.restart_state}, nothing, now
        )
        if due:
            self._operated[slot] = one
        return next(iter(due), None)

    def operated(self, slot: Slot, error: str, now: float) -> bool:
        """An operation has ended. Returns whether it was about a new container."""
        newcomer = self._operated.pop(slot, None)
        if newcomer is not None and error:
            newcomer.restart_state = failed(newcomer.restart_state, newcomer.wanted.service.restart, error, now)
        return newcomer is not None
