"""Supervise the slots that this node runs for one deployment: keep its promises true and its containers running.

``SlotSupervisor`` collects the inputs for the decision functions in ``assignment`` and ``reconciler``, and acts on
their results. ``container_operations`` calls the engines, ``updates.slot_updater`` performs rolling updates, and
``outages`` handles agent restarts and engine downtime.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace

from gary import frozen_text
from gary import spec as specs
from gary.core.deployments.assignment import (
    Withdrawal,
    is_believed_healthy,
    is_left_behind,
    is_wanted,
    keeping,
    live_promises,
    reason_not_to_start,
    reason_to_withdraw,
    relieved,
)
from gary.core.deployments.attachments import reason_to_decline
from gary.core.deployments.cluster_view import ClusterView
from gary.core.deployments.container_operations import ContainerOperations
from gary.core.deployments.dependencies import awaited_before_start, is_start_awaited
from gary.core.deployments.document import REASON_LENGTH_MAX, Draft
from gary.core.deployments.drains import Drains
from gary.core.deployments.home_nodes import HOMES_SINCE, after_others, places, uses_data
from gary.core.deployments.home_records import record_home
from gary.core.deployments.node import MemberNode
from gary.core.deployments.outages import (
    ENGINE_NOTICE_S,
    Outages,
    engine_down_since,
    promise_with_living_process,
    promise_without_engine,
    wake_up_at_engine_timeouts,
)
from gary.core.deployments.placement import AvailableResources, after, per_node_max, refusal, requirement
from gary.core.deployments.reconciler import (
    Containers,
    Start,
    Stop,
    Wanted,
    by_slot,
    failure_of,
    may_have_been_shut_down,
    operations,
    outcome,
    promised_container,
)
from gary.core.deployments.restart_backoff import RestartState, failed, observe, settles_at_s
from gary.core.deployments.serving import serves
from gary.core.deployments.state import Promise, PromiseState, State
from gary.core.deployments.terminal_status import record_terminal_status, reset_terminal_status
from gary.core.deployments.updates.plan import restart_policy
from gary.core.deployments.updates.replacements import wanted_fingerprint
from gary.core.deployments.updates.slot_updater import SlotUpdater, is_replacement, with_update_delay
from gary.core.deployments.wake_up import WakeUp
from gary.identity import Claim, DeploymentId, Slot, service_of
from gary.runtime.base import Container, ContainerState
from gary.spec import Service


class SlotSupervisor:
    """``restart_states``: what is remembered of each slot kept here between two looks; none of it is in the document.
    ``is_synced_with_all()``: all fellows have told since this node's start what they keep, or had the time to.
    """

    def __init__(
        self, id: DeploymentId, here: MemberNode, is_synced_with_all: Callable[[], bool], drains: Drains
    ) -> None:
        self.restart_states: dict[Slot, RestartState] = {}
        self._id = id
        self._node = here
        self._is_synced_with_all = is_synced_with_all
        self._drains = drains
        self._operations = ContainerOperations(id, here)
        self._updater = SlotUpdater(id, here, self._operations, self.restart_states)
        self._outages = Outages(here, is_synced_with_all)
        self._with_anonymous_data: set[Slot] = set()
        """Slots that have run well here and wrote to anonymous volumes. The engine may not answer when that matters."""

    def containers(self) -> Containers:
        return by_slot(self._node.engines.containers(self._id))

    @property
    def is_busy(self) -> bool:
        """An operation is under way."""
        return bool(self._operations.busy) or self._updater.is_busy

    def slots_here(self, state: State) -> set[Slot]:
        """Where this node's containers are, or may be: an engine that does not answer cannot tell."""
        own = [promise for promise in state.promises if promise.node == self._node.node]
        unseen = (p.slot for p in own if engine_down_since(self._node, state, p) is not None)
        return {*self.containers(), *self._operations.busy, *unseen}

    # Taking on

    def consider(
        self, state: State, view: ClusterView, slot: Slot, room: AvailableResources, taken: int
    ) -> tuple[str | None, AvailableResources]:
        """Why this node does not take ``slot``, or None and the room that is left."""
        service = state.service(slot)
        if service is None or not state.wants(slot):
            return "the slot is not wanted any more", room
        if not state.is_understood(slot):
            return "its Gary does not know all that the service needs", room
        mine = state.promise(self._node.node, slot)
        if mine is not None and mine.state is not PromiseState.WITHDRAWN:
            return None, room
        situation = keeping(state, view, slot)
        if situation.holder is not None and not situation.replaceable:
            return f"it is kept by {self._node.cluster.display_name(situation.holder.node)}", room
        if situation.places and self._node.node not in situation.places:
            return "its data are elsewhere", room
        if unconnected := reason_to_decline(self._id, self._node, state, service, is_bound=bool(situation.places)):
            return unconnected, room
        limit = per_node_max(service)
        here = [p for p in state.promises_of(self._node.node) if state.service(p.slot) is service]
        if limit and len(here) + taken >= limit:
            return f"at most {limit} per node", room
        needed = requirement(service)
        reason = refusal(needed, room)
        return (reason, room) if reason else (None, after(room, needed))

    def claim(self, draft: Draft, state: State, view: ClusterView, slot: Slot) -> None:
        """Promise ``slot``, if this node does not keep it already."""
        assert state.effective is not None
        mine = state.promise(self._node.node, slot)
        if mine is not None and mine.state is not PromiseState.WITHDRAWN:
            return
        promise = Promise(
            node=self._node.node,
            slot=slot,
            claim=Claim(state.lamport + 1, self._node.node),
            generation=state.effective,
            boot_epoch=self._node.boot_epoch,
            state=PromiseState.STARTING,
            instead_of=tuple(p.node for p in live_promises(state, view, slot) if p.yielding),
        )
        draft.promise(promise)
        self.restart_states.pop(slot, None)
        reset_terminal_status(state, self._node.node, slot, draft)

    def adoptable(self, state: State, view: ClusterView, containers: Containers) -> list[Slot]:
        """Slots that nobody keeps and whose container runs here: this node may promise them at once.

        That happens when this node has withdrawn its promise, and the slot is vacant again before the container is
        stopped.
        """
        found: list[Slot] = []
        for slot, present in containers.items():
            service = state.service(slot)
            mine = state.promise(self._node.node, slot)
            is_over = mine is not None and (
                self._node.advertising.is_draining or self._node.node in state.failed_at(slot)
            )
            is_open = is_wanted(state, view, slot) and slot not in self._operations.busy and not is_over
            if service is None or not is_open or not state.is_understood(slot):
                continue
            fits = any(
                c.state is ContainerState.RUNNING and c.labels.fingerprint == specs.fingerprint(service)
                for c in present
            )
            if fits and keeping(state, view, slot).holder is None:
                found.append(slot)
        return found

    # Promises

    def observe_containers(self, state: State, containers: Containers, now: float, wake_up: WakeUp) -> None:
        """Take in what the containers of this node's slots look like now."""
        kept = set()
        for promise in state.promises_of(self._node.node):
            kept.add(promise.slot)
            policy = restart_policy(state, promise)
            if policy is None or promise.slot in self._operations.busy:
                continue
            restart_state = self.restart_states.get(promise.slot, RestartState())
            ending = state.ending(promise) if restart_state == RestartState() else None
            known = restart_state if ending is None else RestartState(completed=True, reason=ending.reason)
            container = promised_container(state, containers, promise)
            if container is not None and self._outages.was_unwatched(promise) and may_have_been_shut_down(container):
                self._operations.mark_stopped(container)
            known = self._outages.restart_state_after_shutdown(state, promise, known, container, policy)
            seen = observe(known, container, policy, now)
            if seen != restart_state:
                self.restart_states[promise.slot] = seen
            if promise.once_healthy and any(c.anonymous_volumes for c in containers.get(promise.slot, ())):
                self._with_anonymous_data.add(promise.slot)
            if seen.running and settles_at_s(seen) > now:
                wake_up.by(settles_at_s(seen))
            if seen.retry_at_s > now:
                wake_up.by(seen.retry_at_s)
        for slot in [slot for slot in self.restart_states if slot not in kept]:
            del self.restart_states[slot]
        self._with_anonymous_data &= kept
        self._operations.retain(kept)
        self._updater.retain(state, kept)
        self._outages.observe_engines(state)
        own = state.promises_of(self._node.node)
        self._node.failures.observe(self._id, [one for p in own for one in self._failed(state, p, containers)])

    def _failed(self, state: State, promise: Promise, containers: Containers) -> Iterator[tuple[Container, str]]:
        """The promised container and the one that starts beside it, if they have failed, each with the cause."""
        slot, wanted = promise.slot, state.service(promise.slot)
        policies = {
            wanted_fingerprint(state, slot): None if wanted is None else wanted.restart,
            state.fingerprints.get((promise.generation, service_of(slot))): restart_policy(state, promise),
        }
        for container in containers.get(slot, ()):
            policy = policies.get(container.labels.fingerprint)
            is_stopped = self._operations.was_stopped(container)
            if policy is not None and not is_stopped and (reason := failure_of(container, policy)):
                yield container, reason

    def restate(
        self, state: State, view: ClusterView, containers: Containers, draft: Draft, now: float, wake_up: WakeUp
    ) -> None:
        """State each of this node's promises as it now has to be stated."""
        for promise in state.promises_of(self._node.node):
            stated = self._stated(state, view, promise, containers, now, wake_up)
            home = (
                after_others(state, promise.node, promise.slot)
                if promise.slot in self._operations.without_data
                else None
            )
            if home is not None:
                draft.settle(home)
                stated = self._withdrawn(promise, Withdrawal("its data are elsewhere"))
            has_to_stay = not self._node.advertising.is_draining and self._has_to_stay(state, view, promise.slot)
            if stated.yielding and has_to_stay:
                stated = replace(stated, yielding=False)  # Whatever is wrong with it, nobody else could take it.
            if containers.get(promise.slot) and not stated.yielding and stated.state is not PromiseState.WITHDRAWN:
                record_home(
                    self._node, state, promise, containers, draft, is_synced_with_all=self._is_synced_with_all()
                )
            if stated != promise:
                draft.promise(stated)
                self._tell_of_change(state, promise, stated)
                if stated.once_healthy and not promise.once_healthy:
                    self._tell_of_data_left_behind(state, containers, stated)
                if self._has_failed_for_good(state, promise, stated):
                    draft.judge(stated.generation, stated.slot)
            if stated.state is not PromiseState.WITHDRAWN or not is_wanted(state, view, promise.slot):
                restart_state = self.restart_states.get(promise.slot, RestartState())
                record_terminal_status(state, promise, stated, restart_state, draft)
            self._updater.record_status(state, view, promise, stated, containers, draft, now, wake_up)

    def _has_to_stay(self, state: State, view: ClusterView, slot: Slot) -> bool:
        """Whether the slot's data are here, or what it shares them with."""
        node = self._node.node
        is_released = (node, slot) in state.releases
        return places(state, view, slot) == {node} or (slot in self._with_anonymous_data and not is_released)

    def _stated(
        self, state: State, view: ClusterView, promise: Promise, containers: Containers, now: float, wake_up: WakeUp
    ) -> Promise:
        """``promise`` as this node now has to state it."""
        away_since = engine_down_since(self._node, state, promise)
        if away_since is not None:
            # The engine does not answer, but the programs of some containers are seen to run.
            containers = by_slot(self._node.engines.living(self._id))
        container = promised_container(state, containers, promise)
        withdrawal = reason_to_withdraw(state, view, promise)
        if withdrawal is None and away_since is None and self._is_to_start(promise, container):
            withdrawal = reason_not_to_start(state, view, promise)
        if withdrawal is not None:
            return self._withdrawn(promise, withdrawal)
        if promise.boot_epoch != self._node.boot_epoch:
            restart_state = self.restart_states.get(promise.slot, RestartState())
            return self._outages.promise_after_restart(state, view, promise, container, restart_state)
        update = self._updater.advance(state, view, promise, containers, now, wake_up)
        if isinstance(update, Promise):
            return update
        if away_since is None:
            stated = self._observed(state, view, promise, container, now)
            if stopping := self._updater.slow_stop_reason(state, stated, containers, now, wake_up):
                stated = replace(stated, reason=stopping)
        else:
            wake_up_at_engine_timeouts(away_since, now, wake_up)
            if container is None or now - away_since < ENGINE_NOTICE_S:
                return promise_without_engine(promise, now - away_since)
            stated = promise_with_living_process(promise)
        if update is not None and stated.state is PromiseState.HEALTHY:
            stated = with_update_delay(promise, stated, update)
        if self._node.advertising.is_draining or is_left_behind(state, view, promise):
            return replace(stated, yielding=True)
        return replace(stated, instead_of=relieved(state, view, stated))

    def _is_to_start(self, promise: Promise, container: Container | None) -> bool:
        """Whether nothing runs on the slot, and that is not to stay so."""
        is_running = container is not None and container.state is ContainerState.RUNNING
        is_completed = self.restart_states.get(promise.slot, RestartState()).completed
        return not is_running and not is_completed and promise.slot not in self._operations.busy

    def _withdrawn(self, promise: Promise, withdrawal: Withdrawal) -> Promise:
        keeper = f", now by {self._node.cluster.display_name(withdrawal.keeper)}" if withdrawal.keeper else ""
        return replace(promise, state=PromiseState.WITHDRAWN, reason=withdrawal.reason + keeper)

    def _observed(
        self, state: State, view: ClusterView, promise: Promise, container: Container | None, now: float
    ) -> Promise:
        """``promise`` by what its engine says of the container; as it was while an operation is under way."""
        if promise.slot in self._operations.busy:
            return promise
        stated = outcome(promise, container, self.restart_states.get(promise.slot, RestartState()), now)
        service = state.promised(promise)
        if service is None or stated.state is PromiseState.FAILING:
            return stated
        is_to_start = self._is_to_start(promise, container)
        if unconnected := reason_to_decline(self._id, self._node, state, service, is_bound=True):
            said = PromiseState.STARTING if is_to_start else stated.state
            return replace(stated, state=said, yielding=True, reason=unconnected)
        lack = self._node.supply.lack(self._id, service) if is_to_start else None
        if lack is not None and lack.is_failing:
            return replace(stated, state=PromiseState.FAILING, yielding=True, reason=lack.reason[:REASON_LENGTH_MAX])
        if is_to_start and (missing := self._missing(state, view, promise, service)):
            return replace(stated, state=PromiseState.STARTING, reason=missing)
        if lack is not None:
            return replace(stated, state=PromiseState.STARTING, reason=lack.reason[:REASON_LENGTH_MAX])
        if stated.state is not PromiseState.STARTING:
            return stated
        has_started = container is not None and container.state is not ContainerState.CREATED
        return replace(
            stated, reason=frozen_text.STARTED if has_started and is_start_awaited(state, promise.slot) else ""
        )

    def _missing(self, state: State, view: ClusterView, promise: Promise, service: Service) -> str:
        """What the promised container waits for before it can start; empty: nothing."""
        return (
            awaited_before_start(state, view, promise)
            or self._operations.attachments(state, promise.slot, service).missing
        )

    def _tell_of_change(self, state: State, before: Promise, stated: Promise) -> None:
        if stated.state is not before.state:
            words = f"{stated.state}" + (f": {stated.reason}" if stated.reason else "")
            self._node.events.tell("promise", words, deployment=state.name, slot=stated.slot)

    def _tell_of_data_left_behind(self, state: State, containers: Containers, promise: Promise) -> None:
        """The slot has moved here from a host that was lost. What it wrote to anonymous volumes stays there: say so."""
        before = [p for p in state.by_slot[promise.slot] if p.node != promise.node and p.once_healthy]
        if before and any(c.anonymous_volumes for c in containers.get(promise.slot, ())):
            names = " and ".join(sorted(self._node.cluster.display_name(p.node) for p in before))
            words = f"what it wrote to anonymous volumes on {names} stays there"
            self._node.events.tell("volumes", words, deployment=state.name, slot=promise.slot)

    def _has_failed_for_good(self, state: State, before: Promise, stated: Promise) -> bool:
        """Whether the slot is given up here because of its container.

        A node also yields when it leaves, or while its engine does not answer.
        """
        if stated.state is not PromiseState.FAILING or not stated.yielding or before.yielding:
            return False
        return not self._node.advertising.is_draining and engine_down_since(self._node, state, stated) is None

    # Containers

    def operate(
        self,
        state: State,
        view: ClusterView,
        containers: Containers,
        durable_promises: frozenset[Slot],
        durable_homes: frozenset[Slot],
        unwanted: frozenset[Slot],
        now: float,
        wake_up: WakeUp,
    ) -> None:
        """Bring the containers to what was promised.

        ``durable_promises``: only these slots are started; the other promises may still be lost with the disk.
        ``durable_homes``: of the slots that write data only these are started. Of the others the disk does not say yet
        that their data are here.
        """
        wanted: dict[Slot, Wanted] = {}
        seen = dict(containers)
        for promise in state.promises_of(self._node.node):
            service = state.promised(promise)
            is_durable = promise.slot in durable_promises
            ready = is_durable and promise.boot_epoch == self._node.boot_epoch and not self._node.is_expelled
            if service is None or not state.is_understood(promise.slot, promise.generation):
                continue  # What this Gary does not understand it leaves as it is.
            if ready and self._node.engines.away_since(self._node.engines.runtime_for(service)) is None:
                wanted[promise.slot] = Wanted(promise.slot, service, specs.fingerprint(service))
                seen[promise.slot] = [
                    c for c in containers.get(promise.slot, ()) if not is_replacement(state, promise, c)
                ]
        draining = self._draining(state, view, wanted, unwanted, seen, now, wake_up)
        seen = {slot: [c for c in present if c not in draining] for slot, present in seen.items()}
        # Unless the new container runs already, it needs the address and the ports of the one that drains.
        serving = {promise.slot for promise in state.promises_of(self._node.node) if serves(promise)}
        held = {container.labels.slot for container in draining} - serving
        self._stop_the_miswired(state, wanted, containers)
        being_read = self._node.failures.being_read(self._id)
        for operation in operations(
            wanted, unwanted, seen, self.restart_states, frozenset(self._operations.busy | being_read | held), now
        ):
            if isinstance(operation, Start) and self._waits(state, view, operation.slot, operation.service):
                continue
            if not isinstance(operation, Start) or not self._has_to_state_home(state, operation.slot, durable_homes):
                self._operations.perform(state, operation)
            elif not containers.get(operation.slot):
                self._operations.create_first(state, operation)
        self._updater.operate(state, wanted, containers, being_read, now)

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
        """The containers that are to stop, and may still get traffic."""
        surplus = [
            container
            for slot, present in containers.items()
            for container in present
            if slot in unwanted or (slot in wanted and container.labels.fingerprint != wanted[slot].fingerprint)
        ]
        unsignalled = {container.labels.slot for container in surplus} - self._operations.busy
        self._updater.postpone_slow_stops(unsignalled, now, wake_up)
        return self._drains.draining(state, view, surplus, now, wake_up)

    def _stop_the_miswired(self, state: State, wanted: Mapping[Slot, Wanted], containers: Containers) -> None:
        """Remove containers whose addresses are somebody else's now, or whose owners have started anew."""
        for slot, want in wanted.items():
            wired = [
                c for c in containers.get(slot, ()) if c.labels.wiring and c.labels.fingerprint == want.fingerprint
            ]
            if (
                wired
                and slot not in self._operations.busy
                and not self.restart_states.get(slot, RestartState()).completed
            ):
                for container in filter(self._operations.attachments(state, slot, want.service).outdates, wired):
                    self._operations.perform(state, Stop(container, "its network has changed"))

    def is_elsewhere(self, state: State, view: ClusterView, slot: Slot) -> bool:
        """Positive knowledge that ``slot`` is not this node's to keep."""
        mine = state.promise(self._node.node, slot)
        if mine is not None:
            return mine.state is PromiseState.WITHDRAWN
        if state.is_understood(slot) and not is_wanted(state, view, slot):
            return True
        return any(is_believed_healthy(promise, view) for promise in live_promises(state, view, slot))

    def stop_all(self, state: State, has_to_wait: Callable[[Slot], bool]) -> bool:
        """The deployment was removed: stop what runs, in its turn. Returns whether nothing is left."""
        containers: Sequence[Container] = self._node.engines.containers(self._id)
        for container in containers:
            slot = container.labels.slot
            if slot not in self._operations.busy and not (
                container.state is ContainerState.RUNNING and has_to_wait(slot)
            ):
                self._operations.perform(state, Stop(container, "the deployment was removed"))
        return not containers and not self.is_busy

    def operated(self, state: State, slot: Slot, error: str, now: float) -> None:
        """An operation on ``slot`` has ended. ``error`` empty: it worked."""
        self._operations.busy.discard(slot)
        if self._updater.operated(slot, error, now) or not error:
            return
        promise = state.promise(self._node.node, slot)
        policy = None if promise is None else restart_policy(state, promise)
        restart_state = self.restart_states.get(slot, RestartState())
        if policy is not None:
            self.restart_states[slot] = failed(restart_state, policy, error, now)
        if restart_state.reason != error:
            self._node.events.tell("container", error, deployment=state.name, slot=slot)

    def created(self, state: State, slot: Slot, error: str, now: float) -> None:
        """The container that is to replace the one on ``slot`` is there, or ``error`` says why not."""
        if self._operations.first_created(slot, error):
            self.operated(state, slot, error, now)
        else:
            self._updater.created(state, slot, error, now)

    def _has_to_state_home(self, state: State, slot: Slot, durable_homes: frozenset[Slot]) -> bool:
        """Whether this node has to say first that the slot's data are here."""
        return state.format >= HOMES_SINCE and state.has_data(slot) and slot not in durable_homes

    def _may_belong_elsewhere(self, state: State, slot: Slot) -> bool:
        """Whether the slot only uses what others write, and a fellow may have yet to tell where that is."""
        return not state.has_data(slot) and uses_data(state, slot) and not self._is_synced_with_all()

    def _waits(self, state: State, view: ClusterView, slot: Slot, service: Service) -> bool:
        promise = state.promise(self._node.node, slot)
        assert promise is not None
        if self._may_belong_elsewhere(state, slot) or self._missing(state, view, promise, service):
            return True
        return not self._operations.may_start(service, self._operations.attachments(state, slot, service))
