"""Log what becomes of this node's replicas of a deployment: each change of their state, and each exit."""

from __future__ import annotations

from gary.core.deployments.containers.container_operations import ContainerOperations
from gary.core.deployments.containers.reconciler import Containers, promised_container
from gary.core.deployments.containers.restart_backoff import run_id
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.jobs.run_records import RunResult
from gary.core.deployments.jobs.scheduled_runs import health_after, is_scheduled, recent_runs
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.assignment import is_wanted
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.io.effects import Event
from gary.core.io.journal_entries import EXIT, Health
from gary.model import reasons
from gary.model.identity import Slot, is_one_off
from gary.model.reasons import ReasonCode
from gary.runtime.base import Container, ContainerState
from gary.spec import RestartCondition

_CLOCK_ERROR_S = 60.0
"""An exit is dated by its engine, unless that date is this much earlier than the exit can be."""


class ReplicaLog:
    def __init__(self, here: MemberNode, state: State, operations: ContainerOperations) -> None:
        self._node = here
        self._operations = operations
        self._state: State | None = None
        self._logged: dict[Slot, tuple[Promise, Health | None]] = {
            promise.slot: (promise, None) for promise in state.promises_of(here.node)
        }
        """The last promise of each slot. It has no health until this agent has logged it."""
        self._exits: dict[Slot, set[str]] = {}
        """The runs whose exits are logged, while their containers exist."""
        self._running: dict[str, Container] = {}
        """The containers that ran when they were last listed, by ID."""
        self._began_s = here.clock.wall_s()

    def log_promises(self, state: State, view: ClusterView) -> None:
        """Log the promises that have changed, or that this agent has made again after its start."""
        if state is self._state:
            return
        self._state, here = state, self._node
        for promise in state.promises_of(here.node):
            before, logged = self._logged.get(promise.slot, (None, None))
            if promise.boot_epoch != here.boot_epoch or (logged and promise == before):
                continue
            health = _health(state, view, promise)
            if before is None or logged is not health or _is_news(before, promise):
                self._tell(state, promise, health, _reason(state, before, promise))
            self._logged[promise.slot] = promise, health
        for slot in sorted(self._logged.keys() - {promise.slot for promise in state.promises_of(here.node)}):
            last, logged = self._logged.pop(slot)
            is_needed = logged is not Health.IDLE and is_wanted(state, view, slot) and not is_scheduled(state, last)
            own = state.promise(here.node, slot)
            message = f"{PromiseState.WITHDRAWN}" + (f": {own.reason}" if own and own.reason else "")
            self._add(state, slot, PromiseState.WITHDRAWN, Health.DOWN if is_needed else Health.IDLE, message)

    def log_departure(self, state: State) -> None:
        """Log that this node drops the deployment, if it has not withdrawn its promises."""
        for slot in sorted(self._logged):
            self._add(state, slot, PromiseState.WITHDRAWN, Health.IDLE, "withdrawn: this node is no longer a member")

    def _tell(self, state: State, promise: Promise, health: Health, reason: str) -> None:
        self._add(state, promise.slot, promise.state, health, f"{promise.state}" + (f": {reason}" if reason else ""))

    def _add(self, state: State, slot: Slot, stated: PromiseState, health: Health, message: str) -> None:
        wall_s = self._node.clock.wall_s()
        self._node.events.add(Event(wall_s, "promise", message, state.name, slot, stated.value, health=health.value))

    def log_exits(self, state: State, view: ClusterView, containers: Containers) -> None:
        """Log the containers that have exited or vanished without Gary stopping them."""
        listed = {each.id: each for own in containers.values() for each in own}
        for id in sorted(self._running.keys() - listed.keys()):
            self._log_removal(state, self._running[id])
        running = (each for each in listed.values() if each.state is ContainerState.RUNNING)
        self._running = {each.id: each for each in running if not self._operations.was_stopped(each)}
        for slot, own in containers.items():
            if exited := [each for each in own if each.state is ContainerState.EXITED]:
                logged, self._exits[slot] = self._exits.get(slot, set()), set(map(run_id, exited))
                for container in exited:
                    if run_id(container) not in logged and not self._operations.was_stopped(container):
                        self._log_exit(state, view, containers, container)
        if len(self._exits) > len(containers) > 0:  # An engine that is away lists nothing.
            self._exits = {slot: runs for slot, runs in self._exits.items() if slot in containers}

    def _log_removal(self, state: State, container: Container) -> None:
        """``container``: as it was last listed. An engine that is away lists nothing."""
        here, slot = self._node, container.labels.slot
        promise = state.promise(here.node, slot)
        if promise is None or promise.state is PromiseState.WITHDRAWN or self._operations.was_stopped(container):
            return
        if promised_container(state, {slot: [container]}, promise) and not here.engines.away():
            message, health = "the container was removed outside Gary, with its logs", Health.DOWN.value
            here.events.add(Event(here.clock.wall_s(), EXIT, message, state.name, slot, health=health))

    def _log_exit(self, state: State, view: ClusterView, containers: Containers, container: Container) -> None:
        here, slot = self._node, container.labels.slot
        promise, now_s, earliest_s = state.promise(here.node, slot), here.clock.wall_s(), self._began_s
        if is_one_off(slot) or (promise and is_scheduled(state, promise) and not _is_retried(state, container)):
            return  # The end of the run has its own event.
        if promise is None or promise.boot_epoch != here.boot_epoch or promise.state is PromiseState.WITHDRAWN:
            earliest_s = here.events.written_before_s
            # An engine reports the containers that a power loss has ended as if they had exited at its start.
            is_cut_off = promise and promise.boot_epoch < view.host_epoch(here.node)
            if container.finished_at_s <= earliest_s or (is_cut_off and container.exit_code in (None, 255)):
                return
        at_s = container.finished_at_s if earliest_s - _CLOCK_ERROR_S <= container.finished_at_s < now_s else now_s
        detail = "it was stopped by hand" if container.is_stopped_by_hand else container.reason
        message, health = reasons.exited(container.exit_code, detail).text, Health.DOWN.value
        if promise is None or promised_container(state, containers, promise) != container:
            message, health = f"{message}; it was not the one in service", ""
        here.events.add(Event(at_s, EXIT, message, state.name, slot, health=health))


def _is_retried(state: State, container: Container) -> bool:
    service = state.service(container.labels.slot)
    return container.exit_code != 0 and service is not None and service.restart.condition is not RestartCondition.NONE


def _health(state: State, view: ClusterView, promise: Promise) -> Health:
    if promise.state is PromiseState.FAILING:
        return Health.DOWN
    if is_scheduled(state, promise):
        ended = (run for run in reversed(recent_runs(state, promise.slot)) if run.result is not RunResult.RUNNING)
        return health_after(next((run.result for run in ended), RunResult.SUCCEEDED))
    if promise.state is PromiseState.HEALTHY:
        return Health.IDLE if promise.reason_code is ReasonCode.COMPLETED else Health.HEALTHY
    if not is_wanted(state, view, promise.slot):
        return Health.IDLE
    return Health.DOWN if promise.is_restarting else Health.STARTING


def _is_news(before: Promise, promise: Promise) -> bool:
    """Whether the state has changed, or why a slot is not healthy yet."""
    if before.state is not promise.state:
        return True
    has_other_reason = bool(promise.reason) and promise.reason_code is not before.reason_code
    return promise.state is not PromiseState.HEALTHY and (has_other_reason or before.generation != promise.generation)


def _reason(state: State, before: Promise | None, promise: Promise) -> str:
    """Return the reason to show. The cause of a restart is in the event about the exit."""
    if promise.is_restarting:
        return reasons.RESTARTING.text
    if promise.state is PromiseState.STARTING and before and before.generation != promise.generation:
        return "; ".join(
            filter(None, (f"updating to generation {state.number(promise.generation)}", promise.reason.text))
        )
    return promise.reason.text
