"""Send the IO requests for one group's store, one at a time, and remember what it contains."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import NamedTuple, TypeVar

from gary.core.io.base import IoRequest
from gary.core.io.snapshot_requests import ImportData, OpenStore, PullSnapshot, ReserveSpace
from gary.core.replication.failover.protocol import NO_TERM, Position, Record, first_term
from gary.core.replication.failover.records import Snapshot, name_of, read_snapshot
from gary.core.replication.node_interface import ReplicatingNode
from gary.core.replication.store.disk_load import DiskLoad
from gary.volumes.replication.snapshots import LIVE, Store, StoreContents, StoredSnapshot, WriteCheck
from gossip.backoff import Backoff

RETRY_S = 5.0
RETRY_S_MAX = 15.0
"""Short enough that a repaired host is in use again within half a minute."""
UNRETRIED_S = 30.0
"""A failure is forgotten when its retry has been possible for this long, and no step has wanted it."""
NOTICE_S = 1.0
"""How soon a ``WatchStore`` answers after a write."""
T = TypeVar("T")


class Watch(NamedTuple):
    """A ``WatchStore`` that has not been answered."""

    position: Position
    began_at: float
    ends_at: float


class LocalStore:
    """``contents`` is None until the store is open. ``errors``: why each kind of request failed the last time.

    A kind of request that has failed is not sent again until its backoff is over. ``wake`` sets a timer.
    ``record`` returns the node's record.
    ``size_bytes``: that of the last ``open``. ``running``: the kind of the request in progress.
    ``read_only_error``: the ``space_error`` of the last ``WriteCheck``.
    ``may_have_imported``: an import is running or has failed, so there may be live data that ``contents`` lacks.
    """

    def __init__(
        self,
        here: ReplicatingNode,
        wake: Callable[[float], None],
        report: Callable[[str], None],
        record: Callable[[], Record],
    ) -> None:
        self.contents: StoreContents | None = None
        self.snapshots: tuple[Snapshot, ...] = ()
        self.errors: dict[type, str] = {}
        self.running: type | None = None
        self.read_only_error = ""
        self._accepts_damage = self._is_awaited = self.may_have_imported = False
        self.size_bytes = 0
        self.watched: Watch | None = None
        self.load = DiskLoad()
        self._node = here
        self._wake = wake
        self._report = report
        self._record = record
        self._retries: dict[type, tuple[float, float]] = {}
        self._decoded: dict[StoredSnapshot, Snapshot] = {}
        self._current_s: dict[Position, float] = {}

    @property
    def is_busy(self) -> bool:
        return self.running is not None

    @property
    def newest(self) -> Position | None:
        """The newest snapshot, except those of a term that the agent has lost its record of. No node continues that.

        One from before the group last began does not count either: it may be very old, or of other volumes.
        A damaged one counts only beside live data: the holders need its changes, which are verified as they are sent.
        """
        record, is_any = self._record(), self.has_live_data or self._accepts_damage
        positions = (s.position for s in reversed(self.snapshots) if is_any or not self.is_damaged(s.position))
        return next(
            (each for each in positions if first_term(record) <= each.term <= record.term or record.term == NO_TERM),
            None,
        )

    @contextmanager
    def accepting_damage(self) -> Iterator[None]:
        """Let damaged snapshots count as the ``newest``, while an operator forces a start from one."""
        self._accepts_damage = True
        try:
            yield
        finally:
            self._accepts_damage = False

    @property
    def damage(self) -> str:
        """What is wrong with the live data or, if there is none, with every snapshot. Otherwise an empty string."""
        if self.contents is None or not (integrity := self.contents.integrity).damaged:
            return ""
        names = [LIVE] if self.has_live_data else [snapshot.name for snapshot in self.snapshots]
        return integrity.cause if names and integrity.damaged.issuperset(names) else ""

    def is_damaged(self, position: Position) -> bool:
        damaged = frozenset() if self.contents is None else self.contents.integrity.damaged
        return bool(damaged) and name_of(position) in damaged

    @property
    def has_live_data(self) -> bool:
        return self.contents is not None and self.contents.has_live_data

    @property
    def space_error(self) -> str:
        """The message that the store is full, or an empty string."""
        return self.contents.write_error if self.contents and self.contents.is_full else self.read_only_error

    def note_check(self, result: WriteCheck) -> None:
        self.read_only_error = result.space_error

    def find(self, position: Position | None) -> Snapshot | None:
        return next((snapshot for snapshot in reversed(self.snapshots) if snapshot.position == position), None)

    def current_s(self, position: Position | None) -> float:
        """Return the last Unix time at which the live data is known to have been the same as a snapshot, or 0."""
        if (snapshot := self.find(position)) is None:
            return 0.0
        clock, watch = self._node.clock, self.watched
        known_s = self._known_s(snapshot)
        if watch is None or watch.position != position or clock.now < watch.began_at + NOTICE_S:
            return known_s
        return max(known_s, min(clock.now, watch.ends_at) - NOTICE_S + clock.wall_offset_s)

    def _known_s(self, snapshot: Snapshot) -> float:
        """A time in the future would keep a copy young, so its age then counts from now."""
        if self._node.clock.is_future(self._current_s.get(snapshot.position, snapshot.taken_s)):
            self._current_s[snapshot.position] = self._node.clock.wall_s()
        return self._current_s.get(snapshot.position, snapshot.taken_s)

    def age_s(self, position: Position | None) -> float:
        """Return for how long a snapshot may have been missing writes."""
        return max(0.0, self._node.clock.wall_s() - self.current_s(position))

    def note_current(self, position: Position | None, at_s: float) -> None:
        if position is not None and (snapshot := self.find(position)) and at_s > self._known_s(snapshot):
            self._current_s[position] = self._node.clock.wall_s() if self._node.clock.is_future(at_s) else at_s

    def begin_watch(self, position: Position, ends_at: float) -> None:
        self.watched = Watch(position, self._node.clock.now, ends_at)

    def end_watch(self, position: Position) -> None:
        """Remember for how long the watch has shown the snapshot to be current."""
        self.note_current(position, self.current_s(position))
        self.watched = None

    def begin_pull(self) -> None:
        """Keep other requests away from the request for a ticket onwards, because it names the snapshots here."""
        self.running = PullSnapshot

    def end_pull(self) -> None:
        self.running = None

    def is_ready_for(self, kind: type) -> bool:
        retry_at, pause_s = self._retries.get(kind, (0.0, 0.0))
        if self._node.clock.now < retry_at:
            self._wake(retry_at)
            return False
        if kind in self.errors:
            self._retries[kind] = self._node.clock.now, pause_s  # It is still wanted, even if the store is busy.
        self.wake_when_free()
        return not self.is_busy

    def wake_when_free(self) -> None:
        """Advance the group after the running request, even if that is routine."""
        self._is_awaited = True

    def open(self, store: Store, size_bytes: int, done: Callable[[], None] = lambda: None) -> None:
        def opened() -> None:
            self.size_bytes = size_bytes
            done()

        self.change(OpenStore(store, size_bytes), opened)

    def change(
        self, request: IoRequest[StoreContents], done: Callable[[], None] = lambda: None, *, is_routine: bool = False
    ) -> None:
        """Send ``request`` if that is possible now, and call ``done`` if it succeeds.

        ``is_routine``: its success advances the group only if the store's condition has changed, or a step has waited.
        """

        def answered(contents: StoreContents) -> None:
            before = self._condition()
            self.update(contents)
            self._is_awaited |= self._condition() != before
            done()

        self.ask(request, answered, is_routine=is_routine)

    def _condition(self) -> object:
        return self.contents and replace(self.contents, snapshots=(), activity=None), self.newest

    def ask(self, request: IoRequest[T], answered: Callable[[T], None], *, is_routine: bool = False) -> None:
        kind, clock = type(request), self._node.clock

        def succeeded(result: T) -> None:
            self.running = None
            self.forget_failure(kind)
            answered(result)
            if self._is_awaited:
                self._wake(clock.now)

        def failed(reason: str) -> None:
            self.running = None
            self.record_failure(kind, reason)

        if self.is_ready_for(kind):
            self.running, self._is_awaited = kind, not is_routine
            self.may_have_imported |= kind is ImportData
            self._perform(request, succeeded, failed)

    def _perform(self, request: IoRequest[T], succeeded: Callable[[T], None], failed: Callable[[str], None]) -> None:
        perform = partial(self._node.questions.ask, request, succeeded, failed)
        if isinstance(request, ReserveSpace | ImportData):  # An import would take missing data for a new volume.
            self._node.deployments[request.store.deployment].data_gate.check(request.owner.services, perform, failed)
        else:
            perform()

    def record_failure(self, kind: type, reason: str, first_pause_s: float = RETRY_S) -> None:
        now, (_, pause_s) = self._node.clock.now, self._retries.get(kind, (0.0, 0.0))
        pause_s = Backoff(first_pause_s, RETRY_S_MAX).after(pause_s)
        self._retries[kind] = now + pause_s, pause_s
        if self.errors.get(kind) != reason:
            self._report(reason)
        self.errors[kind] = reason
        self._wake(now)

    def postpone(self, kind: type, pause_s: float) -> None:
        """Pause a kind of request as after a failure, but report none."""
        self._retries[kind] = self._node.clock.now + pause_s, 0.0
        self._wake(self._node.clock.now)

    def forget_failure(self, kind: type) -> None:
        self.errors.pop(kind, None)
        self._retries.pop(kind, None)

    def forget_unretried_failures(self) -> None:
        """Forget the failures of requests that are no longer needed. Only a success would end them otherwise."""
        for kind in list(self.errors):
            if kind is not self.running and self._node.clock.now >= self._retries[kind][0] + UNRETRIED_S:
                self.forget_failure(kind)

    def update(self, contents: StoreContents | None) -> None:
        self.may_have_imported = False
        before, self.contents = self.contents, contents
        self.load.note(None if contents is None else contents.activity, self._node.clock.now)
        if before is not None and contents is not None and before.snapshots == contents.snapshots:
            return
        self._decoded = {} if contents is None else _decoded(contents, self._node.counters, self._decoded)
        self.snapshots = tuple(self._decoded.values())
        present = {snapshot.position for snapshot in self.snapshots}
        self._current_s = {position: at_s for position, at_s in self._current_s.items() if position in present}


def readable_snapshots(contents: StoreContents, counters: Counter[str]) -> tuple[Snapshot, ...]:
    """Return a store's snapshots, oldest first."""
    return tuple(_decoded(contents, counters, {}).values())


def _decoded(
    contents: StoreContents, counters: Counter[str], known: Mapping[StoredSnapshot, Snapshot]
) -> dict[StoredSnapshot, Snapshot]:
    readable = []
    for stored in contents.snapshots:
        try:
            readable.append((stored, known.get(stored) or read_snapshot(stored)))
        except ValueError:
            counters["snapshots_unreadable"] += 1
    return dict(sorted(readable, key=lambda pair: pair[1].position))
