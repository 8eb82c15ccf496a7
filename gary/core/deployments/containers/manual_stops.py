"""Leave a container stopped after ``docker stop``, as Docker does under every restart policy.

A backup tool may be copying its data. The stop lasts until the container runs again, ``gary start`` or
``gary restart`` names its service, or the service gets new containers. As under Docker, a reboot ends it too, unless
the restart policy says otherwise.

The engine soon forgets who has stopped a container, so a restarted agent learns it from the promise's reason.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, replace

from gary.core.deployments.backups.restores import RESTORING
from gary.core.deployments.containers.container_operations import ContainerOperations
from gary.core.deployments.containers.outages import engine_down_since
from gary.core.deployments.containers.restart_backoff import run_id
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import LeaseState, MemberNode
from gary.core.deployments.updates.choose_settings import is_job
from gary.model.identity import DeploymentId, Generation, Slot, service_of
from gary.model.reasons import STOPPED_BY_HAND, ReasonCode
from gary.runtime.base import Container, ContainerState
from gary.spec import RestartCondition, Service, fingerprint
from gary.spec.restarts import is_restarted_since

RESTART_S = 3.0
"""A stop becomes a problem after this long, because ``docker restart`` begins with one too."""
KILL_S = 5.0
"""How long after the grace period an engine may take to end a container."""
SIGNAL_S = 3.0
"""How long after an agent's start an engine may still begin a stop that the previous agent has asked for."""


@dataclass(slots=True)
class _Stop:
    """``service``: as ``generation`` defines it. ``run``: the stopped ``run_id``, once it has been seen."""

    generation: Generation
    service: Service | None
    reported_at: float
    run: str = ""


class ManualStops:
    """The slots of one deployment that stay stopped on this node."""

    def __init__(self, id: DeploymentId, here: MemberNode, operations: ContainerOperations) -> None:
        self._id = id
        self._node = here
        self._operations = operations
        self._stops: dict[Slot, _Stop] = {}
        self._in_doubt: dict[Slot, tuple[str, float, float]] = {}
        """The run that the previous agent may have been stopping, the Unix time by which that stop would have begun,
        and when it would be over.
        """

    def __contains__(self, slot: Slot) -> bool:
        return slot in self._stops

    def observe(self, state: State, promise: Promise, container: Container | None) -> bool:
        """Begin or end the slot's stop. Return whether a stop explains the exit, which then must not be counted."""
        slot, service = promise.slot, state.service(promise.slot)
        if service is None or state.effective is None:
            return False
        if promise.boot_epoch != self._node.boot_epoch and slot not in self:
            self._inherit(state, promise, service, container)
        if container is not None and container.is_stopped_by_hand and not self._is_own(container):
            is_over = bool(service.schedule) or state.exits.status_of(promise) is not None
            is_known = slot in self and self._stops[slot].run in ("", run_id(container))
            if not is_over and not is_known:
                self._begin(state, slot, state.effective, self._node.clock.now + RESTART_S)
        if (stop := self._stops.get(slot)) is None:
            return False
        if engine_down_since(self._node, state, promise) is not None:
            return True
        if container is not None:
            stop.run = stop.run or run_id(container)
            if container.state is ContainerState.RUNNING or stop.run != run_id(container):
                del self._stops[slot]
                return False
            self._operations.mark_stopped(container)
        if self._must_start(promise, service, stop):
            del self._stops[slot]
        return True

    def _begin(self, state: State, slot: Slot, generation: Generation, reported_at: float) -> None:
        spec = state.specs.get(generation)
        self._stops[slot] = _Stop(generation, spec.service(service_of(slot)) if spec else None, reported_at)

    def _inherit(self, state: State, promise: Promise, service: Service, container: Container | None) -> None:
        """Read what the previous agent knew. The engine reports a stop by that agent like any other."""
        slot = promise.slot
        if promise.reason_code is ReasonCode.STOPPED_BY_HAND:
            self._begin(state, slot, promise.generation, -math.inf)
        elif container is not None and (
            (promise.state is not PromiseState.HEALTHY and promise.reason_code is not ReasonCode.RESTARTING)
            or (container.labels.wiring and self._operations.attachments(state, slot, service).outdates(container))
        ):
            clock = self._node.clock
            over_at = clock.now + service.stop_grace_period_s + KILL_S
            self._in_doubt[slot] = run_id(container), clock.wall_s() + SIGNAL_S, over_at

    def _is_own(self, container: Container) -> bool:
        run, begun_by_s, over_at = self._in_doubt.get(container.labels.slot, ("", -math.inf, -math.inf))
        if run == run_id(container) and container.signalled_at_s < begun_by_s and self._node.clock.now < over_at:
            self._operations.mark_stopped(container)
        return self._operations.was_stopped(container)

    def _must_start(self, promise: Promise, service: Service, stop: _Stop) -> bool:
        starts_at_boot = service.restart.condition is not RestartCondition.NONE and not service.is_unless_stopped
        return (
            (starts_at_boot and promise.boot_epoch < self._node.advertising.host_epoch)
            or stop.service is None
            or fingerprint(stop.service) != fingerprint(service)
            or is_restarted_since(stop.service, service)
            or stop.generation.clock <= service.start_clock
        )

    def outlasts(self, state: State, promise: Promise, reason: str, stopped_for_now: Mapping[Slot, str]) -> bool:
        """Whether a stopped container stays although Gary has its own ``reason`` to stop the slot.

        A backup and an expired lease leave the data in place. After a move or a restore, it would have the wrong data.
        """
        slot, replicator = promise.slot, self._node.replicator
        if slot not in self or reason == RESTORING:
            return False
        if reason == stopped_for_now.get(slot) or engine_down_since(self._node, state, promise) is not None:
            return True
        is_expired = replicator.leases(self._id).get(slot) is LeaseState.EXPIRED
        return is_expired and reason == replicator.reasons_to_stop(self._id).get(slot)

    def retain(self, slots: set[Slot]) -> None:
        """End the stops of all slots except ``slots``."""
        self._stops = {slot: stop for slot, stop in self._stops.items() if slot in slots}
        self._in_doubt = {slot: doubt for slot, doubt in self._in_doubt.items() if slot in slots}

    def reported(self, state: State, promise: Promise, wake_up: WakeUp, *, must_yield: bool) -> Promise:
        """Return the promise of a stopped slot. It gets no traffic, and its generation is after every earlier start."""
        reported_at = self._stops[promise.slot].reported_at
        if is_recent := self._node.clock.now < reported_at:
            wake_up.by(reported_at)
        if (
            state.effective
            and state.versions.is_current(promise)
            and engine_down_since(self._node, state, promise) is None
        ):
            promise = replace(promise, generation=state.effective)
        stated = PromiseState.STARTING if is_recent else PromiseState.FAILING
        return replace(promise, state=stated, yielding=must_yield, reason=STOPPED_BY_HAND)


def without_false_success(state: State, promise: Promise, container: Container | None) -> Container | None:
    """Drop the exit code 0 of a job that was stopped by hand. It has not finished its work."""
    if container is None or not container.is_stopped_by_hand or container.exit_code != 0:
        return container
    service = state.versions.promised(promise)
    is_unfinished = service is not None and state.spec is not None and is_job(state.spec, service)
    return replace(container, exit_code=None, reason="it was stopped by hand") if is_unfinished else container
