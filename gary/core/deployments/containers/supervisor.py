"""Supervise the slots that this node runs for one deployment: keep its promises true and its containers running.

``SlotSupervisor`` collects the inputs for the decision functions in ``assignment`` and ``reconciler``, and acts on
their results. ``container_operations`` calls the engines, ``updates.slot_updater`` performs rolling updates, and
``outages`` handles agent restarts and engine downtime, and ``freezing`` the times without a lease.
``scheduled_slots`` runs the jobs that have a schedule, and ``manual_stops`` respects ``docker stop``.
``admission`` accepts new slots, and ``kept_containers`` keeps containers through a restart, a stop or a backup.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from gary import spec as specs
from gary.core.deployments.backups.restores import RESTORING, waiting_slots, while_restoring
from gary.core.deployments.containers.admission import SlotAdmission
from gary.core.deployments.containers.connection_draining import Drains
from gary.core.deployments.containers.container_operations import ContainerOperations
from gary.core.deployments.containers.dependencies import is_start_awaited
from gary.core.deployments.containers.dependency_outages import DependencyOutages
from gary.core.deployments.containers.final_exits import record_terminal_status
from gary.core.deployments.containers.freezing import Freezer
from gary.core.deployments.containers.hostnames import follow_hostname
from gary.core.deployments.containers.kept_containers import STOPPED_FOR_BACKUP, KeptContainers, run_mark
from gary.core.deployments.containers.launch_facts import FactSource, LaunchFacts
from gary.core.deployments.containers.launch_gate import Clearance, clear
from gary.core.deployments.containers.manual_stops import ManualStops, without_false_success
from gary.core.deployments.containers.obstacles import Obstacle, ObstacleCode, Purpose, obstacle
from gary.core.deployments.containers.outages import (
    ENGINE_NOTICE_S,
    Outages,
    engine_down_since,
    promise_with_living_process,
    promise_without_engine,
    wake_up_at_engine_timeouts,
)
from gary.core.deployments.containers.reconciler import (
    Containers,
    Stop,
    Wanted,
    by_slot,
    failure_of,
    may_have_been_shut_down,
    operations,
    outcome,
    promised_container,
)
from gary.core.deployments.containers.restart_backoff import RestartState, failed, observe, reset, settles_at_s
from gary.core.deployments.documents.document_sync import DocumentSync
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.fact_values import REASON_LENGTH_MAX
from gary.core.deployments.documents.state import Promise, PromiseState, State
from gary.core.deployments.jobs.duplicate_jobs import job_starts_elsewhere
from gary.core.deployments.jobs.job_timeouts import timeout_of, with_timeout
from gary.core.deployments.jobs.one_offs import OneOffs
from gary.core.deployments.jobs.scheduled_runs import is_scheduled
from gary.core.deployments.jobs.scheduled_slots import ScheduledSlots
from gary.core.deployments.networks.renumbering import Renumbering
from gary.core.deployments.networks.routing import valid_ports
from gary.core.deployments.networks.traffic_targets import serves
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import LeaseState, MemberNode
from gary.core.deployments.replication.replicated_groups import STOPPED_FOR_RESTORE, group_with
from gary.core.deployments.scheduling.assignment import (
    Withdrawal,
    is_apart_from_its_address,
    is_believed_healthy,
    is_separated_from_its_data,
    is_wanted,
    live_promises,
    reason_not_to_start,
    reason_to_withdraw,
    replaced_nodes,
)
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.faulty_hosts import cannot_update
from gary.core.deployments.scheduling.grades import Grade
from gary.core.deployments.scheduling.handover import SlotHandovers
from gary.core.deployments.scheduling.placement import DATA_ELSEWHERE
from gary.core.deployments.scheduling.suitability import fault_fitness
from gary.core.deployments.updates.choose_settings import is_job, restart_policy, wanted_fingerprint
from gary.core.deployments.updates.slot_updater import SlotUpdater, is_replacement, with_update_delay
from gary.core.deployments.volumes.data_moves import paused_slots
from gary.core.deployments.volumes.data_places import data_on
from gary.core.deployments.volumes.home_nodes import (
    home_of,
    recorded_home_nodes,
    uses_data,
    works_with_data,
)
from gary.core.deployments.volumes.home_records import give_way, record_home
from gary.core.deployments.volumes.stopped_slots import clear_old_marks, mark_if_stopped
from gary.model import frozen_text
from gary.model.host_faults import HostFault
from gary.model.identity import DeploymentId, Slot, is_one_off, service_of
from gary.runtime.base import Container, ContainerState
from gary.spec import RestartCondition

if TYPE_CHECKING:
    from gary.core.deployments.containers.take_over import TakeOverSteps


class SlotSupervisor:
    """Runs this node's replicas of one deployment, and reports their state in the deployment's document.

    ``restart_states``: the restart counters of each slot on this node, kept in memory only.
    """

    def __init__(
        self,
        id: DeploymentId,
        here: MemberNode,
        sync: DocumentSync,
        drains: Drains,
        renumbering: Renumbering,
        view: Callable[[], ClusterView],
    ) -> None:
        self.restart_states: dict[Slot, RestartState] = {}
        self.stopped_for_now: Mapping[Slot, str] = {}
        """The slots that a backup or restore keeps stopped, with the reasons. A restart of the agent ends that."""
        self._id = id
        self._node = here
        self._sync = sync
        self._drains = drains
        self._operations = ContainerOperations(id, here)
        self._schedules = ScheduledSlots(id, here, self._operations, self.restart_states)
        self.dependencies = DependencyOutages(self.restart_states, self._operations.was_stopped)
        self._facts = FactSource(id, here, sync, renumbering, view, self)
        self._updater = SlotUpdater(
            id, here, self._facts, self._operations, self.restart_states, self._schedules.is_running
        )
        self._outages = Outages(here, lambda: sync.is_synced_with_all)
        self._manual_stops = ManualStops(id, here, self._operations)
        self._last_errors: dict[Slot, str] = {}
        """The error of the last operation on each slot that has a container, so that a retry logs no new event."""
        self._uncopied: dict[Slot, str] = {}
        """The jobs that have succeeded and do not count as completed yet, with the reasons."""
        self.admission = SlotAdmission(id, here, renumbering, self._operations, self.containers, self.restart_states)
        self.newcomers, self.starting_first = self._operations.newcomers, self._updater.starting_first
        self.freezer = Freezer(id, here)
        self.kept = KeptContainers(id, here)
        self.handover = SlotHandovers(here)
        self.one_offs = OneOffs(id, here, self._facts)
        self.take_over: TakeOverSteps | None = None
        """The steps of a take-over from Docker Compose, while this node performs one."""

    def containers(self) -> Containers:
        """Return this deployment's containers on this node, by slot, except one-off and stopped ones."""
        listed: Iterator[Container] = map(self.freezer.corrected, self._node.engines.containers(self._id))
        if self.kept.is_in_use(state := self._sync.state):
            listed = self.kept.as_supervised(state, listed)
        return by_slot(c for c in listed if not is_one_off(c.labels.slot) and not self._schedules.is_removed(c))

    @property
    def is_busy(self) -> bool:
        """Whether a container is being created, started or stopped."""
        others = (self._updater, self.one_offs, self.take_over)
        return bool(self._operations.busy) or any(each is not None and each.is_busy for each in others)

    @property
    def take_over_error(self) -> str:
        return self.take_over.error if self.take_over else ""

    def is_operating(self, slots: Collection[Slot]) -> bool:
        """Whether a container of one of ``slots`` is being started or stopped, or a one-off container uses its data."""
        return not self._operations.busy.isdisjoint(slots) or bool(self.one_offs.user_of(slots))

    def slots_here(self, state: State) -> set[Slot]:
        """Return the slots that have a container on this node, or may have one because their engine is down."""
        own = [promise for promise in state.promises if promise.node == self._node.node]
        unseen = (p.slot for p in own if engine_down_since(self._node, state, p) is not None)
        return {*self.containers(), *self._operations.busy, *unseen, *self.one_offs.runs}

    def have_stopped(self, slots: Sequence[Slot]) -> bool:
        """Whether no container of ``slots`` runs, or is being started or stopped."""
        containers = self.containers()
        present = (container for slot in slots for container in containers.get(slot, ()))
        return not self.is_operating(slots) and all(c.state is not ContainerState.RUNNING for c in present)

    def reasons_to_pause(self, state: State) -> dict[Slot, str]:
        node, stopped = self._node.node, self._node.replicator.reasons_to_stop(self._id)
        replicated = {slot: reason[:REASON_LENGTH_MAX] for slot, reason in stopped.items()}
        return {**self.stopped_for_now, **replicated, **waiting_slots(state, node), **paused_slots(state, node)}

    def _displaced(self, state: State) -> set[Slot]:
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
            if not (reasons[p.slot] == self.stopped_for_now.get(p.slot) and self._schedules.is_ready(state, p))
            if not self._manual_stops.outlasts(state, p, reasons[p.slot], self.stopped_for_now)
            if reasons[p.slot] == STOPPED_FOR_BACKUP
            or not self.kept.awaits_start(p)
            or p.slot in self._displaced(state)
        }

    def follow_leases(self, state: State, wake_up: WakeUp) -> None:
        """Freeze, thaw and keep containers. It comes first in an evaluation, because it changes how they are seen."""
        self.freezer.advance(state, self._operations.busy, wake_up)
        if self.kept.is_in_use(state):
            self.kept.observe(state, self._node.cluster.view(state), self._displaced(state))

    def _awaits_lease(self, state: State, container: Container | None) -> bool:
        """Whether ``container`` stays although its slot is paused, because an expired lease is the only reason."""
        if container is None or not self.freezer.keeps(container):
            return False
        others = self.stopped_for_now, waiting_slots(state, self._node.node), paused_slots(state, self._node.node)
        return not any(container.labels.slot in slots for slots in others)

    # Promises

    def observe_containers(self, state: State, containers: Containers, now: float, wake_up: WakeUp) -> None:
        """Update the restart counters of this node's slots from their containers, and report failed containers."""
        self._facts.observe(state, containers, now, wake_up)
        stopped = self._observe_manual_stops(state, containers)
        own_slots, paused = set(), self.paused(state)
        self._uncopied = {}
        for promise in state.promises_of(self._node.node):
            own_slots.add(promise.slot)
            policy = restart_policy(state, promise)
            if promise.slot in paused:
                if not self._awaits_lease(state, promised_container(state, containers, promise)):
                    self.restart_states.pop(promise.slot, None)  # The exit is neither a failure nor a completion.
                continue
            if policy is None or promise.slot in self._operations.busy or promise.slot in stopped:
                continue
            if self._schedules.is_idle(state, promise) and promised_container(state, containers, promise):
                self.restart_states.pop(promise.slot, None)  # The container is not due to run.
                continue
            restart_state = self.restart_states.get(promise.slot, RestartState())
            terminal_status = state.terminal_status_of(promise) if restart_state == RestartState() else None
            known = (
                restart_state
                if terminal_status is None
                else RestartState(completed=True, reason=terminal_status.reason)
            )
            container = without_false_success(state, promise, promised_container(state, containers, promise))
            if container is not None and self._outages.was_unwatched(promise) and may_have_been_shut_down(container):
                self._operations.mark_stopped(container)
            known = self._outages.restart_state_after_shutdown(state, promise, known, container, policy)
            seen = observe(known, container, policy, now, has_data=self._has_data(state, promise, container))
            if container is not None:
                limit_s, unwatched = timeout_of(state, promise), self._outages.was_unwatched(promise)
                seen = with_timeout(known, seen, container, limit_s, self._node.clock, wake_up, was_unwatched=unwatched)
            if state.groups and _is_unfinished_job(state, promise):
                seen = self._follow_job(promise.slot, container, seen)
            if seen != restart_state:
                self.restart_states[promise.slot] = seen
            if seen.running and (settled_at := settles_at_s(seen, once_healthy=promise.once_healthy)) > now:
                wake_up.by(settled_at)
            if seen.retry_at_s > now:
                wake_up.by(seen.retry_at_s)
        for slot in [slot for slot in self.restart_states if slot not in own_slots]:
            del self.restart_states[slot]
        self.handover.observe(state, containers, self._uncopied, now, wake_up)
        self._last_errors = {slot: error for slot, error in self._last_errors.items() if slot in containers}
        self._operations.retain(own_slots)
        self._manual_stops.retain(own_slots - paused.keys())
        self._schedules.retain(own_slots)
        self._updater.retain(state, own_slots, is_on_disk=not self._sync.unwritten)
        self._outages.observe_engines(state)
        own = state.promises_of(self._node.node)
        self._node.failures.observe(
            self._id, [failure for p in own for failure in self._failed_containers(state, p, containers)]
        )

    def _observe_manual_stops(self, state: State, containers: Containers) -> set[Slot]:
        """Return the slots whose containers were stopped by hand, and reset their restart counters."""
        stopped = set()
        for promise in state.promises_of(self._node.node):
            container = promised_container(state, containers, promise)
            if self._manual_stops.observe(state, promise, container, partial(self._has_data, state, promise)):
                self.restart_states[promise.slot] = reset(container)
                stopped.add(promise.slot)
        return stopped

    def _has_data(self, state: State, promise: Promise, container: Container | None) -> bool:
        service = state.promised(promise)
        if container is None or service is None:
            return False
        return bool(container.anonymous_volumes) or works_with_data(
            state, promise.slot, service, self.handover.anonymous
        )

    def _follow_job(self, slot: Slot, container: Container | None, seen: RestartState) -> RestartState:
        """Hold back a job's completion until its result is copied. Return a state that repeats it if that is lost."""
        has_succeeded = seen.completed and not seen.reason
        if container is None or container.state is ContainerState.CREATED:
            return RestartState() if has_succeeded else seen  # It is judged again if the engine still has it.
        uncopied = self._node.replicator.follow_job(container)
        if uncopied is None or not has_succeeded:
            return seen
        if uncopied.may_repeat:
            return reset(container)
        self._uncopied[slot] = uncopied.reason[:REASON_LENGTH_MAX]
        return seen

    def _failed_containers(
        self, state: State, promise: Promise, containers: Containers
    ) -> Iterator[tuple[Container, str]]:
        """Yield the slot's current container and its replacement if they have failed, each with the cause."""
        slot, wanted = promise.slot, state.service(promise.slot)
        policies = {
            wanted_fingerprint(state, slot): None if wanted is None else wanted.restart,
            state.fingerprints.get((promise.generation, service_of(slot))): restart_policy(state, promise),
        }
        for container in containers.get(slot, ()):
            policy = policies.get(container.labels.fingerprint)
            is_stopped = self._operations.was_stopped(container)
            if policy is not None and not is_stopped and (reason := failure_of(container, policy)):
                yield container, reason
            elif not is_stopped and (tried := self.restart_states.get(slot)) and tried.is_timed_out:
                yield container, tried.reason

    def update_promises(
        self,
        state: State,
        view: ClusterView,
        containers: Containers,
        waiting: Collection[Slot],
        draft: Draft,
        now: float,
        wake_up: WakeUp,
    ) -> None:
        """Bring this node's promises up to date with its containers, and add the changes to ``draft``.

        This also records home nodes, hostnames, permanent failures, finished jobs, scheduled runs and updates.
        ``waiting``: the slots of stopped services that keep their promises until their dependents have exited.
        """
        self.handover.observe_faults(state, view, now, wake_up)
        self.dependencies.observe(state, view, containers, now, wake_up)
        self.kept.update_marks(state, draft)
        clear_old_marks(state, self._node.node, draft)
        if state.runs:
            self._schedules.end_runs(state, containers, self.paused(state), draft)
        restoring = waiting_slots(state, self._node.node)
        paused = self.paused(state) if self.stopped_for_now else {}
        for promise in (own for own in state.promises_of(self._node.node) if own.slot not in waiting):
            stated = while_restoring(state, self._current_promise(state, view, promise, containers, now, wake_up))
            if promise.slot in self._manual_stops and stated.state is not PromiseState.WITHDRAWN:
                must_yield = self.handover.must_yield(state, promise.slot)
                stated = self._manual_stops.reported(state, stated, wake_up, must_yield=must_yield)
            if promise.slot in self._operations.without_data and give_way(state, draft, promise.node, promise.slot):
                stated = self._withdrawn(promise, Withdrawal(DATA_ELSEWHERE))
            stated = _with_exposed_ports(state, containers, self.handover.completed(state, view, stated))
            stated = mark_if_stopped(state, stated, self.handover.anonymous, draft)
            if containers.get(promise.slot) and not stated.yielding and stated.state is not PromiseState.WITHDRAWN:
                record_home(
                    self._node,
                    self._id,
                    state,
                    promise,
                    containers,
                    draft,
                    is_synced_with_all=self._sync.is_synced_with_all,
                )
            container = promised_container(state, containers, promise)
            if stated.state is PromiseState.WITHDRAWN:
                stated = self.kept.withdrawal(state, stated, container)
            elif container is not None and paused.get(promise.slot) == STOPPED_FOR_BACKUP:
                stated = replace(stated, old_run=run_mark(container))
            elif container is not None and state.network_owners:
                stated = self.kept.with_owner(state, stated, container)
            if container is not None and promise.slot not in restoring:
                follow_hostname(state, promise, container, self.handover.anonymous, draft)
            if stated != promise:
                draft.promise(stated)
                self._log_state_change(state, promise, stated)
                if self._has_failed_permanently(state, view, promise, stated):
                    draft.record_failure(stated.generation, stated.slot)
            if is_scheduled(state, promise):
                may_start = partial(self._may_begin_run, state, view, promise, stated)
                present = containers.get(promise.slot, ())
                self._schedules.follow_schedule(state, view, promise, present, may_start, draft, wake_up)
            elif stated.state is not PromiseState.WITHDRAWN or self._is_removed(state, view, promise.slot):
                restart_state = self.restart_states.get(promise.slot, RestartState())
                if promise.slot not in self._uncopied:
                    record_terminal_status(state, promise, stated, restart_state, draft)
            self._updater.record_status(state, view, promise, stated, containers, draft, now, wake_up)

    def _may_begin_run(self, state: State, view: ClusterView, promise: Promise, stated: Promise) -> bool:
        """Whether the container of a scheduled job could start now. ``stated`` is the new version of ``promise``."""
        service = state.promised(promise)
        if service is None or stated != promise or not self._schedules.is_ready(state, promise):
            return False
        if promise.boot_epoch != self._node.boot_epoch:
            return False
        facts = self._facts.about(state, promise.slot, service, view)
        return isinstance(clear(facts, Purpose.SCHEDULED_RUN), Clearance)

    def _is_removed(self, state: State, view: ClusterView, slot: Slot) -> bool:
        """Whether ``slot`` is no longer wanted. A drain only suspends a global slot, so its job does not run again."""
        return not is_wanted(state, view, slot) and not (self._node.advertising.is_draining and state.wants(slot))

    def _current_promise(
        self, state: State, view: ClusterView, promise: Promise, containers: Containers, now: float, wake_up: WakeUp
    ) -> Promise:
        """Return ``promise`` with the state, reason and generation that this node must report for the slot now."""
        down_since = engine_down_since(self._node, state, promise)
        if down_since is not None:
            # The engine is down, so use the containers whose processes are still visible on the host.
            containers = by_slot(self.kept.as_supervised(state, self._node.engines.living(self._id)))
        container = promised_container(state, containers, promise)
        withdrawal = reason_to_withdraw(state, view, promise)
        if withdrawal is not None and self._node.replicator.is_reclaiming(self._id, promise.slot):
            return promise
        if withdrawal is not None and down_since is None and self._finishes_run(state, promise, container, withdrawal):
            withdrawal = None
        if withdrawal is None and down_since is None and self._needs_start(state, promise, container):
            withdrawal = reason_not_to_start(state, view, promise) or job_starts_elsewhere(state, view, promise)
        if withdrawal is not None:
            return self._withdrawn(promise, withdrawal)
        reason, is_frozen = self.paused(state).get(promise.slot), self.freezer.is_frozen(container)
        if reason and container and container.is_paused and not is_frozen and self._awaits_lease(state, container):
            # The promise tells a restarted agent that an operator has paused the container.
            return outcome(replace(promise, boot_epoch=self._node.boot_epoch), container, RestartState(), now)
        if reason or is_frozen:
            paused = self.freezer.paused_promise(promise, reason or promise.reason, is_listed=down_since is None)
            is_abandoned = self._node.advertising.is_leaving and not recorded_home_nodes(state, promise.slot)
            return replace(paused, yielding=True) if is_abandoned and uses_data(state, promise.slot) else paused
        if promise.boot_epoch != self._node.boot_epoch:
            restart_state = self.restart_states.get(promise.slot, RestartState())
            restated = self._outages.promise_after_restart(state, view, promise, container, restart_state)
            is_restarted = restated.state is PromiseState.STARTING and restated.boot_epoch != promise.boot_epoch
            if is_restarted and promise.state is not PromiseState.FAILING:
                # A handover that the host's shutdown interrupted is not continued.
                return replace(restated, yielding=self.handover.must_yield(state, promise.slot))
            return restated
        if state.take_over and state.effective and not state.is_current(promise):  # Nothing runs, so nothing rolls.
            self.restart_states.pop(promise.slot, None)
            return replace(promise, generation=state.effective, state=PromiseState.STARTING, yielding=False, reason="")
        if previous := self._updater.undo_move(state, view, promise.slot):
            return previous
        is_held = cannot_update(state, view, promise) or promise.slot in self._manual_stops
        update = None if is_held else self._updater.advance(state, view, promise, containers, now, wake_up)
        if isinstance(update, Promise):
            return replace(update, yielding=self.handover.must_yield(state, promise.slot))
        if down_since is None:
            stated = self._observed(state, view, promise, container, now)
            if slow_stop := self._updater.slow_stop_reason(state, stated, containers, now, wake_up):
                stated = replace(stated, reason=slow_stop)
        else:
            wake_up_at_engine_timeouts(down_since, now, wake_up)
            if container is None or now - down_since < ENGINE_NOTICE_S:
                return promise_without_engine(promise, now - down_since)
            stated = promise_with_living_process(promise)
        if state.take_over and promise.slot in state.take_over.slots:  # Compose may still have what the slot needs.
            stated = replace(stated, yielding=False)
        if update is not None and stated.state is PromiseState.HEALTHY:
            stated = with_update_delay(promise, stated, update)
        is_apart = is_separated_from_its_data(state, view, promise) or (
            bool(state.address_users) and is_apart_from_its_address(state, view, promise)
        )
        if is_apart or self.handover.must_yield(state, promise.slot):
            return replace(stated, yielding=True)
        return replace(stated, instead_of=replaced_nodes(state, view, stated))

    def _finishes_run(
        self, state: State, promise: Promise, container: Container | None, withdrawal: Withdrawal
    ) -> bool:
        """Whether a scheduled job keeps running although another node has taken over its slot. That node waits."""
        if promise.slot in self.handover.evacuated and self._needs_start(state, promise, container):
            return False
        may_wait = withdrawal.other_node != "" and not self._node.advertising.is_leaving
        return may_wait and self._schedules.is_running(state, promise.slot) and not uses_data(state, promise.slot)

    def _needs_start(self, state: State, promise: Promise, container: Container | None) -> bool:
        """Whether the slot needs a container start: nothing runs, no job has finished, no operation is pending."""
        if promise.slot in self._manual_stops or (container is not None and self._schedules.is_idle(state, promise)):
            return False
        is_running = container is not None and container.state is ContainerState.RUNNING
        is_completed = self.restart_states.get(promise.slot, RestartState()).completed
        return not is_running and not is_completed and promise.slot not in self._operations.busy

    def _withdrawn(self, promise: Promise, withdrawal: Withdrawal) -> Promise:
        suffix = f" ({self._node.cluster.display_name(withdrawal.other_node)})" if withdrawal.other_node else ""
        return replace(promise, state=PromiseState.WITHDRAWN, reason=withdrawal.reason + suffix)

    def _observed(
        self, state: State, view: ClusterView, promise: Promise, container: Container | None, now: float
    ) -> Promise:
        """Return ``promise`` updated from its container's state, or unchanged while an operation is in progress."""
        if promise.slot in self._operations.busy:
            return promise
        if reason := self._uncopied.get(promise.slot):
            return replace(promise, state=PromiseState.STARTING, yielding=False, reason=reason)
        if is_scheduled(state, promise):
            if promise.state is PromiseState.STARTING and self._runs_other_than(container, promise.slot):
                return promise  # A created container makes it healthy, but the former one must stop first.
            stated = self._schedules.outcome(state, promise, container, now)
        else:
            stated = outcome(promise, container, self.restart_states.get(promise.slot, RestartState()), now)
        if stated.yielding and not promise.yielding and self.dependencies.has_outage(promise.slot):
            stated = replace(stated, yielding=False)
        service = state.promised(promise)
        if stated.state is PromiseState.FAILING and self._may_begin_again(state, view, promise, container):
            stated = replace(stated, state=PromiseState.STARTING, yielding=False)
        if service is None or stated.state is PromiseState.FAILING:
            return stated
        needs_start = self._needs_start(state, promise, container)
        facts = self._facts.about(state, promise.slot, service, view)
        found = obstacle(facts, Purpose.REPLICA if needs_start else Purpose.KEEP)
        if found is not None and found.is_shown:
            if found.code is ObstacleCode.NO_RANGE and found.reason != promise.reason:
                self._node.events.tell("network", found.reason, deployment=state.name, slot=promise.slot)
            return _with_obstacle(replace(stated, state=PromiseState.STARTING) if needs_start else stated, found)
        if stated.state is not PromiseState.STARTING:
            return stated
        has_started = container is not None and container.state is not ContainerState.CREATED
        return replace(
            stated, reason=frozen_text.STARTED if has_started and is_start_awaited(state, promise.slot) else ""
        )

    def _runs_other_than(self, container: Container | None, slot: Slot) -> bool:
        present = (each for each in self._node.engines.containers(self._id) if each.labels.slot == slot)
        return any(each != container and each.state is ContainerState.RUNNING for each in present)

    def _may_begin_again(self, state: State, view: ClusterView, promise: Promise, container: Container | None) -> bool:
        """Whether a failing replicated slot has got what its host lacked, and no other node has taken it.

        Other slots recover by starting. This one needs a home first, and a promise that yields gets none.
        """
        is_created = container is not None and container.state is ContainerState.CREATED
        has_failed = self.restart_states.get(promise.slot, RestartState()).failures > 0
        if not is_created or has_failed or group_with(state, promise.slot) is None or home_of(state, promise.slot):
            return False
        return all(each.yielding for each in live_promises(state, view, promise.slot))

    def _log_state_change(self, state: State, before: Promise, stated: Promise) -> None:
        if stated.state is not before.state:
            message = f"{stated.state}" + (f": {stated.reason}" if stated.reason else "")
            self._node.events.tell(
                "promise", message, deployment=state.name, slot=stated.slot, state=stated.state.value
            )

    def _has_failed_permanently(self, state: State, view: ClusterView, before: Promise, stated: Promise) -> bool:
        """Whether this node has just given up the slot because its container keeps failing.

        A node also offers a slot to others during a handover, or while its host cannot run it. That does not count as
        a failure.
        """
        if stated.state is not PromiseState.FAILING or not stated.yielding or before.yielding:
            return False
        if fault_fitness(view, stated.node, state.promised(stated)).grade is Grade.UNABLE:
            return False
        return not self.handover.must_yield(state, stated.slot) and engine_down_since(self._node, state, stated) is None

    # Containers

    def operate(self, view: ClusterView, containers: Containers, now: float, wake_up: WakeUp) -> None:
        """Start and stop containers so that they match this node's promises.

        A slot is started only once its promise is on disk, because the promise could be lost in a crash. For a stateful
        slot, the record that its data is on this node must be on disk too. A scheduled run starts only if the whole
        document is on disk, or a crash could repeat it.
        """
        sync, state = self._sync, self._sync.state
        if not sync.is_synced:
            return  # Another node may have started these slots meanwhile.
        durable_promises, durable_homes = sync.durable_promises, sync.durable_homes
        if self.kept.is_in_use(state):  # This evaluation may have moved or withdrawn a promise.
            self.kept.observe(state, view, self._displaced(state))
            containers = self.containers()
        seen, paused, is_on_disk = dict(containers), self.paused(state), not sync.unwritten
        unwanted = frozenset(slot for slot in containers if self.is_elsewhere(state, view, slot))
        for slot in paused.keys() & seen.keys() - unwanted:
            seen[slot] = [container for container in seen[slot] if not self._awaits_lease(state, container)]
            if paused[slot] == STOPPED_FOR_BACKUP:
                seen[slot] = [container for container in seen[slot] if container.state is ContainerState.RUNNING]
        unwanted = unwanted.union(slot for slot, present in seen.items() if any(map(self.freezer.is_stuck, present)))
        if is_on_disk:  # If the disk fails, the slots keep running instead of waiting for it.
            unwanted = unwanted.union(paused)
        wanted: dict[Slot, Wanted] = {}
        for promise in state.promises_of(self._node.node):
            service = state.promised(promise)
            is_durable = promise.slot in durable_promises
            ready = is_durable and promise.boot_epoch == self._node.boot_epoch and not self._node.is_expelled
            ready = ready and promise.slot not in paused and promise.slot not in unwanted
            ready = ready and promise.slot not in self._manual_stops
            if service is None or not state.is_understood(promise.slot, promise.generation):
                continue  # Leave a service alone if this version of Gary cannot read its spec.
            if ready and self._node.engines.away_since(self._node.engines.runtime_for(service)) is None:
                wanted[promise.slot] = Wanted(service, specs.fingerprint(service))
                seen[promise.slot] = [
                    c for c in containers.get(promise.slot, ()) if not is_replacement(state, promise, c)
                ]
        draining = self._draining(state, view, wanted, unwanted, seen, now, wake_up)
        seen = {slot: [c for c in present if c not in draining] for slot, present in seen.items()}
        # A new container that is not running yet needs the address and the ports of the draining one, so it waits.
        serving = {promise.slot for promise in state.promises_of(self._node.node) if serves(promise)}
        held = {*self._updater.unwritten, *(container.labels.slot for container in draining)} - serving
        self._stop_outdated_attachments(state, wanted, containers)
        being_read = self._node.failures.being_read(self._id)
        for operation in operations(
            wanted, unwanted, seen, self.restart_states, frozenset(self._operations.busy | being_read | held), now
        ):
            if isinstance(operation, Stop):
                has_grace = not self.freezer.must_kill(state, operation.container)
                keeps = self.kept.outlasts_stop(operation.container)
                self._operations.stop(state, Stop(operation.container, has_grace, keeps))
                continue
            slot = operation.slot
            facts, is_new = self._facts.about(state, slot, operation.service, view), not containers.get(slot)
            if state.take_over:
                self._prepare_for_take_over(facts, is_new=is_new)
            elif isinstance(cleared := clear(facts, Purpose.REPLICA), Clearance):
                self._start(cleared, seen[slot], durable_homes, is_new=is_new, is_on_disk=is_on_disk)
        self._updater.operate(state, wanted, containers, being_read, now)

    def _start(
        self,
        cleared: Clearance,
        present: Sequence[Container],
        durable_homes: frozenset[Slot],
        *,
        is_new: bool,
        is_on_disk: bool,
    ) -> None:
        """Start the slot's container, or take the step that comes before. ``is_new``: the slot has no container."""
        facts = cleared.facts
        if self._must_record_home(facts, durable_homes):
            if is_new:
                self._operations.create(cleared, is_first=facts.slot not in durable_homes)
        elif facts.service.schedule:
            # After a disk failure, this node must first learn whether another one has done the run.
            may_run = is_on_disk and not self._node.conditions.is_failing(HostFault.STATE_UNWRITABLE)
            self._schedules.operate(cleared, present, is_on_disk=may_run)
        elif is_new and self._has_volumes(facts):
            # A prune spares the volumes of a created container, so the look before its start stays true.
            self._operations.create(cleared, is_first=False)
        else:
            self._operations.start(cleared)

    def _must_record_home(self, facts: LaunchFacts, durable_homes: frozenset[Slot]) -> bool:
        """Whether this node must record on disk that it has the slot's data before it may start the container."""
        if not facts.state.has_data(facts.slot):
            return False
        home = data_on(facts.state, self._node.node).get(facts.slot)
        return (
            facts.slot not in durable_homes
            or home is None
            or not set(specs.sources(facts.service)) <= set(home.sources)
        )

    def _has_volumes(self, facts: LaunchFacts) -> bool:
        data_gate = self._node.data_gate(self._id)
        return data_gate is not None and data_gate.has_volumes(facts.slot, facts.service)

    def _prepare_for_take_over(self, facts: LaunchFacts, *, is_new: bool) -> None:
        """Create the slot's container while Compose still serves, so that only its start is left."""
        if not is_new or (self.take_over is not None and not self.take_over.has_volumes):
            return
        if isinstance(cleared := clear(facts, Purpose.TAKE_OVER), Clearance):
            self._operations.create(cleared, is_first=False)

    def _draining(
        self,
        state: State,
        view: ClusterView,
        wanted: Mapping[Slot, Wanted],
        unwanted: frozenset[Slot],
        containers: Containers,
        now: float,
        wake_up: WakeUp,
    ) -> list[Container]:
        """Return the containers that are due to stop, but must keep running because they may still get traffic."""
        surplus = [
            container
            for slot, present in containers.items()
            for container in present
            if slot in unwanted or (slot in wanted and container.labels.fingerprint != wanted[slot].fingerprint)
        ]
        unsignalled = {container.labels.slot for container in surplus} - self._operations.busy
        self._updater.postpone_slow_stops(unsignalled, now, wake_up)
        return self._drains.draining(state, view, surplus, now, wake_up)

    def _stop_outdated_attachments(self, state: State, wanted: Mapping[Slot, Wanted], containers: Containers) -> None:
        """Stop containers that have lost their IP address, or use the network of a container that has restarted."""
        for slot, want in wanted.items():
            attached = [
                c for c in containers.get(slot, ()) if c.labels.wiring and c.labels.fingerprint == want.fingerprint
            ]
            if (
                attached
                and slot not in self._operations.busy
                and not self.restart_states.get(slot, RestartState()).completed
            ):
                for container in filter(self._operations.attachments(state, slot, want.service).outdates, attached):
                    self._operations.stop(state, Stop(container))

    def is_elsewhere(self, state: State, view: ClusterView, slot: Slot) -> bool:
        """Whether ``slot`` is known to be withdrawn from this node, removed from the spec or healthy elsewhere."""
        own = state.promise(self._node.node, slot)
        if own is not None:
            return own.state is PromiseState.WITHDRAWN
        if state.is_understood(slot) and not is_wanted(state, view, slot):
            return True
        return any(is_believed_healthy(promise, view) for promise in live_promises(state, view, slot))

    def stop_all(self, state: State, waiting: Collection[Slot]) -> bool:
        """Stop the containers of a removed deployment, except the ``waiting`` ones. Return whether none is left."""
        containers: Sequence[Container] = self._node.engines.containers(self._id)
        for container in containers:
            slot = container.labels.slot
            is_skipped = slot in self._operations.busy or is_one_off(slot)
            if not is_skipped and not (container.state is ContainerState.RUNNING and slot in waiting):
                self._operations.stop(state, Stop(container))
        return not containers and not self.is_busy

    def operated(self, state: State, slot: Slot, error: str, now: float) -> None:
        """Record the result of starting or stopping the container of ``slot``. ``error`` is empty on success."""
        if is_one_off(slot):
            self.one_offs.operated(slot, error, now)
            return
        self._operations.busy.discard(slot)
        last_error, self._last_errors[slot] = self._last_errors.get(slot), error
        if self._updater.operated(slot, error, now) or not error:
            return
        self._schedules.operation_failed(slot)
        promise = state.promise(self._node.node, slot)
        policy = None if promise is None else restart_policy(state, promise)
        restart_state = self.restart_states.get(slot, RestartState())
        if policy is not None:
            self.restart_states[slot] = failed(restart_state, policy, error, now)
        if error not in (restart_state.reason, last_error):
            self._node.events.tell("container", error, deployment=state.name, slot=slot)

    def created(self, state: State, slot: Slot, error: str, now: float) -> None:
        """Record the result of creating a container for ``slot`` without starting it. ``error`` is empty on success."""
        if is_one_off(slot) or self._operations.created(slot, error):
            gate, service = self._node.data_gate(self._id), state.service(slot)
            awaits_data = not is_one_off(slot) and gate and service and gate.lack(slot, service)
            self.operated(state, slot, "" if awaits_data else error, now)  # Waiting must not use up its restarts.
        else:
            self._updater.created(state, slot, error, now)


def _with_obstacle(promise: Promise, found: Obstacle) -> Promise:
    return replace(
        promise,
        state=PromiseState.FAILING if found.is_failing else promise.state,
        yielding=promise.yielding or found.may_move,
        reason=found.reason[:REASON_LENGTH_MAX],
    )


def _stays_exited(state: State, promise: Promise, reason: str) -> bool:
    """Whether a pause leaves a permanent exit as it is. A server that has failed may work on restored data."""
    status, service = state.terminal_status_of(promise), state.promised(promise)
    if status is None or service is None or state.spec is None:
        return status is not None
    return reason != STOPPED_FOR_RESTORE or not status.reason or is_job(state.spec, service)


def _is_unfinished_job(state: State, promise: Promise) -> bool:
    """Whether the promised container is meant to run once, and its end is not recorded yet."""
    service = state.promised(promise)
    if service is None or state.spec is None or service.schedule or state.terminal_status_of(promise) is not None:
        return False
    return is_job(state.spec, service) or service.restart.condition is RestartCondition.NONE


def _with_exposed_ports(state: State, containers: Containers, promise: Promise) -> Promise:
    """Add the ports of the promise's healthy container, if a proxy may see it. Only its host knows the image's."""
    container = promised_container(state, containers, promise) if state.shared or state.has_proxy else None
    return replace(promise, exposed=valid_ports(container.exposed)) if container and serves(promise) else promise
