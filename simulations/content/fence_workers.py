"""Simulate the requests that change a host's fences (``gary.core.io.fence_requests``)."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from typing import Any, Final

from gary.core.io.fence_requests import (
    ActivateLease,
    ChangeFences,
    CloseFence,
    FenceRequest,
    FreezeContainer,
    PrepareLease,
    RemoveFence,
)
from simulations.clock import Clock
from simulations.content.data_copies import Steps
from simulations.content.fences import Fence
from simulations.content.images import ContentFailed
from simulations.host import Host

NFT_S: Final = 0.01
"""The time before a change takes effect, and again before it is answered. It grows on a host that is short of CPU."""
FREEZE_S: Final = 0.05


class FenceWorkers:
    """The handlers of all hosts."""

    def __init__(self, clock: Clock, counters: defaultdict[str, int]) -> None:
        self._clock = clock
        self._counters = counters
        self._watching: list[Callable[[Host], None]] = []
        self.handlers: dict[type, Callable[[Host, Any], Steps[object]]] = {
            ChangeFences: self._change_all,
            FreezeContainer: self._freeze,
        }

    def watch(self, see: Callable[[Host], None]) -> None:
        """Call ``see(host)`` each time one of the host's fences has changed."""
        self._watching.append(see)

    def _change_all(self, host: Host, batch: ChangeFences) -> Steps[tuple[str, ...]]:
        yield NFT_S + host.late_s / 2
        errors = tuple(self._apply(host, request) for request in batch.requests)
        for see in self._watching:
            see(host)
        yield NFT_S
        return errors

    def _freeze(self, host: Host, request: FreezeContainer) -> Steps[bool]:
        yield FREEZE_S + host.late_s / 2
        if host.engine.is_down or host.engine_hangs:
            raise ContentFailed("the engine is down")
        if request.only_suspension:
            return host.engine.set_suspended(request.container_id, is_suspended=request.is_frozen)
        return host.engine.set_frozen(request.container_id, self._clock.now, is_frozen=request.is_frozen)

    def _apply(self, host: Host, request: FenceRequest) -> str:
        fence = host.fences.get(request.fence, Fence())
        match request:
            case PrepareLease(_, number, timeout_s):
                if number == fence.active:
                    return f"the lease timer {number} exists already"
                fence.timers = {} if fence.active is None else {fence.active: fence.ends_s}
                fence.timers[number] = host.local_s(self._clock.now) + timeout_s
                host.fences[request.fence] = fence
            case ActivateLease(_, number, addresses):
                if number not in fence.timers:
                    return f"the lease timer {number} is unknown"
                fence.active, fence.addresses = number, addresses
                self._counters["leases"] += 1
            case CloseFence():
                fence.timers, fence.active = {}, None
            case RemoveFence():
                host.fences.pop(request.fence, None)
        return ""
