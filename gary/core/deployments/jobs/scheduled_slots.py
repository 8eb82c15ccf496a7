"""Begin and end the runs of the scheduled jobs that this node holds. ``scheduled_runs`` makes the decisions.

Between runs a slot has one container that does not run: the last run's, or a new one, which shows that the host has
the image and the mounts. A run has these steps:

1. The last run's container is removed. So a container that has exited during a run belongs to that run.
2. The run is recorded on disk.
3. A container is started, and restarted as its restart policy says.
4. The result is recorded. The slot's promise stays healthy whatever it is, so that a failed run affects no update.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import replace

from gary.core.deployments.containers.container_operations import ContainerOperations
from gary.core.deployments.containers.dependencies import awaited
from gary.core.deployments.containers.launch_gate import Clearance
from gary.core.deployments.containers.outages import engine_down_since
from gary.core.deployments.containers.reconciler import Containers, Stop, outcome
from gary.core.deployments.containers.restart_backoff import RestartState, run_id
from gary.core.deployments.documents.document_sync import DocumentSync
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.jobs.last_hosts import WAIT_S, doubt, due_tenure, has_last_host
from gary.core.deployments.jobs.run_records import Run, RunResult
from gary.core.deployments.jobs.scheduled_runs import (
    current_record,
    due_at_s,
    has_turn,
    health_after,
    is_scheduled,
    last_number,
    missed_at_s,
    open_run,
    record_with,
)
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode, UncopiedResult
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.io.effects import Event
from gary.model import reasons
from gary.model.host_faults import HostFault
from gary.model.identity import DeploymentId, Slot
from gary.model.reasons import Reason
from gary.runtime.base import Container, ContainerState
from gary.spec.schedules import CATCH_UP_S, next_time_s

CLOCK_CHECK_S = 60.0
"""How often a schedule reads the wall clock, which may have been set since."""
START_ATTEMPTS = 3
"""A run fails if the engine refuses to start its container this many times."""
SETTLE_S = 30.0
"""After a partition or a boot, a node may reach most members this long before it hears from the job's last host."""
CONFIRM_S = 1.0
"""How often a node looks whether most members have stored its changes."""


class ScheduledSlots:
    """The runs of one deployment's scheduled jobs on this node. ``restart_states`` is that of ``LocalSlots``."""

    def __init__(
        self,
        id: DeploymentId,
        here: MemberNode,
        sync: DocumentSync,
        operations: ContainerOperations,
        restart_states: dict[Slot, RestartState],
    ) -> None:
        self._id = id
        self._node = here
        self._sync = sync
        self._operations = operations
        self._restart_states = restart_states
        self._due: set[Slot] = set()
        """The slots whose next run waits only for the removal of the last run's container."""
        self._removed: dict[Slot, str] = {}
        """The ``run_id`` of the container that was last removed for a new run on each slot."""
        self._settled_at: dict[Slot, float] = {}
        """For the slots whose next run has waited for another side: from when a majority counts, or infinity."""
        self._unstarted: set[Slot] = set()
        """The slots whose open run this agent has begun, and whose container it has not seen started."""

    def is_removed(self, container: Container) -> bool:
        """Whether an outdated listing shows the last run's container. Its exit would end the new run."""
        return bool(self._removed) and self._removed.get(container.labels.slot) == run_id(container)

    def operation_failed(self, slot: Slot) -> None:
        self._removed.pop(slot, None)

    def retain(self, slots: set[Slot]) -> None:
        self._removed = {slot: run for slot, run in self._removed.items() if slot in slots}
        self._settled_at = {slot: at for slot, at in self._settled_at.items() if slot in slots}

    def is_idle(self, state: State, promise: Promise) -> bool:
        """Whether ``promise`` is for a scheduled job that is between runs."""
        return is_scheduled(state, promise) and open_run(state, promise.node, promise.slot) is None

    def is_ready(self, state: State, promise: Promise) -> bool:
        """Whether the scheduled job is between runs, and nothing is wrong with its slot."""
        return promise.state is PromiseState.HEALTHY and self.is_idle(state, promise)

    def is_running(self, state: State, slot: Slot) -> bool:
        """Whether a run is in progress that an update or a handover waits for. They do not wait for a retry."""
        if open_run(state, self._node.node, slot) is None:
            return False
        restart_state = self._restart_states.get(slot, RestartState())
        if restart_state.completed and not restart_state.reason:
            return True  # Its result is being copied.
        is_first = not restart_state.failures and not restart_state.completed
        promise = state.promise(self._node.node, slot)
        is_starting = is_first and promise is not None and promise.state is PromiseState.HEALTHY
        return restart_state.running != "" or slot in self._operations.busy or is_starting

    def outcome(self, state: State, promise: Promise, container: Container | None, now: float) -> Promise:
        """Return ``promise`` as healthy once it has a container. It fails only if none can be created."""
        if container is None and open_run(state, promise.node, promise.slot) is None:
            stated = outcome(promise, None, self._restart_states.get(promise.slot, RestartState()), now)
            return promise if stated.is_restarting else stated  # The last run's container makes way for the next.
        healthy = replace(promise, state=PromiseState.HEALTHY, once_healthy=True, yielding=False)
        return replace(healthy, reason=reasons.SCHEDULED)

    # Ending runs

    def end_runs(self, state: State, containers: Containers, paused: dict[Slot, str], draft: Draft) -> None:
        """Record the results of the runs that have ended, also on slots that this node has given up."""
        self._due.clear()
        for record in state.runs:
            slot = record.slot
            run = open_run(state, record.node, slot) if record.node == self._node.node else None
            if run is None or slot in self._operations.busy:
                continue
            living = (c for c in self._node.engines.living(self._id) if c.labels.slot == slot)
            if ended := self._ended(state, slot, run, (*containers.get(slot, ()), *living), paused.get(slot, "")):
                self._record(state, slot, ended, draft)
            elif run.started_s > (now_s := self._node.clock.wall_s()) + CATCH_UP_S:
                # The clock was set back. Retries end, and a run is overdue, at the first time after its start.
                draft.record_runs(record_with(state, record.node, slot, now_s, replace(run, started_s=now_s)))

    def _ended(self, state: State, slot: Slot, run: Run, present: Sequence[Container], pause: str) -> Run | None:
        now_s, promise = self._node.clock.wall_s(), state.promise(self._node.node, slot)
        interrupted = replace(run, ended_s=now_s, result=RunResult.INTERRUPTED)
        is_held = promise is not None and promise.state is not PromiseState.WITHDRAWN
        if promise is not None and is_held and not is_scheduled(state, promise):
            return replace(interrupted, reason="the service no longer has a schedule")
        started = [container for container in present if container.state is not ContainerState.CREATED]
        if started:
            self._unstarted.discard(slot)
        uncopied = next(filter(None, map(self._node.replicator.follow_job, started)), None)
        if any(container.state is ContainerState.RUNNING for container in present):
            return None
        restart_state = self._restart_states.get(slot, RestartState())
        exited = next((container for container in present if container.state is ContainerState.EXITED), None)
        if exited is not None and not restart_state.restarts:  # The agent may have been down when it exited.
            now_s = min(now_s, run.started_s + max(0.0, exited.finished_at_s - exited.started_at_s))
        if restart_state.is_timed_out:
            return _failed(run, now_s, restart_state.reason)
        if uncopied is not None and uncopied.is_slow and self._is_next_due(state, slot, run):
            uncopied = UncopiedResult("finished, but not copied: the copy was not complete when the next run was due")
        elif uncopied is not None and not uncopied.is_stalled:
            return replace(interrupted, reason=uncopied.reason) if uncopied.is_in_doubt else None
        if exited is not None and exited.exit_code == 0 and not exited.is_stopped_by_hand:
            return replace(run, ended_s=now_s, result=RunResult.SUCCEEDED, reason=uncopied.reason if uncopied else "")
        if promise is None or not is_held:
            return replace(interrupted, reason="" if promise is None else promise.reason.text)
        if engine_down_since(self._node, state, promise) is not None:
            return None
        if pause or (exited is not None and self._operations.was_stopped(exited)):
            return replace(interrupted, reason=pause or "the host or its container engine was restarted")
        if not started and slot not in self._unstarted and _is_at_most_once(state, slot):
            return replace(interrupted, reason="its container is gone, or the agent was restarted before it began")
        if self._is_given_up(state, slot, run, restart_state, has_exited=exited is not None):
            return _failed(run, now_s, restart_state.reason)
        return None

    def _is_next_due(self, state: State, slot: Slot, run: Run) -> bool:
        service = state.service(slot)
        if service is None or not service.schedule:
            return False
        return self._node.clock.wall_s() >= next_time_s(service.schedule, int(run.started_s), service.timezone)

    def _is_given_up(self, state: State, slot: Slot, run: Run, tried: RestartState, *, has_exited: bool) -> bool:
        """Whether a failed run is not retried. Retries end before the next scheduled time."""
        service = state.service(slot)
        # A run that fails because of its host stays open, so that the next node repeats it.
        is_refused = not has_exited and HostFault.CANNOT_START_CONTAINERS not in self._node.conditions.faults
        if tried.completed or (is_refused and tried.failures >= START_ATTEMPTS):
            return True
        if not tried.failures or service is None or not service.schedule:
            return False
        retry_s = tried.retry_at_s + self._node.clock.wall_offset_s
        return retry_s >= next_time_s(service.schedule, int(run.started_s), service.timezone)

    def _record(self, state: State, slot: Slot, run: Run, draft: Draft) -> None:
        if run.result is RunResult.INTERRUPTED and _is_at_most_once(state, slot):
            run = replace(run, result=RunResult.FAILED, reason=f"interrupted, and not repeated: {run.reason}")
        (self._unstarted.add if run.result is RunResult.RUNNING else self._unstarted.discard)(slot)
        self._settled_at.pop(slot, None)
        draft.record_runs(record_with(state, self._node.node, slot, self._node.clock.wall_s(), run))
        self._restart_states.pop(slot, None)
        if run.result is not RunResult.RUNNING:
            message = f"scheduled run {run.result}" + (f": {run.reason}" if run.reason else "")
            wall_s, health = self._node.clock.wall_s(), health_after(run.result).value
            self._node.events.add(Event(wall_s, "schedule", message, state.name, slot, health=health))

    # Beginning runs

    def follow_schedule(
        self,
        state: State,
        view: ClusterView,
        promise: Promise,
        present: Sequence[Container],
        may_start: Callable[[], bool],
        draft: Draft,
        wake_up: WakeUp,
    ) -> None:
        """Begin a run if one is due, or set the time to look again. ``may_start()``: the slot could start now."""
        slot, clock, now_s = promise.slot, self._node.clock, self._node.clock.wall_s()
        service, record = state.service(slot), current_record(state, slot)
        if service is None or not service.schedule:
            return
        if not self.is_idle(state, promise):
            wake_up.by(clock.now + CLOCK_CHECK_S)
            return
        if record is None or record.since_s > now_s + CATCH_UP_S:
            # A clock that was set back may have passed a scheduled time since it was last read.
            since_s = now_s if record is None else now_s - CLOCK_CHECK_S
            draft.record_runs(record_with(state, promise.node, slot, since_s))
            return
        waited_s = WAIT_S + CLOCK_CHECK_S if slot in self._settled_at else 0.0
        due_s, number = due_at_s(state, view, record, now_s, waited_s), last_number(state, slot) + 1
        wake_up.by(clock.now + (min(due_s - now_s, CLOCK_CHECK_S) if due_s > now_s else CLOCK_CHECK_S))
        if has_last_host(service) and self._waits_for_other_side(state, view, promise, wake_up):
            return
        if not has_turn(state, view, promise):
            return
        if has_last_host(service) and (tenure := due_tenure(state, promise.node, slot)):
            draft.record_runs(replace(record_with(state, promise.node, slot, now_s), tenure=tenure))
            return
        if due_s > now_s:
            self._settled_at.pop(slot, None)
            if (missed_s := missed_at_s(state, record, now_s)) is not None:
                reason = "it could not begin within an hour"
                missed = Run(promise.node, number, int(missed_s), now_s, now_s, RunResult.MISSED, reason)
                self._record(state, slot, missed, draft)
            return
        states = {container.state for container in present}
        if ContainerState.RUNNING in states or slot in self._operations.busy or awaited(state, view, slot):
            return
        if not may_start():
            return
        if ContainerState.EXITED in states:
            self._due.add(slot)
        else:
            self._record(state, slot, Run(promise.node, number, int(due_s), now_s), draft)

    def _waits_for_other_side(self, state: State, view: ClusterView, own: Promise, wake_up: WakeUp) -> bool:
        """Whether nodes that this one cannot reach may be running the job; see ``last_hosts``.

        A node that is cut off does not find all its peers dead at once. So only those count that store its changes.
        """
        slot, now = own.slot, self._node.clock.now
        if (found := doubt(state, view, slot, lambda node: False)) is None:
            return False
        is_outnumbered = doubt(state, view, slot, view.alive.__contains__) is not None
        if is_outnumbered or own.boot_epoch != self._node.boot_epoch:
            self._settled_at[slot] = math.inf
        elif self._settled_at.get(slot) == math.inf:
            self._settled_at[slot] = now + SETTLE_S
        lost = (self._node.cluster.missing_since(node) for node in found.unreached if node not in view.alive)
        until = min(lost, default=-math.inf) + WAIT_S if found.is_limited else math.inf
        if not is_outnumbered:
            if now < (settled_at := self._settled_at.get(slot, now)):
                until = min(until, settled_at)
            elif doubt(state, view, slot, self._sync.is_stored_by) is None:
                return False
            elif now < until:
                wake_up.by(now + CONFIRM_S)
        if now < until:
            wake_up.by(until)
        return now < until

    def operate(self, cleared: Clearance, present: Sequence[Container], *, is_on_disk: bool) -> None:
        """Do what replaces a start for a scheduled job: start a recorded run, or prepare the container for one."""
        state, slot = cleared.facts.state, cleared.facts.slot
        if open_run(state, self._node.node, slot) is not None:
            if is_on_disk:
                self._operations.start(cleared)
        elif not present:
            self._operations.create(cleared, is_first=False)
        elif slot in self._due:
            self._removed[slot] = run_id(present[0])
            self._operations.stop(state, Stop(present[0]))


def _is_at_most_once(state: State, slot: Slot) -> bool:
    return (service := state.service(slot)) is not None and service.is_at_most_once


def _failed(run: Run, now_s: float, reason: Reason) -> Run:
    return replace(run, ended_s=now_s, result=RunResult.FAILED, reason=reason.text, exit_code=reason.exit_code)
