"""Check that a rolling update takes down no more replicas at once than its parallelism allows."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import permutations

from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.updates.update_records import UpdateStage
from gary.core.io.effects import Effect, StopContainer
from gary.model.identity import DeploymentId, Generation, Slot, service_of
from gary.runtime.base import Container, ContainerState, Health
from gary.spec import FailureAction, Service
from gary.storage.base import AppendChanges, PutSnapshot, Write
from simulations.checkers.base import Checker
from simulations.checkers.disk_records import DiskRecords
from simulations.checkers.documents import active_promises, is_former_member
from simulations.cluster import Cluster
from simulations.host import Host

_Run = tuple[str, float]


class Rollout(Checker):
    """Counts the slots whose healthy container was stopped for a replacement that has not become healthy yet.

    A stop does not count if the container was unhealthy, paused or just restarted, or if the host's disk has since
    lost data, so that it may have forgotten its promise. Nor does it if the host had withdrawn that promise.

    A host decides to update when it moves its promise to the new generation, and stops the container after draining it.
    Updates of other slots that it learns of in between do not count against it, unless it had to wait for them: two
    slots that move at the same moment cannot have seen each other's move.
    """

    name = "rollout"
    about = "an update takes down no more slots at a time than the deployment allows"
    watches = (StopContainer,)

    def __init__(self, disk_log: DiskRecords) -> None:
        super().__init__()
        self._disk_log = disk_log
        self._healthy: dict[tuple[str, int, DeploymentId, Slot, str], _Run] = {}
        self._down: dict[tuple[DeploymentId, str, str], dict[Slot, tuple[Host, Generation]]] = {}
        """The host that stopped each slot, and the generation to which it had moved its promise."""
        self._seen_at_move: dict[tuple[str, DeploymentId, Slot], tuple[str, set[Slot]]] = {}
        """The generation of each host's promise, and the slots that the host saw as updated when it wrote that promise.
        """
        self._ahead_at_move: dict[tuple[str, DeploymentId, Slot], set[tuple[str, Slot]]] = {}
        """The nodes and slots that the host saw then as running on working hosts, and as earlier in the order."""
        self._promised: dict[tuple[str, DeploymentId, Slot], dict[Generation, str | None]] = {}
        """The fingerprint of each generation that a host has promised, oldest first."""
        self._was_draining: dict[tuple[str, DeploymentId, Slot], bool] = {}
        """Whether an earlier update had already taken the last stopped container out of service."""

    def wrote(self, cluster: Cluster, host: Host, writes: Sequence[Write]) -> None:
        if host.agent is None:
            return
        for id in dict.fromkeys(write.deployment for write in writes if isinstance(write, AppendChanges | PutSnapshot)):
            state = self._disk_log.on_disk(host, id)
            for promise in () if state is None else state.promises:
                if state is not None and promise.node == host.node:
                    if promise.state is not PromiseState.WITHDRAWN:
                        self._note_move(host, id, state, promise)
                    what = state.versions.fingerprints.get((promise.generation, service_of(promise.slot)), "")
                    place = (host.name, host.storage.losses_count(id), id, promise.slot, what)
                    self._healthy.pop(place, None)
                    for found in host.engine.present(cluster.clock.now):
                        if promise.state is PromiseState.HEALTHY and _is_of(found, id, promise.slot, what):
                            self._healthy[place] = _run_of(found)

    def _note_move(self, host: Host, id: DeploymentId, state: State, promise: Promise) -> None:
        assert host.agent is not None
        place, generation = (host.name, id, promise.slot), str(promise.generation)
        fingerprint = state.versions.fingerprints.get((promise.generation, service_of(promise.slot)))
        self._promised.setdefault(place, {}).setdefault(promise.generation, fingerprint)
        if place not in self._seen_at_move or self._seen_at_move[place][0] != generation:
            seen = {
                other.slot
                for other in state.promises
                if state.versions.is_current(other) and other.node in host.agent.alive
            }
            self._seen_at_move[place] = generation, seen
            cluster = host.agent.here.cluster if host.agent else None
            self._ahead_at_move[place] = {
                (other.node, other.slot)
                for other in state.promises
                if cluster and other.node in cluster.alive and other.node not in cluster.faults
                if other.state in (PromiseState.HEALTHY, PromiseState.STARTING)
                if not is_former_member(state, other.node)
                if not _has_been_healthy([state], other.slot, other.generation)
                if _comes_before(other.slot, promise.slot) and len(active_promises(state, other.slot)) == 1
            }

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        assert isinstance(effect, StopContainer)
        now = cluster.clock.now
        found = next((c for c in host.engine.present(now) if c.id == effect.container_id), None)
        # Use the agent's in-memory state, because stopping a container does not wait for a disk write.
        own = _known_to(host, found.labels.deployment) if found else None
        if found is None or own is None or not _is_up(found) or host.is_paused_by_operator(found):
            return
        id, slot = found.labels.deployment, found.labels.slot
        service = own.service(slot)
        mine = own.promise(host.node, slot)
        generation = own.effective
        if service is None or generation is None or mine is None:
            return
        limit = service.rollback_parallelism if service.name in own.updates.rolled_back else service.update_parallelism
        wanted = own.versions.fingerprints.get((generation, service.name))
        if found.labels.fingerprint == wanted or not own.versions.is_current(mine):
            return
        place = (host.name, host.storage.losses_count(id), id, slot, found.labels.fingerprint)
        if self._healthy.get(place) != _run_of(found):
            return  # The stopped container was not healthy, so the update took nothing down.
        self._note_move(host, id, own, mine)  # A container without traffic stops before the move is on disk.
        earlier = [what for since, what in self._promised[host.name, id, slot].items() if since != mine.generation]
        self._was_draining[host.name, id, slot] = earlier[-1:] not in ([], [found.labels.fingerprint])
        down = self._down.setdefault((id, service_of(slot), str(generation)), {})
        # An agent knows that its own container is healthy before its disk does.
        known_to = [
            own,
            *(state for other in cluster.hosts if (state := self._disk_log.on_disk(other, id)) is not None),
        ]
        states = [state for state in known_to if state.effective == generation]
        if _has_been_healthy(states, slot, mine.generation) or _is_up_anywhere(cluster, id, slot, wanted):
            return  # Another node already runs the updated slot.
        for other, (stopper, since) in list(down.items()):
            is_back = _has_been_healthy(states, other, since) or _is_up_anywhere(cluster, id, other, wanted)
            if is_back or not _still_promises(stopper, id, other):
                del down[other]
        down[slot] = host, mine.generation
        # A host may skip a slot whose node it cannot see, and the sides of a partition cannot know each other's slots.
        known = [other for other, (stopper, _) in down.items() if other == slot or _knows(host, own, other, stopper)]
        known = [other for other in known if other == slot or other in self._seen_at_move[host.name, id, slot][1]]
        if self._was_draining[host.name, id, slot]:  # It had its turn in an earlier update.
            known = [slot]
        known += [
            other
            for other, (stopper, _) in down.items()
            if other not in known and limit == 1 and self._has_overtaken(id, (host, slot), (stopper, other))
        ]
        if limit and len(known) > limit + _tolerated_failures(own, service, known):
            self.found(
                cluster,
                f"{host.name} stopped {slot} for an update, exceeding its parallelism: {', '.join(known)} are down",
            )

    def _has_overtaken(self, id: DeploymentId, *pair: tuple[Host, Slot]) -> bool:
        """Whether one of two slots moved although it saw that the other one came first, and was not updated yet."""
        return any(
            (other.node, its_slot) in self._ahead_at_move.get((host.name, id, slot), ())
            for (host, slot), (other, its_slot) in permutations(pair)
            if not self._was_draining[host.name, id, slot]  # It had its turn in that update, and is down anyway.
        )


def _tolerated_failures(state: State, service: Service, down: Sequence[Slot]) -> int:
    """Return how many of the ``down`` slots have failed to update, or 0 if those failures should stop the update."""
    update = service.rollback if service.name in state.updates.rolled_back else service.update
    failed = len({trial.slot for trial in state.trials if trial.stage is UpdateStage.FAILED}.intersection(down))
    if update is None:
        return 0
    slots = max(
        service.replicas,
        sum(service_of(slot) == service.name for slot in state.by_slot if active_promises(state, slot)),
    )
    is_tolerated = failed / max(1, slots) <= update.failure_ratio_max
    return failed if is_tolerated or update.failure_action is FailureAction.CONTINUE else 0


def _comes_before(slot: Slot, other: Slot) -> bool:
    """Compare two slots of one service: numbers by their value, and the node IDs of a global service as text."""
    return (len(slot), slot) < (len(other), other)


def _is_up(container: Container) -> bool:
    return container.state is ContainerState.RUNNING and container.health is not Health.UNHEALTHY


def _run_of(container: Container) -> _Run:
    return container.id, container.started_at_s


def _is_of(container: Container, id: DeploymentId, slot: Slot, fingerprint: str) -> bool:
    labels = container.labels
    return (labels.deployment, labels.slot, labels.fingerprint) == (id, slot, fingerprint)


def _knows(host: Host, own: State, slot: Slot, stopper: Host) -> bool:
    """Whether ``host`` sees ``stopper`` as a live member, and knows that it has begun to update ``slot``."""
    is_there = stopper.agent is not None and not is_former_member(own, stopper.node)
    moved = own.promise(stopper.node, slot) if is_there else None
    return (
        moved is not None
        and own.versions.is_current(moved)
        and host.agent is not None
        and stopper.node in host.agent.alive
    )


def _still_promises(host: Host, id: DeploymentId, slot: Slot) -> bool:
    """Whether ``host`` still promises to run ``slot``. If not, the slot is down for a reason other than the update."""
    state = _known_to(host, id)
    promise = None if state is None else state.promise(host.node, slot)
    return promise is not None and promise.state is not PromiseState.WITHDRAWN


def _known_to(host: Host, id: DeploymentId) -> State | None:
    deployment = None if host.agent is None else host.agent.deployments.get(id)
    return None if deployment is None else deployment.state


def _has_been_healthy(states: list[State], slot: Slot, since: Generation) -> bool:
    """An earlier rollout of the same version proves nothing, so only promises of ``since`` or later count."""
    current = (p for state in states for p in state.by_slot.get(slot, ()) if state.versions.is_current(p))
    return any(p.once_healthy and p.generation.order >= since.order for p in current)


def _is_up_anywhere(cluster: Cluster, id: DeploymentId, slot: Slot, fingerprint: str | None) -> bool:
    """Whether a host runs a healthy container of that version, and has promised so."""
    for host in cluster.hosts:
        state = _known_to(host, id)
        promise = None if state is None else state.promise(host.node, slot)
        is_promised = state and promise and promise.state is PromiseState.HEALTHY and state.versions.is_current(promise)
        present = host.engine.present(cluster.clock.now) if is_promised else ()
        if any(_is_of(each, id, slot, fingerprint or "") and _is_up(each) for each in present):
            return True
    return False
