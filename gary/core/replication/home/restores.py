"""Replace a home's live data with a snapshot, or with files from a backup. A snapshot keeps the state before."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable

from gary.core.deployments.replication.replicated_groups import STOPPED_FOR_RESTORE
from gary.core.io.snapshot_requests import ImportData, PullSnapshot, TakeSnapshot
from gary.core.replication.failover import stages
from gary.core.replication.failover.protocol import Position
from gary.core.replication.live_snapshots import next_position, take_snapshot
from gary.core.replication.operations import HomeOperation, Phase
from gary.core.replication.participant import Participant
from gary.core.replication.store.history import is_in_lineage, sources_at
from gary.core.replication.transfers import Transfers
from gary.model.identity import NodeId

STOPPED_FOR_IMPORT = "waiting while its data is moved into replicated storage"
BEFORE_RESTORE = "the state before a restore"
UNFINISHED_RESTORE = "the data of an unfinished restore"


class Restore(HomeOperation):
    """``kept``: the snapshot of the state before, if there was any. ``kept_for`` describes it to users."""

    def __init__(self, group: Participant, kept: Position | None = None, kept_for: str = BEFORE_RESTORE) -> None:
        super().__init__(began_at=group.now)
        self.kept = kept
        self._kept_for = kept_for
        self._group = group

    def _stop_and_replace(self) -> None:
        group, store = self._group, self._group.store

        def keep(position: Position) -> None:
            self.kept = position

        if not group.host.has_stopped():
            self.phase, self.step = Phase.STOPPING, "stopping the services"
        elif self.kept is not None or not store.has_live_data:
            self._commit()
        elif error := store.errors.get(TakeSnapshot):
            store.forget_failure(TakeSnapshot)
            self.end(error)
        else:
            self.phase, self.step = Phase.FINAL_SNAPSHOT, "keeping the present state as a snapshot"
            take_snapshot(group, group.record.term, self.unless_over(keep), self._kept_for)

    @abstractmethod
    def _commit(self) -> None:
        """Begin to replace the data."""


class SnapshotRestore(Restore):
    """Goes back to the snapshot at ``position``, which is on ``source``. The scrubs call ``note_verified``.

    It commits by storing ``Stage.STARTING``. The home carries that out even after a restart, and calls ``succeed``.
    """

    def __init__(self, group: Participant, transfers: Transfers, position: Position, source: NodeId) -> None:
        super().__init__(group)
        self.position = position
        self.is_verified = False
        self._source = source
        self._transfers = transfers
        self._first_after: Position | None = None

    def reason_to_stop(self) -> str:
        return STOPPED_FOR_RESTORE

    @property
    def node(self) -> NodeId:
        """The node that runs the restored data: this one, or a later home that has continued from them."""
        record, first = self._group.record, self._first_after
        is_continued = first is not None and is_in_lineage(record, first)
        return (record.successor or record.home) if is_continued else self._group.here.node

    def note_verified(self) -> None:
        self.is_verified = True

    def succeed(self) -> None:
        if not self.is_over:
            self._first_after = next_position(self._group, self._group.record.term)
            self.end()

    def advance(self) -> None:
        if self._group.store.find(self.position) is None:
            self._pull()
        elif conflict := self._conflict():
            self.end(conflict)
        elif not self.is_verified:
            self.step = "verifying the snapshot"
        else:
            self._stop_and_replace()

    def _pull(self) -> None:
        group = self._group
        self.step = f"copying the snapshot from {group.name(self._source)}"
        if self._source == group.here.node or self._source not in group.here.cluster.alive:
            self.end("the snapshot is no longer available")
        elif error := group.store.errors.get(PullSnapshot):
            group.store.forget_failure(PullSnapshot)
            self.end(error)
        else:
            self._transfers.pull(self._source, self.position)

    def _conflict(self) -> str:
        """Return why the snapshot cannot be restored. It would empty a volume, or bring back one that has left."""
        then, now = sources_at(self._group.store.snapshots, self.position), self._group.sources
        own = (snapshot := self._group.store.find(self.position)) and snapshot.sources
        if then is None or now in (None, then, own) or is_in_lineage(self._group.record, self.position):
            return ""
        return (
            "the snapshot is from when the services that are replicated together had other volumes "
            f"({', '.join(then) or 'only anonymous ones'}); first deploy a file in which they have exactly those"
        )

    def _commit(self) -> None:
        self.phase, self.step = Phase.COMMITTED, "replacing the data"
        self._group.save(stages.start_from(self._group.saved, self.position, self._group.saved.sources))


class RestoredImport(Restore):
    """Imports the files of a backup, and calls ``replaced``. It commits by sending ``request``.

    Before that, the caller must store a new ``kept``, and pass it to a later attempt. Otherwise that would take this
    one's data for the state before. ``is_partial``: the live data already is that of an unfinished restore.
    """

    phase = Phase.STOPPING

    def __init__(
        self,
        group: Participant,
        request: ImportData,
        replaced: Callable[[], None],
        kept: Position | None,
        *,
        is_partial: bool,
    ) -> None:
        super().__init__(group, kept, UNFINISHED_RESTORE if is_partial else BEFORE_RESTORE)
        self._request = request
        self._replaced = replaced
        self._stored = kept

    @property
    def unstored(self) -> Position | None:
        """The snapshot that the caller has yet to store."""
        return None if self.kept == self._stored else self.kept

    def note_stored(self) -> None:
        self._stored = self.kept
        self._group.wake(self._group.now)

    def reason_to_stop(self) -> str:
        return STOPPED_FOR_IMPORT

    def advance(self) -> None:
        if error := self._group.store.errors.get(ImportData):
            self.end(error)
        elif self.phase is not Phase.COMMITTED:
            self._stop_and_replace()

    def _commit(self) -> None:
        group = self._group

        def imported() -> None:
            self._replaced()
            group.save(stages.note_prepared(group.saved, versions=()))
            self.end()

        if self.unstored is None and group.store.is_ready_for(ImportData):
            self.phase = Phase.COMMITTED
            group.store.change(self._request, imported)
