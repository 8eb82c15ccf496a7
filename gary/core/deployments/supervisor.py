"""What this node keeps of one deployment: its own promises, and the containers that keep them.

The pure functions of ``assignment``, ``rollout`` and ``reconciler`` decide. ``SlotSupervisor`` gives them what they
need, and
has the node's engines do what they say.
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
from gary.core.deployments.attachments import NetworkAttachments, reason_to_decline, wiring
from gary.core.deployments.cluster_view import ClusterView
from gary.core.deployments.container_names import container_name
from gary.core.deployments.dependencies import awaited, awaited_before_start, is_start_awaited
from gary.core.deployments.document import REASON_LENGTH_MAX, Draft
from gary.core.deployments.drains import Drains
from gary.core.deployments.home_nodes import HOMES_SINCE, after_others, home_of, places, uses_data
from gary.core.deployments.new_directories import mounts_new_directory
from gary.core.deployments.node import MemberNode
from gary.core.deployments.placement import AvailableResources, after, per_node_max, refusal, requirement
from gary.core.deployments.reconciler import (
    FAILURES_TO_FAIL,
    Containers,
    RestartState,
    Start,
    Stop,
    Wanted,
    by_slot,
    engine_lost,
    failed,
    failure_of,
    interrupted,
    may_have_been_shut_down,
    observe,
    operations,
    outcome,
    reset,
    settles_at_s,
)
from gary.core.deployments.serving import serves
from gary.core.deployments.state import Home, Promise, PromiseState, State, TerminalStatus
from gary.core.deployments.updates.failure_monitor import Monitor
from gary.core.deployments.updates.plan import is_job, restart_policy, starts_first
from gary.core.deployments.updates.replacements import Replacements, UpdateDelay, is_successor, wanted_fingerprint
from gary.core.deployments.updates.rollout import waits_for
from gary.core.deployments.updates.start_first import StartFirst
from gary.core.deployments.wake_up import WakeUp
from gary.identity import Claim, DeploymentId, Generation, Slot, index_of, service_of
from gary.reasons import ReasonCode, not_updated, update_waiting
from gary.runtime.base import Container, ContainerState, Labels, StartRequest
from gary.spec import RestartCondition, RestartPolicy, Service
from gary.spec.data import is_seeded

ENGINE_NOTICE_S = 3.0
"""After this long without its engine a node says that it cannot know whether it keeps what it promised."""
ENGINE_PATIENCE_S = 30.0
"""After this long without its engine a node lets others take over what it does not see running."""
SLOW_STOP_S = 1.5
"""A container that takes longer to end is named as the reason why its successor does not run yet."""
DEFAULT_GRACE_S = 10.0
UNANSWERED = "the container engine does not answer"
STARTS_BESIDE = "the new one starts beside it"
ENDINGS_SINCE = 2
"""The format of documents that has endings."""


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
        self._start_first = StartFirst()
        self._drains = drains
        self._monitor = Monitor()
        self._busy: set[Slot] = set()
        """Slots with an operation under way."""
        self._replacements = Replacements(id, here, self._monitor, ENGINE_PATIENCE_S)
        self._preparing: set[Slot] = set()
        """Slots with data whose first container is being created. It starts once the document says where they are."""
        self._without_data: set[Slot] = set()
        """Slots with data whose first container has been created here, and has not been started yet."""
        self._with_anonymous_data: set[Slot] = set()
        """Slots that have run well here and wrote to anonymous volumes. The engine may not answer when that matters."""
        self._slow_stops: dict[Slot, float] = {}
        """Slots whose containers are being replaced, and from when on that is slow."""
        self._unwatched: set[Slot] = set()
        """Slots whose engine did not answer at the last look."""
        self._stopped: dict[Slot, tuple[str, float]] = {}
        """The container that was last stopped on each slot, by this node or by a shutdown, and when it had started.

        Its output must not replace that of a failure.
        """

    def containers(self) -> Containers:
        return by_slot(self._node.engines.containers(self._id))

    @property
    def is_busy(self) -> bool:
        """An operation is under way."""
        return bool(self._busy or self._replacements.creating)

    def slots_here(self, state: State) -> set[Slot]:
        """Where this node's containers are, or may be: an engine that does not answer cannot tell."""
        own = [promise for promise in state.promises if promise.node == self._node.node]
        unseen = (p.slot for p in own if self._node.engines.away_since(self._runtime(state, p)) is not None)
        return {*self.containers(), *self._busy, *unseen}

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
        if slot in state.last_endings:
            is_done = state.has_completed(slot, self._node.node)
            self._state_ending(state, slot, wanted_fingerprint(state, slot) if is_done else "", "", draft)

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
            is_open = is_wanted(state, view, slot) and slot not in self._busy and not is_over
            if service is None or not is_open or not state.is_understood(slot):
                continue
            fits = any(
                c.state is ContainerState.RUNNING and c.labels.fingerprint == specs.fingerprint(service)
                for c in present
            )
            if fits and keeping(state, view, slot).holder is None:
                found.append(slot)
        return found

    def inherit(self, state: State, containers: Containers, draft: Draft) -> None:
        """This host had another id before its agent's disk was lost. Say that the data of that node are here."""
        for slot, home in state.at_home.items():
            if home.node in self._node.enrolment.former and containers.get(slot):
                draft.settle(replace(home, node=self._node.node, turn=home.turn + 1))

    # Promises

    def observe_containers(self, state: State, containers: Containers, now: float, wake_up: WakeUp) -> None:
        """Take in what the containers of this node's slots look like now."""
        kept = set()
        for promise in state.promises_of(self._node.node):
            kept.add(promise.slot)
            policy = restart_policy(state, promise)
            if policy is None or promise.slot in self._busy:
                continue
            restart_state = self.restart_states.get(promise.slot, RestartState())
            ending = state.ending(promise) if restart_state == RestartState() else None
            known = restart_state if ending is None else RestartState(completed=True, reason=ending.reason)
            container = _container(state, containers, promise)
            if container is not None and self._was_unwatched(promise) and may_have_been_shut_down(container):
                self._stopped[promise.slot] = container.id, container.started_at_s
            seen = observe(self._after_shutdown(state, promise, known, container, policy), container, policy, now)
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
        self._without_data &= kept
        self._start_first.forget_outdated(state, self._node.node)
        self._slow_stops = {slot: at for slot, at in self._slow_stops.items() if slot in kept}
        self._replacements.forget_outdated(state, kept)
        self._stopped = {slot: run for slot, run in self._stopped.items() if slot in kept}
        own = state.promises_of(self._node.node)
        self._unwatched = {p.slot for p in own if self._node.engines.away_since(self._runtime(state, p)) is not None}
        self._node.failures.observe(self._id, [one for p in own for one in self._failed(state, p, containers)])

    def _after_shutdown(
        self,
        state: State,
        promise: Promise,
        restart_state: RestartState,
        container: Container | None,
        policy: RestartPolicy,
    ) -> RestartState:
        """Change ``restart_state`` so that a server restarts if a host or engine shutdown may have stopped it."""
        if policy.condition is not RestartCondition.ON_FAILURE or _is_job(state, promise):
            return restart_state
        if (away_since := self._node.engines.away_since(self._runtime(state, promise))) is not None:
            return engine_lost(restart_state, away_since)
        # A document of format 1 has no endings: only the reason tells that the container had completed before.
        return (
            interrupted(restart_state, container)
            if self._was_unwatched(promise) and promise.reason_code is not ReasonCode.COMPLETED
            else restart_state
        )

    def _was_unwatched(self, promise: Promise) -> bool:
        """Whether this is the first look at the promised container since this agent or its engine was down."""
        return promise.boot_epoch != self._node.boot_epoch or promise.slot in self._unwatched

    def _failed(self, state: State, promise: Promise, containers: Containers) -> Iterator[tuple[Container, str]]:
        """The promised container and the one that starts beside it, if they have failed, each with the cause."""
        slot, wanted = promise.slot, state.service(promise.slot)
        policies = {
            wanted_fingerprint(state, slot): None if wanted is None else wanted.restart,
            state.fingerprints.get((promise.generation, service_of(slot))): restart_policy(state, promise),
        }
        for container in containers.get(slot, ()):
            policy = policies.get(container.labels.fingerprint)
            is_stopped = (container.id, container.started_at_s) == self._stopped.get(slot)
            if policy is not None and not is_stopped and (reason := failure_of(container, policy)):
                yield container, reason

    def restate(
        self, state: State, view: ClusterView, containers: Containers, draft: Draft, now: float, wake_up: WakeUp
    ) -> None:
        """State each of this node's promises as it now has to be stated."""
        for promise in state.promises_of(self._node.node):
            stated = self._stated(state, view, promise, containers, now, wake_up)
            home = after_others(state, promise.node, promise.slot) if promise.slot in self._without_data else None
            if home is not None:
                draft.settle(home)
                stated = self._withdrawn(promise, Withdrawal("its data are elsewhere"))
            has_to_stay = not self._node.advertising.is_draining and self._has_to_stay(state, view, promise.slot)
            if stated.yielding and has_to_stay:
                stated = replace(stated, yielding=False)  # Whatever is wrong with it, nobody else could take it.
            if containers.get(promise.slot) and not stated.yielding and stated.state is not PromiseState.WITHDRAWN:
                self._state_home(state, promise, containers, draft)
            if stated != promise:
                draft.promise(stated)
                self._tell_of_change(state, promise, stated)
                if stated.once_healthy and not promise.once_healthy:
                    self._tell_of_data_left_behind(state, containers, stated)
                if self._has_failed_for_good(state, promise, stated):
                    draft.judge(stated.generation, stated.slot)
            if stated.state is not PromiseState.WITHDRAWN or not is_wanted(state, view, promise.slot):
                self._consider_ending(state, promise, stated, draft)
            if trial := self._monitor.trial(state, view, promise, stated, draft):
                restart_state, is_alone = (
                    self.restart_states.get(promise.slot, RestartState()),
                    len(containers.get(promise.slot, ())) <= 1,
                )
                if promise.boot_epoch == self._node.boot_epoch:
                    trial = self._monitor.judged(state, trial, stated, restart_state, now, wake_up, is_alone=is_alone)
                if trial != state.trial(promise.node, promise.slot):
                    draft.try_out(trial)

    def _has_to_stay(self, state: State, view: ClusterView, slot: Slot) -> bool:
        """Whether the slot's data are here, or what it shares them with."""
        node = self._node.node
        is_released = (node, slot) in state.releases
        return places(state, view, slot) == {node} or (slot in self._with_anonymous_data and not is_released)

    def _consider_ending(self, state: State, promise: Promise, stated: Promise, draft: Draft) -> None:
        """Say whether the slot's container has ended for good.

        This node has to know it after a restart, and the others when it is gone. It counts no more once the slot is to
        have another container, or none.
        """
        slot, said, last = promise.slot, state.ending(promise), state.last_endings.get(promise.slot)
        if stated.state is PromiseState.WITHDRAWN or stated.generation != promise.generation:
            if last is not None and last.fingerprint:
                self._state_ending(state, slot, "", "", draft)
            return
        restart_state = self.restart_states.get(slot, RestartState())
        fingerprint = state.fingerprints.get((promise.generation, service_of(slot)))
        if restart_state.completed and said is None and fingerprint is not None:
            self._state_ending(state, slot, fingerprint, restart_state.reason, draft)
        elif said is not None and not restart_state.completed:
            self._state_ending(state, slot, "", "", draft)  # Somebody has started it again.

    def _state_ending(self, state: State, slot: Slot, fingerprint: str, reason: str, draft: Draft) -> None:
        if state.format >= ENDINGS_SINCE:
            last = state.last_endings.get(slot)
            draft.end(TerminalStatus(self._node.node, slot, 0 if last is None else last.turn + 1, fingerprint, reason))

    def _state_home(self, state: State, promise: Promise, containers: Containers, draft: Draft) -> None:
        """Say that the slot's data are here, if it has any: its container is there, and is about to write to them."""
        node, slot, service = self._node.node, promise.slot, state.promised(promise)
        if state.format < HOMES_SINCE or service is None or not state.has_data(slot):
            return
        may_make_paths = any(is_seeded(service, one) for one in service.mounts) or mounts_new_directory(state, service)
        if may_make_paths and _container(state, containers, promise) is None:
            return  # What is said to be here is not seeded or created any more.
        home, moved = state.at_home.get(slot), state.turns.get(slot)
        written = specs.sources(service)
        if home is None and (moved is None or moved.to in ("", node)) and self._is_synced_with_all():
            turn = 0 if moved is None else moved.turn
            since, host = promise.generation.clock, self._node.cluster.display_name(node)
            draft.settle(Home(node, slot, turn, since, written, host))
        elif home is not None and home.node == node and not set(written) <= set(home.sources):
            draft.settle(replace(home, sources=tuple(sorted({*written, *home.sources}))))

    def _stated(
        self, state: State, view: ClusterView, promise: Promise, containers: Containers, now: float, wake_up: WakeUp
    ) -> Promise:
        """``promise`` as this node now has to state it."""
        away_since = self._node.engines.away_since(self._runtime(state, promise))
        if away_since is not None:
            # The engine does not answer, but the programs of some containers are seen to run.
            containers = by_slot(self._node.engines.living(self._id))
        container = _container(state, containers, promise)
        withdrawal = reason_to_withdraw(state, view, promise)
        if withdrawal is None and away_since is None and self._is_to_start(promise, container):
            withdrawal = reason_not_to_start(state, view, promise)
        if withdrawal is not None:
            return self._withdrawn(promise, withdrawal)
        if promise.boot_epoch != self._node.boot_epoch:
            return self._stated_after_restart(state, view, promise, container)
        delay: UpdateDelay | None = None
        is_due = self._may_update(state, view, promise, away_since, now)
        waiting = awaited(state, view, promise.slot) if is_due and promise.slot not in self._start_first else ""
        if is_due and not waiting and self._monitor.delays(state, view, promise, now, wake_up):
            waiting = "it lets the delay pass"
        if is_due and not waiting:
            moved = self._moved(state, view, promise, containers, now, wake_up)
            if isinstance(moved, Promise):
                return moved
            delay = moved
        if away_since is None:
            stated = self._observed(state, view, promise, container, now)
            if stopping := self._slow_stop(state, stated, containers, now, wake_up):
                stated = replace(stated, reason=stopping)
        else:
            _wake_up_at_limits(away_since, now, wake_up)
            if container is None or now - away_since < ENGINE_NOTICE_S:
                return _unseen(promise, now - away_since)
            stated = _seen_to_live(promise)
        if delay is not None and stated.state is PromiseState.HEALTHY:
            stated = _not_updated(promise, stated, delay)
        if waiting and stated.state is PromiseState.HEALTHY:
            stated = replace(stated, reason=update_waiting(waiting))
        if self._node.advertising.is_draining or is_left_behind(state, view, promise):
            return replace(stated, yielding=True)
        return replace(stated, instead_of=relieved(state, view, stated))

    def _moved(
        self, state: State, view: ClusterView, promise: Promise, containers: Containers, now: float, wake_up: WakeUp
    ) -> Promise | UpdateDelay:
        """``promise``, whose turn it is, at the effective generation; or why it is not there yet."""
        slot, container = promise.slot, _container(state, containers, promise)
        if slot not in self._start_first and (
            delay := self._replacements.delay(state, containers, promise, now, wake_up)
        ):
            return delay
        if elsewhere := reason_not_to_start(state, view, promise):
            return UpdateDelay(elsewhere.reason)
        is_serving = (
            promise.state is PromiseState.HEALTHY and not self.restart_states.get(slot, RestartState()).completed
        )
        if is_serving and starts_first(state, promise):
            if container is None or not container.anonymous_volumes:
                return self._moved_beside(state, promise, containers.get(slot, ()), now, wake_up)
            words = "the old container has to stop first: two must not write to the volumes that its image declares"
            self._node.events.tell("volumes", words, deployment=state.name, slot=slot)
        self._slow_stops[slot] = now + SLOW_STOP_S
        wake_up.by(now + SLOW_STOP_S)
        return self._updated(state, promise, container)

    def _moved_beside(
        self, state: State, promise: Promise, present: Sequence[Container], now: float, wake_up: WakeUp
    ) -> Promise | UpdateDelay:
        """Likewise, where the promise moves only once the new container is healthy."""
        slot, service = promise.slot, state.services[service_of(promise.slot)]
        self._replacements.end(state, slot)
        new, restart_state = self._start_first.observe(state, slot, present, now, wake_up)
        fares = outcome(replace(promise, state=PromiseState.STARTING), new, restart_state, now)
        if fares.reason_code is ReasonCode.PAUSED:
            return UpdateDelay(note="the new one is paused")
        if fares.state is PromiseState.FAILING:
            self._monitor.successor_failed(slot, fares.reason)
            return UpdateDelay(f"the new one fails: {fares.reason}")
        is_connected = new is not None and not self._wiring(state, slot, service).outdates(new)
        if fares.state is not PromiseState.HEALTHY or not is_connected or slot in self._busy:
            return UpdateDelay(note="" if restart_state.failures >= FAILURES_TO_FAIL else STARTS_BESIDE)
        moved = self._updated(state, promise, None)
        self.restart_states[slot] = restart_state
        return replace(moved, state=fares.state, once_healthy=True, reason=fares.reason)

    def _slow_stop(self, state: State, promise: Promise, containers: Containers, now: float, wake_up: WakeUp) -> str:
        """What to say while the container that an update replaces does not heed its stop signal; empty: nothing."""
        slow_at = self._slow_stops.get(promise.slot)
        if slow_at is None or promise.state is not PromiseState.STARTING:
            self._slow_stops.pop(promise.slot, None)
            return ""
        if now < slow_at:
            wake_up.by(slow_at)
            return ""
        old = next(filter(self._node.engines.is_being_stopped, containers.get(promise.slot, ())), None)
        return "" if old is None else f"stopping the old one, up to {_grace_s(state, old):g} s"

    def _is_to_start(self, promise: Promise, container: Container | None) -> bool:
        """Whether nothing runs on the slot, and that is not to stay so."""
        is_running = container is not None and container.state is ContainerState.RUNNING
        is_completed = self.restart_states.get(promise.slot, RestartState()).completed
        return not is_running and not is_completed and promise.slot not in self._busy

    def _withdrawn(self, promise: Promise, withdrawal: Withdrawal) -> Promise:
        keeper = f", now by {self._node.cluster.display_name(withdrawal.keeper)}" if withdrawal.keeper else ""
        return replace(promise, state=PromiseState.WITHDRAWN, reason=withdrawal.reason + keeper)

    def _observed(
        self, state: State, view: ClusterView, promise: Promise, container: Container | None, now: float
    ) -> Promise:
        """``promise`` by what its engine says of the container; as it was while an operation is under way."""
        if promise.slot in self._busy:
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
        return awaited_before_start(state, view, promise) or self._wiring(state, promise.slot, service).missing

    def _may_update(
        self, state: State, view: ClusterView, promise: Promise, away_since: float | None, now: float
    ) -> bool:
        """Whether it is this promise's turn to move to the effective generation."""
        # With each deploy, what fails or was given up is tried again, even if its container stays the same.
        tries_again = promise.state is PromiseState.FAILING and promise.generation != state.effective
        if state.is_current(promise) and not tries_again:
            return False
        # An engine that is back soon will tell whether something runs that has to wait for its successor.
        if away_since is not None and now - away_since < ENGINE_PATIENCE_S:
            return False
        return state.is_understood(promise.slot) and (
            promise.slot in self._start_first or not waits_for(state, view, promise)
        )

    def _updated(self, state: State, promise: Promise, container: Container | None) -> Promise:
        """``promise`` at the effective generation. Its container is replaced, unless the spec wants the same one."""
        assert state.effective is not None
        is_same = state.is_current(promise)
        self._start_first.end(promise.slot)
        self.restart_states[promise.slot] = reset(container) if is_same else RestartState()
        self._replacements.end(state, promise.slot)
        return replace(
            promise,
            generation=state.effective,
            state=PromiseState.STARTING,
            once_healthy=is_same and promise.once_healthy,
            yielding=self._node.advertising.is_draining,
            reason="",
        )

    def _stated_after_restart(
        self, state: State, view: ClusterView, promise: Promise, container: Container | None
    ) -> Promise:
        """``promise``, which this node made before its last start.

        It goes on with what still runs. What does not run here, and is healthy elsewhere, it withdraws, unless the data
        that count are here. The rest it starts again. Until it can tell these apart it says nothing.
        """
        boot_epoch = self._node.boot_epoch
        if container is not None and container.state is ContainerState.RUNNING:
            if promise.boot_epoch < view.host_epoch(promise.node):  # It is another run than the one that was healthy.
                return replace(promise, boot_epoch=boot_epoch, state=PromiseState.STARTING, reason="")
            return replace(promise, boot_epoch=boot_epoch)
        if self._node.engines.away_since(self._runtime(state, promise)) is not None or not self._is_synced_with_all():
            return promise
        is_home = home_of(state, promise.slot) == self._node.node
        for rival in live_promises(state, view, promise.slot):
            if rival.node != promise.node and is_believed_healthy(rival, view) and not is_home:
                name = self._node.cluster.display_name(rival.node)
                return replace(promise, state=PromiseState.WITHDRAWN, reason=f"kept by {name} since this node was away")
        if self.restart_states.get(promise.slot, RestartState()).completed:
            return replace(promise, boot_epoch=boot_epoch)
        return replace(promise, boot_epoch=boot_epoch, state=PromiseState.STARTING, reason="")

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
        return (
            not self._node.advertising.is_draining
            and self._node.engines.away_since(self._runtime(state, stated)) is None
        )

    def _runtime(self, state: State, promise: Promise) -> str | None:
        service = state.promised(promise)
        return None if service is None else self._node.engines.runtime_for(service)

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
                seen[promise.slot] = [c for c in containers.get(promise.slot, ()) if not _is_next(state, promise, c)]
        draining = self._draining(state, view, wanted, unwanted, seen, now, wake_up)
        seen = {slot: [c for c in present if c not in draining] for slot, present in seen.items()}
        # Unless the new container runs already, it needs the address and the ports of the one that drains.
        serving = {promise.slot for promise in state.promises_of(self._node.node) if serves(promise)}
        held = {container.labels.slot for container in draining} - serving
        self._stop_the_miswired(state, wanted, containers)
        being_read = self._node.failures.being_read(self._id)
        for operation in operations(
            wanted, unwanted, seen, self.restart_states, frozenset(self._busy | being_read | held), now
        ):
            if isinstance(operation, Start) and self._waits(state, view, operation.slot, operation.service):
                continue
            if not isinstance(operation, Start) or not self._has_to_state_home(state, operation.slot, durable_homes):
                self._perform(state, operation)
            elif not containers.get(operation.slot):
                self._create_first(state, operation)
        for slot in self._replacements.due(now):
            if slot in wanted:
                self._create_successor(state, slot)
        for slot in wanted:
            if slot in self._start_first and slot not in self._busy and slot not in being_read:
                self._operate_beside(state, slot, containers.get(slot, ()), now)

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
        for slot in self._slow_stops.keys() & {container.labels.slot for container in surplus} - self._busy:
            self._slow_stops[slot] = now + SLOW_STOP_S  # It counts from the stop signal.
            wake_up.by(now + SLOW_STOP_S)
        return self._drains.draining(state, view, surplus, now, wake_up)

    def _operate_beside(self, state: State, slot: Slot, present: Sequence[Container], now: float) -> None:
        """Have the container run that starts before the promised one stops."""
        assert state.effective is not None
        service, fingerprint = state.services[service_of(slot)], wanted_fingerprint(state, slot)
        runtime, wired = self._node.engines.runtime_for(service), self._wiring(state, slot, service)
        if runtime is None or self._node.engines.away_since(runtime) is not None or wired.missing:
            return
        miswired = next((c for c in present if c.labels.fingerprint == fingerprint and wired.outdates(c)), None)
        due = (
            Stop(miswired, "its network has changed")
            if miswired
            else self._start_first.next_operation(slot, present, now)
        )
        if isinstance(due, Start) and self._may_start(service, wired):
            self._busy.add(slot)
            self._node.supply.launch(runtime, self._request(state, slot, service, state.effective))
        elif isinstance(due, Stop):
            self._perform(state, due)

    def _stop_the_miswired(self, state: State, wanted: Mapping[Slot, Wanted], containers: Containers) -> None:
        """Remove containers whose addresses are somebody else's now, or whose owners have started anew."""
        for slot, want in wanted.items():
            wired = [
                c for c in containers.get(slot, ()) if c.labels.wiring and c.labels.fingerprint == want.fingerprint
            ]
            if wired and slot not in self._busy and not self.restart_states.get(slot, RestartState()).completed:
                for container in filter(self._wiring(state, slot, want.service).outdates, wired):
                    self._perform(state, Stop(container, "its network has changed"))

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
            if slot not in self._busy and not (container.state is ContainerState.RUNNING and has_to_wait(slot)):
                self._perform(state, Stop(container, "the deployment was removed"))
        return not containers and not self.is_busy

    def operated(self, state: State, slot: Slot, error: str, now: float) -> None:
        """An operation on ``slot`` has ended. ``error`` empty: it worked."""
        self._busy.discard(slot)
        if self._start_first.operated(slot, error, now) or not error:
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
        if slot in self._preparing:
            self._preparing.discard(slot)
            if not error:
                self._without_data.add(slot)
            self.operated(state, slot, error, now)
            return
        self._replacements.created(state, slot, error, now)

    def _create_successor(self, state: State, slot: Slot) -> None:
        service = state.service(slot)
        runtime = None if service is None else self._node.engines.runtime_for(service)
        if service is None or runtime is None or self._node.engines.away_since(runtime) is not None:
            return
        if self._wiring(state, slot, service).missing or not self._node.supply.check(self._id, service):
            return
        assert state.effective is not None
        self._replacements.creating.add(slot)
        self._node.supply.launch(runtime, self._request(state, slot, service, state.effective), only_creates=True)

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
        return not self._may_start(service, self._wiring(state, slot, service))

    def _may_start(self, service: Service, wired: NetworkAttachments) -> bool:
        """Whether this host has the container's image and files, and answers its first DNS query."""
        return self._node.supply.check(self._id, service) and self._node.networks.check(self._id, wired.attachments)

    def _wiring(self, state: State, slot: Slot, service: Service) -> NetworkAttachments:
        return wiring(self._id, self._node, state, slot, service)

    def _create_first(self, state: State, start: Start) -> None:
        """Create the container without starting it: then this node says that the slot's data are here."""
        promise, runtime = state.promise(self._node.node, start.slot), self._node.engines.runtime_for(start.service)
        if promise is not None and runtime is not None:
            self._busy.add(start.slot)
            self._preparing.add(start.slot)
            request = self._request(state, start.slot, start.service, promise.generation)
            self._node.supply.launch(runtime, request, only_creates=True)

    def _perform(self, state: State, operation: Start | Stop) -> None:
        match operation:
            case Start(slot, service):
                promise = state.promise(self._node.node, slot)
                runtime = self._node.engines.runtime_for(service)
                if promise is None or runtime is None:
                    return
                self._busy.add(slot)
                self._without_data.discard(slot)
                request = self._request(state, slot, service, promise.generation)
                self._node.supply.launch(runtime, request)
            case Stop(container):
                self._busy.add(container.labels.slot)
                self._stopped[container.labels.slot] = container.id, container.started_at_s
                self._node.engines.stop_container(
                    self._id, container.labels.slot, container, _grace_s(state, container)
                )

    def _request(self, state: State, slot: Slot, service: Service, generation: Generation) -> StartRequest:
        fingerprint = specs.fingerprint(service)
        labels = Labels(self._id, slot, str(generation), fingerprint, self._node.node)
        name = container_name(state.name, slot, self._node.node, fingerprint)
        host = self._node.cluster.display_name(self._node.node)
        named = specs.on_host(service, state.name, index_of(slot), self._node.node, host)
        request = StartRequest(name, state.name, labels, named, index_of(slot))
        return self._wiring(state, slot, service).applied_to(request)


def _wake_up_at_limits(away_since: float, now: float, wake_up: WakeUp) -> None:
    """An engine has been away since ``away_since``: look again when that begins to mean something."""
    for limit_s in (ENGINE_NOTICE_S, ENGINE_PATIENCE_S):
        if now - away_since < limit_s:
            wake_up.by(away_since + limit_s)


def _unseen(promise: Promise, away_s: float) -> Promise:
    """``promise`` while its engine does not answer, and nobody can tell whether its container runs.

    At first nothing is said of it. Then the promise is failing, and after a while somebody else may take over.
    """
    if away_s < ENGINE_NOTICE_S:
        return promise
    yielding = promise.yielding or away_s >= ENGINE_PATIENCE_S
    return replace(promise, state=PromiseState.FAILING, yielding=yielding, reason=UNANSWERED)


def _seen_to_live(promise: Promise) -> Promise:
    """``promise`` while its engine does not answer, but its container's program is seen to run."""
    yielding = promise.yielding and promise.state is not PromiseState.HEALTHY
    return replace(promise, yielding=yielding, reason=f"{UNANSWERED}; the program runs on")


def _not_updated(promise: Promise, stated: Promise, delay: UpdateDelay) -> Promise:
    """``stated``, which is healthy, of a container that cannot be replaced yet.

    If it is this host that lacks something, another one may take over. What runs here ends when that one is healthy.
    Until then the first reason stays: each new one would be a write.
    """
    reason = stated.reason
    if delay.note:
        reason = delay.note
    elif promise.reason_code is ReasonCode.NOT_UPDATED:
        reason = promise.reason
    elif delay.reason:
        reason = not_updated(delay.reason)
    return replace(stated, reason=reason, yielding=delay.is_local)


def _is_job(state: State, promise: Promise) -> bool:
    spec = state.spec if state.is_current(promise) else state.specs.get(promise.generation)
    service = None if spec is None else spec.service(service_of(promise.slot))
    return spec is not None and service is not None and is_job(spec, service)


def _container(state: State, containers: Containers, promise: Promise) -> Container | None:
    """The container that keeps ``promise``, the running one if there are several."""
    wanted = state.fingerprints.get((promise.generation, service_of(promise.slot)))
    matching = [c for c in containers.get(promise.slot, ()) if c.labels.fingerprint == wanted]
    return next((c for c in matching if c.state is ContainerState.RUNNING), next(iter(matching), None))


def _is_next(state: State, promise: Promise, container: Container) -> bool:
    """Whether ``container`` is to replace the promised one: it waits for that, or starts beside it."""
    if state.is_current(promise) or container.labels.fingerprint != wanted_fingerprint(state, promise.slot):
        return False
    return is_successor(state, container) or starts_first(state, promise)


def _grace_s(state: State, container: Container) -> float:
    """How long a container may take to end, by the spec that it was started from; Compose's default if that is lost."""
    for generation, spec in state.specs.items():
        if str(generation) == container.labels.generation:
            service = spec.service(service_of(container.labels.slot))
            if service is not None:
                return service.stop_grace_period_s
    return DEFAULT_GRACE_S
