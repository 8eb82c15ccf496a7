"""Check that an agent stops a container only on positive knowledge, never because information is missing (rule 5)."""

from __future__ import annotations

from collections.abc import Sequence

from crdt import Limits
from crdt.changes import author_of
from crdt.chunks import open_change
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.io.effects import Effect, Event, Notify, StopContainer
from gary.model.identity import Claim, DeploymentId, Generation, Slot
from gary.runtime.base import Container, ContainerState
from gary.storage.base import AppendChanges, PutSnapshot, Write
from simulations.checkers.base import Checker
from simulations.checkers.disk_records import DiskRecords
from simulations.checkers.documents import active_groups, active_promises, move_target
from simulations.checkers.expected import colocated_slots, is_expected
from simulations.cluster import Cluster
from simulations.host import Host


class JustifiedStops(Checker):
    """Checks that the container of a wanted slot is stopped only if another node has taken the slot over.

    Stopping is a violation if no disk has a promise to run the slot, unless the host withdrew its promise while the
    slot was not wanted. It is also a violation if the host withdrew its promise while all other promises were failing,
    unless it was not healthy itself and another node is trying in its place. Finally, it is a violation if the host
    still promises that the slot is healthy there.

    A slot is not wanted on a host if an operator has moved it elsewhere, or if it was not healthy and lacked the data
    that another service writes elsewhere, or if another host has taken over its replicated data.
    """

    name = "absence"
    about = "a container is stopped only if another node has promised to run its slot, or the slot is no longer wanted"
    watches = (Notify, StopContainer)

    def __init__(self, disk_log: DiskRecords) -> None:
        super().__init__()
        self._disk_log = disk_log
        self._last_state: dict[tuple[str, DeploymentId, Slot], PromiseState | None] = {}
        self._unjustified: set[tuple[str, DeploymentId, Slot]] = set()
        self._justified: set[tuple[DeploymentId, Slot, Claim]] = set()
        """The promises that were withdrawn while unwanted, while another was healthy, or after their own failure.

        A later generation, or the failure of either replica, may reach the disk together with the withdrawal.
        """
        self._withdrawn_unwanted: set[tuple[DeploymentId, Slot, Claim]] = set()
        """The promises that were withdrawn while unwanted. Their slots may be wanted again before the drain ends."""
        self._announced: dict[tuple[str, int, str, Slot], PromiseState] = {}
        """The last state in the events of each host's current agent, by deployment name and slot."""

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        if isinstance(effect, Notify):
            self._record_decision(host, effect.event)
            return
        assert isinstance(effect, StopContainer)
        present = host.engine.present(cluster.clock.now)
        found = next((container for container in present if container.id == effect.container_id), None)
        if found is None or found.state is not ContainerState.RUNNING:
            return
        slot, id = found.labels.slot, found.labels.deployment
        on_disks = [state for other in cluster.hosts if (state := self._disk_log.on_disk(other, id)) is not None]
        own = None if host.agent is None else host.agent.deployments.get(id)
        known = on_disks if own is None else [*on_disks, own.state]
        if not known or not all(is_expected(state.spec, slot) for state in known):
            return
        instance = Generation.parse(found.labels.generation).instance
        if all(state.effective is not None and state.effective.instance != instance for state in known):
            return  # The container belongs to a removed application of the same name.
        if any(move_target(state, slot) not in ("", host.node) for state in known):
            return
        is_unpromised = all(p.state is PromiseState.WITHDRAWN for s in on_disks for p in s.by_slot.get(slot, ()))
        if is_unpromised and not (own is not None and self._may_stop_unpromised(own.state, host, id, slot)):
            self.found(cluster, f"{host.name} stopped {slot} although no node has promised to run it")
        elif (host.name, id, slot) in self._unjustified or self._is_withdrawing_unjustified(host, id, slot):
            self.found(cluster, f"{host.name} stopped {slot} without knowing of another node that runs it")
        elif own is not None and _is_promised_healthy(own.state, host, found, present):
            self.found(cluster, f"{host.name} stopped {slot} although it promises that the slot is healthy there")

    def _may_stop_unpromised(self, state: State, host: Host, id: DeploymentId, slot: Slot) -> bool:
        promise = state.promise(host.node, slot)
        was_unwanted = promise is not None and (id, slot, promise.claim) in self._withdrawn_unwanted
        return was_unwanted or _belongs_elsewhere(state, host, slot)

    def _record_decision(self, host: Host, event: Event) -> None:
        if event.kind != "promise" or not event.state or host.agent is None:
            return
        key = host.name, host.life, event.deployment, event.slot
        was, self._announced[key] = self._announced.get(key, PromiseState.HEALTHY), PromiseState(event.state)
        if event.state != PromiseState.WITHDRAWN:
            return
        for id, deployment in host.agent.deployments.items():
            if deployment.state.name == event.deployment and (own := deployment.state.promise(host.node, event.slot)):
                others = (other for other in active_promises(deployment.state, own.slot) if other.node != own.node)
                is_kept = any(
                    other.state is PromiseState.HEALTHY or _takes_over_failed(other, host, was) for other in others
                )
                is_wanted = is_expected(deployment.state.spec, own.slot)
                if is_kept or not is_wanted or _is_misplaced(deployment.state, host, own.slot, was):
                    self._justified.add((id, own.slot, own.claim))
                if not is_wanted:
                    self._withdrawn_unwanted.add((id, own.slot, own.claim))

    def wrote(self, cluster: Cluster, host: Host, writes: Sequence[Write]) -> None:
        """Record the promises that a host withdraws without knowing of another node that runs the slot."""
        if host.agent is None:
            return
        for id in dict.fromkeys(filter(None, (_deployment_changed_by(host, write) for write in writes))):
            state = self._disk_log.on_disk(host, id)
            if state is None:
                continue
            for promise in state.promises:
                if promise.node == host.node:
                    self._record_promise(host, id, state, promise)

    def _record_promise(self, host: Host, id: DeploymentId, state: State, promise: Promise) -> None:
        key = host.name, id, promise.slot
        # An unwanted slot may be withdrawn. A slow disk may write that together with a generation that wants it again.
        is_wanted = is_expected(state.spec, promise.slot)
        was, self._last_state[key] = self._last_state.get(key), promise.state if is_wanted else None
        if promise.state is not PromiseState.WITHDRAWN or (id, promise.slot, promise.claim) in self._justified:
            self._unjustified.discard(key)
        elif _is_unjustified_withdrawal(state, host, promise, was):
            self._unjustified.add(key)

    def _is_withdrawing_unjustified(self, host: Host, id: DeploymentId, slot: Slot) -> bool:
        """Whether the host has an unjustified withdrawal that is not on its disk yet. A stop does not wait for that."""
        deployment = None if host.agent is None else host.agent.deployments.get(id)
        if deployment is None or (promise := deployment.state.promise(host.node, slot)) is None:
            return False
        if (id, slot, promise.claim) in self._justified:
            return False
        return _is_unjustified_withdrawal(deployment.state, host, promise, self._last_state.get((host.name, id, slot)))


def _is_promised_healthy(state: State, host: Host, container: Container, present: Sequence[Container]) -> bool:
    """Whether the host reports the slot as healthy, and ``container`` is its only container for the slot.

    A container in a private network is excluded, because it is replaced when its address changes.
    """
    labels = container.labels
    promise = state.promise(host.node, labels.slot)
    if promise is None or promise.state is not PromiseState.HEALTHY or (labels.wiring and host.private_network):
        return False
    of_slot = [
        other for other in present if (other.labels.deployment, other.labels.slot) == (labels.deployment, labels.slot)
    ]
    return of_slot == [container] and labels.generation == str(promise.generation)


def _is_unjustified_withdrawal(state: State, host: Host, promise: Promise, was: PromiseState | None) -> bool:
    """Whether ``promise``, whose previous state is ``was``, gives up a wanted slot that no other node runs."""
    is_withdrawal = promise.state is PromiseState.WITHDRAWN and was not in (None, PromiseState.WITHDRAWN)
    if not is_withdrawal or not is_expected(state.spec, promise.slot):
        return False
    others = [other for other in active_promises(state, promise.slot) if other.node != host.node]
    is_kept = any(other.state is not PromiseState.FAILING or _takes_over_failed(other, host, was) for other in others)
    homes = {entry.record.home for entry in active_groups(state) if promise.slot in entry.slots}
    return not is_kept and not _is_misplaced(state, host, promise.slot, was) and not homes - {host.node}


def _is_misplaced(state: State, host: Host, slot: Slot, was: PromiseState | None) -> bool:
    return was in (PromiseState.STARTING, PromiseState.FAILING) and _belongs_elsewhere(state, host, slot)


def _belongs_elsewhere(state: State, host: Host, slot: Slot) -> bool:
    """Whether the slots that share data with ``slot`` run only on other hosts, or were moved there.

    Each replica index has its own volumes, so the move of a slot with the same index is enough.
    """
    others = [] if state.spec is None else colocated_slots(state.spec, slot)
    index = "/" + slot.partition("/")[2]
    if {move_target(state, other) for other in others if other.endswith(index)} - {"", host.node}:
        return True
    runners = {promise.node for other in others for promise in active_promises(state, other)}
    runners = runners or {move_target(state, other) for other in others} - {""}
    return bool(runners) and host.node not in runners


def _takes_over_failed(other: Promise, host: Host, was: PromiseState | None) -> bool:
    """Whether the promise ``other`` is another node's attempt to run a slot that was not healthy on ``host``."""
    return was is not PromiseState.HEALTHY and host.node in other.instead_of and not other.yielding


def _deployment_changed_by(host: Host, write: Write) -> DeploymentId | None:
    """Return the deployment in which ``write`` may contain changes made by the host itself, or None."""
    match write:
        case AppendChanges(id, changes):
            own, limits = bytes.fromhex(host.node), Limits()
            is_own = any(author_of(open_change(change, limits), limits).startswith(own) for change in changes)
            return id if is_own else None
        case PutSnapshot(id, _):
            return id
    return None
