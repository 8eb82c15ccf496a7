"""Count the crashes of each version of this node's slots, and record those that keep crashing. No IO.

A crash is an exit that counts as a failure, or a failed health check that ends the run. The restart backoff forgets it
after seconds. This count lasts, so it also finds a program that works for minutes between its crashes.

The third crash begins a loop. The loop ends when a run has been healthy twice as long as the runs between the crashes.
So a program that only waited for its database recovers at once, and one that crashes at intervals never does.

The first two crashes of a new version are recorded too, so that a later rollback can avoid it.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

from gary.core.deployments.containers.crash_loops import crash_loop_of, promised_fingerprint
from gary.core.deployments.containers.crash_records import MEMORY_S, CrashLoop
from gary.core.deployments.containers.dependency_outages import DependencyOutages
from gary.core.deployments.containers.restart_backoff import RestartState
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.fact_values import REASON_LENGTH_MAX
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.assignment import live_promises
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.updates.choose_settings import is_job, wanted_fingerprint
from gary.model.identity import Slot

LOOP_CRASHES = 3
PROOF_FACTOR = 2
EARLY_S = 600.0
"""A version is new for this long after it has replaced another one here, or else after its deploy."""


@dataclass(slots=True)
class Crashes:
    """The recent crashes of one version of a slot.

    ``first_s``, ``longest_s``: how long the run before the first one was healthy, and the longest of the later runs.
    ``is_excused``: a dependency was not ready for the last one. ``is_unreported``: the update does not know of it yet.
    ``early_at_s``: the Unix time of the last one before a loop, if they began while the version was new.
    """

    count: int = 0
    first_s: float = 0.0
    longest_s: float = 0.0
    reason: str = ""
    is_excused: bool = False
    is_unreported: bool = False
    early_at_s: int = 0

    @property
    def proof_s(self) -> float:
        """How long a run must be healthy to end the loop. The first run may have lasted for months."""
        return min(MEMORY_S, PROOF_FACTOR * self.longest_s)


class CrashCounter:
    """The crashes of one deployment's containers on this node, by slot and configuration hash. Kept in memory."""

    def __init__(self, here: MemberNode, dependencies: DependencyOutages) -> None:
        self._node = here
        self._dependencies = dependencies
        self._crashes: dict[tuple[Slot, str], Crashes] = {}
        self._updated_at: dict[Slot, float] = {}

    def of(self, slot: Slot, fingerprint: str) -> Crashes | None:
        return self._crashes.get((slot, fingerprint))

    def count(self, state: State, slot: Slot, fingerprint: str, before: RestartState, reason: str, now: float) -> None:
        """Count a crash of the run that ``before`` describes."""
        crashes = self._crashes.setdefault((slot, fingerprint), Crashes())
        well_s = before.well_s(now)
        if crashes.count:
            crashes.longest_s = max(crashes.longest_s, well_s)
        else:
            crashes.first_s = well_s
        crashes.count, crashes.reason = crashes.count + 1, reason[:REASON_LENGTH_MAX]
        crashes.is_excused = self._dependencies.was_unready(slot, before.since_s if before.running else now)
        crashes.is_unreported |= not crashes.is_excused and fingerprint == wanted_fingerprint(state, slot)
        own, has_earlier = state.promise(self._node.node, slot), len(state.specs) > 1
        if own and has_earlier and crashes.count < LOOP_CRASHES and not crashes.is_excused:
            starts_first = fingerprint != promised_fingerprint(state, own)
            if crashes.early_at_s or starts_first or self.is_new(own):
                crashes.early_at_s = int(self._node.clock.wall_s())

    def updated(self, state: State, before: Promise, now: float) -> None:
        """Note that an update replaces the container of ``before``. A restart gives the same one a fresh start."""
        if promised_fingerprint(state, before) != wanted_fingerprint(state, before.slot):
            self._updated_at[before.slot] = now
        elif not state.versions.is_current(before):
            self._crashes[before.slot, promised_fingerprint(state, before)] = Crashes()

    def is_new(self, promise: Promise) -> bool:
        """Whether the promised version is in its first minutes."""
        if promise.slot in self._updated_at:
            return self._node.clock.now < self._updated_at[promise.slot] + EARLY_S
        return self._node.clock.wall_s() < (promise.generation.clock >> 16) / 1000 + EARLY_S

    def retain(self, state: State, own: tuple[Promise, ...]) -> None:
        """Forget all versions but those that the promises ``own`` run, or are about to run."""
        if self._crashes or self._updated_at:
            kept = {
                (p.slot, each)
                for p in own
                for each in (promised_fingerprint(state, p), wanted_fingerprint(state, p.slot))
            }
            self._crashes = {place: crashes for place, crashes in self._crashes.items() if place in kept}
            self._updated_at = {p.slot: self._updated_at[p.slot] for p in own if p.slot in self._updated_at}

    def record(
        self,
        state: State,
        view: ClusterView,
        stated: Promise,
        run: RestartState | None,
        draft: Draft,
        now: float,
        wake_up: WakeUp,
    ) -> None:
        """Write the beginning or the end of the slot's crash loop. ``run``: the state of the promised container."""
        if not (self._crashes or state.crash_loops):
            return
        own, loop = state.crash_loops.get((stated.node, stated.slot)), None
        if stated.state is not PromiseState.WITHDRAWN:
            loop = self._follow(state, view, stated, run or RestartState(), now, wake_up)
        if loop is None and own is not None:
            loop = replace(own, is_over=True)
        loop = self._with_early_crash(state, stated, loop)
        if loop is not None and loop != own:
            draft.record_crash_loop(loop)

    def _with_early_crash(self, state: State, stated: Promise, loop: CrashLoop | None) -> CrashLoop | None:
        fingerprint = promised_fingerprint(state, stated)
        crashes, is_wanted = self.of(stated.slot, fingerprint), fingerprint == wanted_fingerprint(state, stated.slot)
        if crashes is None or not crashes.early_at_s or not is_wanted or state.effective is None:
            return loop
        if loop is None or loop.fingerprint != fingerprint:
            loop = CrashLoop(stated.node, stated.slot, state.effective, fingerprint, "", 0, False, is_over=True)
        return replace(loop, crashed_at_s=crashes.early_at_s)

    def _follow(
        self, state: State, view: ClusterView, stated: Promise, run: RestartState, now: float, wake_up: WakeUp
    ) -> CrashLoop | None:
        """Return the loop that the slot is in now. Forget its crashes once a run has made up for them."""
        place, service = (stated.slot, promised_fingerprint(state, stated)), state.versions.promised(stated)
        if service is None or state.spec is None or state.effective is None or is_job(state.spec, service):
            return None
        loop = crash_loop_of(state, stated)
        if place not in self._crashes:  # The loop continues after a restart of the agent, and on another host.
            others = (crash_loop_of(state, each) for each in live_promises(state, view, stated.slot))
            loop = loop or next((each for each in others if each and each.fingerprint == place[1]), None)
            if loop is None:
                return None
            self._crashes[place] = Crashes(LOOP_CRASHES, 0.0, loop.proof_s / PROOF_FACTOR, loop.reason)
        crashes = self._crashes[place]
        is_looping = crashes.count >= LOOP_CRASHES
        if crashes.count and run.running and stated.state is PromiseState.HEALTHY:
            over_at_s = run.well_since_s + (crashes.proof_s if is_looping or crashes.is_excused else MEMORY_S)
            if now >= over_at_s:
                self._crashes[place] = Crashes(longest_s=crashes.longest_s if now < run.since_s + MEMORY_S else 0.0)
                return None
            wake_up.by(over_at_s)
        if not is_looping or run.completed:  # A container that is not restarted has another problem, or none.
            return None
        loop = loop or CrashLoop(
            stated.node, stated.slot, state.effective, place[1], crashes.reason, math.ceil(crashes.proof_s), False
        )
        own = state.crash_loops.get((stated.node, stated.slot))
        was_early = (
            own and own.is_early and own.fingerprint == place[1] and own.generation.is_same_version(loop.generation)
        )
        is_early = loop.is_early or was_early or (not crashes.is_excused and self.is_new(stated))
        return replace(loop, node=stated.node, is_early=bool(is_early))
