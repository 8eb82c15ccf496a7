"""Taking a container out of service before a planned stop.

Its promise has moved on or was withdrawn, so no name, service address or ingress port leads to it any more. Hosts need
time to act on that. The stop signal waits until all live members have heard of it and this host has changed its rules,
and then a little longer. It does not wait if no other replica serves: that would only make the outage longer.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from gary.core.deployments.address_keys import may_overlap
from gary.core.deployments.assignment import current_slots
from gary.core.deployments.cluster_view import ClusterView
from gary.core.deployments.serving import reachable, serves
from gary.core.deployments.state import State
from gary.core.deployments.wake_up import WakeUp
from gary.identity import Slot, service_of
from gary.runtime.base import Container, ContainerState, Health

DRAIN_S = 2.0
"""How long a container runs on after all have heard: other hosts change their rules, and DNS answers expire (1 s)."""
OVERLAP_DRAIN_S = 5.0
"""Likewise if its successor already serves. No replica is missing meanwhile, so requests get more time to end."""
HEARING_S_MAX = 10.0
"""How long a live member that does not acknowledge is waited for."""
LOOK_AGAIN_S = 0.25

Wait = Callable[[], bool]
"""Whether something that was waited for has happened."""


@dataclass(slots=True)
class _Drain:
    """``waits``: who has yet to hear; empty once all have, or the time for that is up at ``until_s``."""

    waits: Sequence[Wait]
    until_s: float
    duration_s: float

    def next_look_s(self, now: float) -> float | None:
        """None: the container may be stopped."""
        if self.waits and now >= self.until_s:
            return None
        if self.waits and all(is_over() for is_over in self.waits):
            self.waits, self.until_s = (), now + self.duration_s
        if self.waits:
            return now + LOOK_AGAIN_S
        return self.until_s if now < self.until_s else None


class Drains:
    """Of one deployment. They are not durable: after a restart of the agent they begin anew.

    ``announce(until_s)`` returns the waits for all hosts to hear what this node states now. They matter until then.
    """

    def __init__(self, announce: Callable[[float], Sequence[Wait]]) -> None:
        self._announce = announce
        self._drains: dict[str, _Drain] = {}

    def draining(
        self, state: State, view: ClusterView, surplus: Iterable[Container], now: float, wake_up: WakeUp
    ) -> list[Container]:
        """Those of the ``surplus`` containers that must not be stopped yet."""
        former, self._drains = self._drains, {}
        found = []
        for container in filter(_may_have_traffic, surplus):
            drain = former.get(container.id)
            duration_s = _duration_s(state, view, container)
            if drain is None and duration_s:
                drain = _Drain(self._announce(now + HEARING_S_MAX), now + HEARING_S_MAX, duration_s)
            if drain is None:
                continue
            self._drains[container.id] = drain
            if duration_s and (look_s := drain.next_look_s(now)) is not None:
                wake_up.by(look_s)
                found.append(container)
        return found


def _may_have_traffic(container: Container) -> bool:
    is_well = container.health in (Health.NONE, Health.HEALTHY) and not container.is_paused
    return container.state is ContainerState.RUNNING and is_well


def _duration_s(state: State, view: ClusterView, container: Container) -> float:
    """0: it need not drain."""
    slot = container.labels.slot
    mine = state.promise(view.node, slot)
    if mine is not None and serves(mine):
        service = state.promised(mine)
        return OVERLAP_DRAIN_S if service is not None and may_overlap(service) else 0.0
    if not container.labels.wiring:
        return 0.0  # It is in no private network, so Gary sends it no traffic.
    replicas = (one for one in current_slots(state, view) if service_of(one) == service_of(slot))
    return DRAIN_S if any(_is_served(state, view, one) for one in replicas) else 0.0


def _is_served(state: State, view: ClusterView, slot: Slot) -> bool:
    promise = reachable(state, view, slot)
    return promise is not None and serves(promise)
