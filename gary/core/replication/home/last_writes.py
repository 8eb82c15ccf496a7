"""Find out whether a deposed home has writes that its successor lacks."""

from __future__ import annotations

from gary.core.io.snapshot_requests import WatchStore
from gary.core.replication.failover.protocol import Position
from gary.core.replication.failover.records import LiveStage, name_of
from gary.core.replication.home.snapshot_schedule import OVERDUE_S
from gary.core.replication.participant import Participant
from gary.core.replication.store.history import is_in_lineage


class LastWrites:
    """Compares the live data with its last snapshot once, because a deposed home never serves that term again."""

    def __init__(self, group: Participant) -> None:
        self._group = group
        self._compared: Position | None = None
        self._asked_at = 0.0
        self._has_changed: bool | None = None

    def may_exist(self) -> bool | None:
        """Return None until the answer is known, and True in any doubt. The services must have stopped."""
        group, newest = self._group, self._group.store.newest
        if newest is None or not self._has_successor_continued(newest):
            return True
        if self._compared != newest:
            self._compare(newest)
        if self._has_changed is None and group.is_due(self._asked_at + OVERDUE_S):
            return True
        return self._has_changed

    def _has_successor_continued(self, newest: Position) -> bool:
        group = self._group
        is_usable = (
            group.saved.stage is LiveStage.READY and not group.store.is_damaged(newest) and not group.writes.error
        )
        return (
            is_usable and newest.term == group.voter.live != group.record.term and is_in_lineage(group.record, newest)
        )

    def _compare(self, newest: Position) -> None:
        group = self._group

        def answered(has_changed: bool) -> None:
            if self._compared == newest:
                self._has_changed = has_changed
                group.wake(group.now)

        self._compared, self._asked_at, self._has_changed = newest, group.now, None
        # The snapshot that follows a failure reports its cause.
        group.here.questions.ask(
            WatchStore(group.saved.store, name_of(newest), 0.0), answered, lambda _: answered(True)
        )
