"""Decide when this node verifies its copy of a group, and how fast.

Each step reads from the snapshot that is the newest at that time. A scrub therefore keeps no snapshot from being
deleted, and covers all data that was there when it began. What is written meanwhile waits for the next one.

A failover does not wait for a scrub. So the holders begin one when the home goes down, and the new home verifies the
snapshot that it has started with: its service may delete or rewrite a file that it cannot read.

The rates apply to each group. A scrub begins again when the agent restarts.
"""

from __future__ import annotations

from collections.abc import Callable

from gary.core.io.snapshot_requests import ScrubSnapshot
from gary.core.replication.failover.protocol import Position
from gary.core.replication.failover.records import Kind, LiveStage, name_of
from gary.core.replication.home.restores import SnapshotRestore
from gary.core.replication.participant import Participant
from gary.volumes.replication.snapshots import ScrubCursor, ScrubStep, StoreContents

EVERY_S = 86400.0
AFTER_START_S = 600.0
"""An overdue scrub leaves the disk to the services for this long after the agent's start."""
AGAIN_S = 60.0
"""The shortest time between two scrubs. It is also how often a home checks whether its data is still damaged."""
BYTES_PER_S = 20e6
AWAITED_BYTES_PER_S = 200e6
"""The rate while a move or a restore waits, or a holder may have to take over."""
REST = 9
"""A node rests this many times as long as a step has taken, and as long as the whole scrub has taken."""
PAUSE_S_MIN = 0.01
"""Lets the store's other requests go first."""


class Scrubs:
    def __init__(self, group: Participant) -> None:
        self._group = group
        self._cursor: ScrubCursor | None = None
        self._started_at = self._began_at = self._step_at = self._rested_at = group.now
        self._read_errors = 0
        self._asked = 0
        self._restoration: SnapshotRestore | None = None
        self._restoration_cursor = ScrubCursor()
        self._was_damaged = self._was_home_down = self._has_seen_home = False
        self._start: Position | None = None

    def needed(self) -> set[Position]:
        """Return the snapshots from the last takeover, for as long as the new home's data may be damaged."""
        group, report = self._group, self._group.peers.report_of(self._group.record.home)
        if group.voter.is_home:
            return set() if group.unverified_start is None else {group.unverified_start}
        if report is not None and not report.scrub.is_damaged:
            return set()
        return set([s.position for s in group.store.snapshots if s.position.term < group.record.term][-1:])

    def advance(self, restoration: SnapshotRestore | None) -> None:
        group, store = self._group, self._group.store
        self._report()
        if store.is_busy:
            return
        if restoration is not None and not restoration.is_over:
            self._check_restored(restoration)
        elif store.contents is None or store.newest is None:
            self._cursor, self._asked = None, 0
            store.forget_failure(ScrubSnapshot)
        elif group.saved.stage in (LiveStage.NONE, LiveStage.READY) and not (
            group.voter.is_home and group.outbox.only_puller
        ):
            self._check_newest(store.contents, store.newest)

    def _check_newest(self, contents: StoreContents, newest: Position) -> None:
        group, asked = self._group, self._group.peers.awaited_scrub
        start = group.unverified_start
        is_home_up = group.record.home == group.here.node or group.record.home in group.here.cluster.alive
        self._has_seen_home |= is_home_up  # An agent that has just started knows no live nodes.
        is_home_down = self._has_seen_home and not is_home_up
        is_takeover = start not in (None, self._start) or (is_home_down and not self._was_home_down)
        self._start, self._was_home_down = start, is_home_down
        if is_takeover or asked not in (0, self._asked) or (self._cursor is None and self._is_due(contents)):
            self._cursor, self._asked, self._began_at, self._step_at = ScrubCursor(), asked, group.now, group.now
        # After a restore, the newest snapshot is at first that of the replaced data.
        if self._cursor is not None and group.store.is_damaged(newest) == bool(group.store.damage):
            now_s = group.here.clock.wall_s()
            request = ScrubSnapshot(group.saved.store, name_of(start or newest), self._cursor, now_s)
            self._step(request, self._stepped, is_awaited=bool(asked) or is_home_down)

    def _is_due(self, contents: StoreContents) -> bool:
        group = self._group
        if group.store.damage:
            return True
        if contents.read_errors > self._read_errors:
            return group.is_due(self._rested_at)
        self._read_errors = contents.read_errors  # A new image counts from 0.
        age_s = abs(group.here.clock.wall_s() - contents.integrity.verified_at)
        return group.is_due(max(group.now + EVERY_S - age_s, self._started_at + AFTER_START_S, self._rested_at))

    def _stepped(self, step: ScrubStep) -> None:
        group = self._group
        if step.is_damaged:  # A home continues at the same place, because the file may be replaced by then.
            self._step_at = self._began_at = group.now + AGAIN_S
            return
        self._cursor = step.cursor
        if step.cursor is None:
            self._read_errors = step.contents.read_errors
            group.outbox.note_scrub_passed(self._asked)
            self._rested_at = group.now + max(AGAIN_S, REST * (group.now - self._began_at))
            group.send({group.record.home}, Kind.REPLY)

    def _check_restored(self, restoration: SnapshotRestore) -> None:
        group, store = self._group, self._group.store

        def stepped(step: ScrubStep) -> None:
            if step.is_damaged:
                restoration.cancel(
                    f"the snapshot is damaged on {group.name(group.here.node)}: {step.contents.integrity.cause}; "
                    "choose another one, or first use 'gary move' to continue on a host with an intact copy"
                )
            elif step.cursor is None:
                restoration.note_verified()
            else:
                self._restoration_cursor = step.cursor

        if restoration is not self._restoration:
            self._restoration, self._restoration_cursor, self._step_at = restoration, ScrubCursor(), group.now
            store.forget_failure(ScrubSnapshot)
        if error := store.errors.get(ScrubSnapshot):
            store.forget_failure(ScrubSnapshot)
            restoration.cancel(error)
        elif not restoration.is_verified and (snapshot := store.find(restoration.position)) is not None:
            now_s = group.here.clock.wall_s()
            request = ScrubSnapshot(group.saved.store, snapshot.name, self._restoration_cursor, now_s, is_newest=False)
            self._step(request, restoration.unless_over(stepped), is_awaited=True)

    def _step(self, request: ScrubSnapshot, stepped: Callable[[ScrubStep], None], *, is_awaited: bool) -> None:
        group, began_at = self._group, self._group.now

        def answered(step: ScrubStep) -> None:
            rate, rest_s = (AWAITED_BYTES_PER_S, 0) if is_awaited else (BYTES_PER_S, REST * (group.now - began_at))
            self._step_at = max(began_at + step.read_bytes / rate, group.now + max(PAUSE_S_MIN, rest_s))
            group.here.counters["snapshot_bytes_scrubbed"] += step.read_bytes
            group.store.update(step.contents)
            stepped(step)

        if group.is_due(self._step_at):
            group.store.ask(request, answered)

    def _report(self) -> None:
        group, damage = self._group, self._group.store.damage
        if bool(damage) != self._was_damaged:
            self._was_damaged = bool(damage)
            group.outbox.forget_scrub()
            state = f"is damaged: {damage}" if damage else "is no longer damaged"
            group.tell(f"the data on {group.name(group.here.node)} {state}")
            group.send({group.record.home}, Kind.REPLY)
