"""Judge this node's containers of one deployment: count their exits and failures, and save the logs of those."""

from __future__ import annotations

from collections.abc import Iterator

from gary.core.deployments.containers.local_slots import LocalSlots
from gary.core.deployments.containers.manual_stops import without_false_success
from gary.core.deployments.containers.reconciler import (
    Containers,
    failure_of,
    may_have_been_shut_down,
    promised_container,
)
from gary.core.deployments.containers.restart_backoff import (
    RestartState,
    has_crashed,
    observe,
    reset,
    run_id,
    settles_at_s,
)
from gary.core.deployments.containers.resting_slots import DueSlots
from gary.core.deployments.documents.document_store import DocumentStore
from gary.core.deployments.documents.fact_values import REASON_LENGTH_MAX
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.core.deployments.jobs.job_timeouts import timeout_of, with_timeout
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.updates.choose_settings import is_job, restart_policy, wanted_fingerprint
from gary.core.deployments.updates.update_verdict import without_early_finish
from gary.core.deployments.volumes.home_nodes import works_with_data
from gary.model.identity import DeploymentId, Slot, service_of
from gary.model.reasons import Reason, ReasonCode
from gary.runtime.base import Container, ContainerState
from gary.spec import RestartCondition


class ContainerWatch:
    """The first step of an evaluation. It changes only what ``slots`` remembers, and writes nothing to the document."""

    def __init__(self, id: DeploymentId, here: MemberNode, store: DocumentStore, slots: LocalSlots) -> None:
        self._id = id
        self._node = here
        self._store = store
        self._slots = slots
        self._restart_states, self._operations, self._outages = slots.restart_states, slots.operations, slots.outages
        self._schedules, self._manual_stops, self._handover = slots.schedules, slots.manual_stops, slots.handover

    def observe_containers(
        self, state: State, containers: Containers, due: DueSlots, now: float, wake_up: WakeUp
    ) -> None:
        """Update the restart counters of the ``due`` slots from their containers, and report failed containers."""
        self._slots.facts.observe(containers)
        stopped = self._observe_manual_stops(state, containers, due)
        own, paused = state.promises_of(self._node.node), self._slots.paused(state)
        own_slots = {promise.slot for promise in own}
        self._slots.uncopied = {}
        for promise, timer in due:
            policy = restart_policy(state, promise)
            if promise.slot in paused:
                if not self._slots.awaits_lease(state, promised_container(state, containers, promise)):
                    self._restart_states.pop(promise.slot, None)  # The exit is neither a failure nor a completion.
                continue
            if policy is None or promise.slot in self._operations.busy or promise.slot in stopped:
                continue
            if self._schedules.is_idle(state, promise) and promised_container(state, containers, promise):
                self._restart_states.pop(promise.slot, None)  # The container is not due to run.
                continue
            restart_state = self._restart_states.get(promise.slot, RestartState())
            terminal_status = (
                state.exits.status_of(promise) if restart_state == RestartState() or state.take_over else None
            )
            known = (
                restart_state
                if terminal_status is None
                else RestartState(completed=True, reason=terminal_status.reason)
            )
            container = without_false_success(state, promise, promised_container(state, containers, promise))
            container = self._outages.with_cause_of_exit(promise, container)
            if container is not None and self._outages.was_unwatched(promise) and may_have_been_shut_down(container):
                self._operations.mark_stopped(container)
            known = self._outages.restart_state_after_shutdown(state, promise, known, container, policy)
            seen = observe(known, container, policy, now, has_data=self._has_data(state, promise, container))
            if container is not None:
                limit_s, unwatched = timeout_of(state, promise), self._outages.was_unwatched(promise)
                seen = with_timeout(known, seen, container, limit_s, self._node.clock, timer, was_unwatched=unwatched)
            if state.groups and _is_unfinished_job(state, promise):
                seen = self._follow_job(promise.slot, container, seen)
            if seen.completed and state.versions.is_current(promise):
                seen = without_early_finish(state, promise, seen)
            if seen != restart_state:
                if container is not None and self._has_crashed(state, promise, known, seen, container):
                    self._slots.crashes.count(
                        state, promise.slot, container.labels.fingerprint, known, seen.reason.text, now
                    )
                self._restart_states[promise.slot] = seen
            if seen.running and (settled_at := settles_at_s(seen, once_healthy=promise.once_healthy)) > now:
                timer.by(settled_at)
            if seen.retry_at_s > now:
                timer.by(seen.retry_at_s)
        for slot in [slot for slot in self._restart_states if slot not in own_slots]:
            del self._restart_states[slot]
        self._slots.databases.advance(state, now)
        self._handover.observe(state, containers, self._slots.uncopied, now, wake_up)
        self._operations.retain(own_slots)
        self._manual_stops.retain(own_slots - paused.keys())
        self._schedules.retain(own_slots)
        self._slots.updater.retain(state, own_slots, is_on_disk=not self._store.unwritten)
        self._outages.observe_engines(state)
        self._slots.crashes.retain(state, own)
        self._node.failures.observe(
            self._id, [failure for p in own for failure in self._failed_containers(state, p, containers)]
        )

    def _has_crashed(
        self, state: State, promise: Promise, known: RestartState, seen: RestartState, container: Container
    ) -> bool:
        """A job's failures are left to its restart policy, and a shutdown is not the program's fault."""
        is_stopped = self._operations.was_stopped(container) or self._node.advertising.is_shutting_down
        service = state.versions.promised(promise)
        is_server = service is not None and state.spec is not None and not is_job(state.spec, service)
        return has_crashed(known, seen, container) and is_server and not is_stopped

    def _observe_manual_stops(self, state: State, containers: Containers, due: DueSlots) -> set[Slot]:
        """Return the slots whose containers were stopped by hand, and reset their restart counters."""
        stopped = set()
        for promise, _ in due:
            container = promised_container(state, containers, promise)
            if self._manual_stops.observe(state, promise, container):
                self._restart_states[promise.slot] = reset(container)
                stopped.add(promise.slot)
        return stopped

    def _has_data(self, state: State, promise: Promise, container: Container | None) -> bool:
        service = state.versions.promised(promise)
        if container is None or service is None:
            return False
        return bool(container.anonymous_volumes) or works_with_data(
            state, promise.slot, service, self._handover.anonymous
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
        code = ReasonCode.NOT_COPIED if uncopied.is_stalled else ReasonCode.OTHER
        self._slots.uncopied[slot] = Reason(uncopied.reason[:REASON_LENGTH_MAX], code)
        return seen

    def _failed_containers(
        self, state: State, promise: Promise, containers: Containers
    ) -> Iterator[tuple[Container, str]]:
        """Yield the slot's current container and its replacement if they have failed, each with the cause."""
        slot, wanted = promise.slot, state.service(promise.slot)
        policies = {
            wanted_fingerprint(state, slot): None if wanted is None else wanted.restart,
            state.versions.fingerprints.get((promise.generation, service_of(slot))): restart_policy(state, promise),
        }
        for container in containers.get(slot, ()):
            policy = policies.get(container.labels.fingerprint)
            tried = self._restart_states.get(slot, RestartState())
            if self._operations.was_stopped(container) or (tried.is_recycled and tried.counted == run_id(container)):
                continue
            if policy is not None and (reason := failure_of(container, policy)):
                yield container, reason
            elif tried.is_timed_out:
                yield container, tried.reason.text


def _is_unfinished_job(state: State, promise: Promise) -> bool:
    """Whether the promised container is meant to run once, and its end is not recorded yet."""
    service = state.versions.promised(promise)
    if service is None or state.spec is None or service.schedule or state.exits.status_of(promise) is not None:
        return False
    return is_job(state.spec, service) or service.restart.condition is RestartCondition.NONE
