"""Choose the slots that an evaluation must look at, so that a change to one replica does not cost the work for all.

A slot *rests* if its container runs or waits for the engine, its timer has not expired, and nothing that its decisions
read has changed since it was last looked at. Those decisions would come out the same. Every other slot is looked at in
each evaluation, so what a slot may be waiting for need not be listed here.

Only the document, the containers and the cluster are compared. Any other cause must ``wake_all``, which
``Node.evaluate`` does. The simulator's check ``resting`` looks for work that this has missed.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import fields
from operator import attrgetter
from typing import Final

from gary.core.deployments.containers.local_slots import LocalSlots
from gary.core.deployments.containers.reconciler import Containers, promised_container
from gary.core.deployments.documents.document_store import DocumentStore
from gary.core.deployments.documents.document_sync import DocumentSync
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.replication.replicated_groups import group_with
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.updates.choose_settings import is_job
from gary.core.deployments.updates.update_records import UpdateStage
from gary.model.identity import DeploymentId, Slot
from gary.runtime.base import ContainerState

DueSlots = Sequence[tuple[Promise, WakeUp]]
"""This node's promises that an evaluation looks at. Each has its own timer."""

_FACTS_OF_ONE_SLOT: Final = ("promises", "trials", "memory_records")
_shared_facts: Final = attrgetter(*(each.name for each in fields(State) if each.name not in _FACTS_OF_ONE_SLOT))


class RestingSlots:
    """``skipped``: the slots that the current evaluation leaves out, or else the last one."""

    def __init__(
        self, id: DeploymentId, here: MemberNode, store: DocumentStore, sync: DocumentSync, slots: LocalSlots
    ) -> None:
        self.skipped: set[Slot] = set()
        self._id = id
        self._node = here
        self._store = store
        self._sync = sync
        self._slots = slots
        self._shared: object = None
        self._seen: Mapping[Slot, tuple[object, WakeUp]] = {}
        """For each slot that may rest, the facts with which its last look began, and its timer."""
        self._timers: list[WakeUp] = []
        self._wake_all_at = -math.inf

    def wake_all(self) -> None:
        """Make the next evaluation look at all slots."""
        self._wake_all_at = -math.inf

    def begin(self, state: State, view: ClusterView, containers: Containers, now: float) -> DueSlots:
        """Return the slots that do not rest. Call ``end`` after the evaluation."""
        here, sync, slots = self._node, self._sync, self._slots
        own = state.promises_of(here.node)
        epochs = here.cluster.revision, here.boot_epoch, sync.is_synced, sync.is_synced_with_all
        shared = (_shared_facts(state), state.network.specs, view, epochs) if own else None
        if now >= self._wake_all_at or shared != self._shared:
            self._seen, self._wake_all_at = {}, math.inf
        exited = {container.labels.slot for container in here.engines.exited(self._id)}
        excluded = exited.union(slots.reasons_to_pause(state) if own else ())
        seen: dict[Slot, tuple[object, WakeUp]] = {}
        due, skipped, timers = list[tuple[Promise, WakeUp]](), set[Slot](), list[WakeUp]()
        for promise in own:
            slot = promise.slot
            facts = (
                state.by_slot[slot],
                state.updates.status_of(here.node, slot),
                state.updates.last_statuses.get(slot),
                containers.get(slot),
                slots.restart_states.get(slot),
                slot in slots.operations.busy,
                slot in self._store.durable_promises,
                slot in excluded,
            )
            last, timer = self._seen.get(slot) or (None, WakeUp(now))
            if facts == last and now < timer.at:
                skipped.add(slot)
            else:
                due.append((promise, timer := WakeUp(math.inf)))
            timers.append(timer)
            if slot in skipped or (slot not in excluded and self._may_rest(state, promise, containers)):
                seen[slot] = facts, timer
        self._shared, self._seen, self._timers, self.skipped = shared, seen, timers, skipped
        return due

    def end(self, wake_up: WakeUp) -> None:
        """Add the slots' timers to ``wake_up``. The time that it has so far may concern any slot."""
        self._wake_all_at = min(self._wake_all_at, wake_up.at)
        wake_up.by(min((timer.at for timer in self._timers), default=math.inf))
        self._timers = []

    def _may_rest(self, state: State, own: Promise, containers: Containers) -> bool:
        """Whether the slot waits for nothing but its own container, and does not follow another slot."""
        slot, service = own.slot, state.service(own.slot)
        if state.spec is None or service is None or service.name in state.stopped_services:
            return False
        restarts = self._slots.restart_states.get(slot)
        if own.yielding or not state.versions.is_current(own) or (restarts is not None and restarts.failures):
            return False
        if slot not in self._slots.operations.busy:
            status, container = state.updates.status_of(own.node, slot), promised_container(state, containers, own)
            if container is None or container.state is not ContainerState.RUNNING or len(containers[slot]) > 1:
                return False
            is_updated = status is None or status.stage is UpdateStage.OVER
            if own.state is PromiseState.FAILING or own.reason or not is_updated:
                return False
        is_tied = service.shared_namespaces or service.name in (*state.network_owners, *state.data.sharing)
        return not (is_tied or group_with(state, slot) or is_job(state.spec, service))
