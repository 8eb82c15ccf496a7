"""Take the snapshots that the schedule and the holds ask for, and tell the holders about them."""

from __future__ import annotations

import math

from gary.core.io.snapshot_requests import TakeSnapshot
from gary.core.replication.failover.protocol import RENEW_S, Position, without_minimum
from gary.core.replication.failover.records import Kind
from gary.core.replication.home.handover import Handover
from gary.core.replication.home.operation_queue import OperationQueue
from gary.core.replication.home.replaced_data import ReplacedData
from gary.core.replication.home.snapshot_holds import SnapshotHolds
from gary.core.replication.home.snapshot_schedule import SnapshotSchedule
from gary.core.replication.live_snapshots import take_snapshot
from gary.core.replication.operations import SnapshotHold
from gary.core.replication.participant import EARLY_S, Participant
from gary.model.identity import NodeId

IDLE_ADVANCE_S = 3 * RENEW_S
"""A home advances a group with each renewal, and this much later if its data does not change."""


class SnapshotRounds:
    def __init__(
        self,
        group: Participant,
        schedule: SnapshotSchedule,
        holds: SnapshotHolds,
        operations: OperationQueue,
        replaced: ReplacedData,
    ) -> None:
        self._group = group
        self._schedule = schedule
        self._holds = holds
        self._operations = operations
        self._replaced = replaced
        self._announced_at = -math.inf

    def take_due_snapshot(self) -> None:
        group, spec, contents = self._group, self._group.spec, self._group.store.contents
        waiting = self._holds.waiting
        if spec is None or contents is None:
            return
        if final := next(
            filter(None, (each.final for each in self._operations.handovers if each.stops_services)), None
        ):
            for hold in waiting:  # Another snapshot would have the same writes, and would have to be sent too.
                hold.note_taken(final, group.now)
            return
        if waiting and (error := group.store.errors.get(TakeSnapshot)):
            for hold in waiting:
                hold.end(error)
        is_due = self._schedule.is_due(spec.settings) and (contents.pins_space or not contents.is_short_of_space)
        is_paused = any(each.pauses_snapshots for each in self._operations.handovers)
        if (is_due and not is_paused) or self._replaced.needs_snapshot or waiting:
            self._take_snapshot(waiting)

    def _take_snapshot(self, holds: list[SnapshotHold]) -> None:
        group, began_at = self._group, self._group.now

        def taken(position: Position) -> None:
            self._announced_at = -math.inf
            self._schedule.note_taken(position, began_at)
            for hold in holds:
                hold.note_taken(position, group.now)

        pins_space = group.store.contents is not None and group.store.contents.pins_space
        take_snapshot(
            group,
            group.record.term,
            taken,
            is_routine=not holds and not self._operations.is_running,
            may_use_reserve=pins_space or isinstance(self._operations.current, Handover),
        )

    def announce(self) -> None:
        """Tell the record and the newest snapshot to the nodes that lack them.

        While nothing changes, a node is told once in each interval that its copy is still current.
        """
        group, pause_s = self._group, 0.5 if isinstance(self._operations.current, Handover) else RENEW_S

        def check() -> None:
            if not group.is_steady or self._nodes_behind():
                group.wake(group.now)

        if group.now >= self._announced_at + pause_s - EARLY_S and (behind := self._nodes_behind()):
            self._announced_at = group.now
            group.send(behind, Kind.QUERY)
            group.batches.call_at(group.now + pause_s, check)
        elif (self._operations.is_running or not group.is_steady) and group.now < self._announced_at + pause_s:
            group.wake(self._announced_at + pause_s)  # A handover changes the length of a running pause.

    def _nodes_behind(self) -> set[NodeId]:
        group, behind = self._group, set()
        since = (
            -math.inf
            if group.spec is None
            else group.now - max(group.spec.settings.every_s - IDLE_ADVANCE_S, 2 * RENEW_S)
        )
        for node in group.record.nodes - {group.here.node}:
            report = group.peers.report_of(node, since)
            is_informed = report is not None and without_minimum(report.record) == without_minimum(group.record)
            lacks_copy = report is not None and node in group.record.holders and report.newest != group.store.newest
            if node in group.here.cluster.alive and (not is_informed or lacks_copy):
                behind.add(node)
        if self._operations.target:
            behind.add(self._operations.target)
        return behind
