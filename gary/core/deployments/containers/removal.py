"""Stop containers in reverse ``depends_on`` order, across hosts, for ``gary remove`` and ``gary stop``.

A member updates its promise on a slot once the slot's container has exited. A container is stopped when that has
happened for all its dependents that are being stopped too. Until then it keeps its promise, and so its traffic. A
promise counts only while its node is up and advertises the document, and for a limited time.

After a removal, the member withdraws the promise at the exit. After a stop, the member withdraws the promise before the
stop signal, as for any scale-down, and gives it the reason ``STOPPED`` at the exit.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from functools import cached_property

from gary.core.deployments.containers.local_slots import LocalSlots
from gary.core.deployments.documents.document_store import DocumentStore
from gary.core.deployments.documents.document_sync import DocumentSync
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.model.identity import DeploymentId, NodeId, Slot, service_of
from gary.model.reasons import STOPPED, Reason, ReasonCode
from gary.runtime.base import ContainerState
from gary.spec import Service

SLACK_S = 5.0
"""Extra time added to each stop grace period, for killing the container and notifying the other members."""
LOOK_AGAIN_S = 0.5
REMOVED = Reason("the deployment was removed")


@dataclass(frozen=True)
class Removal:
    """The progress of stopping the containers of a removed deployment, or of its stopped services.

    ``state``: the state before any removal. ``holders``: the live nodes that still have the document. ``node``: this
    node. ``present``: the slots that still have containers on this node.
    """

    state: State
    is_removed: bool
    holders: Collection[NodeId]
    node: NodeId
    present: Collection[Slot]

    @cached_property
    def remaining(self) -> tuple[Promise, ...]:
        """The promises whose containers must stop and have not exited yet."""
        return tuple(
            promise
            for promise in filter(self._is_ending, self.state.promises)
            if (promise.slot in self.present if promise.node == self.node else promise.node in self.holders)
        )

    def _is_ending(self, promise: Promise) -> bool:
        """Whether the promised container must stop, and the promise does not show its exit."""
        if service_of(promise.slot) in self.state.stopped_services:
            return promise.reason_code is not ReasonCode.STOPPED
        return self.is_removed and promise.state is not PromiseState.WITHDRAWN

    def awaited(self, service: str) -> list[str]:
        """Return the sorted names of the running services that must exit before ``service`` is stopped."""
        return sorted(self._dependents(service) & self._remaining_services)

    @cached_property
    def _remaining_services(self) -> set[str]:
        return {service_of(promise.slot) for promise in self.remaining}

    def wait_limit_s(self, service: str) -> float:
        """Return how long ``service`` waits at most for its running dependents: their chain of grace periods."""
        ends: dict[str, float] = {}
        # A service has more dependents than any of its dependents has, so this order puts the dependents first.
        for name in sorted(self._dependents(service), key=lambda other: (len(self._dependents(other)), other)):
            begins = max((ends[other] for other in self._dependents(name) if other in ends), default=0.0)
            ends[name] = begins + self._services[name].stop_grace_period_s + SLACK_S
        return max((ends[name] for name in self.awaited(service)), default=0.0)

    def withdrawals(self) -> list[Promise]:
        """Return withdrawals for this node's promises whose containers have exited, to inform the other members."""
        if all(holder == self.node for holder in self.holders):
            return []
        own = (promise for promise in self.state.promises if promise.node == self.node and self._is_ending(promise))
        reasons = dict.fromkeys(self.state.stopped_services, STOPPED)
        return [
            replace(promise, state=PromiseState.WITHDRAWN, reason=reasons.get(service_of(promise.slot), REMOVED))
            for promise in own
            if promise.slot not in self.present
        ]

    @cached_property
    def _services(self) -> Mapping[str, Service]:
        """The services of the last spec, plus those removed from it whose containers may still run, by name."""
        promised = filter(None, map(self.state.versions.promised, self.remaining))
        return {**{service.name: service for service in promised}, **self.state.services}

    @cached_property
    def _all_dependents(self) -> Mapping[str, set[str]]:
        found: dict[str, set[str]] = {}
        for name, service in self._services.items():
            pending, seen = list(_needs(service)), {name}
            while pending:
                if (needed := pending.pop()) not in seen and needed in self._services:
                    seen.add(needed)
                    found.setdefault(needed, set()).add(name)
                    pending += _needs(self._services[needed])
        return found

    def _dependents(self, service: str) -> set[str]:
        """Return the services that depend on ``service``, directly or indirectly."""
        return self._all_dependents.get(service, set())


class StopOrder:
    """Applies ``Removal`` to the containers of one deployment on this node."""

    def __init__(
        self, id: DeploymentId, here: MemberNode, store: DocumentStore, sync: DocumentSync, slots: LocalSlots
    ) -> None:
        self._id = id
        self._node = here
        self._store = store
        self._sync = sync
        self._slots = slots
        self._generation, self._since = store.state.effective, here.clock.now
        """The current generation, which is None after a removal, and when this agent learned of it."""

    def progress(self) -> Removal:
        cluster, state = self._node.cluster, self._store.state
        last = state.before_removal
        holders = {node for node in cluster.responsible(self._id) if node in cluster.alive}
        holders -= cluster.view(last).unwritable
        return Removal(last, state.is_removed, holders, self._node.node, self._slots.slots_here(last))

    def waiting(self, now: float, wake_up: WakeUp) -> set[Slot]:
        """Return the slots whose containers on this node must stop, but keep running for their dependents."""
        state, engines = self._store.state, self._node.engines
        if self._generation != state.effective:
            self._generation, self._since = state.effective, now
        if not (state.is_removed or state.stopped_services):
            return set()
        removal, waited_s = self.progress(), now - self._since
        containers = (*engines.containers(self._id), *engines.living(self._id))
        running = {container.labels.slot for container in containers if container.state is ContainerState.RUNNING}
        due = {name for name in map(service_of, running) if state.is_removed or name in state.stopped_services}
        held = {name for name in due if waited_s < removal.wait_limit_s(name)}
        if held:
            wake_up.by(now + LOOK_AGAIN_S)  # Nothing triggers an evaluation when a member drops the document.
        return {slot for slot in running if service_of(slot) in held}

    def report_exits(self, now: float) -> None:
        draft = self._store.document.draft()
        for promise in self.progress().withdrawals():
            draft.promise(promise)
        if draft:
            self._sync.write(draft, now)


def _needs(service: Service) -> Iterable[str]:
    return [
        *(dependency.service for dependency in service.depends_on),
        *([service.namespace_owner] if service.namespace_owner else []),
    ]
