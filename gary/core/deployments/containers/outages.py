"""Decide what a node reports for its slots while its container engine is down, and after an agent or host restart.

In both cases the node could not watch its containers for a while. They may still run, or a shutdown may have stopped
them, and another node may have taken over the slot.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from gary.core.deployments.containers.restart_backoff import SHUTDOWN_S, RestartState, engine_lost, interrupted
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.assignment import (
    is_believed_healthy,
    live_promises,
)
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.updates.choose_settings import is_job
from gary.core.deployments.volumes.home_nodes import home_of
from gary.model import reasons
from gary.model.identity import Slot, service_of
from gary.model.reasons import Reason, ReasonCode
from gary.runtime.base import Container, ContainerState
from gary.spec import RestartCondition, RestartPolicy

ENGINE_NOTICE_S = 3.0
"""After the container engine has been down this long, the node reports the slots that it cannot see as failing."""
ENGINE_FAILOVER_S = 30.0
"""After the container engine has been down this long, other nodes may take over the slots not seen running."""
ENGINE_NOT_RESPONDING = "the container engine is not responding"
_UNKNOWN_EXIT_CODES = (None, 255)
"""Docker reports 255 for a container that it finds dead when it starts, and dates the exit then."""


class Outages:
    """Handles the first check of each container after the agent or the container engine was down.

    ``is_synced_with_all()``: whether all other members have sent their changes since the agent started, or timed out.
    """

    def __init__(self, here: MemberNode, is_synced_with_all: Callable[[], bool]) -> None:
        self._node = here
        self._is_synced_with_all = is_synced_with_all
        self._unwatched: set[Slot] = set()
        """Slots whose container engine was down at the last check."""

    def observe_engines(self, state: State) -> None:
        """Remember which of this node's slots use a container engine that is down now."""
        own = state.promises_of(self._node.node)
        self._unwatched = {p.slot for p in own if engine_down_since(self._node, state, p) is not None}

    def restart_state_after_shutdown(
        self,
        state: State,
        promise: Promise,
        restart_state: RestartState,
        container: Container | None,
        policy: RestartPolicy,
    ) -> RestartState:
        """Change ``restart_state`` so that a server restarts if a stop or a shutdown may have ended it."""
        if policy.condition is not RestartCondition.ON_FAILURE or _is_job(state, promise):
            return restart_state
        if (away_since := engine_down_since(self._node, state, promise)) is not None:
            return engine_lost(restart_state, away_since)
        # A migrated promise may have no terminal status. Then only its reason shows that it had completed.
        if container is None or promise.reason_code is ReasonCode.COMPLETED:
            return restart_state
        is_in_doubt = self.was_unwatched(promise) and not container.has_exited_by_itself
        is_stopped = container.is_stopped_by_hand or self._node.advertising.is_shutting_down
        return interrupted(restart_state, container) if is_in_doubt or is_stopped else restart_state

    def with_cause_of_exit(self, promise: Promise, container: Container | None) -> Container | None:
        """Mark a program that has finished unseen before a power loss, which has erased the engine's events.

        An engine that shuts down stops all containers. So if another one ran on until the power loss, nothing had
        stopped this one. That does not hold for a shutdown that was cut short, or for a slot that Gary was stopping.
        """
        if container is None or container.exit_code != 0 or not self.was_unwatched(promise):
            return container
        may_be_stopped = container.is_stopped_by_hand or promise.state is not PromiseState.HEALTHY
        if may_be_stopped or promise.boot_epoch <= self._node.advertising.shutdown_epoch:
            return container
        exited = (each for each in self._node.engines.containers() if each.state is ContainerState.EXITED)
        cut_off = (each for each in exited if each.exit_code in _UNKNOWN_EXIT_CODES)
        if any(each.started_at_s < container.finished_at_s < each.finished_at_s - SHUTDOWN_S for each in cut_off):
            return replace(container, has_exited_by_itself=True)
        return container

    def was_unwatched(self, promise: Promise) -> bool:
        """Whether this is the first check of the slot's container since the agent or the container engine was down."""
        return promise.boot_epoch != self._node.boot_epoch or promise.slot in self._unwatched

    def promise_after_restart(
        self,
        state: State,
        view: ClusterView,
        promise: Promise,
        container: Container | None,
        restart_state: RestartState,
    ) -> Promise:
        """Return the new version of a promise that this node made before the agent restarted.

        A container that still runs is kept. Otherwise the promise is withdrawn if the slot is healthy on another node
        and this node is not its home node. In all other cases the container is started again, unless it has finished.
        The promise stays unchanged until the engine responds and the other members have synced.
        """
        boot_epoch = self._node.boot_epoch
        if container is not None and container.state is ContainerState.RUNNING:
            if promise.boot_epoch < view.host_epoch(promise.node):  # The host rebooted: its old health is void.
                return replace(promise, boot_epoch=boot_epoch, state=PromiseState.STARTING, reason=reasons.NONE)
            return replace(promise, boot_epoch=boot_epoch)
        if engine_down_since(self._node, state, promise) is not None or not self._is_synced_with_all():
            return promise
        is_home = home_of(state, promise.slot) == self._node.node
        for rival in live_promises(state, view, promise.slot):
            if rival.node != promise.node and is_believed_healthy(rival, view) and not is_home:
                name = self._node.cluster.display_name(rival.node)
                return replace(
                    promise,
                    state=PromiseState.WITHDRAWN,
                    reason=Reason(f"{name} took over the replica while this node was down"),
                )
        if restart_state.completed:
            return replace(promise, boot_epoch=boot_epoch)
        return replace(promise, boot_epoch=boot_epoch, state=PromiseState.STARTING, reason=reasons.NONE)


def engine_down_since(here: MemberNode, state: State, promise: Promise) -> float | None:
    """Return when the container engine that runs the promised container stopped responding; None if it responds."""
    service = state.versions.promised(promise)
    return here.engines.away_since(None if service is None else here.engines.runtime_for(service))


def wake_up_at_engine_timeouts(away_since: float, now: float, wake_up: WakeUp) -> None:
    """Schedule an evaluation for each timeout that is still ahead for a container engine that is down."""
    for limit_s in (ENGINE_NOTICE_S, ENGINE_FAILOVER_S):
        if now - away_since < limit_s:
            wake_up.by(away_since + limit_s)


def promise_without_engine(promise: Promise, away_s: float) -> Promise:
    """Return ``promise`` for a slot whose container engine is down and whose container cannot be seen.

    The promise is unchanged at first. After ``ENGINE_NOTICE_S`` it is failing, and after ``ENGINE_FAILOVER_S`` another
    node may take over.
    """
    if away_s < ENGINE_NOTICE_S:
        return promise
    yielding = promise.yielding or away_s >= ENGINE_FAILOVER_S
    return replace(promise, state=PromiseState.FAILING, yielding=yielding, reason=Reason(ENGINE_NOT_RESPONDING))


def promise_with_living_process(promise: Promise) -> Promise:
    """Return ``promise`` for a slot whose container engine is down while the container's process still runs."""
    yielding = promise.yielding and promise.state is not PromiseState.HEALTHY
    return replace(
        promise, yielding=yielding, reason=Reason(f"{ENGINE_NOT_RESPONDING}, but the container is still running")
    )


def _is_job(state: State, promise: Promise) -> bool:
    spec = state.spec if state.versions.is_current(promise) else state.specs.get(promise.generation)
    service = None if spec is None else spec.service(service_of(promise.slot))
    return spec is not None and service is not None and is_job(spec, service)
