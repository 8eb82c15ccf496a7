"""Decide which of this node's healthy slots it offers to other nodes, and which stay because of their data.

A *handover* moves a slot without downtime. The node marks its promise as ``yielding`` and keeps the container running.
Another node promises the slot, and the first node withdraws once the replacement is healthy (see ``assignment``).

A node hands over its stateless slots while it is draining or its host has a fault (see ``faulty_hosts``), and single
slots when ``gary rebalance`` asks it to. Some need this host all the same (see ``anchors``).

A slot is *stateful* if it, or a slot that must run beside it, writes to a volume or a directory. That includes
anonymous volumes and ``layer_data``, which only the engine knows.
The node records them in its promise, so that this survives a restart.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from gary.core.deployments.containers.outages import engine_down_since
from gary.core.deployments.containers.reconciler import Containers, by_slot, promised_container
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.jobs.scheduled_runs import open_run
from gary.core.deployments.networks.traffic_targets import serves
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.anchors import Anchors
from gary.core.deployments.scheduling.assignment import current_slots, live_promises
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.data_affinity import may_have_anonymous_data
from gary.core.deployments.scheduling.faulty_hosts import has_better_node, is_movable
from gary.core.deployments.scheduling.loopback_hosts import stays_on
from gary.core.deployments.scheduling.placement import ignores_drain
from gary.core.deployments.updates.choose_settings import is_job
from gary.core.deployments.volumes.data_places import is_abandoned, stored_data
from gary.core.deployments.volumes.home_nodes import group_of, home_of, is_stateful, may_adopt, places
from gary.model.identity import Slot, service_of, slot_order
from gary.model.reasons import RESTARTING, Reason
from gary.runtime.base import Container, ContainerState
from gary.spec.caches import is_cache

SHUTTING_DOWN = Reason("the host is shutting down")
RECONNECTING = Reason("restarting, because the container whose network it uses has restarted")


def recorded_anonymous(state: State) -> set[Slot]:
    """Return the slots whose nodes have recorded that they have data in anonymous volumes or their containers."""
    return {slot for slot, promises in state.active_promises.items() if any(p.has_unnamed_data for p in promises)}


def has_replacement(state: State, view: ClusterView, slot: Slot) -> bool:
    """Whether a node is starting or running ``slot`` in place of one that has offered it."""
    return any(
        promise.instead_of and not promise.yielding and promise.state is not PromiseState.FAILING
        for promise in live_promises(state, view, slot)
    )


class SlotHandovers:
    """The handovers of one deployment's slots from this node.

    ``anonymous``: the slots whose anonymous volumes or containers on this host may hold data.
    ``is_rebalancing``: this node runs ``gary rebalance`` for the deployment, and must stay a member until that ends.
    ``evacuated``: the slots that are offered because of a fault.
    ``reconnecting``: those whose containers are about to be replaced for a new network.
    """

    def __init__(self, here: MemberNode) -> None:
        self.anchors = Anchors(here)
        self.anonymous: set[Slot] = set()
        self.is_rebalancing = False
        self.evacuated: set[Slot] = set()
        self.reconnecting: set[Slot] = set()
        self._evacuate_at: dict[Slot, float] = {}
        self._node = here
        self._written: set[Slot] = set()
        """Slots that have been healthy on this node with anonymous volumes. It is kept while the engine is down."""
        self._caches: set[Slot] = set()
        """The slots that are not in ``anonymous`` only because the file marks their volumes as a cache."""
        self._with_volumes: set[Slot] = set()
        """The slots that are in ``anonymous`` because of their volumes."""
        self._running_jobs: set[Slot] = set()
        self._requested_until: dict[Slot, float] = {}
        self._out_of_service: set[Slot] = set()
        self._exited: set[Slot] = set()

    def observe(
        self, state: State, containers: Containers, uncopied: Collection[Slot], now: float, wake_up: WakeUp
    ) -> None:
        """Update what is known about this node's slots from their containers, and end the requests that expired.

        ``uncopied``: the jobs that count as running until their results are copied.
        """
        written, self.anonymous, self._running_jobs = set[Slot](), set(), set(uncopied)
        for promise in state.promises_of(self._node.node):
            slot, present, service = promise.slot, containers.get(promise.slot, ()), state.versions.promised(promise)
            is_mounted = any(container.anonymous_volumes for container in present)
            is_given_up = bool(present) and not is_mounted and promise.state is PromiseState.HEALTHY
            was_written = slot in self._written or promise.has_anonymous_data
            if (was_written and not is_given_up) or (is_mounted and promise.once_healthy):
                written.add(slot)
            if service is None or state.spec is None:
                continue
            if (is_mounted or slot in written) and may_have_anonymous_data(service):
                self.anonymous.add(slot)
            if any(container.state is ContainerState.RUNNING for container in present) and is_job(state.spec, service):
                self._running_jobs.add(slot)
        self._written = written
        self._caches = {slot for slot in self.anonymous if (own := state.service(slot)) and is_cache(own)}
        self._with_volumes = self.anonymous - self._caches
        others = (own.slot for own in state.promises_of(self._node.node) if own.has_data_outside_volumes)
        bound = (slot for slot in others if may_adopt(state, slot))
        kept = (slot for slot in bound if state.wants(slot) or service_of(slot) in state.stopped_services)
        self.anonymous = self._with_volumes.union(kept)
        self._requested_until = {slot: until for slot, until in self._requested_until.items() if until > now}
        for until in self._requested_until.values():
            wake_up.by(until)

    def observe_exits(self, state: State, exited: Collection[Container]) -> None:
        """Stop the traffic to the ``exited`` containers. Only the engine can tell whether they must be restarted."""
        by, spec = by_slot(exited), state.spec
        own = (p for p in state.promises_of(self._node.node) if by and promised_container(state, by, p))
        services = ((promise.slot, state.versions.promised(promise)) for promise in own)
        self._exited = {slot for slot, service in services if spec and service and not is_job(spec, service)}

    def observe_faults(self, state: State, view: ClusterView, now: float, wake_up: WakeUp) -> None:
        """Update ``evacuated``. Slots that run together are offered at the same time."""
        before, self._evacuate_at, self.evacuated = self._evacuate_at, {}, set()
        for promise in state.promises_of(view.node) if view.node in view.faults else ():
            if self._should_evacuate(state, view, promise):
                group = group_of(state, promise.slot)
                at = self._evacuate_at[group] = before[group] = before.get(
                    group
                ) or self._node.conditions.move_pacer.reserve(now)
                if at <= now:
                    self.evacuated.add(promise.slot)
                else:
                    wake_up.by(at)

    def _should_evacuate(self, state: State, view: ClusterView, promise: Promise) -> bool:
        if not is_movable(state, promise) or self.is_stateful(state, promise.slot):
            return False
        if open_run(state, promise.node, promise.slot) and engine_down_since(self._node, state, promise) is not None:
            return False  # Only the engine can tell how the run ends.
        return has_better_node(view, promise.node, state.versions.promised(promise))

    # Requests

    def request(self, slot: Slot, until_s: float) -> None:
        """Offer ``slot`` to other nodes until ``until_s``, unless it is stateful."""
        self._requested_until[slot] = until_s

    def take_out_of_service(self, state: State, view: ClusterView) -> bool:
        """Stop the traffic to this node's replicas of services that other nodes also serve. Return whether it has any.

        This cannot be undone, and is the last step before the host shuts down.
        """
        others = (p for slot in current_slots(state, view) for p in live_promises(state, view, slot))
        served = {service_of(promise.slot) for promise in others if promise.node != view.node and serves(promise)}
        own = (
            promise
            for promise in state.promises_of(view.node)
            if serves(promise) and state.versions.is_current(promise)
        )
        self._out_of_service = {p.slot for p in own if service_of(p.slot) in served} - self._running_jobs
        return bool(self._out_of_service)

    # Decisions

    def is_stateful(self, state: State, slot: Slot) -> bool:
        return is_stateful(state, slot, self.anonymous)

    def stays_when_drained(self, state: State, slot: Slot) -> bool:
        if self.is_stateful(state, slot) or ignores_drain(state.service(slot)):
            return True
        return bool(self.anchors.reason_to_stay(state, slot))

    def is_running_job(self, slot: Slot) -> bool:
        return slot in self._running_jobs

    def must_yield(self, state: State, slot: Slot) -> bool:
        """Whether this node offers ``slot`` to other nodes, even if the slot is healthy here.

        A running job finishes first, because it must not run twice at once. A node that leaves the cluster does not
        wait for that. It also offers stateful slots, which other nodes take only once an operator has released them.
        """
        advertising = self._node.advertising
        if state.drill:
            return False
        if advertising.is_leaving:
            return slot not in self.anonymous or is_abandoned(state, self._node.node, slot)
        if slot in self._running_jobs:
            return False
        if (state.loopback_records or state.has_host_needs) and self.anchors.must_leave(state, slot):
            return not self.is_stateful(state, slot)
        if not advertising.is_draining and slot not in self._requested_until:
            return False
        return not self.stays_when_drained(state, slot) and self.anchors.reason_to_stay(state, slot) is not None

    def staying_slots(self, state: State) -> list[Slot]:
        """Return the slots that stay on this node while it is drained, including those that only have data here."""
        node = self._node.node
        running = (promise.slot for promise in state.promises_of(node) if self.is_stateful(state, promise.slot))
        stored = (slot for slot in stored_data(state) if home_of(state, slot) == node)
        return sorted({*running, *stored}, key=slot_order)

    def completed(self, state: State, view: ClusterView, stated: Promise) -> Promise:
        """Return the promise ``stated`` with what it must say about the slot's data and about a shutdown."""
        if stated.state is PromiseState.WITHDRAWN:
            return stated
        slot = stated.slot
        if slot in self.evacuated:
            stated = replace(stated, yielding=True)
        elif stated.yielding and not self.must_yield(state, slot) and self._has_to_stay(state, view, slot):
            stated = replace(stated, yielding=False)  # No other node could take over the slot.
        if slot in self._out_of_service and serves(stated):
            stated = replace(stated, state=PromiseState.STARTING, reason=SHUTTING_DOWN)
        elif slot in self._exited and serves(stated):
            # The outdated listing may have made the slot healthy just now, which would let an update continue.
            was_healthy = (known := state.promise(stated.node, slot)) is not None and known.once_healthy
            stated = replace(stated, state=PromiseState.STARTING, once_healthy=was_healthy, reason=RESTARTING)
        elif slot in self.reconnecting and stated.state is PromiseState.HEALTHY:
            stated = replace(stated, state=PromiseState.STARTING, reason=RECONNECTING)
        has_data = (slot in self._with_volumes or slot in self._caches) and (
            slot in self._written or stated.once_healthy
        )
        stated = (
            self.anchors.with_filled_paths(state, stated) if state.has_host_needs or stated.filled_paths else stated
        )
        marks = has_data, self.must_reserve(state, slot)
        if marks == (stated.has_anonymous_data, stated.is_reserved):
            return stated
        return replace(stated, has_anonymous_data=marks[0], is_reserved=marks[1])

    def must_reserve(self, state: State, slot: Slot) -> bool:
        """Whether ``slot`` must wait for this node while it is down, although no record makes this its home node.

        That is so until its anonymous volumes are known to be unwritten. Even then a draining host is expected to come
        back.
        """
        if slot in state.data.bound_by_adoption:
            return True
        if slot in self._with_volumes and not state.data.has_data(slot) and may_adopt(state, slot):
            own = state.promise(self._node.node, slot)
            if not (own and own.is_unwritten):
                return True
        advertising = self._node.advertising
        if not advertising.is_draining or advertising.is_leaving:
            return False
        return self.is_stateful(state, slot) and not is_stateful(state, slot, ())

    def _has_to_stay(self, state: State, view: ClusterView, slot: Slot) -> bool:
        """Whether the slot cannot move because its own or a co-located service's data or loopback ports are here."""
        node = self._node.node
        if stays_on(state, node, slot):
            return True
        if (allowed := places(state, view, slot)) and node not in allowed and slot not in self.anonymous:
            return False  # It follows the slots that it is tied to, and its volumes are disposable.
        has_data = slot in self._written or slot in self.anonymous - self._with_volumes
        return allowed == {node} or (has_data and not is_abandoned(state, node, slot))
