"""Move this node's slots through a rolling update.

When the rollout reaches a slot, the slot waits for its dependencies and for ``update_config.delay``. Then the new
container is created (``replacements``) or started next to the old one (``start_first``). Finally the slot's promise
moves to the new generation, and the reconciler stops the old container.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace

from gary.core.deployments.containers.connection_draining import may_have_traffic
from gary.core.deployments.containers.container_operations import ContainerOperations, stop_grace_period_s
from gary.core.deployments.containers.crash_counter import CrashCounter
from gary.core.deployments.containers.dependencies import awaited_before_update
from gary.core.deployments.containers.kept_containers import run_mark
from gary.core.deployments.containers.launch_facts import FactSource
from gary.core.deployments.containers.launch_gate import Clearance, clear
from gary.core.deployments.containers.obstacles import Purpose
from gary.core.deployments.containers.outages import (
    ENGINE_FAILOVER_S,
    engine_down_since,
)
from gary.core.deployments.containers.reconciler import (
    FAILURES_TO_FAIL,
    Containers,
    Stop,
    outcome,
    promised_container,
)
from gary.core.deployments.containers.restart_backoff import RestartState, retried
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.assignment import (
    is_original,
    live_promises,
    reason_not_to_start,
)
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.faulty_hosts import cannot_update
from gary.core.deployments.updates.choose_settings import awaits_restart, starts_first, wanted_fingerprint
from gary.core.deployments.updates.failure_monitor import UpdateMonitor
from gary.core.deployments.updates.replacements import (
    Replacements,
    UpdateDelay,
    is_unstarted_replacement,
)
from gary.core.deployments.updates.replica_order import is_last_during_failover, waits_for
from gary.core.deployments.updates.start_first import StartFirst, lack_of_memory, unfinished_switch
from gary.core.deployments.volumes.data_check import misplaced_data
from gary.model.identity import DeploymentId, Slot, service_of
from gary.model.reasons import NONE, Reason, ReasonCode, not_updated, update_waiting
from gary.runtime.base import Container, ContainerState

SLOW_STOP_S = 1.5
"""If the old container takes longer than this to stop, the slot's status reports that it is stopping."""
_STARTING_FIRST = Reason("starting the new container before stopping the old one")


class SlotUpdater:
    """Updates the slots that this node runs for one deployment.

    ``restart_states`` is that of ``LocalSlots``. A slot's entry is replaced when the slot changes generation.
    ``is_in_run(state, slot)``: whether a scheduled job is running, which an update must not interrupt.
    """

    def __init__(
        self,
        id: DeploymentId,
        here: MemberNode,
        facts: FactSource,
        operations: ContainerOperations,
        restart_states: dict[Slot, RestartState],
        crashes: CrashCounter,
        is_in_run: Callable[[State, Slot], bool],
    ) -> None:
        self._id = id
        self._node = here
        self._facts = facts
        self._operations = operations
        self._restart_states = restart_states
        self._crashes = crashes
        self._is_in_run = is_in_run
        self._start_first = StartFirst(crashes)
        self._monitor = UpdateMonitor(crashes)
        self._replacements = Replacements(here, facts, self._monitor, ENGINE_FAILOVER_S)
        self._slow_stops: dict[Slot, float] = {}
        """For each slot whose container is being replaced, the time from which stopping the old one counts as slow."""
        self._unwritten: dict[Slot, tuple[Promise, RestartState]] = {}
        """For each serving slot whose move to the new generation is not on disk yet, its state before the move."""

    @property
    def starting_first(self) -> StartFirst:
        """The slots in a start-first update."""
        return self._start_first

    @property
    def is_busy(self) -> bool:
        """Whether a replacement container is being created."""
        return bool(self._replacements.creating)

    @property
    def unwritten(self) -> Collection[Slot]:
        """The slots whose old container must keep running, because their move may still be undone."""
        return self._unwritten.keys()

    def retain(self, state: State, slots: set[Slot], *, is_on_disk: bool) -> None:
        """Forget the updates of all slots except ``slots``, and the updates that a later deploy has superseded."""
        self._unwritten = {slot: old for slot, old in self._unwritten.items() if slot in slots and not is_on_disk}
        self._start_first.forget_outdated(state, self._node.node)
        self._slow_stops = {slot: at for slot, at in self._slow_stops.items() if slot in slots}
        self._replacements.forget_outdated(state, slots)

    # Promises

    def undo_move(self, state: State, view: ClusterView, slot: Slot) -> Promise | None:
        """Return the slot's previous promise if the other nodes now skip the slot without knowing of its move.

        They update the next slot instead, so stopping this one too would exceed the update's parallelism.
        """
        if slot not in self._unwritten or not cannot_update(state, view, self._unwritten[slot][0]):
            return None
        promise, self._restart_states[slot] = self._unwritten.pop(slot)
        return promise

    def stands_by(self, state: State, old: Container) -> bool:
        """Whether the old container of a start-first update must keep running, because the new one is being watched."""
        status = unfinished_switch(state, state.promise(self._node.node, old.labels.slot), old)
        return status is not None and not self._monitor.has_passed(status)

    def fall_back(self, state: State, promise: Promise, containers: Containers) -> Promise | None:
        """Return the promise of the slot's old container if that still runs, and the new one has stopped working."""
        slot, present = promise.slot, containers.get(promise.slot, ())
        if (len(present) < 2 and promised_container(state, containers, promise)) or slot in self._operations.busy:
            return None
        status = next(filter(None, (unfinished_switch(state, promise, each) for each in present)), None)
        new = promised_container(state, containers, promise)
        if status is None or (new is not None and may_have_traffic(new)):
            return None
        self._start_first.resume(state, slot, self._restart_states.pop(slot, RestartState()))
        self._monitor.fell_back(state, slot)
        message = "the new container has stopped working, so the old one serves again"
        self._node.events.tell("container", message, deployment=state.name, slot=slot)
        return replace(promise, generation=status.replaces, state=PromiseState.HEALTHY, yielding=False, reason=NONE)

    def advance(
        self, state: State, view: ClusterView, promise: Promise, containers: Containers, now: float, wake_up: WakeUp
    ) -> Promise | UpdateDelay | None:
        """Return ``promise`` moved to the effective generation, or why it cannot move yet; None if no update is due."""
        rivals = live_promises(state, view, promise.slot) if len(state.active_promises[promise.slot]) > 1 else ()
        if state.effective and any(is_original(state, view, promise, rival) for rival in rivals):
            return replace(promise, generation=state.effective)
        if not state.original and (before := state.versions.promised(promise)) and before.is_isolated:
            # A deploy has ended a duplicate's isolation, so nothing with the original's settings may wait for its turn.
            return self._updated(state, promise, None, now)
        if not self._may_update(state, view, promise, engine_down_since(self._node, state, promise), now):
            return None
        waiting = "" if promise.slot in self._start_first else awaited_before_update(state, view, promise.slot)
        if waiting:
            return UpdateDelay(waiting=update_waiting(Reason(waiting, ReasonCode.WAITING_FOR_SLOT)))
        if self._monitor.delays(state, view, promise, now, wake_up):
            return UpdateDelay(waiting=Reason("the update is waiting for the delay between replica updates to pass"))
        is_last = is_last_during_failover(state, view, promise, self._node.cluster.unresponsive)
        if is_last and not starts_first(state, promise) and self._monitor.has_patience(promise.slot, now, wake_up):
            return UpdateDelay(waiting=Reason("the update is waiting for another replica to fail over"))
        return self._moved(state, view, promise, containers, now, wake_up)

    def _may_update(
        self, state: State, view: ClusterView, promise: Promise, away_since: float | None, now: float
    ) -> bool:
        """Whether the rolling update has reached this slot, so that it may move to the current generation."""
        # Each deploy retries a failing slot, even if its container does not change.
        tries_again = promise.state is PromiseState.FAILING and promise.generation != state.effective
        if (state.versions.is_current(promise) and not tries_again) or self._is_in_run(state, promise.slot):
            return False
        # Wait briefly for an engine that is down: an old container may still run and must not be stopped early.
        if away_since is not None and now - away_since < ENGINE_FAILOVER_S:
            return False
        return state.versions.is_understood(promise.slot) and (
            promise.slot in self._start_first or not waits_for(state, view, promise)
        )

    def _moved(
        self, state: State, view: ClusterView, promise: Promise, containers: Containers, now: float, wake_up: WakeUp
    ) -> Promise | UpdateDelay:
        """Return ``promise`` moved to the current generation, or the reason why the old container must stay for now."""
        slot, container = promise.slot, promised_container(state, containers, promise)
        is_running = container is not None and container.state is ContainerState.RUNNING
        service = state.services[service_of(slot)]
        if is_running and (data := misplaced_data(self._node, self._id, state, slot, service)):
            reason = Reason(data.reason)
            return UpdateDelay(reason) if data.is_failing else UpdateDelay(waiting=update_waiting(reason))
        if slot not in self._start_first and (
            delay := self._replacements.delay(state, containers, promise, now, wake_up)
        ):
            return delay
        if elsewhere := reason_not_to_start(state, view, promise):
            return UpdateDelay(Reason(elsewhere.reason))
        is_serving = promise.is_working and not self._restart_states.get(slot, RestartState()).completed
        if is_serving and starts_first(state, promise):
            if container is not None and container.anonymous_volumes:
                kind, cause = (
                    "volumes",
                    "the old and the new container would both write to the image's anonymous volumes",
                )
            else:
                kind, cause = "container", self._lack_of_memory(state, slot, container, containers.get(slot, ()))
            if not cause:
                return self._moved_start_first(state, promise, containers.get(slot, ()), now, wake_up)
            self._node.events.tell(kind, f"cannot use start-first: {cause}", deployment=state.name, slot=slot)
        if is_serving and is_running:
            self._unwritten[slot] = promise, self._restart_states.get(slot, RestartState())
        self._slow_stops[slot] = now + SLOW_STOP_S
        wake_up.by(now + SLOW_STOP_S)
        return self._updated(state, promise, container, now)

    def _lack_of_memory(self, state: State, slot: Slot, old: Container | None, present: Sequence[Container]) -> str:
        """Return why a second container would exhaust this host; empty if it would not, or if it has begun."""
        advertising = self._node.advertising
        if slot in self._start_first or (sample := advertising.memory_sample) is None:
            return ""
        # A second container is left from a superseded update or an earlier agent. The new one takes its place.
        if any(each != old and sample.containers.get(each.id) for each in present):
            return ""
        return lack_of_memory(state, slot, advertising.room())

    def _moved_start_first(
        self, state: State, promise: Promise, present: Sequence[Container], now: float, wake_up: WakeUp
    ) -> Promise | UpdateDelay:
        """Advance a start-first update: return the moved promise if the new container is healthy, else the delay."""
        slot, service = promise.slot, state.services[service_of(promise.slot)]
        self._replacements.end(state, slot)
        if slot not in self._start_first:
            self._node.advertising.reservations.invalidate(self._id)
        new, restart_state = self._start_first.observe(state, promise, present, now, wake_up)
        observed = outcome(replace(promise, state=PromiseState.STARTING, reason=NONE), new, restart_state, now)
        if observed.reason_code is ReasonCode.PAUSED:
            return UpdateDelay(note=Reason("the new container is paused"))
        if observed.state is PromiseState.FAILING:
            self._monitor.replacement_failed(slot, observed.reason.text)
            return UpdateDelay(Reason(f"the new container is failing: {observed.reason}"))
        is_connected = new is not None and not self._operations.attachments(state, slot, service).outdates(new)
        is_changing = slot in self._operations.busy or new in self._node.engines.exited(self._id)
        if observed.state is not PromiseState.HEALTHY or not is_connected or is_changing:
            return UpdateDelay(note=NONE if restart_state.failures >= FAILURES_TO_FAIL else _STARTING_FIRST)
        if not restart_state.completed and now < (
            at_s := restart_state.well_since_s + self._monitor.proof_s(state, slot)
        ):
            wake_up.by(at_s)
            return UpdateDelay(Reason("the new container has crashed, and gets no traffic until it has run for longer"))
        moved = self._updated(state, promise, None, now)
        self._restart_states[slot] = restart_state
        return replace(moved, state=observed.state, once_healthy=True, reason=observed.reason)

    def _updated(self, state: State, promise: Promise, container: Container | None, now: float) -> Promise:
        """Return ``promise`` at the current generation. The container is replaced only if its configuration changed."""
        assert state.effective is not None
        is_same = state.versions.is_current(promise)
        if container is not None and awaits_restart(state, promise):
            promise = replace(promise, old_run=run_mark(container))
        self._start_first.end(promise.slot)
        self._crashes.updated(state, promise, now)
        before = self._restart_states.get(promise.slot, RestartState())
        self._restart_states[promise.slot] = retried(before, container) if is_same else RestartState()
        self._replacements.end(state, promise.slot)
        return replace(
            promise,
            generation=state.effective,
            state=PromiseState.STARTING,
            once_healthy=is_same and promise.once_healthy,
            yielding=False,
            reason=NONE,
        )

    def slow_stop_reason(
        self, state: State, promise: Promise, containers: Containers, now: float, wake_up: WakeUp
    ) -> str:
        """Return the status text for a slot whose old container is slow to exit after its stop signal, or else ""."""
        slow_at = self._slow_stops.get(promise.slot)
        if slow_at is None or promise.state is not PromiseState.STARTING:
            self._slow_stops.pop(promise.slot, None)
            return ""
        if now < slow_at:
            wake_up.by(slow_at)
            return ""
        old = next(filter(self._node.engines.is_being_stopped, containers.get(promise.slot, ())), None)
        return (
            ""
            if old is None
            else f"stopping the old container, which may take up to {stop_grace_period_s(state, old):g} s"
        )

    def record_status(
        self,
        state: State,
        view: ClusterView,
        promise: Promise,
        stated: Promise,
        containers: Containers,
        draft: Draft,
        now: float,
        wake_up: WakeUp,
    ) -> None:
        """Write the slot's update status if it has changed. ``stated`` is the new version of ``promise``."""
        status = self._monitor.update_status_of(state, view, promise, stated, draft)
        if status is None:
            return
        if promise.boot_epoch == self._node.boot_epoch:
            restart_state = self._restart_states.get(promise.slot, RestartState())
            is_alone = len(containers.get(promise.slot, ())) <= 1
            status = self._monitor.assess(state, view, status, stated, restart_state, now, wake_up, is_alone=is_alone)
        if status != state.updates.status_of(promise.node, promise.slot):
            draft.record_update_status(status)

    # Containers

    def postpone_slow_stops(self, unsignalled: set[Slot], now: float, wake_up: WakeUp) -> None:
        """Restart the slow-stop timer of the slots whose old container has not been sent its stop signal yet."""
        for slot in self._slow_stops.keys() & unsignalled:
            self._slow_stops[slot] = now + SLOW_STOP_S
            wake_up.by(now + SLOW_STOP_S)

    def operate(
        self, state: State, wanted: Collection[Slot], containers: Containers, being_read: Collection[Slot], now: float
    ) -> None:
        """Create or start the new containers of the ``wanted`` slots that are being updated.

        ``being_read``: slots whose failure logs are being saved, so their containers must not be touched.
        """
        for slot in self._replacements.due(now):
            if slot in wanted:
                self._create_replacement(state, slot)
        for slot in wanted:
            if slot in self._start_first and slot not in self._operations.busy and slot not in being_read:
                self._operate_start_first(state, slot, containers.get(slot, ()), now)

    def operated(self, slot: Slot, error: str, now: float) -> bool:
        """Record the result of an operation. Return whether it concerned the new container of a start-first update."""
        return self._start_first.operated(slot, error, now)

    def created(self, state: State, slot: Slot, error: str, now: float) -> None:
        """Record the result of creating a replacement container. ``error`` is empty on success."""
        self._replacements.created(state, slot, error, now)

    def _create_replacement(self, state: State, slot: Slot) -> None:
        if (service := state.service(slot)) is None:
            return
        facts = self._facts.about(state, slot, service)
        if isinstance(cleared := clear(facts, Purpose.REPLACEMENT), Clearance):
            assert state.effective is not None
            self._replacements.creating.add(slot)
            cleared.launch(self._operations.request(facts, state.effective), only_creates=True)

    def _operate_start_first(self, state: State, slot: Slot, present: Sequence[Container], now: float) -> None:
        """Start, restart or stop the new container of a start-first update, while the old container keeps running."""
        assert state.effective is not None
        facts = self._facts.about(state, slot, state.services[service_of(slot)])
        attached, fingerprint = facts.attached, wanted_fingerprint(state, slot)
        if facts.is_engine_down or attached.missing:
            return  # It is unknown whether the new container is outdated.
        outdated = next((c for c in present if c.labels.fingerprint == fingerprint and attached.outdates(c)), None)
        due = Stop(outdated) if outdated else self._start_first.next_operation(slot, present, now)
        if isinstance(due, Stop):
            self._operations.stop(state, due)
        elif due is not None and isinstance(cleared := clear(facts, Purpose.START_FIRST), Clearance):
            self._operations.busy.add(slot)
            cleared.launch(self._operations.as_oom_victim(self._operations.request(facts, state.effective)))


def with_update_delay(promise: Promise, stated: Promise, delay: UpdateDelay) -> Promise:
    """Return the healthy promise ``stated`` with the reason why its container cannot be updated yet.

    If only this host lacks something, another node may take over, and the container here stops once the other one is
    healthy. Until then the first reason is kept, because each new reason would be a write to the document.
    """
    if delay.waiting:
        return replace(stated, reason=delay.waiting)
    reason = stated.reason
    if delay.note:
        reason = delay.note
    elif promise.reason_code is ReasonCode.NOT_UPDATED:
        reason = promise.reason
    elif delay.reason:
        reason = not_updated(delay.reason)
    return replace(stated, reason=reason, yielding=delay.is_local)


def is_replacement(state: State, promise: Promise, container: Container) -> bool:
    """Whether ``container`` is the slot's next container: created for an update, or started by ``start-first``."""
    if state.versions.is_current(promise) or container.labels.fingerprint != wanted_fingerprint(state, promise.slot):
        return False
    if awaits_restart(state, promise):
        return False
    return is_unstarted_replacement(state, container) or starts_first(state, promise)
