"""Create the new containers of a rolling update. An old container is stopped only once its replacement exists."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from gary.core.deployments.containers.launch_facts import FactSource
from gary.core.deployments.containers.obstacles import Obstacle, ObstacleCode, Purpose, obstacle
from gary.core.deployments.containers.reconciler import FAILURES_TO_FAIL, Containers
from gary.core.deployments.containers.restart_backoff import RestartState, failed
from gary.core.deployments.documents.fact_values import REASON_LENGTH_MAX
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.updates import replica_order
from gary.core.deployments.updates.choose_settings import wanted_fingerprint
from gary.core.deployments.updates.failure_monitor import UpdateMonitor
from gary.model.identity import Slot
from gary.model.reasons import NONE, Reason, update_waiting
from gary.runtime.base import Container, ContainerState
from gary.spec import RuntimeName, Service

LOOK_AGAIN_S = 5.0
"""How often a blocked update checks again whether the new container could start."""


@dataclass(frozen=True, slots=True)
class UpdateDelay:
    """The reason why a running container is not replaced yet. With no field set, its replacement is being created.

    ``reason``: the problem that blocks the update. ``is_local``: another host may not have that problem. ``note``: a
    progress message for an update that is going well.
    """

    reason: Reason = NONE
    is_local: bool = False
    note: Reason = NONE
    waiting: Reason = NONE
    """The dependency or the delay that the update waits for before it begins."""


class Replacements:
    """Tracks the creation of replacement containers for one deployment. ``SlotUpdater`` creates those that are due."""

    def __init__(self, here: MemberNode, facts: FactSource, monitor: UpdateMonitor, engine_patience_s: float) -> None:
        self._node = here
        self._facts = facts
        self._monitor = monitor
        self._engine_patience_s = engine_patience_s
        self._restart_states: dict[tuple[Slot, str], RestartState] = {}
        """The retry state of creating each replacement container, by slot and configuration hash."""
        self.creating: set[Slot] = set()
        """Slots whose replacement container is being created while the old one runs."""

    def due(self, now: float) -> list[Slot]:
        """Return the slots whose replacement container should be created now."""
        ready = (slot for (slot, _), restart_state in self._restart_states.items() if now >= restart_state.retry_at_s)
        return [slot for slot in ready if slot not in self.creating]

    def created(self, state: State, slot: Slot, error: str, now: float) -> None:
        """Record the result of creating the slot's replacement container. ``error`` is empty on success."""
        self.creating.discard(slot)
        place, service = (slot, wanted_fingerprint(state, slot)), state.service(slot)
        if service is None or place not in self._restart_states:
            return
        if not error:
            # If the update stays blocked, create the container again later, which refreshes the list of ports in use.
            self._restart_states[place] = RestartState(retry_at_s=now + LOOK_AGAIN_S)
            return
        restart_state = self._restart_states[place]
        self._restart_states[place] = failed(restart_state, service.restart, Reason(error), now)
        if restart_state.reason.text != error:
            self._node.events.tell("container", error, deployment=state.name, slot=slot)

    def end(self, state: State, slot: Slot) -> None:
        """Stop tracking the slot's replacement container, because it takes over now."""
        self._restart_states.pop((slot, wanted_fingerprint(state, slot)), None)

    def forget_outdated(self, state: State, kept: set[Slot]) -> None:
        for slot, fingerprint in list(self._restart_states):
            if slot not in kept or fingerprint != wanted_fingerprint(state, slot):
                del self._restart_states[slot, fingerprint]

    def delay(
        self, state: State, containers: Containers, promise: Promise, now: float, wake_up: WakeUp
    ) -> UpdateDelay | None:
        """Return why the slot's running container cannot be replaced yet; None if it can, or if nothing runs.

        The old container is stopped only when the new one is able to start. The new image may take long to pull or may
        not exist, or this host may lack something that the new container needs.
        """
        slot, fingerprint = promise.slot, wanted_fingerprint(state, promise.slot)
        before, after = state.versions.promised(promise), state.service(slot)
        present = containers.get(slot, ())
        running = [c for c in present if c.state is ContainerState.RUNNING]
        if not running or before is None or after is None or any(c.labels.fingerprint == fingerprint for c in running):
            return None
        if found := obstacle(self._facts.about(state, slot, after), Purpose.UPDATE):
            return self._delay_for(found, state, slot)
        successor = self._restart_states.setdefault((slot, fingerprint), RestartState())
        if successor.retry_at_s > now:
            wake_up.by(successor.retry_at_s)
        away_since = self._node.engines.away_since(self._node.engines.runtime_for(after))
        if away_since is not None and now < away_since + self._engine_patience_s:
            wake_up.by(away_since + self._engine_patience_s)
            return UpdateDelay()
        if away_since is None and (successor.failures or not successor.retry_at_s):
            if successor.failures >= FAILURES_TO_FAIL:
                self._monitor.replacement_failed(slot, successor.reason.text)
            # The ports in use are known only after the container has been created.
            return UpdateDelay(successor.reason if successor.failures >= FAILURES_TO_FAIL else NONE)
        room, taken = self._node.advertising.room(), self._ports_of_others(before, after, running)
        room = replace(room, ports=self._node.advertising.reservations.ports_closed_to(self._facts.id))
        missing = replica_order.obstacle(before, after, room, taken)
        if missing is not None:
            # If the slot has already failed on another host, do not offer it again: the old container stays here.
            return UpdateDelay(Reason(missing), is_local=not state.failed_at(slot))
        is_created = slot not in self.creating and any(c.labels.fingerprint == fingerprint for c in present)
        return None if is_created else UpdateDelay()

    def _delay_for(self, found: Obstacle, state: State, slot: Slot) -> UpdateDelay:
        """Return the delay for an obstacle. The update fails if no host could fetch a missing image or file."""
        if found.code is not ObstacleCode.CONTENT:
            return UpdateDelay(found.reason, is_local=found.may_move)
        if not found.is_failing:
            return UpdateDelay(note=update_waiting(found.reason).shortened(REASON_LENGTH_MAX))
        is_local = found.may_move and not state.failed_at(slot)
        if not is_local:
            self._monitor.replacement_failed(slot, found.reason.text)
        return UpdateDelay(found.reason, is_local=is_local)

    def _ports_of_others(self, before: Service, after: Service, running: Sequence[Container]) -> set[int]:
        """Return this host's TCP ports that are known to be in use by anything other than the old container."""
        runtime = self._node.engines.runtime_for(after)
        is_process = self._node.engines.runtime_for(before) == RuntimeName.PROCESS
        if runtime is None or before.network_mode == "host" or (is_process and runtime != RuntimeName.PROCESS):
            return set()  # The old container may listen on any port, and only the process runtime knows its own ports.
        return set(self._node.engines.ports_in_use(runtime)) - {port.host_port for c in running for port in c.ports}


def is_unstarted_replacement(state: State, container: Container) -> bool:
    """Whether ``container`` was created to replace another container and has not been started yet."""
    wanted = wanted_fingerprint(state, container.labels.slot)
    return container.state is ContainerState.CREATED and container.labels.fingerprint == wanted
