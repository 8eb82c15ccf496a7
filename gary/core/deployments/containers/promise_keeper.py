"""Keep this node's promises for one deployment true: say what each slot's container does, or why it cannot start.

``assignment`` decides whether a promise is withdrawn, ``reconciler.outcome`` what follows from its container, and
``obstacles`` why a container waits. ``updates.slot_updater`` moves promises to a new generation.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from gary.core.deployments.backups.restores import waiting_slots, while_restoring
from gary.core.deployments.containers.dependencies import is_start_awaited
from gary.core.deployments.containers.final_exits import is_skipped, record_terminal_status
from gary.core.deployments.containers.hostnames import follow_hostname
from gary.core.deployments.containers.kept_containers import STOPPED_FOR_BACKUP, run_mark
from gary.core.deployments.containers.launch_gate import Clearance, clear
from gary.core.deployments.containers.local_slots import LocalSlots
from gary.core.deployments.containers.obstacles import Obstacle, ObstacleCode, Purpose, obstacle
from gary.core.deployments.containers.outages import (
    ENGINE_NOTICE_S,
    engine_down_since,
    promise_with_living_process,
    promise_without_engine,
    wake_up_at_engine_timeouts,
)
from gary.core.deployments.containers.reconciler import Containers, by_slot, outcome, promised_container
from gary.core.deployments.containers.restart_backoff import RestartState
from gary.core.deployments.containers.resting_slots import DueSlots
from gary.core.deployments.documents.document_sync import DocumentSync
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.fact_values import REASON_LENGTH_MAX
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.jobs.duplicate_jobs import job_starts_elsewhere
from gary.core.deployments.jobs.scheduled_runs import is_scheduled
from gary.core.deployments.networks.routing import valid_ports
from gary.core.deployments.networks.traffic_targets import serves
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.replication.replicated_groups import group_with
from gary.core.deployments.scheduling.assignment import (
    Withdrawal,
    is_apart,
    is_wanted,
    live_promises,
    reason_not_to_start,
    reason_to_withdraw,
    replaced_nodes,
)
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.faulty_hosts import cannot_update
from gary.core.deployments.scheduling.grades import Grade
from gary.core.deployments.scheduling.placement import DATA_ELSEWHERE
from gary.core.deployments.scheduling.suitability import fault_fitness
from gary.core.deployments.updates.slot_updater import with_update_delay
from gary.core.deployments.volumes.home_nodes import home_of, recorded_home_nodes, uses_data
from gary.core.deployments.volumes.home_records import give_way, record_home
from gary.core.deployments.volumes.stopped_slots import clear_old_marks, mark_if_stopped
from gary.model import reasons
from gary.model.identity import DeploymentId, Slot
from gary.model.reasons import Reason
from gary.runtime.base import Container, ContainerState


class PromiseKeeper:
    """The second step of an evaluation. It writes to the draft, and starts or stops nothing."""

    def __init__(self, id: DeploymentId, here: MemberNode, sync: DocumentSync, slots: LocalSlots) -> None:
        self._id = id
        self._node = here
        self._sync = sync
        self._slots = slots
        self._restart_states, self._operations, self._facts = slots.restart_states, slots.operations, slots.facts
        self._schedules, self._manual_stops, self._handover = slots.schedules, slots.manual_stops, slots.handover
        self._updater, self._outages = slots.updater, slots.outages

    def update_promises(
        self,
        state: State,
        view: ClusterView,
        containers: Containers,
        due: DueSlots,
        draft: Draft,
        now: float,
        wake_up: WakeUp,
    ) -> None:
        """Bring the ``due`` promises up to date with their containers, and add the changes to ``draft``.

        This also records home nodes, hostnames, permanent failures, finished jobs, scheduled runs and updates.
        """
        self._handover.observe_faults(state, view, now, wake_up)
        self._slots.dependencies.observe(state, view, containers, now, wake_up)
        self._slots.kept.update_marks(state, draft)
        clear_old_marks(state, self._node.node, draft)
        if state.loopback_services or state.loopback_clients or state.loopback_records:
            self._handover.anchors.record(state, view, containers, draft)
        if state.runs:
            self._schedules.end_runs(state, containers, self._slots.paused(state), draft)
        restoring = waiting_slots(state, self._node.node)
        paused = self._slots.paused(state) if self._slots.stopped_for_now else {}
        for promise, timer in due:
            stated = while_restoring(state, self._current_promise(state, view, promise, containers, now, timer))
            if promise.slot in self._manual_stops and stated.state is not PromiseState.WITHDRAWN:
                must_yield = self._handover.must_yield(state, promise.slot)
                stated = self._manual_stops.reported(state, stated, timer, must_yield=must_yield)
            if promise.slot in self._operations.without_data and give_way(state, draft, promise.node, promise.slot):
                stated = self._withdrawn(promise, Withdrawal(DATA_ELSEWHERE))
            stated = _with_exposed_ports(state, containers, self._handover.completed(state, view, stated))
            stated = mark_if_stopped(state, stated, self._handover.anonymous, draft)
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
            stated = self._slots.databases.marked(state, stated, container)
            if stated.state is PromiseState.WITHDRAWN:
                stated = self._slots.kept.withdrawal(state, stated, container)
            elif container is not None and paused.get(promise.slot) == STOPPED_FOR_BACKUP:
                stated = replace(stated, old_run=run_mark(container))
            elif container is not None and state.network_owners:
                stated = self._slots.kept.with_owner(state, stated, container)
            if container is not None and promise.slot not in restoring:
                follow_hostname(state, promise, container, self._handover.anonymous, draft)
            if stated != promise:
                draft.promise(stated)
                if self._has_failed_permanently(state, view, promise, stated):
                    draft.record_failure(stated.generation, stated.slot)
            if is_scheduled(state, promise):
                may_start = partial(self._may_begin_run, state, view, promise, stated)
                present = containers.get(promise.slot, ())
                self._schedules.follow_schedule(state, view, promise, present, may_start, draft, timer)
            elif stated.state is not PromiseState.WITHDRAWN or self._is_removed(state, view, promise.slot):
                if is_skipped(state, promise, stated):
                    self._restart_states[promise.slot] = RestartState(completed=True)
                    self._slots.uncopied.pop(promise.slot, None)
                restart_state = self._restart_states.get(promise.slot, RestartState())
                if promise.slot not in self._slots.uncopied:
                    record_terminal_status(state, promise, stated, restart_state, draft)
            self._updater.record_status(state, view, promise, stated, containers, draft, now, timer)
            run = self._restart_states.get(promise.slot)
            self._slots.crashes.record(state, view, stated, run, draft, now, timer)

    def _may_begin_run(self, state: State, view: ClusterView, promise: Promise, stated: Promise) -> bool:
        """Whether the container of a scheduled job could start now. ``stated`` is the new version of ``promise``."""
        service = state.versions.promised(promise)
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
            containers = by_slot(self._slots.kept.as_supervised(state, self._node.engines.living(self._id)))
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
        reason, is_frozen = self._slots.paused(state).get(promise.slot), self._slots.freezer.is_frozen(container)
        if (
            reason
            and container
            and container.is_paused
            and not is_frozen
            and self._slots.awaits_lease(state, container)
        ):
            # The promise tells a restarted agent that an operator has paused the container.
            return outcome(replace(promise, boot_epoch=self._node.boot_epoch), container, RestartState(), now)
        if reason or is_frozen:
            paused = self._slots.freezer.paused_promise(
                promise, reason or promise.reason.text, is_listed=down_since is None
            )
            is_abandoned = self._node.advertising.is_leaving and not recorded_home_nodes(state, promise.slot)
            return replace(paused, yielding=True) if is_abandoned and uses_data(state, promise.slot) else paused
        if promise.boot_epoch != self._node.boot_epoch:
            restart_state = self._restart_states.get(promise.slot, RestartState())
            restated = self._outages.promise_after_restart(state, view, promise, container, restart_state)
            is_restarted = restated.state is PromiseState.STARTING and restated.boot_epoch != promise.boot_epoch
            if is_restarted and promise.state is not PromiseState.FAILING:
                # A handover that the host's shutdown interrupted is not continued.
                return replace(restated, yielding=self._handover.must_yield(state, promise.slot))
            return restated
        if (
            state.take_over and state.effective and not state.versions.is_current(promise)
        ):  # Nothing runs, so nothing rolls.
            self._restart_states.pop(promise.slot, None)
            return replace(
                promise, generation=state.effective, state=PromiseState.STARTING, yielding=False, reason=reasons.NONE
            )
        if previous := self._updater.undo_move(state, view, promise.slot):
            return previous
        may_fall_back = state.trials and down_since is None and promise.slot not in self._manual_stops
        if may_fall_back and (previous := self._updater.fall_back(state, promise, containers)):
            return previous
        is_held = cannot_update(state, view, promise) or promise.slot in self._manual_stops
        update = None if is_held else self._updater.advance(state, view, promise, containers, now, wake_up)
        if isinstance(update, Promise):
            return replace(update, yielding=self._handover.must_yield(state, promise.slot))
        if down_since is None:
            stated = self._observed(state, view, promise, container, now)
            if slow_stop := self._updater.slow_stop_reason(state, stated, containers, now, wake_up):
                stated = replace(stated, reason=Reason(slow_stop))
        else:
            wake_up_at_engine_timeouts(down_since, now, wake_up)
            if container is None or now - down_since < ENGINE_NOTICE_S:
                return promise_without_engine(promise, now - down_since)
            stated = promise_with_living_process(promise)
        if state.take_over and promise.slot in state.take_over.slots:  # Compose may still have what the slot needs.
            stated = replace(stated, yielding=False)
        if update is not None and stated.state is PromiseState.HEALTHY:
            stated = with_update_delay(promise, stated, update)
        if is_apart(state, view, promise) or self._handover.must_yield(state, promise.slot):
            return replace(stated, yielding=True)
        return replace(stated, instead_of=replaced_nodes(state, view, stated))

    def _finishes_run(
        self, state: State, promise: Promise, container: Container | None, withdrawal: Withdrawal
    ) -> bool:
        """Whether a scheduled job keeps running although another node has taken over its slot. That node waits."""
        if promise.slot in self._handover.evacuated and self._needs_start(state, promise, container):
            return False
        may_wait = withdrawal.other_node != "" and not self._node.advertising.is_leaving
        return may_wait and self._schedules.is_running(state, promise.slot) and not uses_data(state, promise.slot)

    def _needs_start(self, state: State, promise: Promise, container: Container | None) -> bool:
        """Whether the slot needs a container start: nothing runs, no job has finished, no operation is pending."""
        if promise.slot in self._manual_stops or (container is not None and self._schedules.is_idle(state, promise)):
            return False
        is_running = container is not None and container.state is ContainerState.RUNNING
        is_completed = self._restart_states.get(promise.slot, RestartState()).completed
        return not is_running and not is_completed and promise.slot not in self._operations.busy

    def _withdrawn(self, promise: Promise, withdrawal: Withdrawal) -> Promise:
        suffix = f" ({self._node.cluster.display_name(withdrawal.other_node)})" if withdrawal.other_node else ""
        return replace(promise, state=PromiseState.WITHDRAWN, reason=Reason(withdrawal.reason + suffix))

    def _observed(
        self, state: State, view: ClusterView, promise: Promise, container: Container | None, now: float
    ) -> Promise:
        """Return ``promise`` updated from its container's state, or unchanged while an operation is in progress."""
        if promise.slot in self._operations.busy:
            return promise
        if reason := self._slots.uncopied.get(promise.slot):
            return replace(promise, state=PromiseState.STARTING, yielding=False, reason=reason)
        if is_scheduled(state, promise):
            if promise.state is PromiseState.STARTING and self._runs_other_than(container, promise.slot):
                return promise  # A created container makes it healthy, but the former one must stop first.
            stated = self._schedules.outcome(state, promise, container, now)
        else:
            stated = outcome(promise, container, self._restart_states.get(promise.slot, RestartState()), now)
        if stated.yielding and not promise.yielding and self._slots.dependencies.has_outage(promise.slot):
            stated = replace(stated, yielding=False)
        service = state.versions.promised(promise)
        if stated.state is PromiseState.FAILING and self._may_begin_again(state, view, promise, container):
            stated = replace(stated, state=PromiseState.STARTING, yielding=False)
        if service is None or stated.state is PromiseState.FAILING:
            return stated
        needs_start = self._needs_start(state, promise, container)
        facts = self._facts.about(state, promise.slot, service, view)
        found = obstacle(facts, Purpose.REPLICA if needs_start else Purpose.KEEP)
        if found is not None and found.is_shown:
            if found.code is ObstacleCode.NO_RANGE and found.reason != promise.reason:
                self._node.events.tell("network", found.reason.text, deployment=state.name, slot=promise.slot)
            return _with_obstacle(replace(stated, state=PromiseState.STARTING) if needs_start else stated, found)
        if stated.state is not PromiseState.STARTING or stated.is_restarting:
            return stated
        has_started = container is not None and container.state is not ContainerState.CREATED
        return replace(
            stated, reason=reasons.STARTED if has_started and is_start_awaited(state, promise.slot) else reasons.NONE
        )

    def _runs_other_than(self, container: Container | None, slot: Slot) -> bool:
        present = (each for each in self._node.engines.containers(self._id) if each.labels.slot == slot)
        return any(each != container and each.state is ContainerState.RUNNING for each in present)

    def _may_begin_again(self, state: State, view: ClusterView, promise: Promise, container: Container | None) -> bool:
        """Whether a failing slot without a home has got what its host lacked, and no other node has taken it.

        Other slots recover by starting. This one needs a home first, and a promise that yields gets none.
        """
        is_created = container is not None and container.state is ContainerState.CREATED
        has_failed = self._restart_states.get(promise.slot, RestartState()).failures > 0
        needs_home = state.data.has_data(promise.slot) or group_with(state, promise.slot) is not None
        if not is_created or has_failed or not needs_home or home_of(state, promise.slot):
            return False
        return all(each.yielding for each in live_promises(state, view, promise.slot))

    def _has_failed_permanently(self, state: State, view: ClusterView, before: Promise, stated: Promise) -> bool:
        """Whether this node has just given up the slot because its container keeps failing.

        A node also offers a slot to others during a handover, or while its host cannot run it. That does not count as
        a failure.
        """
        if stated.state is not PromiseState.FAILING or not stated.yielding or before.yielding:
            return False
        if fault_fitness(view, stated.node, state.versions.promised(stated)).grade is Grade.UNABLE:
            return False
        return (
            not self._handover.must_yield(state, stated.slot) and engine_down_since(self._node, state, stated) is None
        )


def _with_obstacle(promise: Promise, found: Obstacle) -> Promise:
    return replace(
        promise,
        state=PromiseState.FAILING if found.is_failing else promise.state,
        yielding=promise.yielding or found.may_move,
        reason=found.reason.shortened(REASON_LENGTH_MAX),
    )


def _with_exposed_ports(state: State, containers: Containers, promise: Promise) -> Promise:
    """Add the ports of the promise's healthy container, if a proxy may see it. Only its host knows the image's."""
    container = (
        promised_container(state, containers, promise) if state.network.shared or state.network.has_proxy else None
    )
    return replace(promise, exposed=valid_ports(container.exposed)) if container and serves(promise) else promise
