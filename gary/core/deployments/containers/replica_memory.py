"""Follow the memory of one deployment's replicas on this node. Nothing happens until the host has been measured.

Growth is recorded at once, and shrinking only when it lasts, so a program that collects garbage causes no writes
(rule 6). A replica that has come from another host is the kernel's first victim until one of its runs has settled.
So is the new container of a start-first update, while the old one runs.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from gary.core.deployments.documents.document_store import DocumentStore
from gary.core.deployments.documents.document_sync import DocumentSync
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.documents.state import State
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.assignment import live_promises
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.memory_needs import UNKNOWN_BYTES, measured_bytes, memory_need, overlap_bytes
from gary.core.deployments.scheduling.memory_records import MemoryRecord
from gary.core.deployments.scheduling.placement import DEFAULT_MEMORY_BYTES
from gary.core.deployments.updates.choose_settings import is_job, wanted_fingerprint
from gary.core.deployments.updates.start_first import StartFirst
from gary.core.host.memory_room import MIB, NO_NEED, MemoryNeed, MemorySample
from gary.core.io.io_requests import SetOomVictims
from gary.model.identity import DeploymentId, Slot
from gary.runtime.base import Container, ContainerState

STEP_BYTES = 16 * MIB
GROWTH, SHRINKAGE = 9 / 8, 3 / 4
"""A record stays while the use is between these multiples of it."""
SHRINK_S = 600.0
"""How long a replica must use less memory before its record shrinks."""
STARTUP_S = 30.0
"""Until a container is this old, its measurement says little about its size."""
SETTLE_S = 300.0
"""Until a container is this old, it is expected to reach its recorded size once."""
DATA_SHARE = 1 / 10
"""A replica with data ranks as at least this share of its host. It needs page cache, and no rebalance moves it."""


@dataclass(slots=True)
class SizeFilter:
    """Turns measurements into a size that rarely changes. ``peak_bytes``: the highest one since ``low_since``."""

    low_since: float
    peak_bytes: int = 0

    def size_bytes(self, recorded_bytes: int, used_bytes: int, now: float) -> int:
        self.peak_bytes = max(self.peak_bytes, used_bytes)
        is_low = used_bytes < recorded_bytes * SHRINKAGE
        if is_low and now < self.low_since + SHRINK_S:
            return recorded_bytes
        rounded_bytes = max(DEFAULT_MEMORY_BYTES, self.peak_bytes + -self.peak_bytes % STEP_BYTES)
        self.low_since, self.peak_bytes = now, 0
        return rounded_bytes if is_low or used_bytes > recorded_bytes * GROWTH else recorded_bytes


@dataclass(slots=True)
class _Run:
    """``is_victim`` is None at first, because an earlier agent may have raised the container's score."""

    container: Container
    since: float
    filter: SizeFilter
    used_bytes: int | None = None
    is_victim: bool | None = None
    peak_bytes: int = 0


class ReplicaMemory:
    """``newcomers``: the slots that this node has taken from another one. ``SlotAdmission`` adds them.

    ``starting_first``: the slots that have, or are about to get, a second container.
    """

    def __init__(
        self,
        id: DeploymentId,
        here: MemberNode,
        store: DocumentStore,
        sync: DocumentSync,
        view: Callable[[], ClusterView],
        newcomers: set[Slot],
        starting_first: StartFirst,
    ) -> None:
        self._id = id
        self._node = here
        self._store = store
        self._sync = sync
        self._view = view
        self._newcomers = newcomers
        self._starting_first = starting_first
        self._runs: dict[Slot, _Run] = {}

    def measured(self, sample: MemorySample) -> None:
        here, state = self._node, self._store.state
        if not self._runs and not state.promises_of(here.node):
            return
        self.follow_containers()
        here.advertising.reservations.invalidate(self._id)
        for run in self._runs.values():
            run.used_bytes = sample.containers.get(run.container.id)
            run.peak_bytes = max(run.peak_bytes, run.used_bytes or 0)
        if not self._sync.is_synced or self._store.failure or here.is_expelled:
            return
        if records := [record for own in state.promises_of(here.node) if (record := self._new_record(state, own))]:
            draft = self._store.document.draft()
            for record in records:
                draft.record_memory(record)
            self._sync.write(draft, here.clock.now)

    def arriving(self, own: Promise) -> MemoryNeed:
        """Return what the replica of this node's promise may take beyond the last measurement."""
        state, sample = self._store.state, self._node.advertising.memory_sample
        if sample is None or not _keeps_running(state, own):
            return NO_NEED
        run = self._runs.get(own.slot)
        is_old = run is not None and run.container.labels.fingerprint != wanted_fingerprint(state, own.slot)
        if is_old and own.slot in self._starting_first:
            return MemoryNeed(overlap_bytes(state, own.slot))
        age_s, used_bytes = (self._node.clock.now - run.since, run.used_bytes or 0) if run else (0.0, 0)
        is_growing = age_s < (SETTLE_S if own.slot in state.memory_use else STARTUP_S)
        expected_bytes = memory_need(state, own.slot).expected_bytes
        has_arrived = run is not None and run.peak_bytes + STEP_BYTES > expected_bytes
        size_bytes = expected_bytes if is_growing and not has_arrived else used_bytes
        guess_bytes = int(sample.total_bytes * DATA_SHARE) if state.data.has_data(own.slot) else 0
        if age_s < STARTUP_S and own.slot not in self._newcomers:
            guess_bytes = max(guess_bytes, UNKNOWN_BYTES)
        return MemoryNeed(size_bytes - used_bytes, max(0, guess_bytes - size_bytes))

    def follow_containers(self) -> None:
        """Note the containers that have started, and tell the kernel which of them to kill first."""
        here, state, now = self._node, self._store.state, self._node.clock.now
        if here.advertising.memory_sample is None:
            return
        promised = {own.slot: state.versions.promised(own) for own in state.promises_of(here.node)}
        self._newcomers.intersection_update(promised)
        containers = sorted((*here.engines.containers(self._id), *here.engines.living(self._id)), key=_run_order)
        running = [each for each in containers if each.state is ContainerState.RUNNING]
        newest = {each.labels.slot: each for each in running}
        doubled = {each.labels.slot for each in running if each.id != newest[each.labels.slot].id}
        before, self._runs, changes = self._runs, {}, dict[str, bool]()
        for slot, container in newest.items():
            if (service := promised.get(slot)) is None:
                continue
            run = before.get(slot)
            if run is None or _run_order(run.container) != _run_order(container):
                run = _Run(container, now, SizeFilter(now))
            self._runs[slot] = run
            if now >= run.since + SETTLE_S:
                self._newcomers.discard(slot)
            if container.labels.fingerprint == wanted_fingerprint(state, slot):
                service = state.service(slot) or service
            is_victim = slot in self._newcomers or slot in doubled
            if run.is_victim is not is_victim and "oom_score_adj" not in dict(service.settings):
                run.is_victim = changes[container.id] = is_victim
        if changes:
            here.questions.ask(SetOomVictims(changes), lambda _: None, self._report_failure)

    def _report_failure(self, error: str) -> None:
        message = f"cannot change the OOM score of a new container: {error}"
        self._node.events.tell("container", message, deployment=self._store.state.name)

    def _new_record(self, state: State, own: Promise) -> MemoryRecord | None:
        run, instance = self._runs.get(own.slot), own.generation.instance
        if run is None or run.used_bytes is None or instance in state.removed or not _keeps_running(state, own):
            return None
        if (last := state.memory_use.get(own.slot)) is None:
            # Without a record, it counts as its largest sibling. So it needs one even if it stays small.
            sibling_bytes = measured_bytes(state, own.slot)
            if run.used_bytes + STEP_BYTES <= sibling_bytes and self._node.clock.now < run.since + STARTUP_S:
                return None
            last = MemoryRecord(0, own.slot, instance, "" if sibling_bytes else own.node, DEFAULT_MEMORY_BYTES)
        size_bytes = run.filter.size_bytes(last.used_bytes, run.used_bytes, self._node.clock.now)
        if (last.host, last.used_bytes) == (own.node, size_bytes):
            return None
        # During a handover, two nodes run the slot. They must not overwrite each other's records without end.
        claims = (each.claim for each in live_promises(state, self._view(), own.slot))
        if max(claims, default=None) != own.claim:
            return None
        is_waived = last.is_waived and last.host == own.node
        return MemoryRecord(last.turn + 1, own.slot, instance, own.node, size_bytes, is_waived)


def _run_order(container: Container) -> tuple[float, str]:
    return container.started_at_s, container.id


def _keeps_running(state: State, own: Promise) -> bool:
    service = state.service(own.slot)
    if state.spec is None or service is None:
        return False
    return not (is_job(state.spec, service) or state.exits.status_of(own))
