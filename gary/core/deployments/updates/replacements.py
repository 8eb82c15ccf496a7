"""The containers that are to replace those that run here. What runs is stopped only once its successor is created."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from gary.core.deployments.attachments import reason_to_decline
from gary.core.deployments.document import REASON_LENGTH_MAX
from gary.core.deployments.node import MemberNode, MissingContent
from gary.core.deployments.reconciler import FAILURES_TO_FAIL, Containers
from gary.core.deployments.restart_backoff import RestartState, failed
from gary.core.deployments.state import Promise, State
from gary.core.deployments.updates.failure_monitor import Monitor
from gary.core.deployments.updates.rollout import obstacle
from gary.core.deployments.wake_up import WakeUp
from gary.identity import DeploymentId, Slot, service_of
from gary.runtime.base import Container, ContainerState
from gary.spec import RuntimeName, Service

LOOK_AGAIN_S = 5.0
"""After this long it is looked again whether what an update has to wait for is still in its way."""


@dataclass(frozen=True, slots=True)
class UpdateDelay:
    """Why the container that runs is not replaced yet. Without a ``reason`` its successor is being created.

    ``is_local``: another host may have what the successor needs. ``note``: what is said while all goes well.
    """

    reason: str = ""
    is_local: bool = False
    note: str = ""
    waiting: str = ""
    """The dependency or the delay that the update waits for before it begins."""


class Replacements:
    """Of one deployment. The keeper has those created that are ``due``."""

    def __init__(self, id: DeploymentId, here: MemberNode, monitor: Monitor, engine_patience_s: float) -> None:
        self._id = id
        self._node = here
        self._monitor = monitor
        self._engine_patience_s = engine_patience_s
        self._restart_states: dict[tuple[Slot, str], RestartState] = {}
        """How the attempts go to create the containers that are to replace those that run, by slot and fingerprint."""
        self.creating: set[Slot] = set()
        """Slots whose next container is being created, while the present one runs."""

    def due(self, now: float) -> list[Slot]:
        ready = (slot for (slot, _), restart_state in self._restart_states.items() if now >= restart_state.retry_at_s)
        return [slot for slot in ready if slot not in self.creating]

    def created(self, state: State, slot: Slot, error: str, now: float) -> None:
        """``error`` empty: it worked."""
        self.creating.discard(slot)
        place, service = (slot, wanted_fingerprint(state, slot)), state.service(slot)
        if service is None or place not in self._restart_states:
            return
        if not error:
            # If it cannot replace the other one yet it is created again later: that tells which ports are taken then.
            self._restart_states[place] = RestartState(retry_at_s=now + LOOK_AGAIN_S)
            return
        restart_state = self._restart_states[place]
        self._restart_states[place] = failed(restart_state, service.restart, error, now)
        if restart_state.reason != error:
            self._node.events.tell("container", error, deployment=state.name, slot=slot)

    def end(self, state: State, slot: Slot) -> None:
        """The successor takes over."""
        self._restart_states.pop((slot, wanted_fingerprint(state, slot)), None)

    def forget_outdated(self, state: State, kept: set[Slot]) -> None:
        for slot, fingerprint in list(self._restart_states):
            if slot not in kept or fingerprint != wanted_fingerprint(state, slot):
                del self._restart_states[slot, fingerprint]

    def delay(
        self, state: State, containers: Containers, promise: Promise, now: float, wake_up: WakeUp
    ) -> UpdateDelay | None:
        """Why the container that runs is not replaced yet; None: nothing runs, or its successor can start.

        What runs is stopped only for a successor that can take its place. Its image may take long to pull, or may not
        exist. Or this host may lack something that it needs.
        """
        slot, fingerprint = promise.slot, wanted_fingerprint(state, promise.slot)
        before, after = state.promised(promise), state.service(slot)
        present = containers.get(slot, ())
        running = [c for c in present if c.state is ContainerState.RUNNING]
        if not running or before is None or after is None or any(c.labels.fingerprint == fingerprint for c in running):
            return None
        if unconnected := reason_to_decline(self._id, self._node, state, after, is_bound=True):
            return UpdateDelay(unconnected, is_local=True)
        if lack := self._node.supply.lack(self._id, after):
            return self._delay_for(lack, state, slot)
        successor = self._restart_states.setdefault((slot, fingerprint), RestartState())
        if successor.retry_at_s > now:
            wake_up.by(successor.retry_at_s)
        away_since = self._node.engines.away_since(self._node.engines.runtime_for(after))
        if away_since is not None and now < away_since + self._engine_patience_s:
            wake_up.by(away_since + self._engine_patience_s)
            return UpdateDelay()
        if away_since is None and (successor.failures or not successor.retry_at_s):
            if successor.failures >= FAILURES_TO_FAIL:
                self._monitor.successor_failed(slot, successor.reason)
            # Which ports are taken is known once it is created.
            return UpdateDelay(successor.reason if successor.failures >= FAILURES_TO_FAIL else "")
        missing = obstacle(before, after, self._node.advertising.room(), self._ports_of_others(before, after, running))
        if missing is not None:
            # Once the slot has failed on another host, too, nobody else is to try: what runs here stays.
            return UpdateDelay(missing, is_local=not state.failed_at(slot))
        is_created = slot not in self.creating and any(c.labels.fingerprint == fingerprint for c in present)
        return None if is_created else UpdateDelay()

    def _delay_for(self, lack: MissingContent, state: State, slot: Slot) -> UpdateDelay:
        """If no other host would get the successor's image either, it is the update that has failed."""
        if not lack.is_failing:
            return UpdateDelay(note=f"before its update {lack.reason}"[:REASON_LENGTH_MAX])
        is_local = lack.is_local and not state.failed_at(slot)
        if not is_local:
            self._monitor.successor_failed(slot, lack.reason)
        return UpdateDelay(lack.reason, is_local=is_local)

    def _ports_of_others(self, before: Service, after: Service, running: Sequence[Container]) -> set[int]:
        """The TCP ports of this host on which others listen than what runs of ``before``, as far as that is known."""
        runtime = self._node.engines.runtime_for(after)
        is_process = self._node.engines.runtime_for(before) == RuntimeName.PROCESS
        if runtime is None or before.network_mode == "host" or (is_process and runtime != RuntimeName.PROCESS):
            return set()  # It may listen on any port itself, and only the runtime of processes knows of its own.
        return set(self._node.engines.ports_in_use(runtime)) - {port.host_port for c in running for port in c.ports}


def wanted_fingerprint(state: State, slot: Slot) -> str:
    """Of the container that the effective spec wants; empty if it wants none."""
    return "" if state.effective is None else state.fingerprints.get((state.effective, service_of(slot)), "")


def is_successor(state: State, container: Container) -> bool:
    """Whether it was created to replace another one, and has not been started."""
    wanted = wanted_fingerprint(state, container.labels.slot)
    return container.state is ContainerState.CREATED and container.labels.fingerprint == wanted
