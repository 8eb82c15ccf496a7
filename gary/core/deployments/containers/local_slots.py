"""What this node knows about its slots of one deployment: their containers, and why some must stay stopped.

An evaluation works on that in three steps. ``container_watch`` counts the exits and failures, ``promise_keeper`` writes
the promises, and ``supervisor`` starts and stops containers. Other subjects use only this module.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING

from gary.core.deployments.backups.restores import RESTORING, waiting_slots
from gary.core.deployments.containers.admission import SlotAdmission
from gary.core.deployments.containers.container_operations import ContainerOperations
from gary.core.deployments.containers.crash_counter import CrashCounter
from gary.core.deployments.containers.database_watch import DatabaseWatch
from gary.core.deployments.containers.dependency_outages import DependencyOutages
from gary.core.deployments.containers.freezing import Freezer
from gary.core.deployments.containers.kept_containers import STOPPED_FOR_BACKUP, KeptContainers
from gary.core.deployments.containers.launch_facts import FactSource
from gary.core.deployments.containers.manual_stops import ManualStops
from gary.core.deployments.containers.outages import Outages, engine_down_since
from gary.core.deployments.containers.reconciler import Containers, by_slot
from gary.core.deployments.containers.restart_backoff import RestartState
from gary.core.deployments.documents.document_store import DocumentStore
from gary.core.deployments.documents.document_sync import DocumentSync
from gary.core.deployments.documents.fact_values import REASON_LENGTH_MAX
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.core.deployments.jobs.one_offs import OneOffs
from gary.core.deployments.jobs.scheduled_slots import ScheduledSlots
from gary.core.deployments.networks.renumbering import Renumbering
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import LeaseState, MemberNode
from gary.core.deployments.replication.replicated_groups import STOPPED_FOR_RESTORE
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.handover import SlotHandovers
from gary.core.deployments.updates.choose_settings import is_job
from gary.core.deployments.updates.slot_updater import SlotUpdater
from gary.core.deployments.volumes.data_moves import paused_slots
from gary.model.identity import DeploymentId, Slot, is_one_off
from gary.model.reasons import Reason
from gary.runtime.base import Container, ContainerState

if TYPE_CHECKING:
    from gary.core.deployments.containers.take_over import TakeOverSteps


class LocalSlots:
    """This node's slots of one deployment, and the parts that the steps of an evaluation share."""

    def __init__(
        self,
        id: DeploymentId,
        here: MemberNode,
        store: DocumentStore,
        sync: DocumentSync,
        renumbering: Renumbering,
        view: Callable[[], ClusterView],
    ) -> None:
        self._id = id
        self._node = here
        self._store = store
        self.restart_states: dict[Slot, RestartState] = {}
        """The restart counters of each slot, kept in memory only."""
        self.stopped_for_now: Mapping[Slot, str] = {}
        """The slots that a backup or restore keeps stopped, with the reasons. A restart of the agent ends that."""
        self.uncopied: dict[Slot, Reason] = {}
        """The jobs that have succeeded and do not count as completed yet, with the reasons."""
        self.take_over: TakeOverSteps | None = None
        """The steps of a take-over from Docker Compose, while this node performs one."""
        self.operations = ContainerOperations(id, here)
        self.dependencies = DependencyOutages(self.restart_states, self.operations.was_stopped)
        self.crashes = CrashCounter(here, self.dependencies)
        self.facts = FactSource(id, here, sync, renumbering, view, self)
        self.schedules = ScheduledSlots(id, here, sync, self.operations, self.restart_states)
        self.updater = SlotUpdater(
            id, here, self.facts, self.operations, self.restart_states, self.crashes, self.schedules.is_running
        )
        self.outages = Outages(here, lambda: sync.is_synced_with_all)
        self.manual_stops = ManualStops(id, here, self.operations)
        self.admission = SlotAdmission(id, here, renumbering, self.operations, self.containers, self.restart_states)
        self.freezer = Freezer(id, here)
        self.kept = KeptContainers(id, here)
        self.databases = DatabaseWatch(id, here, store)
        self.handover = SlotHandovers(here)
        self.one_offs = OneOffs(id, here, self.facts)

    def containers(self) -> Containers:
        """Return this deployment's containers on this node, by slot, except one-off and stopped ones."""
        listed: Iterator[Container] = map(self.freezer.corrected, self._node.engines.containers(self._id))
        if self.kept.is_in_use(state := self._store.state):
            listed = self.kept.as_supervised(state, listed)
        return by_slot(c for c in listed if not is_one_off(c.labels.slot) and not self.schedules.is_removed(c))

    @property
    def is_busy(self) -> bool:
        """Whether a container is being created, started or stopped."""
        others = (self.updater, self.one_offs, self.take_over)
        return bool(self.operations.busy) or any(each is not None and each.is_busy for each in others)

    @property
    def take_over_error(self) -> str:
        return self.take_over.error if self.take_over else ""

    def is_operating(self, slots: Collection[Slot]) -> bool:
        """Whether a container of one of ``slots`` is being started or stopped, or a one-off container uses its data."""
        return not self.operations.busy.isdisjoint(slots) or bool(self.one_offs.user_of(slots))

    def slots_here(self, state: State) -> set[Slot]:
        """Return the slots that have a container on this node, or may have one because their engine is down."""
        own = [promise for promise in state.promises if promise.node == self._node.node]
        unseen = (p.slot for p in own if engine_down_since(self._node, state, p) is not None)
        return {*self.containers(), *self.operations.busy, *unseen, *self.one_offs.runs}

    def have_stopped(self, slots: Sequence[Slot]) -> bool:
        """Whether no container of ``slots`` runs, or is being started or stopped."""
        containers = self.containers()
        present = (container for slot in slots for container in containers.get(slot, ()))
        return not self.is_operating(slots) and all(c.state is not ContainerState.RUNNING for c in present)

    # Pauses

    def reasons_to_pause(self, state: State) -> dict[Slot, str]:
        """Return the slots that must not start now, each with the reason."""
        node, stopped = self._node.node, self._node.replicator.reasons_to_stop(self._id)
        replicated = {slot: reason[:REASON_LENGTH_MAX] for slot, reason in stopped.items()}
        return {**self.stopped_for_now, **replicated, **waiting_slots(state, node), **paused_slots(state, node)}

    def displaced(self, state: State) -> set[Slot]:
        """Return the paused slots whose data may change place. A backup, a lease and a shutdown leave it alone."""
        replicator, node = self._node.replicator, self._node.node
        stopped = () if self._node.advertising.is_shutting_down else replicator.reasons_to_stop(self._id)
        leases = replicator.leases(self._id) if stopped else {}
        return {
            *(slot for slot in stopped if leases.get(slot) is not LeaseState.EXPIRED),
            *(slot for slot, reason in self.stopped_for_now.items() if reason == RESTORING),
            *waiting_slots(state, node),
            *paused_slots(state, node),
        }

    def paused(self, state: State) -> dict[Slot, str]:
        """Return this node's slots whose containers must be stopped for now, each with the reason.

        A container that has exited permanently is left alone, so that a finished job stays finished. A backup also
        leaves the container of a scheduled job between runs, because it has the last run's output.
        """
        reasons = self.reasons_to_pause(state)
        own = state.promises_of(self._node.node) if reasons else ()
        return {
            p.slot: reasons[p.slot]
            for p in own
            if p.slot in reasons and not _stays_exited(state, p, reasons[p.slot])
            if not (reasons[p.slot] == self.stopped_for_now.get(p.slot) and self.schedules.is_ready(state, p))
            if not self.manual_stops.outlasts(state, p, reasons[p.slot], self.stopped_for_now)
            if reasons[p.slot] == STOPPED_FOR_BACKUP or not self.kept.awaits_start(p) or p.slot in self.displaced(state)
        }

    def follow_leases(self, state: State, wake_up: WakeUp) -> None:
        """Freeze, thaw and keep containers. It comes first in an evaluation, because it changes how they are seen."""
        self.freezer.advance(state, self.operations.busy, wake_up)
        if self.kept.is_in_use(state):
            self.kept.observe(state, self._node.cluster.view(state), self.displaced(state))

    def awaits_lease(self, state: State, container: Container | None) -> bool:
        """Whether ``container`` stays although its slot is paused, because an expired lease is the only reason."""
        if container is None or not self.freezer.keeps(container):
            return False
        others = self.stopped_for_now, waiting_slots(state, self._node.node), paused_slots(state, self._node.node)
        return not any(container.labels.slot in slots for slots in others)


def _stays_exited(state: State, promise: Promise, reason: str) -> bool:
    """Whether a pause leaves a permanent exit as it is. A server that has failed may work on restored data."""
    status, service = state.exits.status_of(promise), state.versions.promised(promise)
    if status is None or service is None or state.spec is None:
        return status is not None
    return reason != STOPPED_FOR_RESTORE or not status.reason or is_job(state.spec, service)
