"""Notice that this host does not start a group's services, for a cause that none of its checks knows.

The host is blamed only for a version that is known to work. A program that exits or turns unhealthy on the host where
it was healthy is a broken application, and is no longer known to work.

Nothing counts while a container may be recovering the data. The others may fail only because they need it, and the next
host would have to begin the recovery again. Nor does anything count while an operator has stopped or paused one.
"""

from __future__ import annotations

import math

from gary.core.deployments.containers.dependencies import awaited_before_start
from gary.core.deployments.containers.reconciler import FAILURES_TO_FAIL
from gary.core.deployments.containers.restart_backoff import RestartState
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.replication.group_interface import CheckedGroup
from gary.model.identity import NodeId, Slot, service_of
from gary.model.reasons import ReasonCode

WAITING_S = 120.0
"""How long a container may wait for its network, its lease or its files without an error. The host may only be busy."""
REMEMBERED_S = 600.0
"""How long a node is blamed after it has given up the services, once they are healthy on another one."""
_PROGRAM_FAILURES = ReasonCode.EXITED, ReasonCode.UNHEALTHY


class StartFailures:
    def __init__(self, group: CheckedGroup) -> None:
        self._group = group
        self._seen: State | None = None
        self._healthy: dict[Slot, tuple[object, NodeId]] = {}
        """The version in which each slot was last healthy, and where."""
        self._waiting_since: dict[Slot, float] = {}
        self._blamed_until = -math.inf

    @property
    def is_blamed(self) -> bool:
        """Whether this node has recently given up the services because they did not start."""
        return self._group.now < self._blamed_until

    def blame(self) -> None:
        self._blamed_until = math.inf

    def observe(self) -> None:
        """Follow the promises of the home."""
        group, state = self._group, self._group.state
        if state is self._seen:
            return
        self._seen = state
        promises = [promise for slot in group.slots if (promise := state.promise(group.record.home, slot))]
        for promise in promises:
            has_crashed = promise.reason_code in _PROGRAM_FAILURES
            if promise.state is PromiseState.HEALTHY:
                self._healthy[promise.slot] = self._version(promise), promise.node
            elif has_crashed and promise.node in self._healthy.get(promise.slot, ()):
                del self._healthy[promise.slot]
            elif promise.once_healthy and promise.node == group.here.node and not has_crashed:
                # This agent may have started since. It counts as healthy here, so that a crash moves nothing.
                self._healthy.setdefault(promise.slot, (self._version(promise), promise.node))
        if promises and all(promise.state is PromiseState.HEALTHY for promise in promises):
            self._blamed_until = min(self._blamed_until, group.now + REMEMBERED_S)
        if not group.voter.is_home:
            self._waiting_since = {}

    def cause(self) -> str:
        """Return why this home does not run a service that is known to work, or an empty string."""
        group, before, self._waiting_since = self._group, self._waiting_since, {}
        own = [promise for slot in group.slots if (promise := group.state.promise(group.here.node, slot))]
        if any(self._may_be_recovering(promise) or promise.reason_code.is_by_operator for promise in own):
            return ""
        causes = [(p.slot, self._cause(p, before)) for p in own if p.state is not PromiseState.HEALTHY]
        return next((f"{slot} does not start: {cause}" for slot, cause in causes if cause), "")

    def _may_be_recovering(self, promise: Promise) -> bool:
        restarts = self._group.deployment.local_slots.restart_states.get(promise.slot, RestartState())
        return restarts.is_spared and (promise.is_slow_to_start or restarts.failures < FAILURES_TO_FAIL)

    def _cause(self, promise: Promise, waiting_since: dict[Slot, float]) -> str:
        group, slot, local_slots = self._group, promise.slot, self._group.deployment.local_slots
        version, node = self._healthy.get(slot, (None, ""))
        if not node or version != self._version(promise) or promise.state is PromiseState.WITHDRAWN:
            return ""
        restarts = local_slots.restart_states.get(slot, RestartState())
        if restarts.failures or restarts.completed:
            is_own_fault = restarts.reason.code in _PROGRAM_FAILURES and node == group.here.node
            return "" if is_own_fault or promise.state is not PromiseState.FAILING else restarts.reason.text
        is_fetching = promise.reason_code is ReasonCode.WAITING_FOR_CONTENT and promise.state is PromiseState.STARTING
        if is_fetching or not local_slots.have_stopped([slot]) or slot in local_slots.paused(group.state):
            return ""
        if awaited_before_start(group.state, group.deployment.view(), promise):
            return ""
        if promise.state is PromiseState.FAILING or (promise.yielding and not group.here.advertising.is_draining):
            return promise.reason.text
        since = self._waiting_since[slot] = waiting_since.get(slot, group.now)
        cause = promise.reason.text or "its network or its files are not ready"
        return cause if group.is_due(since + WAITING_S) else ""

    def _version(self, promise: Promise) -> object:
        return self._group.state.versions.fingerprints.get((promise.generation, service_of(promise.slot)))
