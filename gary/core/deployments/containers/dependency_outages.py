"""Bring a replica that has been healthy through an outage of the services in its ``depends_on``. No IO.

After a failover or a boot, the replica waits up to ``WAIT_S`` for a dependency that is on its way. It does not wait for
one that is held, stopped or failing, because it may be useful without it.

A server that fails during an outage starts again when the outage ends, whatever its restart policy. Its terminal status
says so, for the user and for the next agent. A job, an exit with code 0 and a stop by hand stay final.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from enum import IntEnum

from gary.core.deployments.containers.dependencies import has_been_healthy, waiting_reason
from gary.core.deployments.containers.reconciler import Containers, promised_container
from gary.core.deployments.containers.restart_backoff import RestartState, reset
from gary.core.deployments.documents.fact_values import REASON_LENGTH_MAX
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.jobs.job_dependencies import dependencies_through_jobs
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.replication.replicated_groups import group_with
from gary.core.deployments.scheduling.assignment import assignment_of, current_slots, live_promises
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.view_cache import cached_per_view
from gary.core.deployments.updates.choose_settings import is_job
from gary.model.identity import Generation, Slot, service_of
from gary.model.reasons import NONE, ReasonCode
from gary.runtime.base import Container, ContainerState
from gary.spec import Condition, Dependency, Partition

WAIT_S = 60.0
"""Shorter than ``start_failures.WAITING_S``, so that the wait is not taken for a fault of the host."""
NOTICE_S = 30.0
"""A client may exit this long before its node learns that the dependency is down."""
RECOVERY_S = 60.0
"""A dependency without a health check may refuse its clients for this long after it counts as healthy."""
RETRY_S_MIN = 2.0
_STARTS_AGAIN = "; it starts again when its dependencies are back"


class _Stage(IntEnum):
    """How far a dependency is from serving."""

    DOWN = 0
    ON_ITS_WAY = 1
    STARTED = 2
    UP = 3


@dataclass(slots=True)
class _Client:
    """What this node has seen since it began to run one version of a slot.

    ``seen_up``: the dependencies that have served. The first start of any other is not an outage.
    ``returned_at``: when the last outage ended; infinite during one. ``failed_at``: when the final exit was seen.
    """

    fingerprint: str | None
    may_wait: bool
    wait_until: float
    seen_up: set[str] = field(default_factory=set)
    returned_at: float = -math.inf
    failed_at: float | None = None


class DependencyOutages:
    """Follows the dependencies of one deployment's slots on this node. It shares the restart states."""

    def __init__(self, restart_states: dict[Slot, RestartState], was_stopped: Callable[[Container], bool]) -> None:
        self._restart_states = restart_states
        self._was_stopped = was_stopped
        self._clients: dict[Slot, _Client] = {}
        self._ready_at: dict[Slot, dict[Dependency, float]] = {}
        """When each dependency of a slot that was down during ``_generation`` became ready; infinite until then."""
        self._generation: Generation | None = None

    def awaited(self, state: State, view: ClusterView, own: Promise) -> str:
        """Return which returning dependency the slot's container waits for; empty if it may start."""
        client = self._clients.get(own.slot)
        if client is None or not client.may_wait or not has_been_healthy(state, own):
            return ""
        for dependency in _servers_needed(state, view, service_of(own.slot)):
            stage, slot = _best_replica(state, view, dependency.service)
            if stage is _Stage.ON_ITS_WAY or (stage is _Stage.STARTED and dependency.condition is Condition.HEALTHY):
                return waiting_reason(slot, dependency.condition)
        return ""

    def has_outage(self, slot: Slot) -> bool:
        """Whether a dependency of the slot is down, so that its failures say nothing about this host."""
        return slot in self._clients and self._clients[slot].returned_at == math.inf

    def was_unready(self, slot: Slot, since_s: float) -> bool:
        """Whether a dependency of the slot may have refused it at some time after ``since_s``."""
        return any(since_s < at_s for at_s in self._ready_at.get(slot, {}).values())

    def observe(self, state: State, view: ClusterView, containers: Containers, now: float, wake_up: WakeUp) -> None:
        """End the waits that are over, and change the restart states of servers that an outage has made fail."""
        before, self._clients = self._clients, {}
        ready_at = self._ready_at if self._generation == state.effective else {}
        self._ready_at, self._generation = {}, state.effective
        for own in state.promises_of(view.node):
            service = state.service(own.slot)
            if service is None or state.spec is None or service.schedule:
                continue
            if not service.depends_on and not own.reason.awaits_dependencies:
                continue
            client, fingerprint = before.get(own.slot), state.versions.fingerprints.get((own.generation, service.name))
            if client is None or client.fingerprint != fingerprint:
                client = _Client(fingerprint, may_wait=client is None, wait_until=now + WAIT_S)
            self._clients[own.slot] = client
            container = promised_container(state, containers, own)
            if now >= client.wait_until or (container is not None and container.state is ContainerState.RUNNING):
                client.may_wait = False
            if client.may_wait:
                wake_up.by(client.wait_until)
            if is_job(state.spec, service):
                continue
            self._ready_at[own.slot] = _readiness(state, view, service.name, ready_at.get(own.slot, {}), now)
            if _has_outage(state, view, service.name, client):
                client.returned_at = math.inf
            elif client.returned_at == math.inf:
                client.returned_at = now
                self._end_backoff(own.slot, now + service.restart.delay_s, wake_up)
            self._follow_exit(state, own, container, client, now, wake_up)

    def _end_backoff(self, slot: Slot, retry_at_s: float, wake_up: WakeUp) -> None:
        restarts = self._restart_states.get(slot)
        if restarts is not None and restarts.failures and not restarts.completed:
            retry_at_s = min(retry_at_s, restarts.retry_at_s)
            self._restart_states[slot] = replace(restarts, failures=0, retry_at_s=retry_at_s, reason=NONE)
            wake_up.by(retry_at_s)

    def _follow_exit(
        self, state: State, own: Promise, container: Container | None, client: _Client, now: float, wake_up: WakeUp
    ) -> None:
        restarts = self._restart_states.get(own.slot)
        if restarts is None or not restarts.completed or not restarts.reason:
            client.failed_at = None
            return
        if client.failed_at is None and state.exits.status_of(own) is None:
            is_stopped = container is None or container.is_stopped_by_hand or self._was_stopped(container)
            client.failed_at = None if is_stopped else now
        if not restarts.reason.awaits_dependencies:
            if not _has_failed_in_outage(client, now):
                return
            text = restarts.reason.text[: REASON_LENGTH_MAX - len(_STARTS_AGAIN)] + _STARTS_AGAIN
            reason = replace(restarts.reason, text=text, awaits_dependencies=True)
            self._restart_states[own.slot] = replace(restarts, reason=reason)
        if client.returned_at == -math.inf:  # The outage has ended while the agent was down.
            client.returned_at = now
        if now >= _retry_at(client):
            self._restart_states[own.slot] = replace(reset(container), restarts=restarts.restarts + 1)
            client.failed_at = None
        else:
            wake_up.by(_retry_at(client))


def _readiness(
    state: State, view: ClusterView, name: str, before: Mapping[Dependency, float], now: float
) -> dict[Dependency, float]:
    """Return when each dependency of the service that has been down became ready. ``before``: the last result."""
    found = dict(before)
    for each in _servers_needed(state, view, name):
        if _best_replica(state, view, each.service)[0] is not _Stage.UP:
            found[each] = math.inf
        elif before.get(each) == math.inf:
            is_checked = each.condition is Condition.HEALTHY or state.services[each.service].healthcheck is not None
            found[each] = now if is_checked else now + RECOVERY_S
    return found


def _has_failed_in_outage(client: _Client, now: float) -> bool:
    return client.failed_at is not None and now - NOTICE_S <= client.failed_at <= client.returned_at + RECOVERY_S


def _retry_at(client: _Client) -> float:
    """Return when a failed server starts again. Each further failure doubles the time since the outage has ended."""
    if client.failed_at is None or client.failed_at < client.returned_at:
        return client.returned_at
    return client.failed_at + max(RETRY_S_MIN, client.failed_at - client.returned_at)


def _has_outage(state: State, view: ClusterView, name: str, client: _Client) -> bool:
    """Whether a dependency that has served before does not serve now. Add those that have to ``client.seen_up``."""
    needed = [dependency.service for dependency in _servers_needed(state, view, name)]
    client.seen_up.update(each for each in needed if each not in client.seen_up and _has_served(state, view, each))
    return any(each in client.seen_up and _best_replica(state, view, each)[0] is not _Stage.UP for each in needed)


@cached_per_view
def _has_served(state: State, view: ClusterView, name: str) -> bool:
    active = (p for p in state.promises if service_of(p.slot) == name and p.state is not PromiseState.WITHDRAWN)
    return any(has_been_healthy(state, promise) for promise in active)


@cached_per_view
def _servers_needed(state: State, view: ClusterView, name: str) -> list[Dependency]:
    found = dependencies_through_jobs(state, name, only_required=True)
    return [each for each in found if state.spec and not is_job(state.spec, state.services[each.service])]


@cached_per_view
def _best_replica(state: State, view: ClusterView, name: str) -> tuple[_Stage, Slot]:
    """Return the replica of a service that is closest to serving. One is enough for its clients."""
    slots = (slot for slot in current_slots(state, view) if service_of(slot) == name)
    return max(((_slot_stage(state, view, slot), slot) for slot in slots), default=(_Stage.DOWN, ""))


def _slot_stage(state: State, view: ClusterView, slot: Slot) -> _Stage:
    status = state.exits.last.get(slot)
    if status is not None and state.has_completed(slot, status.node):
        return _Stage.UP
    if live := live_promises(state, view, slot):
        return max(_promise_stage(view, promise) for promise in live)
    assignment, group = assignment_of(state, view, slot), group_with(state, slot)
    if assignment.awaited:
        return _Stage.UP
    is_held = assignment.held if group is None else group.mode is Partition.HOLD
    return _Stage.DOWN if is_held else _Stage.ON_ITS_WAY


def _promise_stage(view: ClusterView, promise: Promise) -> _Stage:
    if promise.reason_code.is_by_operator or (promise.state is PromiseState.FAILING and not promise.is_slow_to_start):
        return _Stage.DOWN
    if promise.boot_epoch < view.host_epoch(promise.node):
        return _Stage.ON_ITS_WAY
    if promise.reason_code is ReasonCode.STARTED or promise.is_restarting:
        return _Stage.STARTED
    return _Stage.UP if promise.state is PromiseState.HEALTHY else _Stage.ON_ITS_WAY
