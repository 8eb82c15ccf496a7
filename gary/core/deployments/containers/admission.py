"""Decide which slots of a deployment this node accepts, and write its first promise for each."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from gary import spec as specs
from gary.core.deployments.containers.connection_draining import may_have_traffic
from gary.core.deployments.containers.container_operations import ContainerOperations
from gary.core.deployments.containers.final_exits import reset_terminal_status
from gary.core.deployments.containers.hostnames import assume_hostname
from gary.core.deployments.containers.reconciler import (
    Containers,
)
from gary.core.deployments.containers.restart_backoff import RestartState
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.renumbering import Renumbering
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.assignment import (
    assignment_of,
    is_wanted,
    live_promises,
    reason_to_withdraw,
)
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.loopback_hosts import only_host, why_it_stays
from gary.core.deployments.scheduling.memory_needs import is_added, measured_bytes, slot_requirement
from gary.core.deployments.scheduling.placement import DATA_ELSEWHERE, after, per_node_max, refusal
from gary.core.host.resources import AvailableResources
from gary.model.identity import Claim, DeploymentId, Generation, NodeId, Slot
from gary.runtime.base import ContainerState


class SlotAdmission:
    """``containers()`` and ``restart_states`` are those of ``LocalSlots``."""

    def __init__(
        self,
        id: DeploymentId,
        here: MemberNode,
        renumbering: Renumbering,
        operations: ContainerOperations,
        containers: Callable[[], Containers],
        restart_states: dict[Slot, RestartState],
    ) -> None:
        self._id = id
        self._node = here
        self._renumbering = renumbering
        self._operations = operations
        self._containers = containers
        self._restart_states = restart_states

    def consider(
        self,
        sender: NodeId,
        state: State,
        view: ClusterView,
        slot: Slot,
        room: AvailableResources,
        taken: int,
        now: float,
    ) -> tuple[str | None, AvailableResources]:
        """Decide whether this node accepts the invitation of ``sender`` to run ``slot``.

        Return the reason to decline (None to accept) and the remaining free capacity. ``taken``: how many slots of the
        same invitation were already accepted.
        """
        service = state.service(slot)
        if service is None or not state.wants(slot):
            return "the slot is no longer part of the deployment", room
        if not state.versions.is_understood(slot):
            return "the node's Gary version does not support this service", room
        own = state.promise(self._node.node, slot)
        if own is not None and own.state is not PromiseState.WITHDRAWN:
            return None, room
        assignment = assignment_of(state, view, slot)
        if assignment.holder is not None and not assignment.replaceable:
            return f"the replica already runs on {self._node.cluster.display_name(assignment.holder.node)}", room
        if assignment.places and self._node.node not in assignment.places:
            return DATA_ELSEWHERE, room
        if not assignment.places and (host := only_host(state, view, slot)) and host.node != self._node.node:
            return why_it_stays(state, host), room
        if objection := self._renumbering.answer(sender, state, view, assignment, service, now):
            return objection, room
        limit = per_node_max(service)
        local_replicas = [p for p in state.promises_of(self._node.node) if state.service(p.slot) is service]
        if limit and len(local_replicas) + taken >= limit:
            return f"the limit of replicas per node ({limit}) is reached", room
        needed = slot_requirement(state, slot)
        reason = refusal(needed, room)
        return (reason, room) if reason else (None, after(room, needed))

    def claim(self, draft: Draft, state: State, view: ClusterView, slot: Slot, *, once_healthy: bool = False) -> None:
        """Add this node's promise to run ``slot`` to ``draft``, unless the node already runs the slot.

        ``once_healthy``: the slot has been healthy with the data that it finds here.
        """
        assert state.effective is not None
        own = state.promise(self._node.node, slot)
        if own is not None and own.state is not PromiseState.WITHDRAWN:
            return
        promise = Promise(
            node=self._node.node,
            slot=slot,
            claim=Claim(state.lamport + 1, self._node.node),
            generation=state.effective,
            boot_epoch=self._node.boot_epoch,
            state=PromiseState.STARTING,
            once_healthy=once_healthy,
            has_anonymous_data=own is not None and own.is_stopped and own.has_anonymous_data,
            databases=own.databases if own and own.old_run and state.versions.is_current(own) else (),
            old_run="" if own is None else own.old_run,
            wiring="" if own is None else own.wiring,
            instead_of=tuple(p.node for p in live_promises(state, view, slot) if p.yielding),
        )
        if own is None and (generation := self._healthy_old_generation(state, slot)) is not None:
            promise = replace(promise, generation=generation, state=PromiseState.HEALTHY, once_healthy=True)
        draft.promise(promise)
        last = state.memory_use.get(slot)
        is_new_here = last is None or last.host != self._node.node or is_added(state, slot)
        if slot in state.active_promises or (is_new_here and measured_bytes(state, slot)):
            self._operations.newcomers.add(slot)
        if not view.owners and not self._node.retained_data.of(self._id):  # Leftover data has its own hostnames.
            assume_hostname(state, self._node.node, slot, draft)
        self._restart_states.pop(slot, None)
        reset_terminal_status(state, self._node.node, slot, draft)

    def _healthy_old_generation(self, state: State, slot: Slot) -> Generation | None:
        """Return the generation of a healthy container of an earlier version that still runs on ``slot``, if any.

        A node loses its promises when it leaves the deployment after a long outage. If it promised the latest
        generation on its return, it would replace that container out of turn, even while the update fails elsewhere.
        """
        if slot in self._operations.busy or state.effective is None:
            return None
        serving = filter(may_have_traffic, self._containers().get(slot, ()))
        fingerprints = {container.labels.fingerprint for container in serving}
        generation = state.versions.generation_of(slot, fingerprints)
        if generation is None or generation.instance != state.effective.instance:
            return None
        return None if generation == state.effective else generation

    def adoptable(self, state: State, view: ClusterView, containers: Containers) -> list[Slot]:
        """Return the unassigned slots whose container already runs on this node, so the node can claim them at once.

        This happens when the node has withdrawn its promise and the slot becomes unassigned again before the container
        is stopped. A drained node claims such a slot too, and then hands it over without downtime.
        """
        found: list[Slot] = []
        for slot, present in containers.items():
            service = state.service(slot)
            own = state.promise(self._node.node, slot)
            is_barred = own is not None and (
                self._node.advertising.is_leaving or self._node.node in state.failed_at(slot)
            )
            is_open = is_wanted(state, view, slot) and slot not in self._operations.busy and not is_barred
            if service is None or not is_open or not state.versions.is_understood(slot):
                continue
            if state.data.is_replicated_from_elsewhere(self._node.node, slot):
                continue
            fits = not (own and own.old_run) and any(
                c.state is ContainerState.RUNNING and c.labels.fingerprint == specs.fingerprint(service)
                for c in present
            )
            if fits and assignment_of(state, view, slot).holder is None:
                again = own and replace(own, state=PromiseState.STARTING, once_healthy=False, yielding=False)
                if not (again and reason_to_withdraw(state, view, again)):  # It would claim and withdraw without end.
                    found.append(slot)
        return found
