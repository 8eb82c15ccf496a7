"""Keep the containers of a ``failover`` group through a time without a lease, so that they resume where they were.

The fence drops only traffic, and a container has other ways to write: shared mounts, Unix sockets and devices. So every
container is frozen when its lease expires, and thawed with the next one. If its runtime cannot do that, it is stopped.

Docker thaws a container when it shuts down. So one that may write outside its replicated data is also suspended, which
outlasts a thaw. If that is impossible, it is killed.

Nothing is stored. A container that is already paused when it is first seen counts as frozen by this node, unless the
promise says that an operator has paused it. That happens after the agent restarts, after the node rejoins the
deployment, and after a listing of the engine has left the container out.

A health check that has failed without a lease counts only if it still fails after its retries have had time to run
again. A restarted agent does not know when the last lease ends, so it freezes after ``LEASE_S`` without a new one.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from dataclasses import dataclass, replace

from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import LeaseState, MemberNode
from gary.core.deployments.volumes.data_moves import as_paused
from gary.core.io.fence_requests import FreezeContainer
from gary.model.identity import DeploymentId, Slot
from gary.model.reasons import ReasonCode
from gary.runtime.base import Container, ContainerState, Health
from gary.spec import Healthcheck, MountType, Service
from gary.spec.host_data import written_data

RETRY_S = 1.0
STALE_S = 5.0
"""How long after a freeze or a thaw a listing of the engine may still show the state before it."""


@dataclass(slots=True)
class _Run:
    """A run of a container that has been without a lease.

    - ``is_frozen``: this node may have frozen it. ``is_refused``: the runtime has refused the last change.
    - ``is_suspended``: None if that is unknown, because an earlier agent may have done it.
    - ``health``: what it was before checks failed, which counts instead until ``excused_until``.
    """

    started_at_s: float
    writes_outside: bool
    is_frozen: bool = False
    is_suspended: bool | None = None
    is_pending: bool = False
    is_refused: bool = False
    retry_at: float = -math.inf
    changed_at: float = -math.inf
    health: Health = Health.UNHEALTHY
    excused_until: float = math.inf


class Freezer:
    """Freezes and thaws this node's containers of one deployment."""

    def __init__(self, id: DeploymentId, here: MemberNode) -> None:
        self._id = id
        self._node = here
        self._runs: dict[str, _Run] = {}
        self._leases: dict[Slot, LeaseState] = {}
        self._seen: set[str] = set()
        self._is_exiting = False

    def advance(self, state: State, busy: Collection[Slot], wake_up: WakeUp) -> None:
        """Bring the containers in line with their leases. ``busy``: the slots that are being started or stopped."""
        here, self._leases = self._node, self._node.replicator.leases(self._id)
        seen_before, self._seen = self._seen, self._paused_by_operator(state)
        if not self._leases and not self._runs:
            return
        self._runs = {id: run for id, run in self._runs.items() if here.engines.runtime_of(id) is not None}
        for container in here.engines.containers(self._id):
            slot, run = container.labels.slot, self._run_of(container)
            if (promise := state.promise(here.node, slot)) is None:
                continue
            service = state.versions.promised(promise) or Service("")
            if slot in self._leases and container.state is ContainerState.RUNNING:
                self._seen.add(container.id)
                is_found_paused = container.is_paused and container.id not in seen_before
                is_frozen = is_found_paused and promise.reason_code is not ReasonCode.PAUSED
                if run is None and (is_frozen or self._may_have_lacked_lease(promise)):
                    run = self._runs[container.id] = _new_run(promise, service, container, is_frozen=is_frozen)
            if run is None:
                self._runs.pop(container.id, None)
                continue
            self._excuse(run, container, service.healthcheck or Healthcheck(), wake_up)
            if slot not in busy and not run.is_pending:
                self._follow_lease(run, container, wake_up)

    def _paused_by_operator(self, state: State) -> set[str]:
        """Return the IDs of those containers. The deploy that gives them a lease also resets their promises."""
        slots = {own.slot for own in state.promises_of(self._node.node) if own.reason_code is ReasonCode.PAUSED}
        containers = self._node.engines.containers(self._id) if slots else ()
        return {each.id for each in containers if each.labels.slot in slots and each.is_paused}

    def _may_have_lacked_lease(self, promise: Promise) -> bool:
        return self._leases[promise.slot] is not LeaseState.HELD or promise.boot_epoch != self._node.boot_epoch

    def _excuse(self, run: _Run, container: Container, check: Healthcheck, wake_up: WakeUp) -> None:
        """A health check may need the network, so it must fail all its retries again once there is a lease."""
        now = self._node.clock.now
        is_well = container.health in (Health.NONE, Health.HEALTHY)
        if is_well or (container.health is Health.STARTING and run.health is Health.UNHEALTHY):
            run.health = container.health
        if run.is_frozen or self._leases.get(container.labels.slot, LeaseState.HELD) is not LeaseState.HELD:
            run.excused_until = math.inf
        elif is_well:
            run.excused_until = -math.inf
        else:
            run.excused_until = min(run.excused_until, now + check.retries * check.interval_s + check.timeout_s)
        if now < run.excused_until < math.inf:
            wake_up.by(run.excused_until)

    def _follow_lease(self, run: _Run, container: Container, wake_up: WakeUp) -> None:
        now, lease = self._node.clock.now, self._leases.get(container.labels.slot, LeaseState.HELD)
        may_run = lease is LeaseState.HELD or (self._is_exiting and not run.writes_outside)
        if now < run.changed_at + STALE_S:
            wake_up.by(run.changed_at + STALE_S)
        if (is_suspended := self._due_suspension(run, container, lease)) is not None:
            if now < run.retry_at:
                wake_up.by(run.retry_at)
            else:
                self._suspend(run, container, is_suspended=is_suspended)
        elif may_run and not run.is_frozen:
            run.is_refused = False
            if now >= max(run.changed_at + STALE_S, run.excused_until):
                del self._runs[container.id]
        elif may_run or (lease is LeaseState.EXPIRED and not self.corrected(container).is_paused):
            if now < run.retry_at:
                wake_up.by(run.retry_at)
            elif not run.is_refused:
                self._ask(run, container, is_frozen=not may_run)

    def _due_suspension(self, run: _Run, container: Container, lease: LeaseState) -> bool | None:
        """Return whether ``container`` must be suspended now, or must no longer be; None if no change is due."""
        if not run.writes_outside or run.is_refused:
            return None
        if lease is LeaseState.HELD:
            return None if run.is_suspended is False else False
        is_exposed = lease is LeaseState.EXPIRED and self.corrected(container).is_paused and not run.is_suspended
        return is_exposed or None

    def _suspend(self, run: _Run, container: Container, *, is_suspended: bool) -> None:
        here = self._node

        def answered(is_done: bool) -> None:
            run.is_pending, run.is_suspended, run.is_refused = False, is_suspended, is_suspended and not is_done
            here.evaluate(self._id)

        def failed(_: str) -> None:
            run.is_pending, run.retry_at = False, here.clock.now + RETRY_S
            here.evaluate(self._id)

        run.is_pending, run.is_suspended = True, None
        runtime = here.engines.runtime_of(container.id)
        assert runtime is not None
        here.questions.ask(FreezeContainer(runtime, container.id, is_suspended, only_suspension=True), answered, failed)

    def _ask(self, run: _Run, container: Container, *, is_frozen: bool) -> None:
        here = self._node

        def answered(is_done: bool) -> None:
            run.is_pending, run.is_refused, run.is_frozen = False, not is_done, is_frozen == is_done
            run.changed_at = here.clock.now
            here.evaluate(self._id)

        def failed(_: str) -> None:
            """The engine is down, which its listings report."""
            run.is_pending, run.changed_at, run.retry_at = False, -math.inf, here.clock.now + RETRY_S
            here.evaluate(self._id)

        run.is_pending = run.is_frozen = True
        runtime = here.engines.runtime_of(container.id)
        assert runtime is not None
        here.questions.ask(FreezeContainer(runtime, container.id, is_frozen), answered, failed)

    def _run_of(self, container: Container) -> _Run | None:
        run = self._runs.get(container.id)
        is_same = run is not None and run.started_at_s == container.started_at_s
        return run if is_same and container.state is ContainerState.RUNNING else None

    # For the supervisor

    def corrected(self, container: Container) -> Container:
        """Return a listed container with this node's latest change, and without the fence's effect on its health."""
        if (run := self._run_of(container)) is None:
            return container
        now = self._node.clock.now
        if run.health not in (Health.UNHEALTHY, container.health) and now < run.excused_until:
            container = replace(container, health=run.health, reason="")
        return replace(container, is_paused=run.is_frozen) if now < run.changed_at + STALE_S else container

    def is_frozen(self, container: Container | None) -> bool:
        """Whether this node has frozen ``container``, unlike one that an operator has paused."""
        run = None if container is None else self._run_of(container)
        return run is not None and run.is_frozen

    def paused_promise(self, promise: Promise, reason: str, *, is_listed: bool) -> Promise:
        """Return the promise of a slot that must not run. ``is_listed``: its engine answers.

        Until it does, the promise keeps its boot epoch and an operator's pause, which tell who paused the container.
        """
        if is_listed:
            return as_paused(promise, self._node.boot_epoch, reason)
        return promise if promise.reason_code is ReasonCode.PAUSED else as_paused(promise, promise.boot_epoch, reason)

    def keeps(self, container: Container) -> bool:
        """Whether ``container`` waits for the next lease, and so need not stop although its own has expired."""
        run = self._run_of(container)
        return run is not None and not run.is_refused and self._leases.get(container.labels.slot) is LeaseState.EXPIRED

    def is_stuck(self, container: Container) -> bool:
        """Whether the runtime has refused to thaw ``container``, which must therefore be replaced."""
        run = self._run_of(container)
        return run is not None and run.is_frozen and run.is_refused

    def must_kill(self, state: State, container: Container) -> bool:
        """Whether an orderly stop would let ``container`` write to something that its successor is already using."""
        run, slot = self._run_of(container), container.labels.slot
        # An orderly stop thaws a container, also one that an operator had paused before its lease expired.
        if run is None or not (run.is_frozen or container.is_paused) or not run.writes_outside:
            return False
        is_deposed = self._leases.get(slot) is LeaseState.LOST or state.data.is_replicated_from_elsewhere(
            self._node.node, slot
        )
        return is_deposed or bool(run.is_suspended)

    # Exiting

    def begin_exit(self) -> None:
        """Thaw the containers that the fence alone holds back, because no agent may follow to thaw them."""
        self._is_exiting = True
        if self._runs:
            self._node.evaluate(self._id)

    @property
    def is_thawing(self) -> bool:
        """Whether an exit still waits for a thaw."""
        runs = filter(None, map(self._run_of, self._node.engines.containers(self._id)))
        return any(run.is_frozen and not run.writes_outside and not run.is_refused for run in runs)


def _new_run(promise: Promise, service: Service, container: Container, *, is_frozen: bool) -> _Run:
    was_healthy = promise.state is PromiseState.HEALTHY
    health = Health.HEALTHY if was_healthy else Health.UNHEALTHY
    return _Run(container.started_at_s, _writes_outside(service), is_frozen=is_frozen, health=health)


def _writes_outside(service: Service) -> bool:
    """Whether the service may write to storage that is not replicated, and that another host may share."""
    replicated = written_data(service)
    others = (mount for mount in service.mounts if mount not in replicated and mount.type is not MountType.TMPFS)
    return service.privileged or bool(service.devices) or any(not mount.read_only for mount in others)
