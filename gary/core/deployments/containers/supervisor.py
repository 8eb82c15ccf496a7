"""Start and stop this node's containers of one deployment, so that they match its promises.

``reconciler`` derives the operations, ``launch_gate`` decides whether a start may happen now, and
``container_operations`` calls the engines. ``updates.slot_updater`` creates the new containers of an update.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from gary import spec as specs
from gary.core.deployments.containers.connection_draining import Drains
from gary.core.deployments.containers.kept_containers import STOPPED_FOR_BACKUP
from gary.core.deployments.containers.launch_facts import LaunchFacts
from gary.core.deployments.containers.launch_gate import Clearance, clear
from gary.core.deployments.containers.local_slots import LocalSlots
from gary.core.deployments.containers.obstacles import Purpose
from gary.core.deployments.containers.reconciler import Containers, Stop, Wanted, operations
from gary.core.deployments.containers.restart_backoff import RestartState, failed
from gary.core.deployments.documents.document_store import DocumentStore
from gary.core.deployments.documents.document_sync import DocumentSync
from gary.core.deployments.documents.fact_values import REASON_LENGTH_MAX
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.traffic_targets import serves
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.assignment import is_believed_healthy, is_wanted, live_promises
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.updates.choose_settings import restart_policy
from gary.core.deployments.updates.slot_updater import is_replacement
from gary.core.deployments.volumes.data_places import data_on
from gary.core.deployments.volumes.layer_data import databases_of
from gary.model.host_faults import HostFault
from gary.model.identity import DeploymentId, Slot, is_one_off, service_of
from gary.model.reasons import Reason
from gary.runtime.base import Container, ContainerState
from gary.text.shell_commands import shell_command


class SlotSupervisor:
    """The last step of an evaluation. It also gets the results of the operations that it has begun."""

    def __init__(
        self,
        id: DeploymentId,
        here: MemberNode,
        store: DocumentStore,
        sync: DocumentSync,
        slots: LocalSlots,
        drains: Drains,
    ) -> None:
        self._id = id
        self._node = here
        self._store = store
        self._sync = sync
        self._slots = slots
        self._drains = drains
        self._restart_states, self._operations, self._facts = slots.restart_states, slots.operations, slots.facts
        self._updater, self._schedules = slots.updater, slots.schedules
        self._last_errors: dict[Slot, str] = {}
        """The error of the last operation on each slot that has a container, so that a retry logs no new event."""

    def operate(
        self, view: ClusterView, containers: Containers, resting: Collection[Slot], now: float, wake_up: WakeUp
    ) -> None:
        """Start and stop containers so that they match this node's promises. ``resting`` slots need neither.

        A slot is started only once its promise is on disk, because the promise could be lost in a crash. For a stateful
        slot, the record that its data is on this node must be on disk too. A scheduled run starts only if the whole
        document is on disk, or a crash could repeat it.
        """
        self._last_errors = {slot: error for slot, error in self._last_errors.items() if slot in containers}
        store, state = self._store, self._store.state
        if not self._sync.is_synced:
            return  # Another node may have started these slots meanwhile.
        durable_promises, durable_homes = store.durable_promises, store.durable_homes
        if self._slots.kept.is_in_use(state):  # This evaluation may have moved or withdrawn a promise.
            self._slots.kept.observe(state, view, self._slots.displaced(state))
            containers = self._slots.containers()
        seen, paused, is_on_disk = dict(containers), self._slots.paused(state), not store.unwritten
        unwanted = frozenset(slot for slot in containers if self._is_elsewhere(state, view, slot))
        for slot in paused.keys() & seen.keys() - unwanted:
            seen[slot] = [container for container in seen[slot] if not self._slots.awaits_lease(state, container)]
            if paused[slot] == STOPPED_FOR_BACKUP:
                seen[slot] = [container for container in seen[slot] if container.state is ContainerState.RUNNING]
        unwanted = unwanted.union(
            slot for slot, present in seen.items() if any(map(self._slots.freezer.is_stuck, present))
        )
        if is_on_disk:  # If the disk fails, the slots keep running instead of waiting for it.
            unwanted = unwanted.union(paused)
        wanted: dict[Slot, Wanted] = {}
        for promise in state.promises_of(self._node.node):
            if promise.slot in resting and promise.slot not in self._operations.busy:
                continue  # A busy slot stays, because its old container must not begin another drain.
            service = state.versions.promised(promise)
            is_durable = promise.slot in durable_promises
            ready = is_durable and promise.boot_epoch == self._node.boot_epoch and not self._node.is_expelled
            ready = ready and promise.slot not in paused and promise.slot not in unwanted
            ready = ready and promise.slot not in self._slots.manual_stops
            if service is None or not state.versions.is_understood(promise.slot, promise.generation):
                continue  # Leave a service alone if this version of Gary cannot read its spec.
            if ready and self._node.engines.away_since(self._node.engines.runtime_for(service)) is None:
                wanted[promise.slot] = Wanted(service, specs.fingerprint(service))
                seen[promise.slot] = [
                    c for c in containers.get(promise.slot, ()) if not is_replacement(state, promise, c)
                ]
        draining = self._draining(state, view, wanted, unwanted, seen, now, wake_up)
        seen = {slot: [c for c in present if c not in draining] for slot, present in seen.items()}
        # A new container that is not running yet needs the address and the ports of the draining one, so it waits.
        serving = {promise.slot for promise in state.promises_of(self._node.node) if serves(promise)}
        held = {*self._updater.unwritten, *(container.labels.slot for container in draining)} - serving
        self._stop_outdated_attachments(state, wanted, containers)
        being_read = self._node.failures.being_read(self._id)
        for operation in operations(
            wanted, unwanted, seen, self._restart_states, frozenset(self._operations.busy | being_read | held), now
        ):
            if isinstance(operation, Stop):
                has_grace = not self._slots.freezer.must_kill(state, operation.container)
                keeps = operation.keeps or self._slots.kept.outlasts_stop(operation.container)
                self._operations.stop(state, Stop(operation.container, has_grace, keeps))
                continue
            slot = operation.slot
            facts, is_new = self._facts.about(state, slot, operation.service, view), not containers.get(slot)
            if state.take_over:
                self._prepare_for_take_over(facts, is_new=is_new)
            elif isinstance(cleared := clear(facts, Purpose.REPLICA), Clearance):
                self._start(cleared, seen[slot], durable_homes, is_new=is_new, is_on_disk=is_on_disk)
        self._updater.operate(state, wanted, containers, being_read, now)

    def _start(
        self,
        cleared: Clearance,
        present: Sequence[Container],
        durable_homes: frozenset[Slot],
        *,
        is_new: bool,
        is_on_disk: bool,
    ) -> None:
        """Start the slot's container, or take the step that comes before. ``is_new``: the slot has no container."""
        facts = cleared.facts
        if self._must_record_home(facts, durable_homes):
            if is_new:
                self._operations.create(cleared, is_first=facts.slot not in durable_homes)
        elif facts.service.schedule:
            # After a disk failure, this node must first learn whether another one has done the run.
            may_run = is_on_disk and not self._node.conditions.is_failing(HostFault.STATE_UNWRITABLE)
            self._schedules.operate(cleared, present, is_on_disk=may_run)
        elif is_new and self._has_volumes(facts):
            # A prune spares the volumes of a created container, so the look before its start stays true.
            self._operations.create(cleared, is_first=False)
        else:
            self._operations.start(cleared)

    def _must_record_home(self, facts: LaunchFacts, durable_homes: frozenset[Slot]) -> bool:
        """Whether this node must record on disk that it has the slot's data before it may start the container."""
        if not facts.state.data.has_data(facts.slot):
            return False
        home = data_on(facts.state, self._node.node).get(facts.slot)
        return (
            facts.slot not in durable_homes
            or home is None
            or not set(specs.sources(facts.service)) <= set(home.sources)
        )

    def _has_volumes(self, facts: LaunchFacts) -> bool:
        data_gate = self._node.data_gate(self._id)
        return data_gate is not None and data_gate.has_volumes(facts.slot, facts.service)

    def _prepare_for_take_over(self, facts: LaunchFacts, *, is_new: bool) -> None:
        """Create the slot's container while Compose still serves, so that only its start is left."""
        if not is_new or (self._slots.take_over is not None and not self._slots.take_over.has_volumes):
            return
        if isinstance(cleared := clear(facts, Purpose.TAKE_OVER), Clearance):
            self._operations.create(cleared, is_first=False)

    def _draining(
        self,
        state: State,
        view: ClusterView,
        wanted: Mapping[Slot, Wanted],
        unwanted: frozenset[Slot],
        containers: Containers,
        now: float,
        wake_up: WakeUp,
    ) -> list[Container]:
        """Return the containers that are due to stop, but must keep running because they may get traffic."""
        surplus = [
            container
            for slot, present in containers.items()
            for container in present
            if slot in unwanted or (slot in wanted and container.labels.fingerprint != wanted[slot].fingerprint)
        ]
        unsignalled = {container.labels.slot for container in surplus} - self._operations.busy
        self._updater.postpone_slow_stops(unsignalled, now, wake_up)
        draining = self._drains.draining(state, view, surplus, now, wake_up)
        return draining + [c for c in surplus if c.labels.slot not in unwanted and self._updater.stands_by(state, c)]

    def _stop_outdated_attachments(self, state: State, wanted: Mapping[Slot, Wanted], containers: Containers) -> None:
        """Stop containers that have lost their IP address, or use the network of a container that has restarted.

        One with a database outside its mounts keeps its old address instead, and ``missing_networks`` reports it.
        """
        for slot, want in wanted.items():
            attached = [
                c for c in containers.get(slot, ()) if c.labels.wiring and c.labels.fingerprint == want.fingerprint
            ]
            if (
                attached
                and slot not in self._operations.busy
                and not self._restart_states.get(slot, RestartState()).completed
            ):
                for container in filter(self._operations.attachments(state, slot, want.service).outdates, attached):
                    own = state.promise(self._node.node, slot)
                    if want.service.network_of or not (own and databases_of(state, own)):
                        self._operations.stop(state, Stop(container))

    def _is_elsewhere(self, state: State, view: ClusterView, slot: Slot) -> bool:
        """Whether ``slot`` is known to be withdrawn from this node, removed from the spec or healthy elsewhere."""
        own = state.promise(self._node.node, slot)
        if own is not None:
            return own.state is PromiseState.WITHDRAWN
        if state.versions.is_understood(slot) and not is_wanted(state, view, slot):
            return True
        return any(is_believed_healthy(promise, view) for promise in live_promises(state, view, slot))

    def stop_all(self, state: State, waiting: Collection[Slot]) -> bool:
        """Stop the containers of a removed deployment, except the ``waiting`` ones. Return whether none is left."""
        containers: Sequence[Container] = self._node.engines.containers(self._id)
        for container in containers:
            slot = container.labels.slot
            is_skipped = slot in self._operations.busy or is_one_off(slot)
            if not is_skipped and not (container.state is ContainerState.RUNNING and slot in waiting):
                self._operations.stop(state, Stop(container))
        return not containers and not self._slots.is_busy

    def operated(self, state: State, slot: Slot, error: str, now: float) -> None:
        """Record the result of starting or stopping the container of ``slot``. ``error`` is empty on success."""
        if is_one_off(slot):
            self._slots.one_offs.operated(slot, error, now)
            return
        self._operations.busy.discard(slot)
        last_error, self._last_errors[slot] = self._last_errors.get(slot), error
        if self._updater.operated(slot, error, now) or not error:
            return
        self._schedules.operation_failed(slot)
        promise = state.promise(self._node.node, slot)
        policy = None if promise is None else restart_policy(state, promise)
        restart_state = self._restart_states.get(slot, RestartState())
        if promise is not None and self._slots.kept.awaits_start(promise):
            recreate = shell_command("gary restart {}/{} --recreate", state.name, service_of(slot))
            advice = f"; the container is kept with its files, which '{recreate}' deletes"
            error = error[: REASON_LENGTH_MAX - len(advice)] + advice
        if policy is not None:
            self._restart_states[slot] = failed(restart_state, policy, Reason(error), now)
        if error not in (restart_state.reason.text, last_error):
            self._node.events.tell("container", error, deployment=state.name, slot=slot)

    def created(self, state: State, slot: Slot, error: str, now: float) -> None:
        """Record the result of creating a container for ``slot`` without starting it. ``error`` is empty on success."""
        if is_one_off(slot) or self._operations.created(slot, error):
            gate, service = self._node.data_gate(self._id), state.service(slot)
            awaits_data = not is_one_off(slot) and gate and service and gate.lack(slot, service)
            self.operated(state, slot, "" if awaits_data else error, now)  # Waiting must not use up its restarts.
        else:
            self._updater.created(state, slot, error, now)
