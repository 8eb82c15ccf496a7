"""Rule 5: absence is never permission. Only positive knowledge stops a container."""

from __future__ import annotations

from collections.abc import Sequence

from crdt import Limits
from crdt.changes import author_of
from crdt.chunks import open_change
from gary.core.deployments.state import Promise, PromiseState, State
from gary.core.effects import Effect, StopContainer
from gary.identity import DeploymentId, Generation, Slot
from gary.runtime.base import ContainerState
from gary.storage.base import AppendChanges, PutSnapshot, Write
from simulations.checkers.base import Checker
from simulations.checkers.disk_records import DiskRecords
from simulations.checkers.documents import active_promises, move_target
from simulations.checkers.expected import colocated_slots, is_expected
from simulations.cluster import Cluster
from simulations.host import Host


class Absence(Checker):
    """No container of a wanted slot is stopped while nobody has promised it, on any disk; nor by who has withdrawn its
    promise while all that others promised was failing, unless it failed itself and one of them tries instead of it.
    What an operator has moved to another node is not wanted here, nor is what was about to start without the data that
    another service writes elsewhere.
    """

    name = "absence"
    about = "no container is stopped unless somebody else promised its slot, or it is not wanted any more"
    watches = (StopContainer,)

    def __init__(self, books: DiskRecords) -> None:
        super().__init__()
        self._books = books
        self._said: dict[tuple[str, DeploymentId, Slot], PromiseState | None] = {}
        self._groundless: set[tuple[str, DeploymentId, Slot]] = set()

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        assert isinstance(effect, StopContainer)
        present = host.engine.present(cluster.clock.now)
        found = next((container for container in present if container.id == effect.container_id), None)
        if found is None or found.state is not ContainerState.RUNNING:
            return
        slot, id = found.labels.slot, found.labels.deployment
        on_disks = [state for other in cluster.hosts if (state := self._books.on_disk(other, id)) is not None]
        own = None if host.agent is None else host.agent.deployments.get(id)
        known = on_disks if own is None else [*on_disks, own.state]
        if not known or not all(is_expected(state.spec, slot) for state in known):
            return
        instance = Generation.parse(found.labels.generation).instance
        if all(state.effective is not None and state.effective.instance != instance for state in known):
            return  # It is of an application of that name that was removed.
        if any(move_target(state, slot) not in ("", host.node) for state in known):
            return
        if all(p.state is PromiseState.WITHDRAWN for state in on_disks for p in state.by_slot.get(slot, ())):
            self.found(cluster, f"{host.name} stops {slot}, and nobody has promised it")
        elif (host.name, id, slot) in self._groundless:
            self.found(cluster, f"{host.name} stops {slot}, and knew nobody who kept it when it withdrew")

    def wrote(self, cluster: Cluster, host: Host, writes: Sequence[Write]) -> None:
        """A promise that is withdrawn: its promiser has to know somebody else who keeps the slot."""
        if host.agent is None:
            return
        for id in dict.fromkeys(filter(None, (_stated_in(host, write) for write in writes))):
            state = self._books.on_disk(host, id)
            if state is None:
                continue
            for promise in state.promises:
                if promise.node == host.node:
                    self._judge(host, id, state, promise)

    def _judge(self, host: Host, id: DeploymentId, state: State, promise: Promise) -> None:
        key = host.name, id, promise.slot
        # What is not wanted may be withdrawn, and on a slow disk that is written with a generation that wants it again.
        is_wanted = is_expected(state.spec, promise.slot)
        was, self._said[key] = self._said.get(key), promise.state if is_wanted else None
        if promise.state is not PromiseState.WITHDRAWN:
            self._groundless.discard(key)
        elif was not in (None, PromiseState.WITHDRAWN) and is_wanted:
            others = [other for other in active_promises(state, promise.slot) if other.node != host.node]
            is_misplaced = was is PromiseState.STARTING and _belongs_elsewhere(state, host, promise.slot)
            is_kept = any(other.state is not PromiseState.FAILING or _relieves(other, host, was) for other in others)
            if not is_kept and not is_misplaced:
                self._groundless.add(key)


def _belongs_elsewhere(state: State, host: Host, slot: Slot) -> bool:
    """Whether what ``slot`` shares its data with is kept by others alone."""
    others = [] if state.spec is None else colocated_slots(state.spec, slot)
    keepers = {promise.node for other in others for promise in active_promises(state, other)}
    return bool(keepers) and host.node not in keepers


def _relieves(other: Promise, host: Host, was: PromiseState | None) -> bool:
    """Whether ``other`` tries what had failed on ``host``, too."""
    return was is not PromiseState.HEALTHY and host.node in other.instead_of and not other.yielding


def _stated_in(host: Host, write: Write) -> DeploymentId | None:
    """The deployment about which the host itself may say something new there."""
    match write:
        case AppendChanges(id, changes):
            own, limits = bytes.fromhex(host.node), Limits()
            is_own = any(author_of(open_change(change, limits), limits).startswith(own) for change in changes)
            return id if is_own else None
        case PutSnapshot(id, _):
            return id
    return None
